//! The ordinary path: takes due operations from the agenda, and follows the function's responses.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use super::{
    actions::{Action, FunctionError, InputBacklog, Replayed, Trigger, TurnContext},
    state::{Next, Offer, Progress, Stage, TurnRun},
};
use crate::{
    ids::EntityName,
    outcome::Failure,
    time::Timestamp,
    workflow::{
        agenda::{Due, Source},
        calls::CallRoutes,
        control::Control,
        mailbox::SignalSlot,
        protocol::{Command, Ending, Operation, OperationId, Resolution, kind},
        record::{Phase, Wait},
    },
};

/// A turn commits after this much work, so that it holds neither its session nor much memory.
const MAX_WORK: usize = 8 << 20;
/// What each read and each outcome counts, besides its bytes.
const WORK_PER_ITEM: usize = 4 << 10;
/// How long a due timer waits for earlier input while a receive is open.
const SIGNAL_WAIT: Duration = Duration::from_secs(600);
/// The same without a receive, when that input matters only if it is a cancellation.
const CANCELLATION_WAIT: Duration = Duration::from_secs(10);
const OVERDUE: Duration = Duration::from_secs(1);
/// Signals before a start expire in groups.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);
const INPUT_POLL: Range<Duration> = Duration::from_millis(250)..Duration::from_secs(5);

impl TurnRun {
    pub(super) fn count_work(&mut self, bytes: usize) {
        self.work += bytes + WORK_PER_ITEM;
    }

    pub(super) fn replayed(
        &mut self,
        stage: Stage,
        replayed: Replayed,
        context: &dyn TurnContext,
    ) -> Result<Stage, FunctionError> {
        self.turn.pin(replayed.version);
        self.turn.adopt(&replayed.history);
        self.history = replayed.history;
        self.check_changes()?;
        self.is_spent = false;
        if matches!(stage, Stage::Load)
            && let Some(repair) = self.begin_repair()
        {
            return Ok(repair);
        }
        match (stage, replayed.unrecorded) {
            (stage @ Stage::Offer(_), _) => Ok(stage),
            _ if self.turn.workflow.has_running_steps() && self.is_suspended() => Ok(self.await_steps(None, context)),
            _ if self.turn.workflow.is_held() => Ok(Stage::Close),
            _ if self.turn.workflow.is_concluding() => Ok(Stage::Agenda),
            (_, Some(response)) => Ok(self.responded(None, response, context)?),
            (_, None) => Ok(Stage::Agenda),
        }
    }

    pub(super) fn take_from_agenda(&mut self, context: &dyn TurnContext) -> Result<Next, Failure> {
        let workflow = &self.turn.workflow;
        let is_full = self.work >= MAX_WORK;
        if let Some(slot) = workflow.next_unsearched() {
            return self.search_mailbox(slot, None, context);
        }
        if workflow.is_concluding() {
            return Ok(self.receive_and_conclude(context));
        }
        let next = match (workflow.has_running_steps(), self.has_awaited_steps) {
            (true, false) => return Ok(Next::Enter(self.await_steps(None, context))),
            (true, true) => workflow.next_outcome(self.horizon),
            (false, _) => workflow.next_due(self.horizon),
        };
        let Some(due) = next.filter(|_| !is_full || self.progress == Progress::None) else {
            return Ok(Next::Enter(Stage::Close));
        };
        if due.source == Source::Timer
            && let Some(slot) = workflow.next_overtaken(due.arrived_at)
        {
            return self.search_mailbox(slot, Some(due.arrived_at), context);
        }
        let resolution = match &due.source {
            Source::CancelRequest => return Ok(Next::Enter(self.cancel_scope(&due))),
            Source::Timer if self.turn.workflow.scope(due.id).is_some() && self.may_fire(&due) => {
                self.history.check_scope_is_used(due.id, &[])?;
                return Ok(Next::Enter(self.cancel_scope(&due)));
            }
            Source::Callee => return Ok(Next::Enter(self.cancel_callees(context))),
            Source::ScopeEnd | Source::Cancellation | Source::StepFailure => self.turn.scoped_resolution(&due),
            Source::Retry if self.may_have_missed_cancellation(&due) => {
                return Ok(Next::Enter(Stage::CheckInput(due.at)));
            }
            Source::FirstTry | Source::Retry => return Ok(self.try_step(due, context)),
            Source::Answer => return Ok(Next::Enter(self.take_answer(due))),
            Source::Signal(_) if self.may_have_missed_request() => return Ok(Next::Enter(Stage::Close)),
            Source::Signal(slot) => match self.cached(slot) {
                Some(signal) => Resolution::Received(signal.message.clone()),
                None => return Ok(Next::Act(Action::ReadSignal(slot.clone()))),
            },
            Source::Timer if self.may_fire(&due) => Resolution::Elapsed,
            // Only a wake follows the messages that were queued with the start.
            Source::Timer if self.trigger == Trigger::Start => return Ok(Next::Enter(Stage::Close)),
            // Each further wake has a later horizon, which a connector might never catch up with.
            Source::Timer if self.turn.workflow.awaits_input_since.is_some() => {
                return Ok(Next::Enter(Stage::CheckInput(due.at)));
            }
            Source::Timer => return Ok(Next::Enter(Stage::CheckInput(self.horizon))),
        };
        Ok(Next::Enter(Stage::Offer(Offer { due, resolution })))
    }

    /// Shows a signal to the receives that have none yet, or to those whose signal is too late for `timer`.
    fn search_mailbox(
        &mut self,
        slot: SignalSlot,
        timer: Option<Timestamp>,
        context: &dyn TurnContext,
    ) -> Result<Next, Failure> {
        let Some(signal) = self.cached(&slot).cloned() else {
            let is_full = self.work >= MAX_WORK;
            return Ok(if is_full { Next::Enter(Stage::Close) } else { Next::Act(Action::ReadSignal(slot)) });
        };
        let payload = self.turn.workflow.selects_by_key().then(|| context.payload(&signal.message)).transpose()?;
        // A payload that is not JSON matches no key.
        let payload = payload
            .and_then(|bytes| serde_json::from_slice(bytes.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(&bytes)).ok());
        match timer {
            Some(timer) => self.turn.backdate_signal(&slot, &signal, payload.as_ref(), timer),
            None => self.turn.search_signal(&slot, &signal, payload.as_ref()),
        }
        Ok(Next::Enter(Stage::Agenda))
    }

    /// Whether no message can still arrive that would precede this timer.
    fn may_fire(&self, timer: &Due) -> bool {
        let workflow = &self.turn.workflow;
        let operation = &workflow.operations[&timer.id];
        let has_no_delay = matches!(operation.wait, Wait::Sleep { until } if until == operation.opened_at);
        // Such a sleep only lets in a cancellation that precedes the wake, and must not slow a loop down.
        let only_yields = has_no_delay && self.trigger != Trigger::Start && !self.is_receiving();
        only_yields || timer.at <= workflow.input_complete_until
    }

    /// After downtime, a cancellation from before a step's next try can still be on its way.
    fn may_have_missed_cancellation(&self, retry: &Due) -> bool {
        let workflow = &self.turn.workflow;
        self.trigger == Trigger::Wake
            && workflow.step(retry.id).is_some_and(|step| step.is_cancellable)
            && retry.at > workflow.input_complete_until
            && self.turn.now.since(retry.at) > OVERDUE
    }

    fn is_receiving(&self) -> bool {
        self.turn.workflow.operations.values().any(|operation| matches!(operation.wait, Wait::Receive { .. }))
    }

    pub(super) fn input_checked(&mut self, until: Timestamp, backlog: InputBacklog) -> Stage {
        let now = self.turn.now;
        if backlog == InputBacklog::Upstream {
            let limit = if self.is_receiving() { SIGNAL_WAIT } else { CANCELLATION_WAIT };
            let waited = now.since(*self.turn.workflow.awaits_input_since.get_or_insert(now));
            if waited < limit {
                self.turn.not_before = now.after(waited.clamp(INPUT_POLL.start, INPUT_POLL.end).min(limit - waited));
                self.turn.note("a timer is due, and waits for earlier input".to_owned());
                return Stage::Close;
            }
            self.turn.note(format!("earlier input has not arrived within {} s, so the timer fires", limit.as_secs()));
        }
        self.turn.workflow.input_complete_until = until;
        self.turn.workflow.awaits_input_since = None;
        // The next wake is queued behind that input.
        if backlog == InputBacklog::None { Stage::Agenda } else { Stage::Close }
    }

    pub(super) fn record(&mut self, offer: Offer) {
        self.progress = self.progress.max(if offer.due.is_step() { Progress::Tried } else { Progress::Repeatable });
        self.count_work(0);
        self.turn.record(&offer.due, offer.resolution);
        self.history.note_last_entry(&self.turn.workflow.journal);
    }

    /// `offer` is `None` if the journal has the outcome already.
    pub(super) fn responded(
        &mut self,
        offer: Option<Offer>,
        response: Result<Vec<Command>, FunctionError>,
        context: &dyn TurnContext,
    ) -> Result<Stage, Failure> {
        let commands = match self.check(offer.as_ref(), response) {
            Ok(commands) => commands,
            Err(error) => return self.function_failed(offer, error, context),
        };
        Ok(if self.may_unwind(offer.as_ref(), &commands) {
            self.begin_unwinding(offer, commands, context)
        } else {
            self.accept(offer, commands)
        })
    }

    pub(super) fn accept(&mut self, offer: Option<Offer>, commands: Vec<Command>) -> Stage {
        if let Some(offer) = offer {
            self.record(offer);
        }
        Stage::Follow(commands)
    }

    fn check(
        &self,
        offer: Option<&Offer>,
        response: Result<Vec<Command>, FunctionError>,
    ) -> Result<Vec<Command>, FunctionError> {
        let commands = response?;
        self.turn.check(&commands, offer.map(|offer| offer.due.id))?;
        self.history.check_closed_scopes(&commands)?;
        Ok(commands)
    }

    pub(super) fn route_or_follow(
        &mut self,
        commands: &mut Vec<Command>,
        context: &dyn TurnContext,
    ) -> Result<Next, FunctionError> {
        let mut calls = Vec::new();
        for command in commands.iter() {
            if let Command::Open(id, Operation::Call(call)) = command {
                calls.push((*id, call.clone()));
            }
        }
        if calls.is_empty() {
            return self.follow(std::mem::take(commands), BTreeMap::new(), context).map(Next::Enter);
        }
        if self.may_have_missed_request() {
            return Ok(Next::Act(Action::CheckInput { until: self.turn.now }));
        }
        Ok(Next::Act(Action::RouteCalls(calls)))
    }

    /// After an error, the workflow has not changed.
    pub(super) fn follow(
        &mut self,
        commands: Vec<Command>,
        destinations: BTreeMap<OperationId, Result<EntityName, String>>,
        context: &dyn TurnContext,
    ) -> Result<Stage, FunctionError> {
        self.check_repeats(&commands)?;
        if matches!(commands.last(), Some(Command::End(_))) {
            self.turn.abort_losers(&commands);
            if self.turn.workflow.has_running_steps() {
                return Ok(self.drain());
            }
        }
        let restart = match (commands.last(), &self.history.start) {
            (Some(Command::End(Ending::Restarted(input))), Some(start)) => {
                Some(context.with_payload(start, input.clone().unwrap_or_default(), &Control::Restarted)?)
            }
            _ => None,
        };
        if commands.iter().any(Command::is_action) {
            self.progress = self.progress.max(Progress::Repeatable);
        }
        self.history.note_commands(&commands);
        let routes = CallRoutes { seal: context.seal(), destinations };
        let Some(ending) = self.turn.apply(commands, &routes, &self.history) else {
            let workflow = &self.turn.workflow;
            // A wait after a try ahead is left to the next wake, which sees the messages that have arrived meanwhile.
            let is_over = workflow.is_held() || (self.has_run_ahead && !workflow.has_only_local_work());
            return Ok(if is_over { Stage::Close } else { Stage::Agenda });
        };
        match (ending, restart) {
            _ if self.turn.workflow.dismissed_error().is_some() => return Ok(self.end_interrupted(context)),
            (_, Some(_)) if self.turn.workflow.is_cancelled() => {
                self.turn.end_as_cancelled();
            }
            (_, Some(message)) => self.turn.restart(message),
            (Ending::Returned(output) | Ending::Restarted(output), None) => self.turn.complete(output),
            (Ending::Discarded(reason), None) => self.turn.discard(&reason),
            (Ending::Cancelled, None) => self.turn.end_as_cancelled(),
        }
        Ok(Stage::Close)
    }

    /// Turns the oldest unreceived signal into a dead letter. Further wakes take those that do not fit into this turn.
    pub(super) fn return_unreceived(&mut self, context: &dyn TurnContext) -> Result<Next, Failure> {
        let workflow = &self.turn.workflow;
        let has_started = workflow.phase != Phase::NotStarted;
        let mut oldest = Vec::new();
        let slots = if has_started { workflow.unreceived().collect() } else { workflow.oldest_signals() };
        for slot in slots {
            match self.cached(&slot) {
                Some(signal) => oldest.push((slot, signal.clone())),
                None if self.work >= MAX_WORK && self.progress != Progress::None => {
                    self.turn.send_wake(self.turn.now);
                    return Ok(Next::Enter(Stage::Commit));
                }
                None => return Ok(Next::Act(Action::ReadSignal(slot))),
            }
        }
        let Some((slot, signal)) = oldest.into_iter().min_by_key(|(_, signal)| signal.receipt().position) else {
            if !has_started && workflow.signals.is_empty() {
                self.turn.expire();
            }
            return Ok(Next::Enter(Stage::Commit));
        };
        let expires_at = signal.message.enqueued_at.after(self.turn.stored.retention);
        if !has_started && expires_at > self.turn.now {
            self.turn.send_wake(expires_at.max(self.turn.now.after(EXPIRY_INTERVAL)));
            return Ok(Next::Enter(Stage::Commit));
        }
        let is_taken =
            signal.other_recipients.iter().any(|(other, was_running)| *was_running || context.has_started(other));
        if has_started || !is_taken {
            let what = if has_started { "has ended without receiving" } else { "has not started in time for" };
            let failure =
                Failure::new(kind::NOT_RECEIVED, format!("workflow {} {what} this signal", workflow.event_type));
            self.turn.reject_signal(&signal.message, context.decode(&signal.message)?, failure);
        }
        self.turn.remove_signal(&slot, &signal.message);
        self.progress = self.progress.max(Progress::Repeatable);
        Ok(Next::Enter(Stage::Close))
    }
}

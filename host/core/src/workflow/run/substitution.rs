//! Raises a failed workflow's cancellation in place of the outcome that its function has failed on.
//!
//! That hides a success or a final failure from the function. A `catch` that retries, or that tries an alternative, would
//! then repeat an effect under a new key. So the function's response is followed only if it is a compensation.

use std::{collections::VecDeque, mem::take};

use super::{
    actions::{Action, FunctionError, Trial, Trigger, TurnContext},
    state::{Fallback, Next, Offer, Progress, Rehearsal, Stage, TurnRun},
};
use crate::{
    outcome::{Failure, clip},
    run::End,
    workflow::{
        agenda::{Due, Source},
        journal::Entry,
        mailbox::SignalSlot,
        protocol::{Command, Ending, ErrorDetails, Operation, OperationId, Resolution, StoredMessage, kind},
    },
};

/// Each costs a replay.
const MAX_REHEARSED: usize = 200;
/// The kind of a failure that no function handles on its own.
const UNKNOWN_KIND: &str = "unspecified";
const REFUSAL: &str = "The cancellation is pending, because the function may respond to it by repeating or replacing work; \
                       deploy a correction and resubmit this event, or cancel with `force`";
const REPEATED: &str = "has already run, and would run again because the calling workflow handles this one's failure";

/// Where a rehearsed `catch` leads.
#[derive(PartialEq, Eq)]
enum Verdict {
    Rethrows,
    RaisesSameError,
    /// It ends in another way.
    Continues,
    /// It needs a real result or a signal, or is too long.
    Unknown,
}

impl TurnRun {
    /// A workflow that had failed gets its cancellation in place of whatever is due. Earlier messages are still
    /// offered first, and it replaces only the one that the function fails on.
    pub(super) fn interrupt_at(&mut self, due: &Due, context: &dyn TurnContext) -> Option<Stage> {
        let workflow = &self.turn.workflow;
        if !workflow.is_interrupted
            || workflow.pending_cancellation().is_none()
            || matches!(due.source, Source::Answer | Source::Signal(_))
        {
            return None;
        }
        let operation = &workflow.operations[&due.id];
        if !due.is_step() && operation.attention > workflow.foremost_attention() {
            return None;
        }
        if self.history.operation(due.id).is_none_or(Operation::is_cancellable) {
            return Some(self.offer_cancellation(due.id));
        }
        // Its caller has caught this step's error, so the step must not succeed after all.
        workflow.dismissed_error().is_some().then(|| self.end_interrupted(context))
    }

    fn offer_cancellation(&self, id: OperationId) -> Stage {
        let due = Due::new(id, &self.turn.workflow.operations[&id], self.turn.now, Source::Cancellation);
        Stage::Offer(Offer { due, resolution: Resolution::Cancelled(self.turn.cancellation_reason()) })
    }

    /// `offer` is `None` if the journal has the outcome that the function has failed on.
    pub(super) fn substitute_cancellation(
        &mut self,
        offer: Option<Offer>,
        error: FunctionError,
        context: &dyn TurnContext,
    ) -> Stage {
        let has_other_result = |it: &Offer| self.turn.workflow.kept_results().any(|due| due.id != it.due.id);
        if offer.as_ref().is_some_and(has_other_result) {
            // The compensation must know of the steps that have committed, so the agenda delivers them first.
            self.turn.workflow.is_interrupted = true;
            return Stage::Close;
        }
        let failed_on = match &offer {
            Some(offer) => self.history.operation(offer.due.id).map(|operation| (offer.due.id, operation.clone())),
            // It has restarted, and has done nothing since.
            None if self.turn.workflow.journal.operations == 0 => return self.end_interrupted(context),
            None => self.history.last.clone(),
        };
        let has_succeeded = offer.as_ref().is_none_or(|offer| matches!(offer.resolution, Resolution::Returned(_)));
        let Some((id, operation)) = failed_on.filter(|(_, operation)| has_succeeded || operation.is_cancellable())
        else {
            return self.end_or_stop(offer.as_ref(), error, context);
        };
        let can_wait = offer.as_ref().is_some_and(|it| it.due.is_step() || matches!(it.due.source, Source::Signal(_)));
        if can_wait && self.turn.workflow.awaits_cancelled_callee() {
            // The agenda raises it at this operation once the callee has ended.
            self.turn.workflow.operations.entry(id).and_modify(|operation| operation.is_cancelled = true);
            self.turn.workflow.is_interrupted = true;
            return Stage::Close;
        }
        let is_recorded = offer.is_none();
        let answered = offer.as_ref().and_then(|offer| self.answered_signal(offer, &error));
        self.fallback = Some(Box::new(Fallback {
            turn: self.turn.clone(),
            history: self.history.clone(),
            offer,
            error,
            operation: operation.clone(),
            has_succeeded,
        }));
        self.turn.workflow.is_interrupted = true;
        if let Some((slot, signal)) = answered {
            self.turn.note(format!("signal {} has caused the error that the caller handles", signal.event_id));
            self.turn.remove_signal(&slot, &signal);
        }
        if is_recorded {
            self.turn.retract(self.turn.workflow.journal.entries, id, Some(operation));
        }
        self.offer_cancellation(id)
    }

    /// A signal such as a refusal counts as received if the caller has caught the error that it causes.
    fn answered_signal(&self, offer: &Offer, error: &FunctionError) -> Option<(SignalSlot, StoredMessage)> {
        let (Source::Signal(slot), Resolution::Received(signal)) = (&offer.due.source, &offer.resolution) else {
            return None;
        };
        let is_answered = error.is_deliberate() && self.turn.workflow.dismissed_error().is_some();
        is_answered.then(|| (slot.clone(), signal.clone()))
    }

    /// The cancellation replaces the failure of a step or a call without showing it to the function again.
    fn fallback_of_interruption(&self, offer: &Offer) -> Option<Box<Fallback>> {
        let cancellation = self.turn.workflow.pending_cancellation().filter(|_| self.turn.workflow.is_interrupted)?;
        let operation = self.history.operation(offer.due.id)?;
        if !operation.has_effects() || !matches!(offer.resolution, Resolution::Cancelled(_)) {
            return None;
        }
        let error = match cancellation.dismissed.clone() {
            Some(error) => FunctionError { raised: Some(ErrorDetails::default()), ..Failure::from(error).into() },
            None => Failure::new(kind::REPAIR_REFUSED, format!("`{}` had failed", operation.name())).into(),
        };
        Some(Box::new(Fallback {
            turn: self.turn.clone(),
            history: self.history.clone(),
            offer: None,
            error,
            operation: operation.clone(),
            has_succeeded: false,
        }))
    }

    /// Looks at the function's response to a substituted cancellation. `None` accepts it.
    pub(super) fn review_substitution(
        &mut self,
        offer: &Offer,
        commands: &[Command],
        context: &dyn TurnContext,
    ) -> Option<Stage> {
        self.fallback = self.fallback.take().or_else(|| self.fallback_of_interruption(offer));
        let fallback = self.fallback.as_ref()?;
        let opens_nothing = opened(commands).next().is_none();
        let is_answered = fallback.offer.as_ref().is_some_and(|it| self.answered_signal(it, &fallback.error).is_some());
        if opens_nothing && rethrows(commands) && (fallback.has_succeeded || is_answered) {
            return Some(self.end_without_substitution(context));
        }
        if fallback.has_succeeded && !fallback.operation.is_cancellable() {
            return Some(self.refuse_substitution(context));
        }
        let needs_review = !opens_nothing && fallback.operation.has_effects();
        needs_review.then(|| Stage::Compare(offer.clone(), commands.to_vec()))
    }

    pub(super) fn compare(&self, offer: &Offer, commands: &[Command]) -> Action {
        let mut turn = self.turn.clone();
        let failure = Failure::new(UNKNOWN_KIND, self.turn.cancellation_reason());
        turn.record(&offer.due, Resolution::Failed(failure.into()));
        turn.workflow.journal.push_response(commands);
        Action::Trial { workflow: Box::new(turn.workflow), replacement: None }
    }

    /// Code that only a cancellation reaches is a compensation. Code that also handles failures may be anything.
    pub(super) fn compared(
        &mut self,
        offer: Offer,
        commands: Vec<Command>,
        trial: &Trial,
        context: &dyn TurnContext,
    ) -> Stage {
        let handles_failures = matches!(trial, Trial::Fits { .. });
        let may_repeat = |it: &Fallback| it.has_succeeded && opened(&commands).any(|(_, next)| it.is_repeated_by(next));
        if !handles_failures && !self.fallback.as_deref().is_some_and(may_repeat) {
            return self.accept(Some(offer), commands, context);
        }
        let mut turn = self.turn.clone();
        turn.record(&offer.due, offer.resolution.clone());
        Stage::Rehearse(Box::new(Rehearsal {
            response: Ok(commands.clone()),
            offer,
            commands,
            handles_failures,
            workflow: turn.workflow,
            open: VecDeque::new(),
            rounds: 0,
            has_repeated_work: false,
            has_new_work: false,
        }))
    }

    /// Replays the `catch` as if its next operation had succeeded, without running it.
    pub(super) fn rehearse(&mut self, rehearsal: &mut Rehearsal, context: &dyn TurnContext) -> Next {
        let Some(fallback) = &mut self.fallback else { return Next::Enter(Stage::Close) };
        let Some(verdict) = rehearsal.advance(fallback) else {
            return Next::Act(Action::Trial { workflow: Box::new(rehearsal.workflow.clone()), replacement: None });
        };
        // A requested cancellation could also have come before the operation's failure, with the same response.
        let is_truthful = !fallback.has_succeeded && self.turn.workflow.dismissed_error().is_none();
        let is_safe = (verdict == Verdict::Rethrows && !(fallback.has_succeeded && rehearsal.has_repeated_work))
            || (is_truthful && !rehearsal.has_repeated_work);
        if is_safe {
            return Next::Enter(self.accept(Some(rehearsal.offer.clone()), take(&mut rehearsal.commands), context));
        }
        let is_compensation = !rehearsal.handles_failures || verdict == Verdict::Rethrows;
        if !is_compensation && verdict == Verdict::RaisesSameError && fallback.error.is_deliberate() {
            return Next::Enter(self.end_without_substitution(context));
        }
        let may_be_compensation = is_compensation || (verdict == Verdict::Unknown && !rehearsal.has_repeated_work);
        if may_be_compensation && rehearsal.has_new_work {
            // A part of it would be missing, so not even a caller may end the workflow.
            fallback.error.raised = None;
        }
        Next::Enter(self.refuse_substitution(context))
    }

    /// A second refund has the same shape as the second `unlock` of a loop. Nobody has asked for a dismissal's
    /// cancellation, so an operator confirms each such operation by resubmitting.
    pub(super) fn check_repeated_compensation(&self, commands: &[Command]) -> Result<(), Failure> {
        if self.turn.workflow.dismissed_error().is_none() {
            return Ok(());
        }
        let is_confirmed = matches!(self.trigger, Trigger::Resubmission(_))
            && self.progress == Progress::None
            && self.earlier_failure.as_ref().is_some_and(|(error, _)| error.text.contains(REPEATED));
        let repeated = opened(commands).find(|(_, operation)| self.history.is_repeated_compensation(operation));
        let Some((_, operation)) = repeated.filter(|_| !is_confirmed) else { return Ok(()) };
        let text = format!(
            "`{}` {REPEATED}. Resubmit this event to run it again, or cancel the workflow with `force` to omit it",
            operation.name()
        );
        Err(Failure::new(kind::REPAIR_REFUSED, text))
    }

    fn refuse_substitution(&mut self, context: &dyn TurnContext) -> Stage {
        let Some((offer, mut error)) = self.fall_back() else { return Stage::Close };
        if let End::Failed { failure, .. } = &mut error.end {
            failure.text = clip(&format!("{}\n{REFUSAL}", failure.text));
        }
        self.end_or_stop(offer.as_ref(), error, context)
    }

    /// The function cannot be given its cancellation. An error that its caller has caught still ends it.
    pub(super) fn end_or_stop(
        &mut self,
        offer: Option<&Offer>,
        error: FunctionError,
        context: &dyn TurnContext,
    ) -> Stage {
        if self.turn.workflow.dismissed_error().is_some()
            && error.raised.is_some()
            && !self.history.has_failed_since_cancellation
        {
            return self.end_without_substitution(context);
        }
        self.stop(offer, error)
    }

    /// Ends a workflow that has nothing left to compensate. Its journal keeps the true outcome.
    pub(super) fn end_without_substitution(&mut self, context: &dyn TurnContext) -> Stage {
        if let Some((Some(offer), error)) = self.fall_back()
            && (matches!(offer.resolution, Resolution::Returned(_)) || self.answered_signal(&offer, &error).is_some())
        {
            self.record(offer);
        }
        self.turn.note("the function has no further compensation at this point".to_owned());
        self.end_interrupted(context)
    }

    pub(super) fn end_interrupted(&mut self, context: &dyn TurnContext) -> Stage {
        self.turn.dismiss_all(context.seal());
        match self.turn.workflow.dismissed_error().cloned() {
            Some(error) => self.turn.end_as_dismissed(error),
            None => self.turn.end_as_cancelled(),
        }
        self.progress = self.progress.max(Progress::Repeatable);
        Stage::Close
    }
}

impl Fallback {
    /// Whether this is the replaced operation again, or a compensation that has already run.
    fn is_repeated_by(&self, operation: &Operation) -> bool {
        operation.name() == self.operation.name() || self.history.has_completed_protected(operation)
    }
}

impl Rehearsal {
    /// Judges the last response, or else adds it and the next outcome to the journal.
    fn advance(&mut self, fallback: &Fallback) -> Option<Verdict> {
        let commands = match &self.response {
            Err(error) if error.failure() == fallback.error.failure() => return Some(Verdict::RaisesSameError),
            Err(_) => return Some(Verdict::Unknown),
            Ok(commands) if rethrows(commands) => return Some(Verdict::Rethrows),
            Ok(commands) if matches!(commands.last(), Some(Command::End(_))) => return Some(Verdict::Continues),
            Ok(commands) => commands,
        };
        for (id, operation) in opened(commands) {
            if operation.has_effects() {
                self.has_repeated_work |= fallback.is_repeated_by(operation);
                self.has_new_work |= !fallback.is_repeated_by(operation);
                self.open.push_back((id, Resolution::Returned(None)));
            } else if operation.timeout().is_some() {
                self.open.push_back((id, Resolution::Elapsed));
            }
        }
        self.open.retain(|(id, _)| !commands.contains(&Command::Abandon(*id)));
        let is_over = self.rounds == MAX_REHEARSED;
        let Some((id, resolution)) = self.open.pop_front().filter(|_| !is_over) else { return Some(Verdict::Unknown) };
        self.rounds += 1;
        self.workflow.journal.push_response(commands);
        self.workflow.journal.push(Entry::Finished { id, at: self.workflow.clock, resolution, details: None });
        None
    }

    pub(super) fn take_trial(mut self: Box<Self>, trial: Trial) -> Stage {
        self.response = match trial {
            Trial::Fits { unrecorded: Some(response), .. } => response,
            _ => Err(Failure::new(kind::NONDETERMINISTIC, "the function did not repeat its rehearsal").into()),
        };
        Stage::Rehearse(self)
    }
}

fn opened(commands: &[Command]) -> impl Iterator<Item = (OperationId, &Operation)> {
    commands.iter().filter_map(|command| match command {
        Command::Open(id, operation) => Some((*id, operation)),
        _ => None,
    })
}

fn rethrows(commands: &[Command]) -> bool {
    commands.last() == Some(&Command::End(Ending::Cancelled))
}

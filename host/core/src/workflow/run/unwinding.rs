//! Follows an error through the scopes of a function, before anything of that is recorded.
//!
//! If the error leaves the function and nothing has begun on its way, the workflow fails as it was before the
//! error, so a repair can continue it with all of its branches. Otherwise the outcomes count. Those of calls that have
//! not ended were only assumed, so the callees are ended first, and a later turn delivers their true outcomes.
//!
//! An error that follows a signal may turn out to refuse that signal, which leaves the workflow as it was. So the undos
//! on its way are assumed too. With any other end, the turn goes back to the first of them.

use super::{
    actions::{Action, FunctionError, TurnContext},
    state::{Fork, Offer, Progress, Stage, TurnRun, Unwinding, UnwindingStep},
};
use crate::{
    outcome::Failure,
    run::Confirmation,
    time::Timestamp,
    workflow::{
        agenda::{Due, Source},
        calls::CallRoutes,
        protocol::{Command, Document, OperationId, Resolution, WORKFLOW_SCOPE, kind, undone_id},
        record::Workflow,
    },
};

/// A long unwinding looks for a forced cancellation after this many responses.
const RESPONSES_PER_CHECK: u32 = 100;

impl TurnRun {
    /// Fails a function that keeps opening operations which can only be cancelled. An operator who resubmits that
    /// failure confirms that the loop is finite, so only the journal's limit applies to that turn.
    fn check_cancelled_rounds(&self, unwinding: &Unwinding, commands: &[Command]) -> Result<(), FunctionError> {
        let Some((name, limit)) = unwinding.history.cancelled_rounds.find_excess(commands) else { return Ok(()) };
        if continues(&unwinding.turn.workflow, commands) || self.is_confirmed(Confirmation::FiniteLoop) {
            return Ok(());
        }
        let text = format!(
            "the function does not stop at its cancellation: after {limit} cancelled operations in a row, it opened \
             `{name}` in a cancelled scope. Deploy a version whose loop lets `Cancelled` pass, and run \
             `sprag workflows retry --session ID --yes`, or cancel the workflow with `--force`. If the loop ends by \
             itself, a retry lets \
             it finish"
        );
        Err(FunctionError::unconfirmed(Confirmation::FiniteLoop, kind::LIMIT, text))
    }

    /// Whether the worker should look for a forced cancellation in the session's queue before the next action.
    pub fn is_long_unwinding(&self) -> bool {
        matches!(&self.stage, Stage::Unwind(unwinding, _) if unwinding.responses.is_multiple_of(RESPONSES_PER_CHECK))
    }

    /// Discards the unwinding, and ends the turn. The next wake follows the forced cancellation.
    pub fn yield_to_forced_cancellation(&mut self) {
        self.is_spent = true;
        self.stage = Stage::Close;
    }

    /// Whether this response may be the beginning of an error's way out of the function.
    pub(super) fn may_unwind(&self, offer: Option<&Offer>, commands: &[Command]) -> bool {
        let is_error =
            offer.is_some_and(|it| matches!(it.resolution, Resolution::Failed(_) | Resolution::Cancelled(_)));
        let cancels =
            |command: &Command| matches!(command, Command::Close { has_failed: true, .. } | Command::Cancel(_));
        offer.is_some_and(|offer| self.turn.is_repairable(offer.due.id))
            || ((is_error || commands.iter().any(cancels)) && !continues(&self.turn.workflow, commands))
    }

    pub(super) fn begin_unwinding(
        &mut self,
        cause: Option<Offer>,
        commands: Vec<Command>,
        context: &dyn TurnContext,
    ) -> Stage {
        let unwinding = Unwinding {
            turn: self.turn.clone(),
            history: self.history.clone(),
            cause: cause.clone(),
            assumed: Vec::new(),
            has_function_failed: false,
            responses: 0,
            before_undos: None,
        };
        self.unwind(Box::new(unwinding), cause, commands, context)
    }

    pub(super) fn unwinding_responded(
        &mut self,
        mut unwinding: Box<Unwinding>,
        offer: Offer,
        response: Result<Vec<Command>, FunctionError>,
        context: &dyn TurnContext,
    ) -> Result<Stage, Failure> {
        let checked = response.and_then(|commands| {
            unwinding.turn.check(&commands, Some(offer.due.id))?;
            unwinding.history.check_closed_scopes(&commands)?;
            self.check_cancelled_rounds(&unwinding, &commands)?;
            Ok(commands)
        });
        match checked {
            Ok(commands) => Ok(self.unwind(unwinding, Some(offer), commands, context)),
            Err(error) => {
                let is_refusal = self.find_refused_offer(unwinding.cause.as_ref(), &error).is_some();
                if let Some(fork) = unwinding.before_undos.take().filter(|_| !is_refusal) {
                    return Ok(self.go_back(*fork, context));
                }
                let stage = self.function_failed(unwinding.cause, error, context)?;
                // The function never runs again, so no later turn would find what it has opened on the way.
                if self.turn.workflow.is_concluding() || self.turn.workflow.has_function_ended_by(u64::MAX) {
                    self.turn.take_unshielded_from(unwinding.turn);
                }
                Ok(stage)
            }
        }
    }

    /// `commands` respond to `offer`.
    fn unwind(
        &mut self,
        mut unwinding: Box<Unwinding>,
        offer: Option<Offer>,
        commands: Vec<Command>,
        context: &dyn TurnContext,
    ) -> Stage {
        let is_assumed = |due: &&Due| due.source == Source::Callee || unwinding.turn.is_repairable(due.id);
        let assumed = offer.as_ref().map(|offer| &offer.due).filter(is_assumed).cloned();
        unwinding.assumed.extend(assumed);
        if let Some(id) = unwinding.find_undo_to_assume(&commands) {
            if unwinding.before_undos.is_none() {
                let fork = Fork { unwinding: (*unwinding).clone(), offer: offer.clone(), commands: commands.clone() };
                unwinding.before_undos = Some(Box::new(fork));
            }
            unwinding.follow(offer, commands, context);
            let operation = &unwinding.turn.workflow.operations[&id];
            let due = Due::new(id, operation, operation.opened_at, Source::FirstTry);
            return unwinding.offer_answer(due, None);
        }
        if continues(&unwinding.turn.workflow, &commands) {
            return match unwinding.before_undos.take() {
                Some(fork) => self.go_back(*fork, context),
                None => self.continue_function(Fork { unwinding: *unwinding, offer, commands }, context),
            };
        }
        unwinding.follow(offer, commands, context);
        if unwinding.has_function_failed && unwinding.turn.workflow.has_running_steps() {
            self.turn.workflow.is_unwinding = true;
            return self.drain();
        }
        if let Some(step) = unwinding.next_step(self.horizon) {
            return Stage::Unwind(unwinding, step);
        }
        match unwinding.before_undos.take() {
            Some(fork) => self.go_back(*fork, context),
            None if !unwinding.assumed.is_empty() => self.end_callees(&unwinding, context),
            None => {
                self.keep_unwinding(*unwinding);
                Stage::Agenda
            }
        }
    }

    fn continue_function(&mut self, Fork { unwinding, offer, commands }: Fork, context: &dyn TurnContext) -> Stage {
        if !unwinding.assumed.is_empty() {
            return self.end_callees(&unwinding, context);
        }
        self.keep_unwinding(unwinding);
        self.accept(offer, commands)
    }

    fn go_back(&mut self, fork: Fork, context: &dyn TurnContext) -> Stage {
        self.is_spent = true;
        self.continue_function(fork, context)
    }

    fn keep_unwinding(&mut self, unwinding: Unwinding) {
        let has_tried = unwinding.cause.is_some_and(|cause| cause.due.is_step());
        self.progress = self.progress.max(if has_tried { Progress::Tried } else { Progress::Repeatable });
        self.count_work(0);
        self.turn = unwinding.turn;
        self.history = unwinding.history;
    }

    /// A repair can still precede a dismissal, so the calls after a repairable failure are left alone until then.
    fn end_callees(&mut self, unwinding: &Unwinding, context: &dyn TurnContext) -> Stage {
        self.is_spent = true;
        self.progress = self.progress.max(Progress::Repeatable);
        if let Some(Offer { due, resolution: Resolution::Failed(problem) }) = &unwinding.cause
            && due.is_try()
        {
            self.turn.keep_failure(due.id, problem.clone());
            self.progress = Progress::Tried;
        }
        let cancelled = unwinding.assumed.iter().take_while(|due| due.source == Source::Callee);
        let cancelled = Vec::from_iter(cancelled.map(|due| due.id));
        match unwinding.assumed.first() {
            Some(failed) if cancelled.is_empty() => self.turn.dismiss(failed.id, context.seal()),
            _ => self.turn.cancel_callees(&cancelled, context.seal()),
        }
        Stage::Close
    }
}

impl Unwinding {
    /// The undo that the host has opened with these commands, if the error may yet refuse a signal.
    fn find_undo_to_assume(&self, commands: &[Command]) -> Option<OperationId> {
        let [Command::Open(id, _), Command::Join(..)] = commands else { return None };
        let follows_signal = self.cause.as_ref().is_some_and(|it| matches!(it.resolution, Resolution::Received(_)));
        (follows_signal && undone_id(*id).is_some()).then_some(*id)
    }

    fn follow(&mut self, offer: Option<Offer>, commands: Vec<Command>, context: &dyn TurnContext) {
        if let Some(offer) = offer {
            self.turn.record(&offer.due, offer.resolution);
            self.history.note_last_entry(&self.turn.workflow.journal);
        }
        self.responses += 1;
        self.has_function_failed |= commands.contains(&Command::Close { id: WORKFLOW_SCOPE, has_failed: true });
        self.history.note_commands(&commands);
        let routes = CallRoutes { seal: context.seal(), destinations: Default::default() };
        self.turn.apply(commands, &routes, &self.history);
    }

    /// `None` if the function now waits for something that its error has not decided.
    fn next_step(&self, horizon: Timestamp) -> Option<UnwindingStep> {
        let workflow = &self.turn.workflow;
        let is_cancelled_answer = |due: &Due| {
            due.source == Source::Answer && workflow.cancellation_of(&workflow.operations[&due.id]).is_some()
        };
        let follows_from_error = |due: &Due| match due.source {
            Source::Callee => !workflow.has_running_steps(),
            Source::Cancellation | Source::StepFailure | Source::ScopeEnd => true,
            Source::Answer => {
                is_cancelled_answer(due) || (workflow.is_error(due) && workflow.next_unsearched().is_none())
            }
            _ => false,
        };
        // An unanswered call would not wait for the rest of the agenda, so neither does one whose answer is stored.
        let next = workflow.next_due(horizon).filter(follows_from_error);
        let due = next.or_else(|| workflow.next_matching(horizon, is_cancelled_answer))?;
        let resolution = if due.source == Source::Answer {
            match self.turn.call_resolution(due.id) {
                Ok(resolution) => resolution,
                Err(key) => return Some(UnwindingStep::ReadAnswer(due, key)),
            }
        } else {
            self.turn.scoped_resolution(&due)
        };
        Some(UnwindingStep::Offer(Offer { due, resolution }))
    }

    pub(super) fn action(&self, step: &UnwindingStep) -> Action {
        match step {
            UnwindingStep::ReadAnswer(_, key) => Action::ReadAnswer { key: key.clone() },
            UnwindingStep::Offer(Offer { due, resolution }) => {
                Action::Resume { id: due.id, at: self.turn.time_of(due), resolution: resolution.clone() }
            }
        }
    }

    pub(super) fn offer_answer(self: Box<Self>, due: Due, reply: Option<Document>) -> Stage {
        Stage::Unwind(self, UnwindingStep::Offer(Offer { due, resolution: Resolution::Returned(reply) }))
    }
}

/// Whether the function does anything but let its error pass. The next job of a pool is cancelled as soon as it is opened.
fn continues(workflow: &Workflow, commands: &[Command]) -> bool {
    matches!(commands.last(), Some(Command::End(_))) || workflow.opens_live_operation(commands)
}

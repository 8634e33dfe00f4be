//! How cancellations take effect in a workflow, and how they end one that has failed.

use super::{
    actions::{Action, FunctionError, InputBacklog, TurnContext},
    state::{Next, Offer, Progress, Stage, TurnRun},
};
use crate::{
    time::Timestamp,
    workflow::{
        agenda::{Due, Source},
        protocol::{Command, Resolution},
        turn::Turn,
    },
};

impl Turn {
    /// The outcome of an operation that is due because of its scope, or of a step that has failed.
    pub(super) fn scoped_resolution(&self, due: &Due) -> Resolution {
        let workflow = &self.workflow;
        let failure = workflow.step(due.id).and_then(|step| step.failure.as_deref());
        match (&due.source, failure) {
            (Source::ScopeEnd, _) => workflow.scope_resolution(due.id),
            (Source::StepFailure, Some((problem, _))) => Resolution::Failed(problem.clone()),
            _ => {
                let reason = workflow.cancellation_of(&workflow.operations[&due.id]);
                Resolution::Cancelled(reason.unwrap_or("its scope was cancelled").to_owned())
            }
        }
    }
}

impl TurnRun {
    pub(super) fn cancel_scope(&mut self, due: &Due) -> Stage {
        self.turn.cancel_scope(due.id, due.at);
        self.history.note_last_entry(&self.turn.workflow.journal);
        self.progress = self.progress.max(Progress::Repeatable);
        Stage::Agenda
    }

    pub(super) fn cancel_callees(&mut self, context: &dyn TurnContext) -> Stage {
        let calls = self.turn.workflow.all_due().into_iter().filter(|due| due.source == Source::Callee);
        self.turn.cancel_callees(&Vec::from_iter(calls.map(|due| due.id)), context.seal());
        self.progress = self.progress.max(Progress::Repeatable);
        if self.turn.workflow.is_held() { Stage::Close } else { Stage::Agenda }
    }

    /// An outcome that would suspend the workflow gives way to its cancellation, as if that had come a moment later. A
    /// result does not, and neither does the failure of a shielded operation.
    pub(super) fn cancel_instead(&mut self, offer: &Offer, error: &FunctionError) -> bool {
        let workflow = &mut self.turn.workflow;
        let is_shielded = workflow.operations.get(&offer.due.id).is_none_or(|it| workflow.is_shielded(it));
        if error.raised.is_none() || is_shielded || matches!(offer.resolution, Resolution::Returned(_)) {
            return false;
        }
        if workflow.pending_cancellation().is_some() && !workflow.is_interrupted {
            workflow.is_interrupted = true;
            workflow.raised_error = error.failure().map(Into::into);
        } else if !(workflow.is_cancelled() && offer.due.is_step()) {
            return false;
        }
        if let Some(step) = self.turn.step_mut(offer.due.id) {
            step.failure = None;
            step.is_settled = true;
        }
        self.progress = self.progress.max(if offer.due.is_try() { Progress::Tried } else { Progress::Repeatable });
        true
    }

    /// Whether a cancellation may have been queued during this turn's try.
    pub(super) fn may_have_missed_request(&self) -> bool {
        self.has_waited_for_try && self.turn.workflow.cancellation.is_none()
    }

    /// With input ahead of it, the next wake gets the same response from the function.
    pub(super) fn follow_unless_queued(&mut self, commands: Vec<Command>, backlog: InputBacklog) -> Stage {
        if backlog == InputBacklog::None {
            self.has_waited_for_try = false;
            return Stage::Follow(commands);
        }
        self.is_spent = true;
        Stage::Close
    }

    /// A failed workflow that is cancelled, and raises the same error again, has nothing left to run. That does not
    /// hold if a shielded operation has failed again, or if a resubmission can still repair its recorded failure.
    pub(super) fn conclude_if_repeated(&mut self, offer: Option<&Offer>, error: &FunctionError) -> bool {
        let workflow = &self.turn.workflow;
        let is_same = error.raised.is_some()
            && workflow
                .raised_error
                .as_ref()
                .zip(error.failure())
                .is_some_and(|(earlier, failure)| earlier.kind == failure.kind && earlier.text == failure.text);
        let has_new_failure = self.history.has_failed_since_cancellation
            || offer.is_some_and(|offer| matches!(offer.resolution, Resolution::Failed(_)));
        let mut causes = self.history.failures.iter().filter(|failure| error.is_caused_by(failure.id));
        let awaits_repair = causes.any(|failure| !failure.is_cancellable && failure.is_retractable());
        let is_repeated = workflow.is_interrupted && is_same;
        let is_over = if workflow.has_undos {
            self.leaves_only_undos(offer, error, is_repeated)
        } else {
            is_repeated && !has_new_failure && !awaits_repair
        };
        let is_over = is_over && !self.turn.workflow.has_running_steps();
        let Some(cancellation) = self.turn.workflow.cancellation.as_mut().filter(|_| is_over) else { return false };
        cancellation.is_concluding = true;
        if let Some(Offer { due, resolution: Resolution::Failed(problem) }) = offer.filter(|it| it.due.is_try()) {
            self.turn.keep_failure(due.id, problem.clone());
            self.progress = Progress::Tried;
        }
        true
    }

    /// The same for a function that has declared undos. It shields the work that cannot be undone, so the failure of a
    /// shielded operation is what calls for them. Only one that follows a `Cancelled` needs a repair.
    fn leaves_only_undos(&self, offer: Option<&Offer>, error: &FunctionError, is_repeated: bool) -> bool {
        let workflow = &self.turn.workflow;
        let is_final = match offer.filter(|offer| matches!(offer.resolution, Resolution::Failed(_))) {
            Some(Offer { due, .. }) => {
                workflow.operations.get(&due.id).is_some_and(|it| workflow.is_shielded(it))
                    && !self.history.follows_cancellation(due.id)
            }
            // Forward work has failed after the cancellation. No second cancellation could start the undos, and no
            // resubmission can repeat that work. A try's result commits first.
            None => {
                let has_failed_work = self.history.has_failed_since_cancellation && error.is_deliberate();
                is_repeated || (has_failed_work && offer.is_none_or(|offer| !offer.due.is_try()))
            }
        };
        is_final && error.raised.is_some() && !self.history.has_failed_compensation
    }

    /// The signal on which a dismissed function has failed counts as received.
    pub(super) fn receive_and_conclude(&mut self, context: &dyn TurnContext) -> Next {
        let workflow = &self.turn.workflow;
        let signal = workflow.next_matching(Timestamp(i64::MAX), |due| matches!(due.source, Source::Signal(_)));
        if let Some(due) = signal.filter(|_| workflow.suspect_signal.is_some() && !workflow.journal.is_behind)
            && let Source::Signal(slot) = &due.source
        {
            let Some(signal) = self.cached(slot) else { return Next::Act(Action::ReadSignal(slot.clone())) };
            if workflow.suspect_signal.as_ref() == Some(&signal.message.event_id) {
                let resolution = Resolution::Received(signal.message.clone());
                self.record(Offer { due, resolution });
            }
        }
        Next::Enter(self.conclude(context))
    }

    /// Ends the workflow once its callees have ended and its undos have run.
    pub(super) fn conclude(&mut self, context: &dyn TurnContext) -> Stage {
        self.is_spent = true;
        self.progress = self.progress.max(Progress::Repeatable);
        if self.turn.workflow.has_undos {
            self.turn.end_function();
            return Stage::Close;
        }
        self.turn.cancel_calls();
        self.turn.dismiss_obstacles(context.seal());
        if self.turn.workflow.has_cancelled_callee() { Stage::Close } else { self.end_interrupted(context) }
    }

    /// Ends a cancelled workflow without its function.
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

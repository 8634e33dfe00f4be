//! Begins the tries of steps, singly or together, and applies their results.

use std::{ops::Range, time::Duration};

use super::{
    actions::{Action, RunningSteps, StepTicket, TryResult, TurnContext},
    state::{Next, Offer, Progress, Stage, TurnRun},
};
use crate::{
    problem::Problem,
    time::Timestamp,
    workflow::{
        agenda::Due,
        protocol::{Document, Operation, OperationId, Resolution, undone_id},
    },
};

/// How long a new try precedes the outcomes that were due when it began. Otherwise a step would lose every race with a
/// timer after downtime.
const HEAD_START: Duration = Duration::from_secs(1);

impl TurnRun {
    /// A try may have outside effects only if everything that led to it has committed. Whichever version continues
    /// after a crash then has the same step, with the same key.
    pub(super) fn try_step(&mut self, due: Due, context: &dyn TurnContext) -> Next {
        let workflow = &self.turn.workflow;
        let has_others = workflow.operations.values().filter(|it| it.scope().is_none()).nth(1).is_some();
        // A try sees the variables as they were after the step's opening, which takes another instance. An undo sees
        // them as its operation did.
        let has_moved_on = !self.history.has_just_opened(due.id) || undone_id(due.id).is_some();
        let is_ahead = self.progress != Progress::None;
        if is_ahead && (has_others || has_moved_on || !workflow.has_only_local_work() || !context.may_run_ahead()) {
            return Next::Enter(Stage::Save);
        }
        if has_moved_on || (has_others && self.may_overlap(context)) {
            return Next::Enter(self.await_steps(Some(due.id), context));
        }
        Next::Act(Action::TryStep(StepTicket { is_ahead, ..self.ticket(due) }))
    }

    fn ticket(&self, due: Due) -> StepTicket {
        let workflow = &self.turn.workflow;
        let timeout = match self.history.operation(due.id) {
            Some(Operation::Step { limits, .. }) => limits.timeout,
            _ => None,
        };
        StepTicket {
            name: workflow.operations[&due.id].name.clone(),
            number: workflow.next_try(due.id),
            key: self.history.step_key(workflow, due.id),
            seed: self.history.step_seed(workflow, due.id),
            is_ahead: false,
            timeout,
            due,
        }
    }

    /// Whether the function can get no outcome now.
    pub(super) fn is_suspended(&self) -> bool {
        self.turn.workflow.is_draining || self.turn.workflow.is_held()
    }

    fn may_overlap(&self, context: &dyn TurnContext) -> bool {
        context.may_overlap() && !self.is_suspended()
    }

    fn steps_to_begin(&self, context: &dyn TurnContext) -> Vec<OperationId> {
        if self.may_overlap(context) { self.turn.workflow.steps_to_begin(self.horizon) } else { Vec::new() }
    }

    /// Begins `first` and the other due steps, and waits for the running ones.
    pub(super) fn await_steps(&mut self, first: Option<OperationId>, context: &dyn TurnContext) -> Stage {
        if self.progress != Progress::None {
            return self.take_ready_result(context);
        }
        let mut begun = self.steps_to_begin(context);
        begun.extend(first);
        for id in &begun {
            self.turn.set_running(*id, true);
        }
        let workflow = &self.turn.workflow;
        let tickets = workflow.running_tries().into_iter().map(|due| self.ticket(due)).collect();
        if self.is_suspended() || (first.is_some() && !context.may_overlap()) {
            return Stage::AwaitSteps(RunningSteps { tickets, until: None, awaits_messages: false });
        }
        let now = self.turn.now;
        let is_delayed = first.is_some() || workflow.awaits_input_since.is_some();
        let waits = |due: &Due| is_delayed && due.has_arrived(now) && !workflow.is_kept_result(due);
        let time_of = |due: Due| if waits(&due) { now.after(HEAD_START) } else { due.at };
        let outcome_at = workflow.next_outcome(Timestamp(i64::MAX)).map(time_of);
        let until = outcome_at.into_iter().chain(workflow.next_retry(self.horizon)).min();
        Stage::AwaitSteps(RunningSteps { tickets, until, awaits_messages: workflow.awaits_messages() })
    }

    /// A turn with changes waits for nothing before it has saved them.
    fn take_ready_result(&self, context: &dyn TurnContext) -> Stage {
        let running = |id| self.turn.workflow.running_try(id);
        let Some(due) = context.ready_result().and_then(running) else { return Stage::Save };
        let tickets = vec![self.ticket(due)];
        Stage::AwaitSteps(RunningSteps { tickets, until: None, awaits_messages: false })
    }

    pub(super) fn continue_beside_steps(&mut self, now: Timestamp) -> Stage {
        self.turn.advance_to(now);
        self.has_awaited_steps = true;
        if self.is_suspended() { Stage::Close } else { Stage::Agenda }
    }

    pub(super) fn tried(&mut self, ticket: StepTicket, time: Range<Timestamp>, result: TryResult) -> Stage {
        let due = ticket.due;
        self.turn.advance_to(time.end);
        self.has_waited_for_try |= !ticket.is_ahead && time.end > time.start;
        let stage = match result {
            TryResult::Discarded => {
                // It may have changed the function's variables.
                self.is_spent = true;
                Stage::Close
            }
            TryResult::Returned(value) => {
                self.end_try(due.id, time.start, None);
                self.has_run_ahead |= ticket.is_ahead;
                self.step_returned(due, value)
            }
            TryResult::Failed(problem) => {
                self.end_try(due.id, time.start, Some(&format!("{}: {}", problem.kind, problem.text)));
                self.step_failed(due, problem, ticket.is_ahead)
            }
            TryResult::Error { text, retry_after } => {
                self.end_try(due.id, time.start, Some(&text));
                match self.turn.retry_step(due.id, time.start, &text, retry_after) {
                    Ok(()) => self.retry_scheduled(due.id),
                    Err(failure) => self.step_failed(due, failure.into(), ticket.is_ahead),
                }
            }
        };
        self.turn.workflow.is_draining &= self.turn.workflow.has_running_steps();
        stage
    }

    fn end_try(&mut self, id: OperationId, began: Timestamp, error: Option<&str>) {
        self.turn.note_try(id, began, self.event_id.clone(), error);
        self.turn.set_running(id, false);
    }

    /// Whether an outcome that has just ended must be stored for later.
    fn must_keep_outcome(&self) -> bool {
        self.is_suspended() || self.turn.workflow.kept_results().next().is_some()
    }

    fn step_returned(&mut self, due: Due, value: Option<Document>) -> Stage {
        let must_keep = self.must_keep_outcome();
        if !must_keep && !self.turn.workflow.has_running_steps() {
            let offer = Offer { due, resolution: Resolution::Returned(value) };
            self.record(offer.clone());
            return Stage::Deliver(offer);
        }
        // If the journal had a result that the function fails on, it could not take those of the other steps.
        self.turn.keep_result(due.id, value.clone());
        self.progress = Progress::Tried;
        let kept = self.turn.workflow.kept_results().next().filter(|_| !must_keep);
        let Some(due) = kept else {
            self.turn.note(format!("{}: committed", self.turn.workflow.operations[&due.id].name));
            return if self.is_suspended() { Stage::Close } else { Stage::Agenda };
        };
        Stage::Offer(Offer { due, resolution: Resolution::Returned(value) })
    }

    fn retry_scheduled(&mut self, id: OperationId) -> Stage {
        self.progress = Progress::Tried;
        if self.turn.workflow.operations[&id].is_abandoned() {
            self.turn.abandon(id);
        }
        if self.is_suspended() { Stage::Close } else { Stage::Agenda }
    }

    fn step_failed(&mut self, due: Due, problem: Problem, is_ahead: bool) -> Stage {
        // Only a wake can fail for the step, and only one that has nothing else to commit.
        let must_keep = is_ahead || self.has_saved || self.must_keep_outcome() || self.turn.workflow.has_kept_failure();
        if !must_keep && !self.turn.workflow.has_running_steps() {
            // It is recorded only if the function handles it, so that a resubmission tries the step again.
            return Stage::Offer(Offer { due, resolution: Resolution::Failed(problem) });
        }
        self.turn.keep_failure(due.id, problem);
        self.progress = Progress::Tried;
        Stage::Close
    }

    /// A later turn gets the same response from the function, once no step is running.
    pub(super) fn drain(&mut self) -> Stage {
        self.is_spent = true;
        self.turn.workflow.is_draining = true;
        self.turn.note("the function stops once its running steps have ended".to_owned());
        Stage::Close
    }
}

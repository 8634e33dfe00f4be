//! Steps whose tries overlap: which begin together, what has to wait for them, and how their outcomes are kept.
//!
//! Such a try outlives the turn that begins it. The record marks its step as running, so that no host lets the function
//! compensate, fail or end before that step's outcome is known.

use super::{
    agenda::{Due, Source},
    calls::CallAnswer,
    journal::{Details, Entry},
    protocol::{Command, Document, OperationId, Resolution},
    record::{CallWait, StepWait, Wait, Workflow},
    turn::Turn,
};
use crate::{problem::Problem, time::Timestamp};

/// How many of a workflow's steps run at a time. Each needs an instance.
const MAX_RUNNING: usize = 100;

impl StepWait {
    /// Whether its list of tries ends with one that has failed without a retry.
    pub fn has_final_try(&self) -> bool {
        self.tries.last().is_some_and(|last| self.retry.as_ref().is_none_or(|retry| last.number > retry.tries))
    }

    pub(super) fn is_untried(&self) -> bool {
        self.retry.is_none() && self.failure.is_none() && !self.is_running && !self.is_abandoned
    }
}

impl Workflow {
    pub fn step(&self, id: OperationId) -> Option<&StepWait> {
        match &self.operations.get(&id)?.wait {
            Wait::Step(step) => Some(step),
            _ => None,
        }
    }

    /// Whether the function still has this operation open.
    pub fn is_awaiting(&self, id: OperationId) -> bool {
        self.operations.get(&id).is_some_and(|it| !it.is_abandoned())
    }

    fn running_steps(&self) -> impl Iterator<Item = (OperationId, &StepWait)> {
        self.operations.iter().filter_map(|(id, operation)| match &operation.wait {
            Wait::Step(step) if step.is_running => Some((*id, step)),
            _ => None,
        })
    }

    pub fn has_running_steps(&self) -> bool {
        self.running_steps().next().is_some()
    }

    /// `None` unless this step is running.
    pub(super) fn running_try(&self, id: OperationId) -> Option<Due> {
        let operation = self.operations.get(&id)?;
        Some(match &self.step(id).filter(|step| step.is_running)?.retry {
            Some(retry) => Due::new(id, operation, retry.next_try_at, Source::Retry),
            None => Due::new(id, operation, operation.opened_at, Source::FirstTry),
        })
    }

    /// In the order in which they were due.
    pub(super) fn running_tries(&self) -> Vec<Due> {
        let mut tries = Vec::from_iter(self.running_steps().filter_map(|(id, _)| self.running_try(id)));
        tries.sort_by_key(Due::order);
        tries
    }

    /// The steps that are due before any outcome. A redelivered wake finds the same ones.
    pub(super) fn steps_to_begin(&self, horizon: Timestamp) -> Vec<OperationId> {
        let outcome = self.next_matching(horizon, |due| !due.is_try() && !self.is_kept_result(due));
        let mut tries = self.all_due();
        tries.retain(|due| due.is_try() && due.has_arrived(horizon));
        tries.retain(|due| outcome.as_ref().is_none_or(|outcome| due.order() < outcome.order()));
        tries.sort_by_key(Due::order);
        tries.iter().take(MAX_RUNNING.saturating_sub(self.running_steps().count())).map(|due| due.id).collect()
    }

    /// Whether a step's failure has to wait. A step that the function has dropped does not delay it.
    fn holds_failures(&self) -> bool {
        self.running_steps().any(|(_, step)| !step.is_abandoned)
    }

    /// The next outcome while steps are running. Timers and signals pass a failure that waits for those.
    pub(super) fn next_outcome(&self, horizon: Timestamp) -> Option<Due> {
        let holds_failures = self.holds_failures();
        self.next_matching(horizon, |due| if holds_failures { !due.is_step() } else { !due.is_try() })
    }

    /// The first retry after `horizon`.
    pub(super) fn next_retry(&self, horizon: Timestamp) -> Option<Timestamp> {
        self.all_due().iter().filter(|due| due.is_try() && !due.has_arrived(horizon)).map(|due| due.at).min()
    }

    /// Whether a signal or an answer would continue the function.
    pub(super) fn awaits_messages(&self) -> bool {
        self.operations.values().any(|operation| match &operation.wait {
            Wait::Receive { .. } => true,
            Wait::Call(call) => call.answered_at.is_none(),
            Wait::Step(_) | Wait::Sleep { .. } | Wait::Scope(_) => false,
        })
    }

    /// The results of committed steps that the function has not been offered.
    pub(super) fn kept_results(&self) -> impl Iterator<Item = Due> {
        self.operations.iter().filter(|(_, it)| it.is_committed_step()).filter_map(|(id, operation)| {
            let at = self.call(*id)?.answered_at?;
            Some(Due::new(*id, operation, at, Source::Answer))
        })
    }

    pub(super) fn has_kept_failure(&self) -> bool {
        self.operations.values().any(|it| matches!(&it.wait, Wait::Step(step) if step.failure.is_some()))
    }
}

impl Turn {
    pub(super) fn step_mut(&mut self, id: OperationId) -> Option<&mut StepWait> {
        match &mut self.workflow.operations.get_mut(&id)?.wait {
            Wait::Step(step) => Some(step),
            _ => None,
        }
    }

    pub(super) fn set_running(&mut self, id: OperationId, is_running: bool) {
        if let Some(step) = self.step_mut(id) {
            step.is_running = is_running;
        }
    }

    /// Aborts the tries that the function has abandoned by its last commands, unless they are not cancellable or
    /// have an undo.
    pub(super) fn abort_losers(&mut self, commands: &[Command]) {
        for (id, operation) in &mut self.workflow.operations {
            if let Wait::Step(step) = &mut operation.wait {
                let is_loser = step.is_abandoned || commands.contains(&Command::Abandon(*id));
                step.is_running &= !(is_loser && step.is_cancellable && !step.has_undo);
            }
        }
    }

    /// Commits a step without giving its result to the function.
    pub(super) fn keep_result(&mut self, id: OperationId, reply: Option<Document>) {
        let Some(StepWait { tries, is_abandoned, is_cancellable, .. }) = self.step_mut(id).map(std::mem::take) else {
            return;
        };
        let position = self.workflow.next_position();
        let answered_at = Some(self.now);
        let result = CallWait { answered_at, position, tries, is_abandoned, is_cancellable, ..CallWait::default() };
        self.workflow.operations.entry(id).and_modify(|operation| operation.wait = Wait::Call(result));
        self.put(self.workflow.data_keys().answer(id), &CallAnswer { reply });
    }

    pub(super) fn keep_failure(&mut self, id: OperationId, problem: Problem) {
        let now = self.now;
        self.note(format!("{}: its last try has failed", self.workflow.operations[&id].name));
        self.keeps_recording = true;
        if let Some(step) = self.step_mut(id) {
            step.recorded_try = step.tries.last().map(|last| last.event_id.clone());
            step.failure = Some(Box::new((problem, now)));
        }
    }

    /// In a failed workflow, a step without a result is due again: a resubmission tries it, and a cancellation ends it.
    pub(super) fn forget_unfinished_tries(&mut self) {
        self.workflow.is_draining = false;
        self.workflow.is_unwinding = false;
        for operation in self.workflow.operations.values_mut() {
            let Wait::Step(step) = &mut operation.wait else { continue };
            step.has_lost_try |= std::mem::take(&mut step.is_running);
            step.failure = None;
        }
    }

    /// A resubmission repeats a step's last try under the same number.
    pub(super) fn forget_last_tries(&mut self) {
        for operation in self.workflow.operations.values_mut() {
            if let Wait::Step(step) = &mut operation.wait
                && step.has_final_try()
            {
                step.tries.pop();
            }
        }
    }

    /// Shows in the timeline of an ended function that these steps have committed. Nothing has read their results.
    pub(super) fn record_undelivered_steps(&mut self) {
        let Workflow { operations, journal, .. } = &mut self.workflow;
        for (&id, operation) in operations.iter().filter(|(_, operation)| operation.is_committed_step()) {
            if let Wait::Call(CallWait { answered_at: Some(at), tries, .. }) = &operation.wait {
                let details = Some(Details::Tries(tries.clone()));
                journal.push(Entry::Finished { id, at: *at, resolution: Resolution::Returned(None), details });
            }
        }
    }
}

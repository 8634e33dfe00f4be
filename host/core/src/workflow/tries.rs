//! The tries of steps as operators see them, and the status that follows from them.

use super::{
    journal::StepTry,
    protocol::OperationId,
    record::{OpenOperation, Phase, StepWait, Wait, Workflow, WorkflowStatus},
    turn::Turn,
};
use crate::{excerpt::excerpt, ids::EventId, time::Timestamp};

/// A step counts as a failure from this many failed tries on.
pub const FAILING_TRIES: u32 = 3;
/// How many of a step's tries are kept. Each earlier one is still an event.
const KEPT_TRIES: usize = 10;
/// A long outage must not fill the disk. After this many failed tries, only every twentieth keeps its recording.
const RECORDED_TRIES: u32 = 10;
const RECORDING_INTERVAL: u32 = 20;
/// Every turn rewrites the tries of the open steps. A try's event has more of its error.
const KEPT_ERROR_BYTES: usize = 300;

impl StepWait {
    pub fn is_failing(&self) -> bool {
        self.retry.as_ref().is_some_and(|retry| retry.tries >= FAILING_TRIES)
    }
}

impl Workflow {
    pub fn overall_status(&self) -> WorkflowStatus {
        match self.phase {
            Phase::NotStarted => WorkflowStatus::NotStarted,
            Phase::Completed(_) => WorkflowStatus::Completed,
            Phase::Cancelled(_) => WorkflowStatus::Cancelled,
            Phase::Failed(_) => WorkflowStatus::Skipped,
            Phase::Running if self.failure.is_some() => WorkflowStatus::Failed,
            Phase::Running if self.open_steps().any(StepWait::is_failing) => WorkflowStatus::Failing,
            Phase::Running if self.journal.is_behind || self.open_steps().next().is_some() => WorkflowStatus::Running,
            Phase::Running => WorkflowStatus::Waiting,
        }
    }

    /// Whether a step waits for its next try.
    pub fn has_failed_try(&self) -> bool {
        self.open_steps().any(|step| step.retry.is_some())
    }

    fn open_steps(&self) -> impl Iterator<Item = &StepWait> {
        self.awaited().filter_map(|operation| match &operation.wait {
            Wait::Step(step) => Some(step),
            _ => None,
        })
    }
}

impl Turn {
    /// Adds the try that has just ended to its step. Call this before the try's result is applied.
    pub fn note_try(&mut self, id: OperationId, began_at: Timestamp, event_id: EventId, error: Option<&str>) {
        let number = self.workflow.next_try(id);
        let Some(OpenOperation { wait: Wait::Step(step), .. }) = self.workflow.operations.get_mut(&id) else { return };
        if step.tries.len() == KEPT_TRIES {
            step.tries.remove(0);
        }
        let is_sampled = number <= RECORDED_TRIES || number.is_multiple_of(RECORDING_INTERVAL);
        self.keeps_recording = error.is_some() && (std::mem::take(&mut step.is_requested) || is_sampled);
        if self.keeps_recording {
            step.recorded_try = Some(event_id.clone());
        }
        let error = error.map(|text| excerpt(text, KEPT_ERROR_BYTES).into_owned());
        step.tries.push(StepTry { number, began_at, ended_at: self.now, event_id, error });
    }

    /// Ends the delay of every step that waits for its next try. Returns false if there is none.
    pub fn retry_now(&mut self) -> bool {
        if !self.workflow.has_failed_try() {
            return false;
        }
        for operation in self.workflow.operations.values_mut() {
            if let Wait::Step(StepWait { retry: Some(retry), is_requested, .. }) = &mut operation.wait {
                *is_requested = true;
                retry.next_try_at = retry.next_try_at.min(self.now);
            }
        }
        self.note("an operator has asked for the next try".to_owned());
        true
    }
}

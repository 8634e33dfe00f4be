//! The tries of steps as operators see them, and the status that follows from them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    journal::StepTry,
    protocol::OperationId,
    record::{OpenOperation, Phase, StepWait, Wait, Workflow},
    turn::Turn,
};
use crate::{excerpt::excerpt, ids::EventId, named_enum::named_enum, time::Timestamp};

/// A step counts as a failure from this many failed tries on.
pub const FAILING_TRIES: u32 = 3;
/// How many of a step's tries are kept. Each earlier one is still an event.
const KEPT_TRIES: usize = 10;
/// Every turn rewrites the tries of the open steps. A try's event has more of its error.
const KEPT_ERROR_BYTES: usize = 300;

named_enum! {
    /// Where a workflow stands.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
    #[serde(rename_all = "kebab-case")]
    pub enum WorkflowStatus {
        /// Its event has failed, and waits for an operator.
        Failed = "failed",
        /// A step has failed at least three times, and is still being tried.
        Failing = "failing",
        /// It waits for a signal, a call or a time.
        Waiting = "waiting",
        /// It has a step to run.
        Running = "running",
        /// Signals have arrived before its start message.
        NotStarted = "not-started",
        Completed = "completed",
        Cancelled = "cancelled",
        /// The function discarded its message, or its failed event was skipped.
        Skipped = "skipped",
    }
}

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

    pub(super) fn is_failing(&self) -> bool {
        self.overall_status() == WorkflowStatus::Failing
    }

    /// Whether a step waits for its next try.
    pub fn has_failed_try(&self) -> bool {
        self.open_steps().any(|step| step.retry.is_some())
    }

    fn open_steps(&self) -> impl Iterator<Item = &StepWait> {
        self.operations.values().filter_map(|operation| match &operation.wait {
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
        self.has_failed_try = error.is_some();
        let error = error.map(|text| excerpt(text, KEPT_ERROR_BYTES).into_owned());
        step.tries.push(StepTry { number, began_at, ended_at: self.now, event_id, error });
    }

    /// Ends the delay of every step that waits for its next try. Returns false if there is none.
    pub fn retry_now(&mut self) -> bool {
        if !self.workflow.has_failed_try() {
            return false;
        }
        for operation in self.workflow.operations.values_mut() {
            if let Wait::Step(StepWait { retry: Some(retry), .. }) = &mut operation.wait {
                retry.next_try_at = retry.next_try_at.min(self.now);
            }
        }
        self.note("an operator has asked for the next try".to_owned());
        true
    }
}

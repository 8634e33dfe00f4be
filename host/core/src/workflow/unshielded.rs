//! Reports the steps and calls that a function opens without a shield after it has received its cancellation.
//!
//! They never run. That is intended in a function that ignores its errors, but a compensation is lost in this way, and
//! the host cannot tell the two apart.

use std::collections::BTreeSet;

use super::{
    protocol::OperationId,
    record::{OpenOperation, UnshieldedOperations},
    turn::Turn,
};

/// Every turn rewrites these names. The timeline marks all of the operations.
const KEPT_NAMES: usize = 20;

impl Turn {
    /// The names of the unshielded operations that the function has opened in this turn.
    pub fn unshielded(&self) -> &BTreeSet<String> {
        &self.unshielded
    }

    /// The function gets a cancellation as this operation's outcome.
    pub(super) fn note_delivered_cancellation(&mut self, operation: &OpenOperation) {
        let is_from_workflow = self.workflow.is_cancelled() && !self.workflow.is_shielded(operation);
        if let Some(cancellation) = &mut self.workflow.cancellation {
            cancellation.is_delivered |= is_from_workflow;
        }
    }

    /// `opened` are the steps and calls of one response. They must have their scopes already.
    pub(super) fn report_unshielded(&mut self, opened: &[OperationId]) {
        if !self.workflow.cancellation.as_ref().is_some_and(|cancellation| cancellation.is_delivered) {
            return;
        }
        for id in opened {
            let workflow = &mut self.workflow;
            let is_unshielded = workflow.operations.get(id).is_some_and(|it| !workflow.is_shielded(it));
            let Some(operation) = workflow.operations.get_mut(id).filter(|_| is_unshielded) else { continue };
            operation.is_reported = true;
            let UnshieldedOperations { names, count } = &mut workflow.unshielded;
            *count += 1;
            if names.len() < KEPT_NAMES && !names.contains(&operation.name) {
                names.push(operation.name.clone());
            }
            self.unshielded.insert(operation.name.clone());
        }
    }

    /// Keeps the reports of a copy of this turn that is otherwise discarded.
    pub(super) fn take_unshielded_from(&mut self, copy: Self) {
        self.workflow.unshielded = copy.workflow.unshielded;
        self.unshielded = copy.unshielded;
    }
}

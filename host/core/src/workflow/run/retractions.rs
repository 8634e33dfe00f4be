//! Reopens the operations whose failures the journal has, when an operator resubmits their workflow.
//!
//! An operation can fail before the function awaits it, as in a join that waits for all of its parts. The journal then
//! has the failure, and every replay would raise it again. A resubmission retracts the failures that the function's
//! error names as its causes, and those that the operator names. One trial replay checks that the function has not
//! acted on them.

use std::collections::BTreeSet;

use super::{
    actions::{Action, FunctionError, Trial, Trigger},
    state::{RepeatedCall, Retraction, Stage, TurnRun},
};
use crate::{
    shell::quote,
    workflow::{history::RecordedFailure, protocol::OperationId},
};

/// How many names the suggested command has at most.
const MAX_SUGGESTED: usize = 10;

const ACTED_ON: &str = "the workflow has acted on the failure of a step that this resubmission would try again. If \
    several steps have that name, give their numbers from `sprag workflows show` to --step; otherwise deploy a version \
    that handles the failure, or cancel the workflow";

impl TurnRun {
    /// `steps` has the operator's names and numbers. Returns `None` if there is nothing to retract.
    pub(super) fn begin_retraction(&mut self, steps: &[String]) -> Option<Stage> {
        let causes = self.earlier_failure.as_ref().map(|(_, details)| &details.causes);
        let mut ids = BTreeSet::from_iter(causes.into_iter().flatten().copied());
        for step in steps {
            let named = self.find_failures(step);
            if named.is_empty() && !self.is_tried_anyway(step) {
                return Some(self.refuse(&format!("the workflow has no failed step {step:?}")));
            }
            if named.iter().any(|failure| !failure.is_retractable()) {
                return Some(self.refuse(ACTED_ON));
            }
            ids.extend(named.iter().map(|failure| failure.id));
        }
        let failures = self.history.failures.iter().filter(|it| ids.contains(&it.id) && it.is_retractable());
        let failures = Vec::from_iter(failures.cloned());
        // The record has no failure while the endpoint still retries the wake. The function then names the causes.
        if !failures.is_empty() || self.earlier_failure.is_none() {
            let journal = &mut self.turn.workflow.journal;
            journal.resubmitted_entries = Some(journal.entries);
        }
        (!failures.is_empty()).then_some(Stage::Retract(Retraction { failures, is_requested: !steps.is_empty() }))
    }

    /// A function that raises the first failure of a join raises the next one once the first is repaired. The same
    /// resubmission applies to that, if the journal had it then.
    pub(super) fn continue_retraction(&self, error: &FunctionError) -> Option<Stage> {
        let last = self.turn.workflow.journal.resubmitted_entries?;
        let failures = self.causes_of(error).filter(|cause| cause.position <= last && cause.is_retractable());
        let failures = Vec::from_iter(failures.cloned());
        (!failures.is_empty()).then_some(Stage::Retract(Retraction { failures, is_requested: false }))
    }

    /// The failures with this name, or else the one with this number.
    fn find_failures(&self, step: &str) -> Vec<&RecordedFailure> {
        let failures = &self.history.failures;
        let named = Vec::from_iter(failures.iter().filter(|failure| has_name(&failure.name, step)));
        if !named.is_empty() {
            return named;
        }
        let id = self.find_by_number(step);
        failures.iter().filter(|failure| Some(failure.id) == id).collect()
    }

    fn find_by_number(&self, step: &str) -> Option<OperationId> {
        self.history.opening_order.get(step.parse::<usize>().ok()?.checked_sub(1)?).copied()
    }

    /// The failure on which the function has failed at once is not in the journal, so its operation is still open.
    fn is_tried_anyway(&self, step: &str) -> bool {
        let failed_step = self.earlier_failure.as_ref().and_then(|(_, details)| details.step.as_ref());
        let mut open = self.turn.workflow.operations.iter();
        failed_step.is_some_and(|name| has_name(name, step))
            || open.any(|(id, operation)| has_name(&operation.name, step) || Some(*id) == self.find_by_number(step))
    }

    pub(super) fn trial_without(&self, retraction: &Retraction) -> Action {
        let mut workflow = Box::new(self.turn.workflow.clone());
        for failure in &retraction.failures {
            workflow.journal.retract(failure.position);
        }
        Action::Trial { workflow, replacement: None }
    }

    pub(super) fn retract(&mut self, retraction: Retraction, trial: Trial) -> Stage {
        let Trial::Fits { history, unrecorded: None | Some(Ok(_)) } = trial else {
            self.turn.workflow.journal.resubmitted_entries = None;
            return if retraction.is_requested { self.refuse(ACTED_ON) } else { Stage::Reload };
        };
        let mut calls = Vec::new();
        for RecordedFailure { position, id, first_call, .. } in retraction.failures {
            let reopened = self.turn.retract(position, id, history.operation(id).cloned());
            calls.extend(reopened.map(|call| RepeatedCall { id, call, first_call }));
        }
        // Whether a call is sent depends on its shield.
        self.turn.workflow.adopt_scopes(&history);
        if calls.is_empty() { Stage::Reload } else { Stage::RepeatCalls(calls) }
    }

    /// Advice for an operator whose resubmission has failed with an error that names no cause.
    pub(super) fn suggest_steps(&self) -> Option<String> {
        let failures = self.history.failures.iter().filter(|failure| failure.is_retractable());
        let names = BTreeSet::from_iter(failures.map(|failure| short_name(&failure.name)));
        if names.is_empty() || !matches!(self.trigger, Trigger::Resubmission(_)) {
            return None;
        }
        let options = names.iter().take(MAX_SUGGESTED).map(|name| format!(" --step {}", quote(name)));
        Some(format!(
            "This error names no failed step as its cause. To try failed steps again, run `sprag resubmit {}{}`",
            self.event_id,
            String::from_iter(options)
        ))
    }
}

/// A step's name as its function has given it. A call keeps the name that the timeline shows.
fn short_name(operation: &str) -> &str {
    operation.strip_prefix("step ").unwrap_or(operation)
}

fn has_name(operation: &str, name: &str) -> bool {
    short_name(operation) == name || operation == name
}

//! What scopes and cancellations make due. Signals, answers and timers keep the order that `agenda` gives them.

use std::{cell::OnceCell, collections::BTreeSet};

use super::{
    agenda::{Due, Source},
    protocol::OperationId,
    record::{OpenOperation, Receipt, Wait, Workflow},
};

impl Workflow {
    pub(super) fn all_due(&self) -> Vec<Due> {
        // Only a closed scope needs them.
        let occupied = OnceCell::new();
        let due = |(id, operation): (&OperationId, &OpenOperation)| self.due_in_scope(*id, operation, &occupied);
        let mut all = Vec::from_iter(self.operations.iter().filter_map(due));
        // An error waits for the running tries, and no further try begins meanwhile.
        let has_error = all.iter().any(|due| self.is_error(due));
        if has_error || (self.is_unwinding && all.iter().any(|due| !due.is_try())) {
            all.retain(|due| !due.is_try());
        }
        if self.has_running_steps() {
            all.retain(|due| !self.is_error(due));
        }
        if let Some(cancellation) = self.pending_cancellation() {
            all.push(Due::of_cancel_request(Receipt { at: cancellation.at, position: cancellation.position }));
        }
        all
    }

    fn due_in_scope(
        &self,
        id: OperationId,
        operation: &OpenOperation,
        occupied: &OnceCell<BTreeSet<OperationId>>,
    ) -> Option<Due> {
        let at_once = |source| Some(Due::new(id, operation, operation.opened_at, source));
        let is_cancelled = self.cancellation_of(operation).is_some();
        match &operation.wait {
            Wait::Scope(scope) if scope.is_closed => {
                at_once(Source::ScopeEnd).filter(|_| !occupied.get_or_init(|| self.occupied_scopes()).contains(&id))
            }
            Wait::Scope(scope) if scope.has_timed_out || is_cancelled => None,
            Wait::Scope(scope) => Some(Due::new(id, operation, scope.until?, Source::Timer)),
            Wait::Step(step) if step.is_under_way() => Self::due(id, operation),
            Wait::Call(call) if is_cancelled && call.may_continue() => {
                at_once(Source::Callee).filter(|_| !operation.is_cancelled)
            }
            Wait::Call(call) if call.answered_at.is_some() => Self::due(id, operation),
            Wait::Step(step) if is_cancelled => {
                let at = step.tries.last().map_or(operation.opened_at, |last| last.ended_at);
                Some(Due::new(id, operation, at, Source::Cancellation))
            }
            _ if is_cancelled => at_once(Source::Cancellation),
            _ if self.is_overtaken(operation) => None,
            // It was opened in a cancelled scope of an earlier version.
            Wait::Call(call) if call.sent.is_none() && call.answered_at.is_none() => at_once(Source::Cancellation),
            _ => Self::due(id, operation),
        }
    }

    pub(super) fn is_error(&self, due: &Due) -> bool {
        match due.source {
            Source::StepFailure | Source::Cancellation => true,
            Source::Answer => self.call(due.id).is_some_and(|call| call.failure.is_some()),
            _ => false,
        }
    }

    /// `by_time` is the first of `all` by the times of their causes.
    pub(super) fn first_in_scopes(&self, all: &[Due], by_time: Option<Due>) -> Option<Due> {
        let first = |source: Source| all.iter().find(|due| due.source == source);
        // The function would fail again on what precedes the cancellation of a failed workflow.
        let interruption = first(Source::CancelRequest).filter(|_| self.is_interrupted);
        let error = first(Source::Cancellation)
            .and_then(|_| all.iter().find(|due| matches!(due.source, Source::Cancellation | Source::StepFailure)));
        let next = interruption.or(first(Source::Callee)).or(error).or(first(Source::ScopeEnd)).or(by_time.as_ref())?;
        let earlier = if self.is_error(next) {
            // A `catch` must know everything that it has to undo.
            all.iter().filter(|due| self.is_result_before_errors(due)).min_by_key(|due| due.order())
        } else if self.is_kept_result(next) {
            // Steps that are open together begin together, even if one has already returned.
            first(Source::FirstTry).filter(|due| due.at <= next.at)
        } else {
            None
        };
        Some(earlier.unwrap_or(next).clone())
    }

    pub(super) fn is_kept_result(&self, due: &Due) -> bool {
        self.operations.get(&due.id).is_some_and(OpenOperation::is_committed_step)
    }

    fn is_result_before_errors(&self, due: &Due) -> bool {
        due.source == Source::Answer
            && !self.is_error(due)
            && (self.is_kept_result(due) || self.cancellation_of(&self.operations[&due.id]).is_some())
    }

    /// Whether neither a time nor a signal nor an answer can change what is next.
    pub(super) fn has_only_local_work(&self) -> bool {
        let is_local = |operation: &OpenOperation| match &operation.wait {
            Wait::Step(step) => step.is_untried(),
            Wait::Scope(scope) => scope.until.is_none() || scope.is_closed,
            _ => operation.is_committed_step(),
        };
        !self.journal.is_behind && self.operations.values().all(is_local)
    }
}

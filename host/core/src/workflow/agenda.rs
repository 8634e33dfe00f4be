//! The order in which a workflow's open operations end. It depends only on stored data, never on the present time.

use std::cmp::Ordering;

use super::{
    mailbox::SignalSlot,
    protocol::{OperationId, WORKFLOW_SCOPE},
    record::{OpenOperation, Receipt, Wait, Workflow},
};
use crate::time::Timestamp;

/// Where an operation's resolution comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    FirstTry,
    Retry,
    /// A step's final failure, which has waited for other steps.
    StepFailure,
    Timer,
    Signal(SignalSlot),
    Answer,
    Cancellation,
    /// The workflow's cancellation takes effect.
    CancelRequest,
    /// A call is cancelled, and its callee has not been told.
    Callee,
    /// Nothing is open in a closed scope.
    ScopeEnd,
}

/// An operation that can end, or a step that can be tried.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Due {
    pub id: OperationId,
    /// Never before the operation was opened.
    pub at: Timestamp,
    /// When its cause arrived, which can be earlier.
    pub(super) arrived_at: Timestamp,
    /// Of a message, as in its [`Receipt`].
    position: u64,
    pub source: Source,
}

impl Due {
    pub(super) fn new(id: OperationId, operation: &OpenOperation, arrived_at: Timestamp, source: Source) -> Self {
        let at = arrived_at.max(operation.opened_at);
        Self { id, at, arrived_at, position: 0, source }
    }

    fn of_message(id: OperationId, operation: &OpenOperation, receipt: Receipt, source: Source) -> Self {
        Self { position: receipt.position, ..Self::new(id, operation, receipt.at, source) }
    }

    pub(super) fn of_cancel_request(Receipt { at, position }: Receipt) -> Self {
        Self { id: WORKFLOW_SCOPE, at, arrived_at: at, position, source: Source::CancelRequest }
    }

    /// The session's order of two messages. For the same message, the older operation goes first.
    fn compare_messages(&self, other: &Self) -> Ordering {
        let order = if self.position == 0 || other.position == 0 {
            self.arrived_at.cmp(&other.arrived_at)
        } else {
            self.position.cmp(&other.position)
        };
        order.then(self.id.cmp(&other.id))
    }

    /// Whether this message goes before a timer or a try. A cancellation also ends a wait that was over when it opened.
    fn precedes(&self, timed: &Self) -> bool {
        self.arrived_at <= if self.source == Source::Cancellation { timed.at } else { timed.arrived_at }
    }

    pub(super) fn order(&self) -> (Timestamp, Timestamp, OperationId) {
        (self.at, self.arrived_at, self.id)
    }

    pub fn is_step(&self) -> bool {
        self.is_try() || self.source == Source::StepFailure
    }

    pub(super) fn is_try(&self) -> bool {
        matches!(self.source, Source::FirstTry | Source::Retry)
    }

    /// Whether it waits for a time. Everything else is due as soon as it is stored.
    pub(super) fn is_timed(&self) -> bool {
        matches!(self.source, Source::Retry | Source::Timer)
    }

    pub(super) fn has_arrived(&self, horizon: Timestamp) -> bool {
        !self.is_timed() || self.at <= horizon
    }
}

impl Workflow {
    /// The next operation, if it is due by `horizon`. Every receive must have searched the mailbox.
    pub fn next_due(&self, horizon: Timestamp) -> Option<Due> {
        self.first_of(&self.all_due(), horizon)
    }

    /// The same among some of the operations.
    pub(super) fn next_matching(&self, horizon: Timestamp, matches: impl Fn(&Due) -> bool) -> Option<Due> {
        let mut all = self.all_due();
        all.retain(matches);
        self.first_of(&all, horizon)
    }

    fn first_of(&self, all: &[Due], horizon: Timestamp) -> Option<Due> {
        let step = all.iter().filter(|due| due.is_step()).min_by_key(|due| due.order());
        let timer = all.iter().filter(|due| due.source == Source::Timer).min_by_key(|due| due.order());
        let messages = || all.iter().filter(|due| !due.is_step() && due.source != Source::Timer);
        let timer = timer.filter(|timer| messages().all(|message| !message.precedes(timer)));
        let wait = timer.or_else(|| messages().min_by(|a, b| a.compare_messages(b)));
        let earliest = step.into_iter().chain(wait).min_by_key(|due| due.order());
        let earliest = earliest.filter(|due| due.has_arrived(horizon)).cloned();
        self.first_in_scopes(all, earliest)
    }

    /// Whether the function waits for the dismissal of a callee on whose failure it is about to act.
    pub(super) fn is_held(&self) -> bool {
        self.operations.values().any(OpenOperation::holds_function)
            || (self.is_concluding() && self.has_cancelled_callee())
    }

    /// When a running workflow needs its next turn. `None`: only a message can continue it.
    pub(super) fn next_wake(&self, now: Timestamp) -> Option<Timestamp> {
        if self.is_held() {
            return None;
        }
        if self.journal.is_behind || self.next_unsearched().is_some() {
            return Some(now);
        }
        self.all_due().iter().map(|due| if due.is_timed() { due.at.max(now) } else { now }).min()
    }

    /// What ends an operation or tries a step, apart from a cancellation.
    pub(super) fn due(id: OperationId, operation: &OpenOperation) -> Option<Due> {
        let timed = |at, source| Due::new(id, operation, at, source);
        let message = |receipt, source| Due::of_message(id, operation, receipt, source);
        let mut messages = Vec::new();
        let own_time = match &operation.wait {
            Wait::Step(step) => Some(match (step.failure.as_deref(), &step.retry) {
                (Some((_, at)), _) => timed(*at, Source::StepFailure),
                _ if step.is_running || (step.is_abandoned && !step.must_finish()) => return None,
                (None, Some(retry)) => timed(retry.next_try_at, Source::Retry),
                (None, None) => timed(operation.opened_at, Source::FirstTry),
            }),
            Wait::Sleep { until } => Some(timed(*until, Source::Timer)),
            Wait::Scope(_) => None,
            Wait::Receive { until, cursors, .. } => {
                for (event_type, cursor) in cursors {
                    let slot = SignalSlot { event_type: event_type.clone(), number: cursor.number };
                    messages.extend(cursor.found.map(|receipt| message(receipt, Source::Signal(slot))));
                }
                until.map(|until| timed(until, Source::Timer))
            }
            Wait::Call(call) => {
                let receipt = call.answered_at.map(|at| Receipt { at, position: call.position });
                messages.extend(receipt.map(|receipt| message(receipt, Source::Answer)));
                None
            }
        };
        messages.retain(|message| own_time.as_ref().is_none_or(|due| message.precedes(due)));
        messages.into_iter().min_by(Due::compare_messages).or(own_time)
    }
}

//! The order in which a workflow's open operations end. It depends only on stored data, never on the present time.

use std::cmp::Ordering;

use super::{
    mailbox::SignalSlot,
    protocol::{Attention, OperationId, WORKFLOW_SCOPE},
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
    /// The workflow's cancellation takes effect. This and the following belong to edition 2027.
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
    attention: Attention,
    pub source: Source,
}

impl Due {
    pub(super) fn new(id: OperationId, operation: &OpenOperation, arrived_at: Timestamp, source: Source) -> Self {
        let at = arrived_at.max(operation.opened_at);
        Self { id, at, arrived_at, position: 0, attention: operation.attention, source }
    }

    fn of_message(id: OperationId, operation: &OpenOperation, receipt: Receipt, source: Source) -> Self {
        Self { position: receipt.position, ..Self::new(id, operation, receipt.at, source) }
    }

    pub(super) fn of_cancel_request(Receipt { at, position }: Receipt) -> Self {
        let attention = Attention::Awaited;
        Self { id: WORKFLOW_SCOPE, at, arrived_at: at, position, attention, source: Source::CancelRequest }
    }

    /// The session's order of two messages. For the same message, the precedence of the operations that can take it.
    fn compare_messages(&self, other: &Self) -> Ordering {
        let order = if self.position == 0 || other.position == 0 {
            self.arrived_at.cmp(&other.arrived_at)
        } else {
            self.position.cmp(&other.position)
        };
        order.then((self.attention, self.id).cmp(&(other.attention, other.id)))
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
        if self.has_scopes() {
            return self.first_in_scopes(all, earliest);
        }
        earliest.or_else(|| self.failure_to_offer_again())
    }

    /// Whether the function waits for the dismissal of a callee on whose failure it is about to act.
    pub(super) fn is_held(&self) -> bool {
        self.operations.values().any(OpenOperation::holds_function)
            || (self.is_concluding() && self.has_cancelled_callee())
    }

    /// The attention that an operation needs to take a pending cancellation.
    pub(super) fn foremost_attention(&self) -> Attention {
        self.awaited().map(|operation| operation.attention).min().unwrap_or_default()
    }

    /// The step that may be tried before the turn so far has committed, if its try has no outside effect.
    ///
    /// All open operations must be untried steps. Nothing that waits in the session's queue can then change which is
    /// next: a signal and an answer have no operation to end, and a cancellation does not end an untried step.
    pub fn next_step_ahead(&self) -> Option<Due> {
        if self.has_scopes() {
            return self.all_due().into_iter().find(Due::is_try).filter(|_| self.has_only_local_work());
        }
        let is_untried = |operation: &OpenOperation| matches!(&operation.wait, Wait::Step(step) if step.is_untried());
        if self.journal.is_behind || self.is_interrupted || !self.operations.values().all(is_untried) {
            return None;
        }
        let all = self.operations.iter().map(|(id, it)| Due::new(*id, it, it.opened_at, Source::FirstTry));
        all.min_by_key(Due::order)
    }

    /// The awaited calls whose failures an operator can still repair, in the order of the agenda.
    pub fn repairable_failures(&self) -> Vec<Due> {
        let mut failures = Vec::new();
        for (id, operation) in &self.operations {
            if let Wait::Call(call) = &operation.wait
                && call.is_repairable()
                && !call.is_abandoned
                && let Some(answered_at) = call.answered_at
            {
                let receipt = Receipt { at: answered_at, position: call.position };
                failures.push(Due::of_message(*id, operation, receipt, Source::Answer));
            }
        }
        failures.sort_by_key(|due| (due.position, due.order()));
        failures
    }

    /// A failure that the function did not await, if the function has continued since and may await it now.
    fn failure_to_offer_again(&self) -> Option<Due> {
        let has_continued = |due: &Due| match &self.operations[&due.id].wait {
            Wait::Call(call) => call.ignored_at.is_some_and(|entries| entries < self.journal.entries),
            _ => false,
        };
        self.repairable_failures().into_iter().find(has_continued)
    }

    /// When a running workflow needs its next turn. `None`: only a message can continue it.
    pub(super) fn next_wake(&self, now: Timestamp) -> Option<Timestamp> {
        if self.is_held() {
            return None;
        }
        if self.journal.is_behind || self.next_unsearched().is_some() || self.failure_to_offer_again().is_some() {
            return Some(now);
        }
        self.all_due().iter().map(|due| if due.is_timed() { due.at.max(now) } else { now }).min()
    }

    pub(super) fn all_due(&self) -> Vec<Due> {
        if self.has_scopes() {
            return self.all_due_in_scopes();
        }
        let foremost = self.foremost_attention();
        let due =
            |(id, operation): (&OperationId, &OpenOperation)| self.due(*id, operation, operation.attention <= foremost);
        let all = self.operations.iter().filter_map(due);
        if self.awaits_cancelled_callee() {
            all.filter_map(|due| self.delay_cancellation(due)).collect()
        } else {
            all.collect()
        }
    }

    /// A timer may be the callee's timeout, so it raises the cancellation at its own time.
    fn delay_cancellation(&self, due: Due) -> Option<Due> {
        let operation = &self.operations[&due.id];
        match operation.wait {
            _ if !self.raises_cancellation(&due) => Some(due),
            Wait::Sleep { until } | Wait::Receive { until: Some(until), .. } => {
                Some(Due::new(due.id, operation, until, Source::Timer))
            }
            _ => None,
        }
    }

    pub(super) fn is_delayed_cancellation(&self, timer: &Due) -> bool {
        self.pending_cancellation().is_some_and(|cancellation| cancellation.at <= timer.at)
            && timer.attention <= self.foremost_attention()
    }

    /// An untried step that `due` would cancel.
    pub(super) fn step_cancelled_by(&self, due: &Due) -> Option<Due> {
        let is_pending = self.pending_cancellation().is_some() && !self.has_scopes();
        if self.is_interrupted || !is_pending || !self.raises_cancellation(due) {
            return None;
        }
        self.all_due().into_iter().filter(|due| due.source == Source::FirstTry).min_by_key(Due::order)
    }

    /// The function must not compensate while a callee is still at work, or before it has got that callee's success.
    pub(super) fn awaits_cancelled_callee(&self) -> bool {
        let foremost = self.foremost_attention();
        let may_succeed = |operation: &OpenOperation| match &operation.wait {
            Wait::Call(call) => call.sent.is_some() && (call.answered_at.is_none() || call.failure.is_none()),
            _ => false,
        };
        self.pending_cancellation().is_some()
            && self.awaited().any(|it| it.is_cancelled && it.attention <= foremost && may_succeed(it))
    }

    fn may_be_compensating(&self) -> bool {
        self.awaited().any(|it| it.attention == Attention::Awaited && matches!(it.wait, Wait::Step(_) | Wait::Call(_)))
    }

    fn raises_cancellation(&self, due: &Due) -> bool {
        let operation = &self.operations[&due.id];
        match (&due.source, &operation.wait) {
            (Source::Answer, Wait::Call(call)) => operation.is_cancelled && call.failure.is_some(),
            (_, Wait::Step(step)) if due.is_step() => step.is_cancellable && self.is_interrupted,
            (source, _) => *source == Source::Cancellation,
        }
    }

    pub(super) fn due(&self, id: OperationId, operation: &OpenOperation, takes_cancellation: bool) -> Option<Due> {
        let is_idle = self.is_idle(operation);
        let timed = |at, source| Due::new(id, operation, at, source);
        let message = |receipt, source| Due::of_message(id, operation, receipt, source);
        let mut messages = Vec::new();
        let mut own_time = match &operation.wait {
            Wait::Step(step) if step.is_deferred && step.is_untried() && self.may_be_compensating() => None,
            Wait::Step(step) => Some(match (step.failure.as_deref(), &step.retry) {
                (Some((_, at)), _) => timed(*at, Source::StepFailure),
                _ if step.is_running || step.is_abandoned => return None,
                (None, Some(retry)) => timed(retry.next_try_at, Source::Retry),
                (None, None) => timed(operation.opened_at, Source::FirstTry),
            }),
            Wait::Sleep { until } => Some(timed(*until, Source::Timer)),
            Wait::Scope(_) => None,
            Wait::Receive { until, cursors, .. } => {
                for (event_type, cursor) in cursors.iter().filter(|_| !is_idle) {
                    let slot = SignalSlot { event_type: event_type.clone(), number: cursor.number };
                    messages.extend(cursor.found.map(|receipt| message(receipt, Source::Signal(slot))));
                }
                until.map(|until| timed(until, Source::Timer))
            }
            Wait::Call(call) => {
                // Its callee is dismissed only once the function waits for it.
                let is_ignored = !self.has_scopes() && (call.is_abandoned || call.ignored_at.is_some());
                let is_postponed = call.is_repairable() && is_ignored;
                let raises = operation.is_cancelled && call.failure.is_some() && self.pending_cancellation().is_some();
                let answered_at = call.answered_at.filter(|_| !is_postponed && (takes_cancellation || !raises));
                messages.extend(answered_at.map(|at| message(Receipt { at, position: call.position }, Source::Answer)));
                None
            }
        };
        // The function may yet race it with a receive, and a signal that was in time must win then.
        own_time.take_if(|due| is_idle && due.source == Source::Timer && !self.signals.is_empty());
        if let Some(cancellation) = self.cancellation.as_ref().filter(|_| !self.has_scopes()) {
            let due = message(Receipt { at: cancellation.at, position: cancellation.position }, Source::Cancellation);
            if operation.is_cancelled && (operation.wait.is_interruptible() || matches!(operation.wait, Wait::Step(_)))
            {
                return Some(due);
            }
            if !cancellation.is_raised && takes_cancellation && operation.wait.is_interruptible() {
                messages.push(due);
            }
        }
        messages.retain(|message| own_time.as_ref().is_none_or(|due| message.precedes(due)));
        messages.into_iter().min_by(Due::compare_messages).or(own_time)
    }
}

impl Wait {
    /// Whether a cancellation ends the operation without waiting for anything.
    pub(super) fn is_interruptible(&self) -> bool {
        match self {
            Self::Step(step) => step.is_cancellable && step.retry.is_some() && step.failure.is_none(),
            Self::Sleep { .. } | Self::Receive { .. } => true,
            Self::Call(call) => call.sent.is_none() && call.answered_at.is_none(),
            Self::Scope(_) => false,
        }
    }
}

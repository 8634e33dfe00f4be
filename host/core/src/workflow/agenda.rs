//! The order in which a workflow's open operations end. It depends only on stored data, never on the present time.

use std::collections::BTreeMap;

use super::{
    protocol::OperationId,
    record::{OpenOperation, Wait, Workflow},
};
use crate::{ids::EventType, time::Timestamp};

/// Where an operation's resolution comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    FirstTry,
    Retry,
    Timer,
    /// The oldest kept signal of this type.
    Signal(EventType),
    Answer,
    Cancellation,
}

/// An operation that can end, or a step that can be tried.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Due {
    pub id: OperationId,
    /// Never before the operation was opened.
    pub at: Timestamp,
    /// When its cause arrived, which can be earlier.
    arrived_at: Timestamp,
    pub source: Source,
}

impl Due {
    fn new(id: OperationId, operation: &OpenOperation, arrived_at: Timestamp, source: Source) -> Self {
        Self { id, at: arrived_at.max(operation.opened_at), arrived_at, source }
    }

    fn order(&self) -> (Timestamp, Timestamp, OperationId) {
        (self.at, self.arrived_at, self.id)
    }

    pub fn is_step(&self) -> bool {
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
    /// The types that an open receive could take a signal of, each with the key of the oldest.
    pub fn awaited_signals(&self) -> BTreeMap<EventType, String> {
        let mut awaited = BTreeMap::new();
        for operation in self.operations.values() {
            let Wait::Receive { event_types, .. } = &operation.wait else { continue };
            for event_type in event_types {
                if let Some(numbers) = self.signals.get(event_type) {
                    let key = || self.data_keys().signal(event_type, numbers.start);
                    awaited.entry(event_type.clone()).or_insert_with(key);
                }
            }
        }
        awaited
    }

    /// The next operation, if it is due by `horizon`. `arrival` tells when one of the [`Self::awaited_signals`] arrived.
    pub fn next_due(&self, horizon: Timestamp, arrival: impl Fn(&EventType) -> Timestamp) -> Option<Due> {
        let all = self.operations.iter().filter_map(|(id, operation)| self.due(*id, operation, &arrival));
        let earliest = all.min_by_key(Due::order).filter(|due| due.has_arrived(horizon));
        earliest.or_else(|| self.failure_to_offer_again())
    }

    /// The step that may be tried before the turn so far has committed, if its try has no outside effect.
    ///
    /// All open operations must be untried steps. Nothing that waits in the session's queue can then change which is
    /// next: a signal and an answer have no operation to end, and a cancellation does not end an untried step.
    pub fn next_step_ahead(&self) -> Option<Due> {
        let is_untried =
            |operation: &OpenOperation| matches!(&operation.wait, Wait::Step(step) if step.retry.is_none());
        if self.journal.is_behind || !self.operations.values().all(is_untried) {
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
                failures.push(Due::new(*id, operation, answered_at, Source::Answer));
            }
        }
        failures.sort_by_key(Due::order);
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
        if self.journal.is_behind || self.failure_to_offer_again().is_some() {
            return Some(now);
        }
        let all = self.operations.iter().filter_map(|(id, operation)| self.due(*id, operation, &|_| now));
        all.map(|due| if due.is_timed() { due.at.max(now) } else { now }).min()
    }

    fn due(
        &self,
        id: OperationId,
        operation: &OpenOperation,
        arrival: &impl Fn(&EventType) -> Timestamp,
    ) -> Option<Due> {
        // The first of equal times wins, so a signal precedes a timeout and a result precedes a cancellation.
        let mut causes = Vec::new();
        match &operation.wait {
            Wait::Step(step) => causes.push(match &step.retry {
                Some(retry) => (retry.next_try_at, Source::Retry),
                None => (operation.opened_at, Source::FirstTry),
            }),
            Wait::Sleep { until } => causes.push((*until, Source::Timer)),
            Wait::Receive { event_types, until } => {
                for event_type in event_types.iter().filter(|event_type| self.signals.contains_key(*event_type)) {
                    causes.push((arrival(event_type), Source::Signal(event_type.clone())));
                }
                causes.extend(until.map(|until| (until, Source::Timer)));
            }
            // Its callee is dismissed only once the function waits for it.
            Wait::Call(call) if call.is_repairable() && (call.is_abandoned || call.ignored_at.is_some()) => {}
            Wait::Call(call) => causes.extend(call.answered_at.map(|at| (at, Source::Answer))),
        }
        if let Some(cancellation) = &self.cancellation
            && (operation.is_cancelled || !cancellation.is_raised)
            && operation.wait.is_interruptible()
        {
            causes.push((cancellation.at, Source::Cancellation));
        }
        let (arrived_at, source) = causes.into_iter().min_by_key(|(at, _)| *at)?;
        Some(Due::new(id, operation, arrived_at, source))
    }
}

impl Wait {
    /// Whether a cancellation ends the operation without waiting for anything.
    pub(super) fn is_interruptible(&self) -> bool {
        match self {
            Self::Step(step) => step.is_cancellable && step.retry.is_some(),
            Self::Sleep { .. } | Self::Receive { .. } => true,
            Self::Call(call) => call.sent.is_none() && call.answered_at.is_none(),
        }
    }
}

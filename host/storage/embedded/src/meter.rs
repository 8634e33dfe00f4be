//! Counts the operations of network clients, and throttles them by credits as Service Bus Standard does.
//!
//! An operation is admitted while the current second has any credit left, and may overdraw it. Credits and debts do
//! not carry over to the next second.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

const PERIOD: Duration = Duration::from_secs(1);
const MANAGEMENT_CREDITS: u64 = 10;

/// A kind of client request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Send,
    Schedule,
    CancelScheduled,
    /// One per delivered message.
    Receive,
    ReceiveDeferred,
    Peek,
    /// A settlement on the receiving link.
    Settle,
    /// A settlement through the management node.
    UpdateDisposition,
    RenewLock,
    AcceptSession,
    RenewSessionLock,
    GetSessionState,
    SetSessionState,
    ListSessions,
    DeleteMessages,
    /// Adding, removing or listing rules over AMQP.
    Rules,
    /// A request to the HTTP administration API.
    Administration,
    PutToken,
}

const LABELS: [(Operation, &str); 18] = [
    (Operation::Send, "send"),
    (Operation::Schedule, "schedule"),
    (Operation::CancelScheduled, "cancel-scheduled"),
    (Operation::Receive, "receive"),
    (Operation::ReceiveDeferred, "receive-deferred"),
    (Operation::Peek, "peek"),
    (Operation::Settle, "settle"),
    (Operation::UpdateDisposition, "update-disposition"),
    (Operation::RenewLock, "renew-lock"),
    (Operation::AcceptSession, "accept-session"),
    (Operation::RenewSessionLock, "renew-session-lock"),
    (Operation::GetSessionState, "get-session-state"),
    (Operation::SetSessionState, "set-session-state"),
    (Operation::ListSessions, "list-sessions"),
    (Operation::DeleteMessages, "delete-messages"),
    (Operation::Rules, "rules"),
    (Operation::Administration, "administration"),
    (Operation::PutToken, "put-token"),
];

/// The totals for one kind of operation since the engine opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OperationCount {
    pub operation: Operation,
    /// The operation's name in metrics.
    pub label: &'static str,
    pub calls: u64,
    pub messages: u64,
    pub throttled: u64,
}

/// The operation was not executed. Applications recognise throttling by Azure's error code in the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the namespace is being throttled. Error code: 50009. Wait 2 seconds and retry")]
pub struct Throttled;

#[derive(Debug, Default)]
struct Counters {
    calls: AtomicU64,
    messages: AtomicU64,
    throttled: AtomicU64,
    /// Calls still to be throttled regardless of credits.
    forced: AtomicU64,
}

#[derive(Debug)]
struct Budget {
    limit: u64,
    remaining: u64,
    refill_at: Instant,
}

impl Budget {
    /// Returns the credits that remain afterwards.
    fn spend(&mut self, credits: u64, now: Instant) -> u64 {
        if now >= self.refill_at {
            (self.remaining, self.refill_at) = (self.limit, now + PERIOD);
        }
        self.remaining = self.remaining.saturating_sub(credits);
        self.remaining
    }
}

/// The operation counters and the credit budget that all of an engine's network clients share.
#[derive(Debug)]
pub struct Meter {
    counters: [Counters; LABELS.len()],
    credits: AtomicU64,
    budget: Option<Mutex<Budget>>,
}

impl Meter {
    pub(crate) fn new(credits_per_second: Option<u32>) -> Self {
        let budget = |limit: u32| Mutex::new(Budget { limit: limit.into(), remaining: 0, refill_at: Instant::now() });
        Self { counters: Default::default(), credits: AtomicU64::new(0), budget: credits_per_second.map(budget) }
    }

    fn counters(&self, operation: Operation) -> &Counters {
        &self.counters[operation as usize]
    }

    /// Counts a call and decides whether it may proceed.
    pub fn admit(&self, operation: Operation) -> Result<(), Throttled> {
        self.record_call(operation);
        self.available_credits(operation)?;
        if matches!(operation, Operation::Rules | Operation::Administration) {
            self.spend(MANAGEMENT_CREDITS);
        }
        Ok(())
    }

    /// Waits until messages may be delivered, and returns how many. A receiving link has no request to reject.
    pub async fn wait_to_deliver(&self) -> usize {
        loop {
            if let Ok(credits) = self.available_credits(Operation::Receive) {
                return usize::try_from(credits).unwrap_or(usize::MAX);
            }
            let refill_at = self.budget.as_ref().map(|budget| budget.lock().refill_at);
            tokio::time::sleep_until(refill_at.unwrap_or_else(|| Instant::now() + PERIOD)).await;
        }
    }

    fn available_credits(&self, operation: Operation) -> Result<u64, Throttled> {
        // Rejecting a link settlement ends the delivery, so a client could not repeat it.
        let is_exempt = matches!(operation, Operation::Settle | Operation::PutToken);
        let budget = self.budget.as_ref().filter(|_| !is_exempt);
        let credits = budget.map_or(u64::MAX, |budget| budget.lock().spend(0, Instant::now()));
        let counters = self.counters(operation);
        if counters.forced.fetch_update(Relaxed, Relaxed, |calls| calls.checked_sub(1)).is_ok() || credits == 0 {
            counters.throttled.fetch_add(1, Relaxed);
            return Err(Throttled);
        }
        Ok(credits)
    }

    /// Counts a call that is past admission.
    pub fn record_call(&self, operation: Operation) {
        self.counters(operation).calls.fetch_add(1, Relaxed);
    }

    /// Counts the messages of a call, at one credit each.
    pub fn record_messages(&self, operation: Operation, messages: usize) {
        self.counters(operation).messages.fetch_add(messages as u64, Relaxed);
        self.spend(messages as u64);
    }

    pub(crate) fn spend(&self, credits: u64) {
        self.credits.fetch_add(credits, Relaxed);
        if let Some(budget) = &self.budget {
            budget.lock().spend(credits, Instant::now());
        }
    }

    /// Throttles the next calls of one kind regardless of credits, so that a test can exercise a client's retries.
    pub fn throttle_next(&self, operation: Operation, calls: u64) {
        self.counters(operation).forced.store(calls, Relaxed);
    }

    /// Calls of one kind, including throttled ones.
    pub fn count(&self, operation: Operation) -> u64 {
        self.counters(operation).calls.load(Relaxed)
    }

    pub fn messages(&self, operation: Operation) -> u64 {
        self.counters(operation).messages.load(Relaxed)
    }

    /// All calls except authentication.
    pub fn total(&self) -> u64 {
        self.snapshot().iter().filter(|count| count.operation != Operation::PutToken).map(|count| count.calls).sum()
    }

    pub fn throttled(&self) -> u64 {
        self.counters.iter().map(|counters| counters.throttled.load(Relaxed)).sum()
    }

    /// Credits spent, whether or not they are limited.
    pub fn credits(&self) -> u64 {
        self.credits.load(Relaxed)
    }

    pub fn snapshot(&self) -> Vec<OperationCount> {
        let count = |(operation, label)| OperationCount {
            operation,
            label,
            calls: self.count(operation),
            messages: self.messages(operation),
            throttled: self.counters(operation).throttled.load(Relaxed),
        };
        LABELS.into_iter().map(count).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Tier;

    #[tokio::test(start_paused = true)]
    async fn standard_has_a_thousand_credits_each_second() {
        let (meter, start) = (Meter::new(Tier::Standard.credits_per_second()), Instant::now());
        for _ in 0..99 {
            meter.admit(Operation::Administration).unwrap();
        }
        assert_eq!(meter.wait_to_deliver().await, 10);
        meter.admit(Operation::Peek).unwrap();
        meter.record_messages(Operation::Peek, 250);
        assert_eq!(meter.admit(Operation::Send), Err(Throttled));
        assert_eq!(meter.admit(Operation::Settle), Ok(()));
        assert_eq!(meter.admit(Operation::PutToken), Ok(()));

        assert_eq!(meter.wait_to_deliver().await, 1_000);
        assert_eq!(start.elapsed().as_secs(), 1);
        assert_eq!((meter.total(), meter.credits(), meter.throttled()), (102, 1_240, 2));
        tokio::time::advance(10 * PERIOD).await;
        assert_eq!(meter.wait_to_deliver().await, 1_000, "unused credits do not accumulate");
    }
}

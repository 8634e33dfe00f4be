//! One run's requests for memory.

use std::{
    future::pending,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use sprag_clock::Stopwatch;
use sprag_core::{ids::EndpointName, run::End};
use tokio::time::timeout;

use super::{
    BUDGET, Budget, Charge,
    ledger::{Answer, Demand, Flag, RequestId, RunId},
};

/// Nothing announces that uncharged memory has become free.
const RECHECK: Duration = Duration::from_millis(50);
/// A wait this long can make the handler's own timeouts expire, or a server close its connection.
const HARMFUL_WAIT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(crate) enum RunKind<'a> {
    /// A handler's run or a step's try. The seed of its ids identifies it in its next delivery.
    Repeatable { seed: Option<&'a str> },
    /// A workflow's function or a compilation. It holds no locks, and is never evicted.
    Uninterrupted,
}

/// Until [`Self::begin`], and after the run's end, requests are granted at once.
pub(crate) struct RunMemory {
    budget: &'static Budget,
    /// Stops while the run waits.
    stopwatch: Stopwatch,
    id: AtomicU64,
    /// Identifies a repeatable run. Otherwise zero.
    message: AtomicU64,
    eviction: Arc<Flag>,
    has_effects: AtomicBool,
    holds_locks: AtomicBool,
    was_delayed: AtomicBool,
    /// Known once it has ended.
    need: AtomicUsize,
    /// What it has taken before it began.
    prepaid: AtomicUsize,
    response_bytes: AtomicUsize,
}

/// Ends the run when it is dropped.
pub(crate) struct ActiveRun<'a>(&'a RunMemory);

impl Drop for ActiveRun<'_> {
    fn drop(&mut self) {
        let need = self.0.budget.state.lock().ledger.end_run(self.0.id());
        self.0.need.store(need, Relaxed);
    }
}

impl RunMemory {
    pub(crate) fn new(stopwatch: Stopwatch) -> Self {
        Self::in_budget(&BUDGET, stopwatch)
    }

    pub(super) fn in_budget(budget: &'static Budget, stopwatch: Stopwatch) -> Self {
        Self {
            budget,
            stopwatch,
            id: AtomicU64::new(0),
            message: AtomicU64::new(0),
            eviction: Arc::default(),
            has_effects: AtomicBool::new(false),
            holds_locks: AtomicBool::new(false),
            was_delayed: AtomicBool::new(false),
            need: AtomicUsize::new(0),
            prepaid: AtomicUsize::new(0),
            response_bytes: AtomicUsize::new(0),
        }
    }

    fn id(&self) -> RunId {
        self.id.load(Relaxed)
    }

    pub(crate) fn begin(&self, endpoint: &EndpointName, kind: RunKind<'_>) -> ActiveRun<'_> {
        let mut eviction = None;
        if let RunKind::Repeatable { seed } = kind {
            let mut hasher = DefaultHasher::new();
            (endpoint, seed).hash(&mut hasher);
            self.message.store(hasher.finish().max(1), Relaxed);
            eviction = Some(Arc::clone(&self.eviction));
        }
        let mut state = self.budget.state.lock();
        self.id.store(state.ledger.begin_run(endpoint, eviction), Relaxed);
        self.prepaid.store(state.ledger.take_need(self.message.load(Relaxed)).unwrap_or(0), Relaxed);
        ActiveRun(self)
    }

    /// Takes what the message's last run has lacked, so that this one need not wait in its course.
    pub(crate) async fn prepay(&self) {
        let bytes = self.prepaid.load(Relaxed);
        if bytes > 0 {
            let charge = match self.submit(bytes, true) {
                Ok(charge) => charge,
                Err(queued) => queued.wait().await,
            };
            self.hold(charge, true);
            self.was_delayed.store(false, Relaxed);
        }
    }

    /// The error is a place in the queue.
    pub(crate) fn request(&self, bytes: usize) -> Result<Charge, QueuedRequest<'_>> {
        self.submit(bytes, false)
    }

    fn submit(&self, bytes: usize, is_prepayment: bool) -> Result<Charge, QueuedRequest<'_>> {
        let now = (self.budget.now)();
        let has_effects = self.has_effects.load(Relaxed);
        let demand = Demand { bytes, is_prepayment, has_effects, holds_locks: self.holds_locks.load(Relaxed) };
        let answer = self.budget.measured().ledger.request(self.id(), demand, now);
        match answer {
            Answer::Granted => Ok(Charge { budget: self.budget, bytes }),
            Answer::Queued(id, grant) => Err(QueuedRequest { run: self, id, bytes, grant, since: now }),
        }
    }

    /// Never returns in a run that has been [evicted](Self::until_evicted).
    pub(crate) async fn charge(&self, bytes: usize) -> Charge {
        match self.request(bytes) {
            Ok(charge) => charge,
            Err(queued) => queued.wait().await,
        }
    }

    /// Blocks the thread.
    pub(crate) fn charge_blocking(&self, bytes: usize) -> Charge {
        let mut queued = match self.request(bytes) {
            Ok(charge) => return charge,
            Err(queued) => queued,
        };
        loop {
            if let Some(charge) = queued.check() {
                return charge;
            }
            #[expect(clippy::disallowed_methods, reason = "free memory is found only by measuring")]
            std::thread::sleep(RECHECK);
        }
    }

    /// Charges a part of a response until the run's end. The host keeps at most `limit` bytes of them.
    pub(crate) async fn charge_response(&self, bytes: usize, limit: usize) {
        let earlier = self.response_bytes.fetch_add(bytes, Relaxed);
        let kept = bytes.min(limit.saturating_sub(earlier));
        if kept > 0 {
            // One copy is on its way to the guest, and another serves a repeat of the run.
            self.hold(self.charge(2 * kept).await, false);
        }
    }

    /// Keeps up to `bytes` of a charge until the run's end, and returns the rest now.
    pub(crate) fn keep_until_end(&self, mut charge: Charge, bytes: usize) {
        let surplus = charge.bytes.saturating_sub(bytes);
        charge.bytes -= surplus;
        self.budget.state.lock().ledger.give_back(self.id(), surplus);
        self.hold(charge, false);
    }

    fn hold(&self, mut charge: Charge, is_credit: bool) {
        let bytes = std::mem::take(&mut charge.bytes);
        self.budget.state.lock().ledger.hold(self.id(), bytes, is_credit);
    }

    /// Lets other runs use this much of the instance's charge, until the result is dropped.
    pub(crate) fn lend(&self, bytes: usize) -> Loan {
        self.budget.state.lock().ledger.give_back(self.id(), bytes);
        Loan { budget: self.budget, bytes }
    }

    /// The run uses HTTP or SQL, so it is evicted only as a last resort.
    pub(crate) fn note_effects(&self) {
        self.has_effects.store(true, Relaxed);
    }

    /// The run has written to its database. Others may wait for its locks, so it is evicted instead of waiting.
    pub(crate) fn note_locks(&self) {
        self.holds_locks.store(true, Relaxed);
    }

    pub(crate) async fn until_evicted(&self) {
        if self.message.load(Relaxed) == 0 { pending().await } else { self.eviction.wait().await }
    }

    pub(crate) fn is_evicted(&self) -> bool {
        self.eviction.is_set()
    }

    /// Whether the shortage of memory may have caused this end, which must then not count against the message.
    pub(crate) fn excuse(&self, end: &End) -> bool {
        let message = self.message.load(Relaxed);
        let has_failed = matches!(end, End::Failed { .. } | End::Transient { .. });
        if message == 0 || !(self.is_evicted() || (has_failed && self.was_delayed.load(Relaxed))) {
            return false;
        }
        let mut state = self.budget.state.lock();
        let need = self.need.load(Relaxed).max(self.prepaid.load(Relaxed)).min(state.max_run());
        state.ledger.remember_need(message, need);
        true
    }
}

pub(crate) struct Loan {
    budget: &'static Budget,
    bytes: usize,
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.budget.state.lock().ledger.add_charge(self.bytes);
    }
}

pub(crate) struct QueuedRequest<'a> {
    run: &'a RunMemory,
    id: RequestId,
    /// Zero once the caller has the charge.
    bytes: usize,
    grant: Arc<Flag>,
    since: Instant,
}

impl QueuedRequest<'_> {
    pub(crate) async fn wait(mut self) -> Charge {
        let _pause = self.run.stopwatch.pause();
        loop {
            // Either outcome leads to the check.
            _ = timeout(RECHECK, self.grant.wait()).await;
            if let Some(charge) = self.check() {
                return charge;
            }
        }
    }

    pub(super) fn check(&mut self) -> Option<Charge> {
        let budget = self.run.budget;
        let now = (budget.now)();
        if now.duration_since(self.since) >= HARMFUL_WAIT {
            self.run.was_delayed.store(true, Relaxed);
        }
        if !self.grant.is_set() {
            budget.measured().ledger.check_wait(self.id, now);
        }
        self.grant.is_set().then(|| Charge { budget, bytes: std::mem::take(&mut self.bytes) })
    }
}

impl Drop for QueuedRequest<'_> {
    fn drop(&mut self) {
        let mut state = self.run.budget.state.lock();
        if self.grant.is_set() { state.ledger.release(self.bytes) } else { state.ledger.cancel_request(self.id) }
    }
}

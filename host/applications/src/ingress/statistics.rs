//! Counts an ingress's requests and throttles its warnings.

use std::time::Duration;

use parking_lot::Mutex;
use sprag_clock::Instant;

const WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
pub(super) enum RequestOutcome {
    Accepted,
    Incomplete,
    Ignored,
    BadSignature,
    BadTimestamp,
    TooLarge,
    Unreadable,
    NotStored,
}

/// The metric's `result` label for each [`RequestOutcome`], in the same order.
const LABELS: [&str; 8] =
    ["accepted", "incomplete", "ignored", "bad-signature", "bad-timestamp", "too-large", "unreadable", "not-stored"];

#[derive(Default)]
struct Counter {
    total: u64,
    /// When the last warning was logged, and the total at that time.
    last_warning: Option<(Instant, u64)>,
}

pub(super) struct Statistics {
    name: String,
    counters: [Mutex<Counter>; LABELS.len()],
}

impl Statistics {
    pub(super) fn new(name: &str) -> Self {
        Self { name: name.to_owned(), counters: Default::default() }
    }

    pub(super) fn count(&self, outcome: RequestOutcome) {
        self.counters[outcome as usize].lock().total += 1;
    }

    /// Counts and logs. Each outcome is throttled separately, so that forged requests cannot hide a storage failure.
    pub(super) fn warn(&self, outcome: RequestOutcome, detail: &str) {
        let mut counter = self.counters[outcome as usize].lock();
        counter.total += 1;
        let suppressed = match counter.last_warning {
            Some((at, _)) if at.elapsed() < WARNING_INTERVAL => return,
            Some((_, total)) => counter.total - total - 1,
            None => 0,
        };
        counter.last_warning = Some((Instant::now(), counter.total));
        drop(counter);
        tracing::warn!(result = LABELS[outcome as usize], suppressed, "ingress {} {detail}", self.name);
    }

    pub(super) fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        LABELS.into_iter().zip(&self.counters).map(|(label, counter)| (label, counter.lock().total))
    }
}

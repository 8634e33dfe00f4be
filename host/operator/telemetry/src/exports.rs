//! The results of OTLP exports.

use std::{
    fmt::Display,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::snapshot::Snapshot;

/// The shortest time between two warnings.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub struct Exports {
    pub spans_sent: AtomicU64,
    pub spans_dropped: AtomicU64,
    pub failures: AtomicU64,
    /// `None` while exports succeed.
    warned_at: Mutex<Option<Instant>>,
}

impl Exports {
    pub(crate) fn failed(&self, what: &'static str, collector: &impl Display, why: &str) {
        self.failures.fetch_add(1, Relaxed);
        let mut warned_at = self.warned_at.lock();
        if warned_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *warned_at = Some(Instant::now());
            let spans_dropped = self.spans_dropped.load(Relaxed);
            tracing::warn!(%collector, spans_dropped, "the {what} could not be pushed: {why}");
        }
    }

    pub(crate) fn worked(&self, collector: &impl Display) {
        if self.warned_at.lock().take().is_some() {
            tracing::info!(%collector, "telemetry export recovered");
        }
    }

    pub(crate) fn collect(&self, out: &mut Snapshot) {
        let (sent, dropped) = (self.spans_sent.load(Relaxed), self.spans_dropped.load(Relaxed));
        out.counter("sprag_telemetry_spans_sent_total", "Spans accepted by the collector", sent);
        out.counter("sprag_telemetry_spans_dropped_total", "Spans dropped by a full queue or a failed export", dropped);
        let failures = self.failures.load(Relaxed);
        out.counter("sprag_telemetry_failures_total", "Failed exports of spans or metrics", failures);
    }
}

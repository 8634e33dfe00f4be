//! Takes snapshots of a host's metrics.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use sprag_api::Operations;
use sprag_core::time::Timestamp;
use tokio::time::timeout;

use crate::{
    collect::{self, Status},
    meters::Meters,
    snapshot::Snapshot,
    sources::Sources,
};

/// How long a snapshot waits for the transports and stores. It omits the metrics of those that take longer.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// All metrics of one host.
pub struct Telemetry {
    sources: Sources,
    pub(crate) meters: Arc<Meters>,
    pub(crate) started_at: Timestamp,
    omissions: AtomicU64,
}

impl Telemetry {
    /// Starts to count the worker's signals.
    pub fn start(sources: Sources) -> Self {
        let meters = Arc::<Meters>::default();
        sources.signals.observe(Arc::clone(&meters) as _);
        Self { sources, meters, started_at: sprag_clock::now(), omissions: AtomicU64::new(0) }
    }

    /// All metrics in the Prometheus text format.
    pub async fn scrape(&self, operations: &Operations) -> String {
        self.snapshot(&self.query(operations).await).into_prometheus_text()
    }

    pub(crate) fn snapshot(&self, status: &Status) -> Snapshot {
        let mut out = Snapshot::default();
        self.meters.collect(&mut out);
        collect::worker(&mut out, &self.sources.counters.all());
        collect::status(&mut out, status, &self.sources.counters);
        collect::hooks(&mut out, &(self.sources.hooks)());
        collect::kafka(&mut out, &(self.sources.offsets)());
        if let Some(engine) = (self.sources.engine)() {
            collect::engine(&mut out, &engine);
        }
        collect::storage(&mut out, &(self.sources.storage)());
        collect::host(&mut out, &self.sources, self.started_at);
        let help = "Events whose type was beyond the cap and labelled `other`";
        out.counter("sprag_telemetry_folded_total", help, self.meters.folded.load(Relaxed));
        let help = "Metric groups omitted from scrapes after a timeout";
        out.counter("sprag_telemetry_incomplete_total", help, self.omissions.load(Relaxed));
        self.sources.exports.collect(&mut out);
        out
    }

    pub(crate) async fn query(&self, operations: &Operations) -> Status {
        let (endpoints, blocked, failing, health) = tokio::join!(
            self.in_time("queue depths", operations.endpoints.endpoints()),
            self.in_time("blocked sessions", operations.sessions.blocked_sessions()),
            self.in_time("failing workflows", operations.workflows.failing_workflows()),
            self.in_time("health", operations.monitoring.health()),
        );
        let listing = endpoints.and_then(|it| it.inspect_err(|error| self.omit("queue depths", error)).ok());
        let endpoints = listing.map(|listing| listing.items).unwrap_or_default();
        if endpoints.iter().any(|endpoint| endpoint.active.is_none()) {
            self.omit("queue depths of some endpoints", "their sources do not respond");
        }
        let blocked = blocked.unwrap_or_default();
        if blocked.iter().any(|(_, count)| count.is_none()) {
            self.omit("blocked sessions of some endpoints", "their stores or sources do not respond");
        }
        let failing = failing.and_then(|it| it.inspect_err(|error| self.omit("failing workflows", error)).ok());
        Status {
            endpoints,
            blocked,
            failing_workflows: failing.unwrap_or_default(),
            checks: health.map(|health| health.checks).unwrap_or_default(),
        }
    }

    async fn in_time<T>(&self, metrics: &str, query: impl Future<Output = T>) -> Option<T> {
        timeout(QUERY_TIMEOUT, query).await.inspect_err(|_| self.omit(metrics, "no response in time")).ok()
    }

    fn omit(&self, metrics: &str, why: impl ToString) {
        self.omissions.fetch_add(1, Relaxed);
        tracing::warn!(why = why.to_string(), "the metrics scrape omits the {metrics}");
    }
}

//! What a host tells monitoring: figures that add up, under names and labels that do not grow with the messages; and spans of what became of each.
//!
//! Start reading at [`Telemetry`]. `meters` counts every signal of the worker as it comes; `look` reads, at each scrape, the counters of the worker
//! and what [`Operations`] says; [`otlp`] pushes the same figures and the spans to a collector. `docs/telemetry.md` lists every metric and span.
//!
//! Names follow the messaging conventions of OpenTelemetry where they have one, and start with `sprag` where they have none (`peers.md` 3).
//!
//! *Invariant:* no label holds an id of a message, an event or a session; what a sender can choose is capped. Nothing here slows a message: it counts,
//! and waits for nobody.

mod look;
mod meters;
pub mod otlp;
#[cfg(test)]
mod tests;

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use prometheus_client::{encoding::prometheus_text, registry::Registry};
use sprag_api::Operations;
use sprag_core::ids::EntityName;
use sprag_worker::signal::{CountersByEndpoint, Signals};
use tracing::warn;

use look::{Look, Looking};
use meters::Meters;

/// The content type of [`Telemetry::scrape`]: the text format of Prometheus, which every scraper reads.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
/// Longest that a scrape waits for the transport and the stores. What has not answered by then is left out of it and counted.
pub const LOOK: Duration = Duration::from_secs(3);
/// Event types that have series of their own, over all endpoints. Those that come later are counted as [`OTHER`].
pub const MOST_EVENT_TYPES: usize = 100;
/// Longest event type that has series of its own, in bytes.
pub const LONGEST_EVENT_TYPE: usize = 128;
/// What stands for event types beyond the cap.
pub const OTHER: &str = "other";

/// How often the files of handlers changed what serves. The command counts them: it is told by the runtime.
#[derive(Debug, Default)]
pub struct Changes {
    pub loaded: AtomicU64,
    pub replaced: AtomicU64,
    pub refused: AtomicU64,
    pub removed: AtomicU64,
}

/// A webhook's signals since the start.
#[derive(Debug, Clone)]
pub struct Hook {
    pub name: String,
    pub told: u64,
    pub dropped: u64,
    /// Tries that failed.
    pub failures: u64,
    pub waiting: u64,
}

/// The figures of the embedded engine.
#[derive(Debug, Clone, Default)]
pub struct Engine {
    pub file_bytes: u64,
    pub log_bytes: u64,
    /// The part of the file that holds data and counts towards the limit.
    pub used_bytes: u64,
    pub limit_bytes: Option<u64>,
    /// Sends are being refused because of the limit.
    pub is_full: bool,
    pub refused_sends: u64,
    /// Commands that wait for the writer.
    pub queued: u64,
    pub commits: u64,
    pub commands: u64,
    pub checkpoints: u64,
    pub last_commit: Duration,
    /// Nothing is written any more.
    pub is_closed: bool,
    pub operations: Vec<BrokerOperation>,
    /// Service Bus Standard credits that the operations cost.
    pub credits: u64,
}

/// Totals for one kind of request from the embedded broker's network clients.
#[derive(Debug, Clone)]
pub struct BrokerOperation {
    pub kind: &'static str,
    pub calls: u64,
    pub throttled: u64,
}

/// The number of incoming webhook requests that had one result.
#[derive(Debug, Clone)]
pub struct IngressCount {
    pub ingress: String,
    pub result: &'static str,
    pub count: u64,
}

/// Where the figures come from.
pub struct Sources {
    /// The worker's; telemetry observes them.
    pub signals: Signals,
    pub counters: Arc<CountersByEndpoint>,
    pub changes: Arc<Changes>,
    pub exports: Arc<otlp::Exports>,
    pub engine: Arc<dyn Fn() -> Option<Engine> + Send + Sync>,
    pub hooks: Arc<dyn Fn() -> Vec<Hook> + Send + Sync>,
    pub ingress: Arc<dyn Fn() -> Vec<IngressCount> + Send + Sync>,
    /// Throttling responses received from all remote namespaces.
    pub throttled: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// Messages that matched no subscription, by topic.
    pub unmatched: Arc<dyn Fn() -> Vec<(EntityName, u64)> + Send + Sync>,
    pub version: &'static str,
}

impl fmt::Debug for Sources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sources")
            .field("counters", &self.counters)
            .field("changes", &self.changes)
            .finish_non_exhaustive()
    }
}

/// Everything that is counted in one host.
pub struct Telemetry {
    registry: Registry,
    looking: Arc<Looking>,
}

impl Telemetry {
    /// Counts from now on.
    pub fn start(sources: Sources) -> Self {
        let mut registry = Registry::default();
        let meters = Arc::new(Meters::new(&mut registry));
        sources.signals.observe(Arc::clone(&meters) as _);
        let looking = Arc::new(Looking::new(sources, meters));
        registry.register_collector(Box::new(Arc::clone(&looking)));
        Self { registry, looking }
    }

    /// All metrics in the text format of Prometheus. Waits up to [`LOOK`] for what is not counted but asked for.
    pub async fn scrape(&self, operations: &dyn Operations) -> String {
        let (endpoints, blocked, health) = tokio::join!(
            tokio::time::timeout(LOOK, operations.endpoints()),
            tokio::time::timeout(LOOK, operations.blocked_sessions()),
            tokio::time::timeout(LOOK, operations.health()),
        );
        let endpoints = match endpoints {
            Ok(Ok(listing)) => {
                if listing.items.iter().any(|endpoint| endpoint.active.is_none()) {
                    self.left_out("queue depths of some endpoints", "their sources do not respond");
                }
                Some(listing.items)
            }
            Ok(Err(error)) => {
                self.left_out("queue depths", &error.to_string());
                None
            }
            Err(_) => {
                self.left_out("queue depths", "no response in time");
                None
            }
        };
        let blocked = blocked.unwrap_or_else(|_| {
            self.left_out("blocked sessions", "no response in time");
            Vec::new()
        });
        if blocked.iter().any(|(_, count)| count.is_none()) {
            self.left_out("blocked sessions of some endpoints", "their stores or sources do not respond");
        }
        let blocked = blocked.into_iter().filter_map(|(endpoint, count)| Some((endpoint, count?))).collect();
        let health = match health {
            Ok(health) => Some(health),
            Err(_) => {
                self.left_out("health", "no response in time");
                None
            }
        };
        self.looking.put(Look { endpoints, blocked, health });
        self.text()
    }

    fn text(&self) -> String {
        let mut text = String::new();
        if let Err(error) = prometheus_text::encode(&mut text, &self.registry) {
            // Writing into a text cannot fail; should it all the same, half a scrape would look like series that have ended.
            warn!(%error, "the metrics could not be written");
            text.clear();
        }
        text
    }

    fn left_out(&self, what: &'static str, why: &str) {
        self.looking.scrapes_incomplete.fetch_add(1, Relaxed);
        warn!(why, "the metrics scrape omits the {what}");
    }
}

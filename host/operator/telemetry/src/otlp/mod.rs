//! What a host pushes to a collector: spans and metrics, by OTLP over HTTP (protobuf).
//!
//! Start reading at [`Otlp`]. `settings` finds out where to and what; `spans` makes spans of what the worker says, and `span` describes one; `queue`
//! keeps them for the thread that sends them; `metrics` reads a scrape and writes it in the other form, so that both say the same; `client` is one
//! request.
//!
//! Messages and their batches are OpenTelemetry's own (`opentelemetry-proto`, `opentelemetry_sdk`). Its exporter is not used: it lets the environment
//! win over the configuration, says of a failure only that there was one, and takes no metrics that were counted elsewhere.
//!
//! *Invariant:* a message waits for nothing here. What has no room is dropped and counted; what cannot be sent is said at most once a minute.

mod client;
mod metrics;
mod queue;
mod settings;
mod span;
mod spans;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use opentelemetry_sdk::Resource;
use parking_lot::Mutex;
use sprag_api::Operations;
use sprag_core::time::Timestamp;
use sprag_worker::trace::Tracer;
use tokio::{
    sync::oneshot,
    task::{JoinHandle, spawn_blocking},
    time::{Instant, MissedTickBehavior, interval_at, timeout},
};
use tracing::{info, warn};

use crate::Telemetry;
use client::Client;
pub use settings::{Collector, Server, Settings, check_header, check_url};
use settings::{Found, Target};
use spans::Spans;

/// Longest that a stop waits until what is left has been sent.
const LAST: Duration = Duration::from_secs(5);
/// At most one line about the same trouble in this time.
const SAY_EVERY: Duration = Duration::from_secs(60);

/// What became of what was to be sent.
#[derive(Debug, Default)]
pub struct Exports {
    pub spans_sent: AtomicU64,
    /// No room, or the collector did not take them.
    pub spans_dropped: AtomicU64,
    /// Batches of spans and pushes of metrics that the collector did not take.
    pub failures: AtomicU64,
    /// Since when nothing has been said of a failure.
    said: Mutex<Option<Instant>>,
}

impl Exports {
    fn failed(&self, what: &'static str, target: &Target, why: &str) {
        self.failures.fetch_add(1, Relaxed);
        let mut said = self.said.lock();
        if said.is_none_or(|at| at.elapsed() >= SAY_EVERY) {
            *said = Some(Instant::now());
            let dropped = self.spans_dropped.load(Relaxed);
            warn!(collector = %target, spans_dropped = dropped, "the {what} could not be pushed: {why}");
        }
    }

    fn worked(&self, target: &Target) {
        if self.said.lock().take().is_some() {
            info!(collector = %target, "telemetry export recovered");
        }
    }
}

/// Why nothing can be pushed as it is configured.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct Wrong(pub(crate) String);

/// A collector that is pushed to.
pub struct Otlp {
    client: Arc<Client>,
    exports: Arc<Exports>,
    resource: Resource,
    metrics: Option<Target>,
    interval: Duration,
    spans: Option<Arc<Spans>>,
    settings: Arc<Settings>,
}

/// Replaces the headers and CA certificates of a running exporter.
pub struct Reloader(Arc<Client>);

impl Reloader {
    /// On error, nothing changes.
    pub fn reload(&self, settings: &Settings) -> Result<(), Wrong> {
        // The warnings concern the environment, and were logged at startup.
        let (found, _warnings) = settings::find(settings, &|name| std::env::var(name).ok())?;
        self.0.reload(found.traces.into_iter().chain(found.metrics).collect(), &found.authorities, found.timeout)
    }
}

impl Otlp {
    /// None: there is no collector. Its thread begins with it.
    pub fn start(settings: Settings, exports: &Arc<Exports>, version: &'static str) -> Result<Option<Self>, Wrong> {
        let (found, warnings) = settings::find(&settings, &|name| std::env::var(name).ok())?;
        for warning in warnings {
            warn!("{warning}");
        }
        let Found { traces, metrics, sampler, interval, timeout, authorities } = found;
        let all = [&traces, &metrics];
        let Some(first) = all.into_iter().flatten().next() else { return Ok(None) };
        let is_secure = all.into_iter().flatten().any(Target::is_secure);
        let client = Arc::new(Client::new(is_secure, &authorities, timeout)?);
        let resource = settings::resource(&settings, version);
        info!(collector = %first, traces = traces.is_some(), metrics = metrics.is_some(), "telemetry is pushed by OTLP");
        let settings = Arc::new(settings);
        let spans = traces.map(|target| {
            let queue = queue::Queue::start(Arc::clone(&client), target, &resource, Arc::clone(exports));
            Arc::new(Spans::new(queue, sampler, Arc::clone(&settings), version))
        });
        Ok(Some(Self { client, exports: Arc::clone(exports), resource, metrics, interval, spans, settings }))
    }

    pub fn reloader(&self) -> Reloader {
        Reloader(Arc::clone(&self.client))
    }

    /// Makes the spans. None: only metrics are pushed.
    pub fn tracer(&self) -> Option<Arc<dyn Tracer>> {
        self.spans.as_ref().map(|spans| Arc::clone(spans) as _)
    }

    /// Pushes metrics from now on, and everything that is left when it is told to end.
    pub fn push(self, telemetry: Arc<Telemetry>, operations: Arc<dyn Operations>) -> Pushing {
        let (end, ended) = oneshot::channel();
        Pushing { end, task: tokio::spawn(self.run(telemetry, operations, ended)) }
    }

    async fn run(self, telemetry: Arc<Telemetry>, operations: Arc<dyn Operations>, mut ended: oneshot::Receiver<()>) {
        let mut ticks = interval_at(Instant::now() + self.interval, self.interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => self.push_metrics(&telemetry, &*operations).await,
                _ = &mut ended => break,
            }
        }
        // A collector that is gone must not be tried again and again now.
        self.client.stop();
        let spans = self.spans.clone();
        let left = spawn_blocking(move || spans.is_none_or(|spans| spans.end(LAST)));
        let last = async {
            self.push_metrics(&telemetry, &*operations).await;
            left.await.unwrap_or(false)
        };
        if !timeout(LAST, last).await.unwrap_or(false) {
            warn!("the last spans and metrics may not have reached the collector within {LAST:?}");
        }
    }

    async fn push_metrics(&self, telemetry: &Telemetry, operations: &dyn Operations) {
        let Some(target) = &self.metrics else { return };
        let text = telemetry.scrape(operations).await;
        let now = sprag_clock::now();
        let request = metrics::request(&text, &self.resource, telemetry.looking.started_at, now, &self.settings);
        let (client, to) = (Arc::clone(&self.client), target.clone());
        // Lost is lost: the next push has the same figures and newer ones.
        match spawn_blocking(move || client.post(&to, &request)).await {
            Ok(Ok(_)) => self.exports.worked(target),
            Ok(Err(failed)) => self.exports.failed("metrics", target, &failed.text),
            Err(error) => self.exports.failed("metrics", target, &error.to_string()),
        }
    }
}

/// A push that goes on beside the host.
#[derive(Debug)]
pub struct Pushing {
    end: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Pushing {
    /// Sends what is left, for a few seconds at most.
    pub async fn end(self) {
        // Who has ended already needs not be told.
        let _ = self.end.send(());
        if let Err(error) = self.task.await {
            warn!(%error, "the telemetry exporter did not stop cleanly");
        }
    }
}

/// Nanoseconds since 1970, as OTLP writes times.
fn nanos(time: Timestamp) -> u64 {
    u64::try_from(time.0).unwrap_or(0).saturating_mul(1_000_000)
}

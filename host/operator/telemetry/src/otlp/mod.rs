//! What a host pushes to a collector: spans and metrics, by OTLP over HTTP (protobuf).
//!
//! Start reading at [`Otlp`]. `settings` finds out where to and what; `spans` makes spans of what the worker says, and `span` describes one; `queue`
//! keeps them for the thread that sends them; `metrics` encodes a snapshot; `client` is one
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

use std::{sync::Arc, time::Duration};

use opentelemetry_sdk::Resource;
use sprag_api::Operations;
use sprag_worker::trace::Tracer;
use tokio::{
    sync::oneshot,
    task::{JoinHandle, spawn_blocking},
    time::{Instant, MissedTickBehavior, interval_at, timeout},
};
use tracing::{info, warn};

pub use crate::exports::Exports;
use crate::telemetry::Telemetry;
use client::Client;
#[cfg(test)]
pub(crate) use metrics::NAMES;
pub use settings::{Collector, Server, Settings, Wrong, check_header, check_url};
use settings::{Found, Target};
use spans::Spans;

/// Longest that a stop waits until what is left has been sent.
const LAST: Duration = Duration::from_secs(5);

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
    pub fn push(self, telemetry: Arc<Telemetry>, operations: Operations) -> Pushing {
        let (end, ended) = oneshot::channel();
        Pushing { end, task: tokio::spawn(self.run(telemetry, operations, ended)) }
    }

    async fn run(self, telemetry: Arc<Telemetry>, operations: Operations, mut ended: oneshot::Receiver<()>) {
        let mut ticks = interval_at(Instant::now() + self.interval, self.interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => self.push_metrics(&telemetry, &operations).await,
                _ = &mut ended => break,
            }
        }
        // A collector that is gone must not be tried again and again now.
        self.client.stop();
        let spans = self.spans.clone();
        let left = spawn_blocking(move || spans.is_none_or(|spans| spans.end(LAST)));
        let last = async {
            self.push_metrics(&telemetry, &operations).await;
            left.await.unwrap_or(false)
        };
        if !timeout(LAST, last).await.unwrap_or(false) {
            warn!("the last spans and metrics may not have reached the collector within {LAST:?}");
        }
    }

    async fn push_metrics(&self, telemetry: &Telemetry, operations: &Operations) {
        let Some(target) = &self.metrics else { return };
        let snapshot = telemetry.snapshot(&telemetry.query(operations).await);
        let request = metrics::request(snapshot, &self.resource, telemetry.started_at, &self.settings);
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

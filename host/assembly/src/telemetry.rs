//! Connects a host's counters to its metrics, and its metrics and traces to a collector.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use sprag_api::Operations;
use sprag_applications::ingress::Ingresses;
use sprag_config::{Config, Endpoint};
use sprag_embedded::{Engine, OperationCount};
use sprag_hooks::View;
use sprag_kafka::Monitor;
use sprag_runtime::watch::HandlerEvent;
use sprag_server::Metrics;
use sprag_telemetry::{
    CONTENT_TYPE, Changes, IngressCount, Sources, Telemetry,
    otlp::{Exports, Otlp, Pushing, Reloader, Server, Settings},
};
use sprag_worker::signal::{CountersByEndpoint, Signals};

use crate::{
    failure::{Exit, Failure},
    resources::{Resources, is_atomic},
    storage::StorageMonitor,
};

pub(crate) struct HostTelemetry {
    telemetry: Arc<Telemetry>,
    otlp: Option<Otlp>,
}

/// The parts that keep their own figures.
pub(crate) struct ObservedParts {
    pub hooks: View,
    pub ingresses: Arc<Ingresses>,
    pub kafka_monitors: Vec<Arc<Monitor>>,
    pub storage: Arc<StorageMonitor>,
}

/// Starts counting and tracing. Call this before the worker starts, so that its first message is included.
pub(crate) fn start(
    config: &Config,
    signals: &Signals,
    counters: &Arc<CountersByEndpoint>,
    changes: &Arc<Changes>,
    resources: &Resources,
    ObservedParts { hooks, ingresses, kafka_monitors, storage }: ObservedParts,
) -> Result<HostTelemetry, Failure> {
    let exports = Arc::new(Exports::default());
    let server = |endpoint: &Endpoint| {
        let connection = &config.servicebus.get(&endpoint.remote.as_ref()?.transport)?.connection;
        let server = Server { address: connection.host.clone(), port: connection.port };
        Some((endpoint.name.clone(), Arc::new(server)))
    };
    let settings = Settings {
        on_servicebus: config.endpoints.iter().filter_map(server).collect(),
        sources: config.endpoints.iter().map(|endpoint| (endpoint.name.clone(), endpoint.source.clone())).collect(),
        with_outbox: config.endpoints.iter().filter(|it| !is_atomic(it, config)).map(|it| it.name.clone()).collect(),
        ..config.telemetry.0.clone()
    };
    let otlp = Otlp::start(settings, &exports, env!("CARGO_PKG_VERSION"))
        .map_err(|error| Failure::new(Exit::Configuration, format!("[telemetry]: {error}")).code("SPR0104"))?;
    if let Some(tracer) = otlp.as_ref().and_then(Otlp::tracer) {
        signals.trace(tracer);
    }
    let engine = resources.engine.embedded().cloned();
    let observed = resources.transports();
    let routers = resources.transports();
    let telemetry = Telemetry::start(Sources {
        signals: signals.clone(),
        counters: Arc::clone(counters),
        changes: Arc::clone(changes),
        exports,
        engine: Arc::new(move || engine.as_ref().map(figures)),
        storage: Arc::new(move || storage.metrics()),
        hooks: Arc::new(move || hooks.figures().into_iter().map(hook).collect()),
        ingress: Arc::new(move || {
            let counts = ingresses.counts();
            counts.map(|(name, result, count)| IngressCount { ingress: name.to_owned(), result, count }).collect()
        }),
        throttled: Arc::new(move || observed.iter().map(|transport| transport.throttled()).sum()),
        unmatched: Arc::new(move || routers.iter().flat_map(|it| it.unmatched()).collect()),
        offsets: Arc::new(move || kafka_monitors.iter().map(|monitor| monitor.report()).collect()),
        version: env!("CARGO_PKG_VERSION"),
    });
    Ok(HostTelemetry { telemetry: Arc::new(telemetry), otlp })
}

impl HostTelemetry {
    pub(crate) fn reloader(&self) -> Option<Reloader> {
        self.otlp.as_ref().map(Otlp::reloader)
    }

    /// The source of `/metrics`.
    pub(crate) fn metrics(&self, operations: &Operations) -> Metrics {
        let telemetry = Arc::clone(&self.telemetry);
        let operations = operations.clone();
        let text = move || {
            let telemetry = Arc::clone(&telemetry);
            let operations = operations.clone();
            Box::pin(async move { telemetry.scrape(&operations).await }) as _
        };
        Metrics { content_type: CONTENT_TYPE, text: Arc::new(text) }
    }

    /// Starts to push the same metrics, if a collector is configured.
    pub(crate) fn push(self, operations: Operations) -> Option<Pushing> {
        self.otlp.map(|otlp| otlp.push(self.telemetry, operations))
    }
}

/// Counts a handler file that was loaded, replaced, refused or removed.
pub(crate) fn count(changes: &Changes, event: &HandlerEvent) {
    let counter = match event {
        HandlerEvent::Loaded { .. } => &changes.loaded,
        HandlerEvent::Replaced { .. } => &changes.replaced,
        HandlerEvent::Refused { .. } => &changes.refused,
        HandlerEvent::Removed { .. } => &changes.removed,
        _ => return,
    };
    counter.fetch_add(1, Relaxed);
}

fn hook(figures: sprag_hooks::Figures) -> sprag_telemetry::Hook {
    let sprag_hooks::Figures { name, told, dropped, failures, waiting } = figures;
    sprag_telemetry::Hook { name, told, dropped, failures, waiting }
}

fn operation(count: OperationCount) -> sprag_telemetry::BrokerOperation {
    sprag_telemetry::BrokerOperation { kind: count.label, calls: count.calls, throttled: count.throttled }
}

fn figures(engine: &Engine) -> sprag_telemetry::Engine {
    let stats = engine.stats();
    let capacity = engine.capacity();
    sprag_telemetry::Engine {
        file_bytes: stats.file_bytes,
        log_bytes: stats.log_bytes,
        used_bytes: stats.used_bytes.unwrap_or(stats.file_bytes),
        limit_bytes: capacity.engine.as_ref().map(|usage| usage.limit),
        is_full: capacity.engine.is_some_and(|usage| usage.is_full),
        refused_sends: capacity.refused_sends,
        queued: stats.queued as u64,
        commits: stats.commits,
        commands: stats.commands,
        checkpoints: stats.checkpoints,
        last_commit: stats.last_commit,
        is_closed: stats.closed.is_some(),
        operations: engine.meter().snapshot().into_iter().map(operation).collect(),
        credits: engine.meter().credits(),
    }
}

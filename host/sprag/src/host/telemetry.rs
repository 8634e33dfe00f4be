//! Puts the figures of a host together for whoever scrapes them, and pushes them and its traces where the configuration says.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use sprag_api::Operations;
use sprag_applications::ingress::Ingresses;
use sprag_config::{Config, Endpoint};
use sprag_embedded::{Engine, OperationCount};
use sprag_hooks::View;
use sprag_runtime::watch::HandlerEvent;
use sprag_server::Metrics;
use sprag_telemetry::{
    CONTENT_TYPE, Changes, IngressCount, Sources, Telemetry,
    otlp::{Exports, Otlp, Pushing, Reloader, Server, Settings},
};
use sprag_worker::signal::{CountersByEndpoint, Signals};

use super::parts::{Parts, is_atomic};
use crate::failure::{Exit, Failure};

/// What counts, and what pushes it where there is a collector.
pub(super) struct Telling {
    telemetry: Arc<Telemetry>,
    otlp: Option<Otlp>,
}

/// Counts from now on, and makes spans. Before the worker begins, so that it sees its first message.
pub(super) fn start(
    config: &Config,
    signals: &Signals,
    counters: &Arc<CountersByEndpoint>,
    changes: &Arc<Changes>,
    parts: &Parts,
    hooks: View,
    ingresses: Arc<Ingresses>,
) -> Result<Telling, Failure> {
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
    let engine = parts.engine.embedded().cloned();
    let (observed, routers) = (parts.transports(), parts.transports());
    let telemetry = Telemetry::start(Sources {
        signals: signals.clone(),
        counters: Arc::clone(counters),
        changes: Arc::clone(changes),
        exports,
        engine: Arc::new(move || engine.as_ref().map(figures)),
        hooks: Arc::new(move || hooks.figures().into_iter().map(hook).collect()),
        ingress: Arc::new(move || {
            let counts = ingresses.counts();
            counts.map(|(name, result, count)| IngressCount { ingress: name.to_owned(), result, count }).collect()
        }),
        throttled: Arc::new(move || observed.iter().map(|transport| transport.throttled()).sum()),
        unmatched: Arc::new(move || routers.iter().flat_map(|it| it.unmatched()).collect()),
        version: env!("CARGO_PKG_VERSION"),
    });
    Ok(Telling { telemetry: Arc::new(telemetry), otlp })
}

impl Telling {
    pub(super) fn reloader(&self) -> Option<Reloader> {
        self.otlp.as_ref().map(Otlp::reloader)
    }

    /// What the console answers a scraper with, and what pushes the same from now on.
    pub(super) fn tell(self, operations: &Arc<dyn Operations>) -> (Metrics, Option<Pushing>) {
        let Self { telemetry, otlp } = self;
        let pushing = otlp.map(|otlp| otlp.push(Arc::clone(&telemetry), Arc::clone(operations)));
        let operations = Arc::clone(operations);
        let text = move || {
            let (telemetry, operations) = (Arc::clone(&telemetry), Arc::clone(&operations));
            Box::pin(async move { telemetry.scrape(&*operations).await }) as _
        };
        (Metrics { content_type: CONTENT_TYPE, text: Arc::new(text) }, pushing)
    }
}

/// A handler's file has changed what serves, or was refused.
pub(super) fn count(changes: &Changes, event: &HandlerEvent) {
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

//! What is read at each scrape: the worker's counters, the engine's figures, and what operations say of queues and health.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric as _, MetricEncoder},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
    registry::Unit,
};
use sprag_api::view;
use sprag_core::{
    ids::EndpointName,
    time::{Skew, Timestamp},
};
use sprag_worker::signal::Counters;

use crate::{Sources, meters::Meters};

/// What was asked for at the last scrape. None: it was not answered.
#[derive(Debug, Default)]
pub(crate) struct Look {
    pub(crate) endpoints: Option<Vec<view::Endpoint>>,
    pub(crate) blocked: Vec<(EndpointName, u64)>,
    pub(crate) health: Option<view::Health>,
}

/// Reads everything that others count.
#[derive(Debug)]
pub(crate) struct Looking {
    sources: Sources,
    pub(crate) meters: Arc<Meters>,
    pub(crate) started_at: Timestamp,
    look: Mutex<Look>,
    pub(crate) scrapes_incomplete: AtomicU64,
}

/// A counter of the worker: its name, what it means, and where it is.
type Counted = (&'static str, &'static str, fn(&Counters) -> &AtomicU64);

const COUNTED: [Counted; 18] = [
    ("messaging_client_consumed_messages", "Deliveries received from the transport", |it| &it.received),
    ("messaging_client_sent_messages", "Messages published to their destinations", |it| &it.sent),
    ("sprag_runs", "Handler runs, including uncommitted ones", |it| &it.runs),
    ("sprag_runs_undecided", "Attempts that ended without an outcome", |it| &it.transient),
    ("sprag_state_conflicts", "Runs whose state was modified concurrently", |it| &it.state_conflicts),
    ("sprag_locks_lost", "Locks of sessions and messages that were lost while they were held", |it| &it.lock_lost),
    ("sprag_locks_renewed", "Locks of sessions and messages that were renewed", |it| &it.lock_renewed),
    ("sprag_leases_lost", "Commits rejected because the lease had a new holder", |it| &it.lease_lost),
    ("sprag_queries_completed", "Queries that completed", |it| &it.queries_completed),
    ("sprag_queries_failed", "Queries that failed or found their handler or store unavailable", |it| {
        &it.queries_failed
    }),
    ("sprag_queries_rejected", "Queries that found no free slot", |it| &it.queries_rejected),
    ("sprag_store_errors", "Failed store or transport reads and commits", |it| &it.store_errors),
    ("sprag_inbox_bypasses", "Deliveries whose id the inbox could not use", |it| &it.bypasses),
    ("sprag_inbox_purged_rows", "Expired rows of the inbox that were deleted", |it| &it.purged),
    ("sprag_inbox_purge_errors", "Purges of the inbox that failed", |it| &it.purge_errors),
    ("sprag_outbox_sent", "Messages that the outbox relay has sent", |it| &it.outbox_sent),
    ("sprag_outbox_failures", "Sends of the outbox relay that failed", |it| &it.outbox_failed),
    ("sprag_leases_in_progress", "Deliveries released because the event was in progress elsewhere", |it| {
        &it.in_progress
    }),
];

/// None: its source was not to be looked at.
type CountOf = fn(&view::Endpoint) -> Option<u64>;

/// Where messages are that an endpoint has not dealt with.
const PLACES: [(&str, CountOf); 4] = [
    ("active", |it| it.active),
    ("scheduled", |it| it.scheduled),
    ("parked", |it| it.parked),
    ("dead-letters", |it| it.dead_letters),
];

impl Looking {
    pub(crate) fn new(sources: Sources, meters: Arc<Meters>) -> Self {
        let started_at = sprag_clock::now();
        Self { sources, meters, started_at, look: Mutex::default(), scrapes_incomplete: AtomicU64::new(0) }
    }

    pub(crate) fn put(&self, look: Look) {
        *self.look.lock() = look;
    }

    fn worker(&self, page: &mut Page<'_>) -> fmt::Result {
        let all = self.sources.counters.all();
        for (name, help, counter) in COUNTED {
            page.counters(name, help, |add| {
                all.iter()
                    .try_for_each(|(endpoint, it)| add(&[("endpoint", endpoint.as_str())], counter(it).load(Relaxed)))
            })?;
        }
        page.counters("sprag_duplicates", "Duplicate deliveries, by point of detection", |add| {
            all.iter().try_for_each(|(endpoint, it)| {
                let at_commit = it.duplicates_at_commit.load(Relaxed);
                let by_inbox = it.duplicates.load(Relaxed).saturating_sub(at_commit);
                add(&[("endpoint", endpoint.as_str()), ("kind", "inbox")], by_inbox)?;
                add(&[("endpoint", endpoint.as_str()), ("kind", "commit")], at_commit)
            })
        })?;
        let help = "Times that a failure or handoff blocked a session";
        page.counters("sprag_sessions_blocked", help, |add| {
            all.iter().try_for_each(|(endpoint, it)| add(&[("endpoint", endpoint.as_str())], it.blocked.load(Relaxed)))
        })?;
        page.counters("sprag_circuit_changes", "Circuit breaker transitions, by new state", |add| {
            all.iter().try_for_each(|(endpoint, it)| {
                let mut to = |state, count: &AtomicU64| {
                    add(&[("endpoint", endpoint.as_str()), ("to", state)], count.load(Relaxed))
                };
                to("open", &it.circuit_opened)?;
                to("half-open", &it.circuit_half_opened)?;
                to("closed", &it.circuit_closed)
            })
        })?;
        let help = "Approximate number of inbox records";
        page.gauges("sprag_inbox_rows", help, None, |add| {
            let known = all.iter().map(|(endpoint, it)| (endpoint, it.inbox_size.load(Relaxed)));
            // Below 0: there is no inbox, or nobody has looked yet.
            known
                .filter(|(_, size)| *size >= 0)
                .try_for_each(|(endpoint, size)| add(&[("endpoint", endpoint.as_str())], size as f64))
        })?;
        page.gauges("sprag_outbox_messages", "Messages in the outbox, by state", None, |add| {
            all.iter().try_for_each(|(endpoint, it)| {
                let mut of = |kind, count: &AtomicI64| match count.load(Relaxed) {
                    // Nobody has looked yet.
                    ..0 => Ok(()),
                    count => add(&[("endpoint", endpoint.as_str()), ("kind", kind)], count as f64),
                };
                of("waiting", &it.outbox_waiting)?;
                of("poison", &it.outbox_poison)
            })
        })?;
        let help = "Age of the endpoint's longest stall, or 0";
        page.gauges("sprag_stall_age", help, Some(Unit::Seconds), |add| {
            all.iter().try_for_each(|(endpoint, it)| {
                add(&[("endpoint", endpoint.as_str())], it.stalled_seconds.load(Relaxed) as f64)
            })
        })?;
        let help = "How far the clock that decides due times is ahead of the host's";
        page.gauges("sprag_clock_skew", help, Some(Unit::Seconds), |add| {
            all.iter().try_for_each(|(endpoint, it)| {
                add(&[("endpoint", endpoint.as_str())], it.clock_skew.load(Relaxed) as f64 / 1_000.0)
            })
        })?;
        let help = "Time since the last complete inbox purge";
        page.gauges("sprag_inbox_purge_lag", help, Some(Unit::Seconds), |add| {
            all.iter().try_for_each(|(endpoint, it)| self.purge_lag(endpoint, it, add))
        })
    }

    /// Nothing for an endpoint without an inbox.
    fn purge_lag(&self, endpoint: &EndpointName, counters: &Counters, add: &mut Add<'_, f64>) -> fmt::Result {
        match counters.purged_at.load(Relaxed) {
            0 => Ok(()),
            at => {
                let lag = sprag_clock::now().since(Timestamp(at));
                add(&[("endpoint", endpoint.as_str())], lag.as_secs_f64())
            }
        }
    }

    fn operations(&self, page: &mut Page<'_>) -> fmt::Result {
        let look = self.look.lock();
        let endpoints = look.endpoints.as_deref().unwrap_or_default();
        page.gauges("sprag_queue_messages", "Messages in an endpoint's source, by subqueue", None, |add| {
            endpoints.iter().try_for_each(|it| {
                PLACES.iter().filter_map(|(place, count)| Some((place, count(it)?))).try_for_each(|(place, count)| {
                    add(&[("endpoint", it.endpoint.as_str()), ("place", place)], count as f64)
                })
            })
        })?;
        let help = "Sessions blocked by a failure or handoff";
        page.gauges("sprag_sessions_blocked", help, None, |add| {
            look.blocked.iter().try_for_each(|(endpoint, count)| add(&[("endpoint", endpoint.as_str())], *count as f64))
        })?;
        let help = "How long the oldest parked message has been parked";
        page.gauges("sprag_parked_oldest_age", help, Some(Unit::Seconds), |add| {
            let skew = |it: &view::Endpoint| Skew(self.sources.counters.of(&it.endpoint).clock_skew.load(Relaxed));
            let now = sprag_clock::now();
            let mut ages = endpoints.iter().filter_map(|it| match (it.parked?, it.oldest_parked_at) {
                (0, _) => Some((it, 0.0)),
                (_, at) => Some((it, skew(it).apply(now).since(at?.0).as_secs_f64())),
            });
            ages.try_for_each(|(it, age)| add(&[("endpoint", it.endpoint.as_str())], age))
        })?;
        page.gauges("sprag_endpoint_running", "1 while the endpoint receives messages, else 0", None, |add| {
            endpoints.iter().try_for_each(|it| {
                add(&[("endpoint", it.endpoint.as_str())], f64::from(u8::from(it.state == "running")))
            })
        })?;
        let checks = look.health.iter().flat_map(|health| &health.checks);
        page.gauges("sprag_health_check", "1 while the health check passes, else 0", None, |add| {
            checks.clone().try_for_each(|it| {
                let needed = if it.needed { "yes" } else { "no" };
                add(&[("check", it.name.as_str()), ("needed", needed)], f64::from(u8::from(it.ok)))
            })
        })
    }

    /// Signals that leave the host.
    fn hooks(&self, page: &mut Page<'_>) -> fmt::Result {
        let hooks = (self.sources.hooks)();
        page.counters("sprag_webhook_signals", "Webhook signals, by result", |add| {
            hooks.iter().try_for_each(|it| {
                add(&[("webhook", it.name.as_str()), ("result", "told")], it.told)?;
                add(&[("webhook", it.name.as_str()), ("result", "dropped")], it.dropped)
            })
        })?;
        page.counters("sprag_webhook_failures", "Failed webhook delivery attempts", |add| {
            hooks.iter().try_for_each(|it| add(&[("webhook", it.name.as_str())], it.failures))
        })?;
        page.gauges("sprag_webhook_waiting", "Signals that wait for a webhook", None, |add| {
            hooks.iter().try_for_each(|it| add(&[("webhook", it.name.as_str())], it.waiting as f64))
        })
    }

    fn engine(&self, page: &mut Page<'_>) -> fmt::Result {
        let Some(engine) = (self.sources.engine)() else { return Ok(()) };
        page.counters("sprag_broker_operations", "Operations of the embedded broker's network clients", |add| {
            engine.operations.iter().try_for_each(|it| add(&[("kind", it.kind)], it.calls))
        })?;
        page.counters("sprag_broker_throttled", "Operations rejected or delayed by throttling", |add| {
            engine.operations.iter().try_for_each(|it| add(&[("kind", it.kind)], it.throttled))
        })?;
        page.counter("sprag_broker_credits", "Cost of the operations in Service Bus Standard credits", engine.credits)?;
        let bytes = || Some(Unit::Bytes);
        page.gauge("sprag_engine_file", "Size of the engine's file", bytes(), engine.file_bytes as f64)?;
        page.gauge("sprag_engine_log", "Size of the engine's write-ahead log", bytes(), engine.log_bytes as f64)?;
        page.gauge(
            "sprag_engine_used",
            "Part of the engine's file that holds data",
            bytes(),
            engine.used_bytes as f64,
        )?;
        if let Some(limit) = engine.limit_bytes {
            page.gauge("sprag_engine_limit", "Used size at which the engine refuses sends", bytes(), limit as f64)?;
        }
        let full = f64::from(u8::from(engine.is_full));
        page.gauge("sprag_engine_full", "1 while the engine refuses sends for lack of space", None, full)?;
        page.counter("sprag_engine_refused_sends", "Sends refused by a size limit", engine.refused_sends)?;
        page.gauge("sprag_engine_queued_commands", "Commands that wait for the writer", None, engine.queued as f64)?;
        let last = engine.last_commit.as_secs_f64();
        page.gauge("sprag_engine_last_commit", "How long the last commit took, one fsync", Some(Unit::Seconds), last)?;
        let closed = f64::from(u8::from(engine.is_closed));
        page.gauge("sprag_engine_closed", "1 once a write failure has made the engine read-only", None, closed)?;
        page.counter("sprag_engine_commits", "Group commits", engine.commits)?;
        page.counter("sprag_engine_commands", "Commands that were committed", engine.commands)?;
        page.counter("sprag_engine_checkpoints", "Write-ahead log checkpoints", engine.checkpoints)
    }

    fn host(&self, page: &mut Page<'_>) -> fmt::Result {
        let help = "Throttling responses from Service Bus namespaces";
        page.counter("sprag_servicebus_throttled", help, (self.sources.throttled)())?;
        page.counters("sprag_unmatched_messages", "Messages discarded because they matched no subscription", |add| {
            (self.sources.unmatched)().iter().try_for_each(|(topic, count)| add(&[("topic", topic.as_str())], *count))
        })?;
        page.counters("sprag_ingress_requests", "Incoming webhook requests, by result", |add| {
            let counts = (self.sources.ingress)();
            counts.iter().try_for_each(|it| add(&[("ingress", it.ingress.as_str()), ("result", it.result)], it.count))
        })?;
        let changes = &self.sources.changes;
        page.counters("sprag_handler_changes", "Handler reloads, including rejected files", |add| {
            add(&[("change", "loaded")], changes.loaded.load(Relaxed))?;
            add(&[("change", "replaced")], changes.replaced.load(Relaxed))?;
            add(&[("change", "refused")], changes.refused.load(Relaxed))?;
            add(&[("change", "removed")], changes.removed.load(Relaxed))
        })?;
        page.gauges("sprag_build_info", "Always 1; the label is the running version", None, |add| {
            add(&[("version", self.sources.version)], 1.0)
        })?;
        let help = "When the host started, in seconds since 1970";
        page.gauge("process_start_time", help, Some(Unit::Seconds), self.started_at.0 as f64 / 1_000.0)?;
        let help = "Signals whose event type was beyond the cap and counted as other";
        page.counter("sprag_telemetry_folded", help, self.meters.folded.load(Relaxed))?;
        let help = "Metric groups omitted from scrapes after a timeout";
        page.counter("sprag_telemetry_incomplete", help, self.scrapes_incomplete.load(Relaxed))?;
        let exports = &self.sources.exports;
        let sent = exports.spans_sent.load(Relaxed);
        page.counter("sprag_telemetry_spans_sent", "Spans accepted by the collector", sent)?;
        let help = "Spans dropped by a full queue or a failed export";
        page.counter("sprag_telemetry_spans_dropped", help, exports.spans_dropped.load(Relaxed))?;
        let help = "Failed exports of spans or metrics";
        page.counter("sprag_telemetry_failures", help, exports.failures.load(Relaxed))
    }
}

impl Collector for Looking {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let page = &mut Page(encoder);
        self.worker(page)?;
        self.operations(page)?;
        self.hooks(page)?;
        self.engine(page)?;
        self.host(page)
    }
}

/// What is being written.
struct Page<'a>(DescriptorEncoder<'a>);

/// Writes one series of a metric.
type Add<'a, V> = dyn FnMut(&[(&str, &str)], V) -> fmt::Result + 'a;

impl Page<'_> {
    fn counters(
        &mut self,
        name: &str,
        help: &str,
        write: impl FnOnce(&mut Add<'_, u64>) -> fmt::Result,
    ) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        write(&mut |labels, value| ConstCounter::new(value).encode(series(&mut metric, &labels)?))
    }

    fn gauges(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<Unit>,
        write: impl FnOnce(&mut Add<'_, f64>) -> fmt::Result,
    ) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, unit.as_ref(), MetricType::Gauge)?;
        write(&mut |labels, value| ConstGauge::new(value).encode(series(&mut metric, &labels)?))
    }

    fn counter(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        ConstCounter::new(value).encode(self.0.encode_descriptor(name, help, None, MetricType::Counter)?)
    }

    fn gauge(&mut self, name: &str, help: &str, unit: Option<Unit>, value: f64) -> fmt::Result {
        ConstGauge::new(value).encode(self.0.encode_descriptor(name, help, unit.as_ref(), MetricType::Gauge)?)
    }
}

fn series<'s>(metric: &'s mut MetricEncoder<'_>, labels: &'s &[(&str, &str)]) -> Result<MetricEncoder<'s>, fmt::Error> {
    metric.encode_family(labels)
}

//! Generates the table of metrics in `docs/reference/metrics.md`, and checks that it is current.
//!
//! The table describes a snapshot in which every metric has a series, so its types, labels and help texts are the ones
//! that a host exposes.

use std::{
    collections::BTreeSet,
    env, fs,
    path::Path,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use serde_json::json;
use sprag_api::{
    offsets::{PartitionOffsets, SourceOffsets, SourceProblem},
    view::{FailingWorkflows, HealthCheck},
};
use sprag_clock::VirtualClock;
use sprag_core::{outcome::Outcome, time::Timestamp};
use sprag_worker::signal::{CountersByEndpoint, Observer as _, Signal, SignalKind, Signals};

use crate::{
    BrokerOperation, Engine, Hook, IngressCount, Sources, Storage, Telemetry,
    collect::Status,
    otlp::NAMES,
    snapshot::{Labels, Metric, Series, Snapshot},
};

const START: &str = "<!-- Generated table. To update it, see host/operator/telemetry/src/reference.rs. -->\n";
const END: &str = "<!-- End of the generated table. -->\n";

const ENDPOINT: &str = "orders";
const NOW: Timestamp = Timestamp(100_000);

fn sources() -> Sources {
    let counters = Arc::<CountersByEndpoint>::default();
    let endpoint = counters.of(&ENDPOINT.into());
    for gauge in [&endpoint.inbox_size, &endpoint.outbox_waiting, &endpoint.purged_at] {
        gauge.store(1, Relaxed);
    }
    let operations = vec![BrokerOperation { kind: "peek", calls: 1, throttled: 1 }];
    let engine = Engine { limit_bytes: Some(1), operations, ..Engine::default() };
    let offsets = SourceOffsets {
        endpoint: ENDPOINT.into(),
        topic: "orders".to_owned(),
        group: "sprag".to_owned(),
        partitions: vec![PartitionOffsets { partition: 0, offset: None, start: None, end: None, lag: Some(1) }],
        problems: vec![SourceProblem { kind: "gap".to_owned(), stops_reading: true, text: String::new() }],
    };
    Sources {
        signals: Signals::default(),
        counters,
        changes: Arc::default(),
        exports: Arc::default(),
        engine: Arc::new(move || Some(engine.clone())),
        storage: Arc::new(|| Storage { bytes_per_second: Some(1.0), full_in: Some(Duration::MAX), dropped_events: 1 }),
        hooks: Arc::new(|| vec![Hook { name: "chat".to_owned(), told: 1, dropped: 1, failures: 1, waiting: 1 }]),
        ingress: Arc::new(|| vec![IngressCount { ingress: "shop".to_owned(), result: "accepted", count: 1 }]),
        throttled: Arc::new(|| 1),
        unmatched: Arc::new(|| vec![("shop".into(), 1)]),
        offsets: Arc::new(move || vec![offsets.clone()]),
        version: "0",
    }
}

fn status() -> Status {
    let endpoint = json!({
        "endpoint": ENDPOINT, "source": "orders", "state": "running", "reasons": [], "requires_session": true,
        "concurrency": 1, "handlers": [], "inbox": null, "active": 1, "scheduled": 1, "parked": 0, "dead_letters": 1,
        "oldest_parked_at": null, "limits": { "waiting": 1, "held": [] },
    });
    Status {
        endpoints: vec![serde_json::from_value(endpoint).expect("an endpoint")],
        blocked: vec![(ENDPOINT.into(), Some(1))],
        failing_workflows: vec![FailingWorkflows { endpoint: ENDPOINT.into(), count: 1 }],
        checks: vec![HealthCheck { name: "engine".to_owned(), ok: true, needed: true, reason: None }],
    }
}

fn full_snapshot() -> Snapshot {
    let _clock = VirtualClock::stopped(NOW, 0).inject();
    let telemetry = Telemetry::start(sources());
    let took = Duration::from_millis(1);
    let completed = SignalKind::Outcome {
        outcome: Outcome::Completed,
        reason: None,
        reason_kind: None,
        error: None,
        retry_in: None,
    };
    telemetry.meters.signal(&Signal { took: Some(took), ..Signal::aside(completed) }, Some(NOW));
    // Only a failed operation has the label `error`.
    telemetry.meters.operation(&ENDPOINT.into(), "complete", took, Some("lock-lost"));
    telemetry.snapshot(&status())
}

fn label_names<V>(series: &[(Labels, V)]) -> Option<Vec<&'static str>> {
    let (labels, _) = series.first()?;
    Some(labels.iter().map(|(name, _)| *name).collect())
}

fn row(metric: &Metric, otlp_name: &str) -> String {
    let Metric { name, help, series } = metric;
    let (kind, labels) = match series {
        Series::Counter(series) => ("counter", label_names(series)),
        Series::Gauge(series) => ("gauge", label_names(series)),
        Series::Histogram(series) => ("histogram", label_names(series)),
    };
    let labels = labels.unwrap_or_else(|| panic!("{name} has no series; give it one in `sources` or `status`"));
    format!("| `{name}` | `{otlp_name}` | {kind} | {} | {help} |\n", labels.join(", "))
}

fn render_table() -> String {
    let Snapshot(metrics) = full_snapshot();
    let exposed = BTreeSet::from_iter(metrics.iter().map(|metric| metric.name));
    let named = BTreeSet::from_iter(NAMES.map(|(name, ..)| name));
    assert_eq!(exposed, named, "every metric must be in the snapshot and have an OTLP name");
    let mut table = "| Prometheus | OpenTelemetry | Type | Labels | Meaning |\n|---|---|---|---|---|\n".to_owned();
    for (name, otlp_name, _unit) in NAMES {
        let metric = metrics.iter().find(|metric| metric.name == name).expect("the names are equal");
        table += &row(metric, otlp_name);
    }
    table
}

#[test]
fn the_metrics_reference_is_current() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/metrics.md");
    let page = fs::read_to_string(&file).unwrap();
    let (before, rest) = page.split_once(START).expect("the page marks the table's start");
    let (_, after) = rest.split_once(END).expect("the page marks the table's end");
    let text = format!("{before}{START}\n{}\n{END}{after}", render_table());
    if env::var_os("SPRAG_WRITE_DOCS").is_some() {
        fs::write(&file, &text).unwrap();
    }
    assert!(
        fs::read_to_string(&file).unwrap() == text,
        "docs/reference/metrics.md is outdated; run: SPRAG_WRITE_DOCS=1 ./x test the_metrics_reference_is_current"
    );
}

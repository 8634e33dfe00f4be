//! Each figure has a value of its own here, so that none can stand under another's name.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use serde_json::json;
use sprag_clock::VirtualClock;
use sprag_core::time::Timestamp;
use sprag_worker::signal::{CountersByEndpoint, Observer as _, Signals};

use crate::{BrokerOperation, Changes, Engine, Sources, Telemetry, collect::Status, otlp::Exports};

const NOW: Timestamp = Timestamp(100_000);

fn telemetry(counters: &Arc<CountersByEndpoint>) -> Telemetry {
    Telemetry::start(Sources {
        signals: Signals::default(),
        counters: Arc::clone(counters),
        changes: Arc::<Changes>::default(),
        exports: Arc::<Exports>::default(),
        engine: Arc::new(|| {
            Some(Engine {
                operations: vec![BrokerOperation { kind: "peek", calls: 781, throttled: 782 }],
                credits: 783,
                ..Engine::default()
            })
        }),
        storage: Arc::new(Default::default),
        hooks: Arc::new(Vec::new),
        ingress: Arc::new(Vec::new),
        throttled: Arc::new(|| 780),
        unmatched: Arc::new(Vec::new),
        offsets: Arc::new(Vec::new),
        version: "0",
    })
}

fn scrape(telemetry: &Telemetry, status: &Status) -> String {
    let _clock = VirtualClock::stopped(NOW, 0).inject();
    telemetry.snapshot(status).into_prometheus_text()
}

fn holds(text: &str, series: &str, value: impl std::fmt::Display) {
    let line = format!("{series} {value}");
    assert!(text.lines().any(|other| other == line), "no {line} in {text}");
}

#[test]
fn every_counter_is_under_its_own_name() {
    let counters = Arc::<CountersByEndpoint>::default();
    let it = counters.of(&"work".into());
    let named: [(&str, &AtomicU64); 20] = [
        ("messaging_client_consumed_messages_total{}", &it.received),
        ("messaging_client_sent_messages_total{}", &it.sent),
        ("sprag_runs_total{}", &it.runs),
        ("sprag_runs_undecided_total{}", &it.transient),
        ("sprag_state_conflicts_total{}", &it.state_conflicts),
        ("sprag_sessions_blocked_total{}", &it.blocked),
        ("sprag_locks_lost_total{}", &it.lock_lost),
        ("sprag_locks_renewed_total{}", &it.lock_renewed),
        ("sprag_leases_lost_total{}", &it.lease_lost),
        ("sprag_leases_in_progress_total{}", &it.in_progress),
        ("sprag_store_errors_total{}", &it.store_errors),
        ("sprag_inbox_bypasses_total{}", &it.bypasses),
        ("sprag_inbox_purged_rows_total{}", &it.purged),
        ("sprag_inbox_purge_errors_total{}", &it.purge_errors),
        ("sprag_outbox_sent_total{}", &it.outbox_sent),
        ("sprag_outbox_failures_total{}", &it.outbox_failed),
        ("sprag_circuit_changes_total{,to=\"open\"}", &it.circuit_opened),
        ("sprag_circuit_changes_total{,to=\"half-open\"}", &it.circuit_half_opened),
        ("sprag_circuit_changes_total{,to=\"closed\"}", &it.circuit_closed),
        ("sprag_duplicates_total{,kind=\"commit\"}", &it.duplicates_at_commit),
    ];
    for (value, (_, counter)) in (1..).zip(&named) {
        counter.store(value, Relaxed);
    }
    it.duplicates.store(120, Relaxed);
    it.inbox_size.store(777, Relaxed);
    it.outbox_waiting.store(778, Relaxed);
    it.outbox_poison.store(779, Relaxed);
    it.purged_at.store(40_000, Relaxed);
    let text = scrape(&telemetry(&counters), &Status::default());
    for (value, (series, _)) in (1..).zip(&named) {
        holds(&text, &series.replace('{', "{endpoint=\"work\""), value);
    }
    holds(&text, "sprag_duplicates_total{endpoint=\"work\",kind=\"inbox\"}", 100);
    holds(&text, "sprag_servicebus_throttled_total", 780);
    holds(&text, "sprag_broker_operations_total{kind=\"peek\"}", 781);
    holds(&text, "sprag_broker_throttled_total{kind=\"peek\"}", 782);
    holds(&text, "sprag_broker_credits_total", 783);
    holds(&text, "sprag_inbox_rows{endpoint=\"work\"}", "777.0");
    holds(&text, "sprag_outbox_messages{endpoint=\"work\",kind=\"waiting\"}", "778.0");
    holds(&text, "sprag_outbox_messages{endpoint=\"work\",kind=\"poison\"}", "779.0");
    holds(&text, "sprag_inbox_purge_lag_seconds{endpoint=\"work\"}", "60.0");
}

#[test]
fn queues_are_told_apart() {
    let telemetry = telemetry(&Arc::default());
    let endpoint = |name: &str, parked: u64, since: Option<&str>| {
        let endpoint = json!({
            "endpoint": name, "source": "q", "state": "running", "reasons": [], "requires_session": true, "concurrency": 1, "handlers": [],
            "inbox": null, "active": 11, "scheduled": 12, "parked": parked, "dead_letters": 14, "oldest_parked_at": since,
            "limits": (parked > 0).then(|| json!({ "waiting": 16, "held": [] })),
        });
        serde_json::from_value(endpoint).expect("an endpoint")
    };
    let endpoints = vec![endpoint("work", 13, Some("1970-01-01T00:00:30Z")), endpoint("idle", 0, None)];
    let blocked = vec![("work".into(), Some(15)), ("idle".into(), Some(0))];
    let text = scrape(&telemetry, &Status { endpoints, blocked, ..Status::default() });
    holds(&text, "sprag_limit_waiting{endpoint=\"work\"}", "16.0");
    holds(&text, "sprag_sessions_blocked{endpoint=\"work\"}", "15.0");
    holds(&text, "sprag_sessions_blocked{endpoint=\"idle\"}", "0.0");
    for (place, count) in [("active", 11), ("scheduled", 12), ("parked", 13), ("dead-letters", 14)] {
        holds(&text, &format!("sprag_queue_messages{{endpoint=\"work\",place=\"{place}\"}}"), format!("{count}.0"));
    }
    holds(&text, "sprag_parked_oldest_age_seconds{endpoint=\"work\"}", "70.0");
    holds(&text, "sprag_parked_oldest_age_seconds{endpoint=\"idle\"}", "0.0");
}

#[test]
fn operations_are_timed_by_how_they_ended() {
    let telemetry = telemetry(&Arc::default());
    for (name, error) in [("complete", None), ("complete", None), ("complete", Some("lock-lost")), ("abandon", None)] {
        telemetry.meters.operation(&"work".into(), name, std::time::Duration::from_millis(3), error);
    }
    let text = scrape(&telemetry, &Status::default());
    let count = "messaging_client_operation_duration_seconds_count{endpoint=\"work\",operation=";
    holds(&text, &format!("{count}\"complete\"}}"), 2);
    holds(&text, &format!("{count}\"complete\",error=\"lock-lost\"}}"), 1);
    holds(&text, &format!("{count}\"abandon\"}}"), 1);
}

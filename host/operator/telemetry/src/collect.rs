//! Adds the values that other components count to a snapshot.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use sprag_api::{offsets::SourceOffsets, view};
use sprag_core::{
    ids::EndpointName,
    time::{Skew, Timestamp},
};
use sprag_worker::signal::{Counters, CountersByEndpoint};

use crate::{
    snapshot::{Labels, Snapshot, series},
    sources::{Engine, Hook, Sources, Storage},
};

/// The values that have to be queried from transports and stores.
#[derive(Default)]
pub(crate) struct Status {
    pub(crate) endpoints: Vec<view::Endpoint>,
    pub(crate) blocked: Vec<(EndpointName, Option<u64>)>,
    pub(crate) failing_workflows: Vec<view::FailingWorkflows>,
    pub(crate) checks: Vec<view::HealthCheck>,
}

/// The name, help text and field of a counter that has one series per endpoint.
type WorkerCounter = (&'static str, &'static str, fn(&Counters) -> &AtomicU64);

const WORKER_COUNTERS: [WorkerCounter; 18] = [
    ("messaging_client_consumed_messages_total", "Deliveries, including retries and operator actions", |it| {
        &it.received
    }),
    ("messaging_client_sent_messages_total", "Handler messages sent by a commit or the relay", |it| &it.sent),
    ("sprag_runs_total", "Handler runs, including uncommitted ones", |it| &it.runs),
    ("sprag_runs_undecided_total", "Transient results and failed commits", |it| &it.transient),
    ("sprag_state_conflicts_total", "Runs repeated after a concurrent state change", |it| &it.state_conflicts),
    ("sprag_locks_lost_total", "Locks of sessions and messages that were lost while they were held", |it| {
        &it.lock_lost
    }),
    ("sprag_locks_renewed_total", "Locks of sessions and messages that were renewed", |it| &it.lock_renewed),
    ("sprag_leases_lost_total", "Commits rejected because the lease had a new holder", |it| &it.lease_lost),
    ("sprag_queries_completed_total", "Queries that returned 200 or 204", |it| &it.queries_completed),
    ("sprag_queries_failed_total", "Queries that failed or found their handler or store unavailable", |it| {
        &it.queries_failed
    }),
    ("sprag_queries_rejected_total", "Queries that found no free slot", |it| &it.queries_rejected),
    ("sprag_store_errors_total", "Failed store or transport reads and commits", |it| &it.store_errors),
    ("sprag_inbox_bypasses_total", "Deliveries not deduplicated, for lack of a usable id", |it| &it.bypasses),
    ("sprag_inbox_purged_rows_total", "Expired rows of the inbox that were deleted", |it| &it.purged),
    ("sprag_inbox_purge_errors_total", "Purges of the inbox that failed", |it| &it.purge_errors),
    ("sprag_outbox_sent_total", "Messages that the outbox relay has sent", |it| &it.outbox_sent),
    ("sprag_outbox_failures_total", "Sends of the outbox relay that failed", |it| &it.outbox_failed),
    ("sprag_leases_in_progress_total", "Deliveries released because the event was in progress elsewhere", |it| {
        &it.in_progress
    }),
];

/// An endpoint's series, if it has a value.
fn of_endpoint<V>(endpoint: &EndpointName, value: Option<V>) -> Option<(Labels, V)> {
    Some(series(&[("endpoint", endpoint.as_str())], value?))
}

/// One series for each value of `label`, in addition to the label of the `owner`.
fn by_label<V>(
    owner: (&'static str, &str),
    label: &'static str,
    values: impl IntoIterator<Item = (&'static str, V)>,
) -> Vec<(Labels, V)> {
    values.into_iter().map(|(name, value)| series(&[owner, (label, name)], value)).collect()
}

pub(crate) fn worker(out: &mut Snapshot, all: &[(EndpointName, Arc<Counters>)]) {
    let counts = |field: fn(&Counters) -> &AtomicU64| {
        all.iter().map(move |(endpoint, it)| series(&[("endpoint", endpoint.as_str())], field(it).load(Relaxed)))
    };
    for (name, help, field) in WORKER_COUNTERS {
        out.counters(name, help, counts(field));
    }
    let duplicates = all.iter().flat_map(|(endpoint, it)| {
        let at_commit = it.duplicates_at_commit.load(Relaxed);
        let by_inbox = it.duplicates.load(Relaxed).saturating_sub(at_commit);
        by_label(("endpoint", endpoint.as_str()), "kind", [("inbox", by_inbox), ("commit", at_commit)])
    });
    out.counters("sprag_duplicates_total", "Duplicate deliveries, by point of detection", duplicates);
    let help = "Times that a failure or handoff blocked a session";
    out.counters("sprag_sessions_blocked_total", help, counts(|it| &it.blocked));
    let changes = all.iter().flat_map(|(endpoint, it)| {
        let to = [("open", &it.circuit_opened), ("half-open", &it.circuit_half_opened), ("closed", &it.circuit_closed)];
        by_label(("endpoint", endpoint.as_str()), "to", to.map(|(state, count)| (state, count.load(Relaxed))))
    });
    out.counters("sprag_circuit_changes_total", "Circuit breaker transitions, by new state", changes);

    let gauges =
        |read: fn(&Counters) -> Option<f64>| all.iter().filter_map(move |(name, it)| of_endpoint(name, read(it)));
    // A negative size means that the table does not exist or has not been counted yet.
    let rows = gauges(|it| Some(it.inbox_size.load(Relaxed) as f64).filter(|rows| *rows >= 0.0));
    out.gauges("sprag_inbox_rows", "Approximate number of inbox records", rows);
    let outbox = all.iter().flat_map(|(endpoint, it)| {
        let sizes = [("waiting", &it.outbox_waiting), ("poison", &it.outbox_poison)];
        by_label(("endpoint", endpoint.as_str()), "kind", sizes.map(|(kind, size)| (kind, size.load(Relaxed) as f64)))
    });
    out.gauges("sprag_outbox_messages", "Messages in the outbox, by state", outbox.filter(|(_, size)| *size >= 0.0));
    let live_queries = gauges(|it| Some(it.queries_waiting.load(Relaxed) as f64));
    out.gauges("sprag_queries_waiting", "Queries that wait for their answer to change", live_queries);
    let claims = gauges(|it| Some(it.load.claims.load(Relaxed) as f64));
    out.gauges("sprag_concurrency_used", "Sessions, or messages without sessions, that the host is processing", claims);
    let waiting = gauges(|it| Some(it.load.waiting.get() as f64));
    out.gauges("sprag_concurrency_waiting", "Sessions or messages whose run waits for a response or a timer", waiting);
    let constraints = all.iter().flat_map(|(endpoint, it)| {
        let current = *it.load.constraint.lock();
        let causes = sprag_worker::admission::capacity::Constraint::ALL;
        let values = causes.map(|cause| (cause.name(), f64::from(current == Some(cause))));
        by_label(("endpoint", endpoint.as_str()), "cause", values)
    });
    out.gauges("sprag_concurrency_limited", "1 while this cause keeps the endpoint from starting runs", constraints);
    let stalls = gauges(|it| Some(it.stalled_seconds.load(Relaxed) as f64));
    out.gauges("sprag_stall_age_seconds", "Age of the endpoint's longest stall, or 0", stalls);
    let skews = gauges(|it| Some(it.clock_skew.load(Relaxed) as f64 / 1_000.0));
    out.gauges("sprag_clock_skew_seconds", "How far the clock that decides due times is ahead of the host's", skews);
    let lags = gauges(|it| match it.purged_at.load(Relaxed) {
        // The endpoint has no inbox.
        0 => None,
        at => Some(sprag_clock::now().since(Timestamp(at)).as_secs_f64()),
    });
    out.gauges("sprag_inbox_purge_lag_seconds", "Time since the last complete inbox purge", lags);
}

pub(crate) fn status(out: &mut Snapshot, status: &Status, counters: &CountersByEndpoint) {
    let depths = status.endpoints.iter().flat_map(|it| {
        let places = ["active", "scheduled", "parked", "dead-letters"].into_iter();
        let counts = places.zip([it.active, it.scheduled, it.parked, it.dead_letters]);
        let known = counts.filter_map(|(place, count)| Some((place, count? as f64)));
        by_label(("endpoint", it.endpoint.as_str()), "place", known)
    });
    out.gauges("sprag_queue_messages", "Messages in an endpoint's source, by subqueue", depths);
    let blocked = status.blocked.iter().filter_map(|(endpoint, count)| of_endpoint(endpoint, count.map(|n| n as f64)));
    out.gauges("sprag_sessions_blocked", "Sessions blocked by a failure or handoff", blocked);
    let failing = status.failing_workflows.iter().filter_map(|it| of_endpoint(&it.endpoint, Some(it.count as f64)));
    out.gauges("sprag_workflows_failing", "Workflows with a step that has failed at least three times", failing);
    let ages = status.endpoints.iter().filter_map(|it| {
        let now = || Skew(counters.of(&it.endpoint).clock_skew.load(Relaxed)).apply(sprag_clock::now());
        let age = if it.parked? == 0 { 0.0 } else { now().since(it.oldest_parked_at?.0).as_secs_f64() };
        of_endpoint(&it.endpoint, Some(age))
    });
    out.gauges("sprag_parked_oldest_age_seconds", "How long the oldest parked message has waited, or 0", ages);
    let running = status
        .endpoints
        .iter()
        .filter_map(|it| of_endpoint(&it.endpoint, Some(["running", "degraded"].contains(&&*it.state).into())));
    out.gauges("sprag_endpoint_running", "1 while the endpoint receives messages, else 0", running);
    let held = status.endpoints.iter();
    let held = held.filter_map(|it| of_endpoint(&it.endpoint, it.limits.as_ref().map(|limits| limits.waiting as f64)));
    out.gauges("sprag_limit_waiting", "Sessions or messages that a rate or concurrency limit holds back", held);
    let checks = status.checks.iter().map(|it| {
        series(&[("check", it.name.as_str()), ("needed", if it.needed { "yes" } else { "no" })], it.ok.into())
    });
    out.gauges("sprag_health_check", "1 while the health check passes, else 0", checks);
}

pub(crate) fn hooks(out: &mut Snapshot, hooks: &[Hook]) {
    let results = |it: &Hook| by_label(("webhook", &it.name), "result", [("told", it.told), ("dropped", it.dropped)]);
    out.counters("sprag_webhook_signals_total", "Notifications, by result", hooks.iter().flat_map(results));
    let failures = hooks.iter().map(|it| series(&[("webhook", &it.name)], it.failures));
    out.counters("sprag_webhook_failures_total", "Failed webhook delivery attempts", failures);
    let waiting = hooks.iter().map(|it| series(&[("webhook", &it.name)], it.waiting as f64));
    out.gauges("sprag_webhook_waiting", "Notifications that wait for a webhook", waiting);
}

pub(crate) fn kafka(out: &mut Snapshot, sources: &[SourceOffsets]) {
    let mut lags = Vec::new();
    let mut problems = Vec::new();
    for source in sources {
        let endpoint = ("endpoint", source.endpoint.as_str());
        let topic = ("topic", source.topic.as_str());
        for partition in &source.partitions {
            let number = partition.partition.to_string();
            lags.extend(partition.lag.map(|lag| series(&[endpoint, topic, ("partition", &number)], lag as f64)));
        }
        let kinds = BTreeSet::from_iter(source.problems.iter().map(|problem| problem.kind.as_str()));
        problems.extend(kinds.into_iter().map(|kind| series(&[endpoint, topic, ("kind", kind)], 1.0)));
    }
    out.gauges("sprag_kafka_lag", "Offsets of a partition that the endpoint has not stored yet", lags);
    out.gauges("sprag_kafka_problem", "1 while a source on Kafka has a problem of this kind", problems);
}

pub(crate) fn engine(out: &mut Snapshot, it: &Engine) {
    let calls = it.operations.iter().map(|it| series(&[("kind", it.kind)], it.calls));
    out.counters("sprag_broker_operations_total", "Operations of the embedded broker's network clients", calls);
    let throttled = it.operations.iter().map(|it| series(&[("kind", it.kind)], it.throttled));
    out.counters("sprag_broker_throttled_total", "Operations rejected or delayed by throttling", throttled);
    out.counter("sprag_broker_credits_total", "Cost of the operations in Service Bus Standard credits", it.credits);
    out.gauge("sprag_engine_file_bytes", "Size of the engine's file", it.file_bytes as f64);
    out.gauge("sprag_engine_log_bytes", "Size of the engine's write-ahead log", it.log_bytes as f64);
    out.gauge("sprag_engine_used_bytes", "Part of the engine's file that holds data", it.used_bytes as f64);
    if let Some(limit) = it.limit_bytes {
        out.gauge("sprag_engine_limit_bytes", "The engine's size limit, `[host] max_size`", limit as f64);
    }
    out.gauge("sprag_engine_full", "1 while the engine refuses sends for lack of space", it.is_full.into());
    out.counter(
        "sprag_engine_refused_sends_total",
        "Sends, forwards and publishes refused by a `max_size`",
        it.refused_sends,
    );
    out.gauge("sprag_engine_queued_commands", "Commands that wait for the writer", it.queued as f64);
    let last_commit = it.last_commit.as_secs_f64();
    out.gauge("sprag_engine_last_commit_seconds", "How long the last commit took, one fsync", last_commit);
    out.gauge("sprag_engine_closed", "1 once a write failure has made the engine read-only", it.is_closed.into());
    out.counter("sprag_engine_commits_total", "Group commits", it.commits);
    out.counter("sprag_engine_commands_total", "Commands that were committed", it.commands);
    out.counter("sprag_engine_checkpoints_total", "Write-ahead log checkpoints", it.checkpoints);
}

pub(crate) fn storage(out: &mut Snapshot, it: &Storage) {
    let growth = it.bytes_per_second.map(|rate| series(&[], rate));
    out.gauges("sprag_storage_growth_bytes_per_second", "Net growth of the engine's data over up to a day", growth);
    let full_in = it.full_in.map(|time| series(&[], time.as_secs_f64()));
    out.gauges("sprag_storage_full_in_seconds", "Forecast time until the embedded engine is full", full_in);
    out.counter(
        "sprag_storage_dropped_events_total",
        "Completed events deleted by `drop_history_when_full`",
        it.dropped_events,
    );
}

pub(crate) fn host(out: &mut Snapshot, sources: &Sources, started_at: Timestamp) {
    let throttled = (sources.throttled)();
    out.counter("sprag_servicebus_throttled_total", "Throttling responses from Service Bus namespaces", throttled);
    let topics = (sources.unmatched)().into_iter().map(|(topic, count)| series(&[("topic", topic.as_str())], count));
    out.counters("sprag_unmatched_messages_total", "Messages discarded because they matched no subscription", topics);
    let requests = (sources.ingress)().into_iter();
    let requests = requests.map(|it| series(&[("ingress", &it.ingress), ("result", it.result)], it.count));
    out.counters("sprag_ingress_requests_total", "Incoming webhook requests, by result", requests);
    let it = &sources.changes;
    let changes =
        [("loaded", &it.loaded), ("replaced", &it.replaced), ("refused", &it.refused), ("removed", &it.removed)];
    let changes = changes.map(|(change, count)| series(&[("change", change)], count.load(Relaxed)));
    out.counters("sprag_handler_changes_total", "Handler reloads, including rejected files", changes);
    let version = series(&[("version", sources.version)], 1.0);
    out.gauges("sprag_build_info", "Always 1; the label is the running version", [version]);
    let started_at = started_at.0 as f64 / 1_000.0;
    out.gauge("process_start_time_seconds", "When the host started, in seconds since 1970", started_at);
}

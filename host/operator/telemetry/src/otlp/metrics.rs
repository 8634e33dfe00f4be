//! Encodes a snapshot as an OTLP request.

use opentelemetry_proto::tonic::{
    collector::metrics::v1::ExportMetricsServiceRequest,
    common::v1::{AnyValue, InstrumentationScope, KeyValue, any_value},
    metrics::v1::{
        AggregationTemporality, Gauge, Histogram, HistogramDataPoint, Metric, NumberDataPoint, ResourceMetrics,
        ScopeMetrics, Sum, metric::Data, number_data_point::Value,
    },
    resource::v1::Resource as ProtoResource,
};
use opentelemetry_proto::transform::common::tonic::ResourceAttributesWithSchema;
use opentelemetry_sdk::Resource;
use prost::Message as _;
use sprag_core::time::Timestamp;

use super::settings::{Broker, Settings, destination};
use crate::snapshot::{self, Labels, Series, Snapshot};

/// The Prometheus name, the OpenTelemetry name and the UCUM unit, in the order of `docs/reference/metrics.md`.
pub(crate) const NAMES: [(&str, &str, &str); 76] = [
    ("messaging_client_consumed_messages_total", "messaging.client.consumed.messages", "{message}"),
    ("messaging_client_sent_messages_total", "messaging.client.sent.messages", "{message}"),
    ("messaging_client_operation_duration_seconds", "messaging.client.operation.duration", "s"),
    ("messaging_process_duration_seconds", "messaging.process.duration", "s"),
    ("sprag_messages_processed_total", "sprag.messages.processed", "{message}"),
    ("sprag_queue_time_seconds", "sprag.queue_time", "s"),
    ("sprag_critical_time_seconds", "sprag.critical_time", "s"),
    ("sprag_runs_total", "sprag.runs", "{run}"),
    ("sprag_runs_undecided_total", "sprag.runs.undecided", "{run}"),
    ("sprag_state_conflicts_total", "sprag.state.conflicts", "{run}"),
    ("sprag_queries_completed_total", "sprag.queries.completed", "{query}"),
    ("sprag_queries_failed_total", "sprag.queries.failed", "{query}"),
    ("sprag_queries_rejected_total", "sprag.queries.rejected", "{query}"),
    ("sprag_queries_waiting", "sprag.queries.waiting", "{query}"),
    ("sprag_concurrency_used", "sprag.concurrency.used", "{session}"),
    ("sprag_concurrency_waiting", "sprag.concurrency.waiting", "{session}"),
    ("sprag_concurrency_limited", "sprag.concurrency.limited", "1"),
    ("sprag_duplicates_total", "sprag.duplicates", "{delivery}"),
    ("sprag_inbox_bypasses_total", "sprag.inbox.bypasses", "{delivery}"),
    ("sprag_inbox_rows", "sprag.inbox.rows", "{row}"),
    ("sprag_inbox_purged_rows_total", "sprag.inbox.purged", "{row}"),
    ("sprag_inbox_purge_errors_total", "sprag.inbox.purge.errors", "{purge}"),
    ("sprag_inbox_purge_lag_seconds", "sprag.inbox.purge.lag", "s"),
    ("sprag_leases_in_progress_total", "sprag.leases.in_progress", "{delivery}"),
    ("sprag_leases_lost_total", "sprag.leases.lost", "{commit}"),
    ("sprag_locks_lost_total", "sprag.locks.lost", "{lock}"),
    ("sprag_locks_renewed_total", "sprag.locks.renewed", "{renewal}"),
    ("sprag_store_errors_total", "sprag.store.errors", "{call}"),
    ("sprag_outbox_sent_total", "sprag.outbox.sent", "{message}"),
    ("sprag_outbox_failures_total", "sprag.outbox.failures", "{send}"),
    ("sprag_outbox_messages", "sprag.outbox.messages", "{message}"),
    ("sprag_sessions_blocked_total", "sprag.sessions.blocked", "{block}"),
    ("sprag_sessions_blocked", "sprag.sessions.waiting", "{session}"),
    ("sprag_workflows_failing", "sprag.workflows.failing", "{workflow}"),
    ("sprag_circuit_changes_total", "sprag.circuit.changes", "{change}"),
    ("sprag_ingress_requests_total", "sprag.ingress.requests", "{request}"),
    ("sprag_webhook_signals_total", "sprag.webhook.signals", "{signal}"),
    ("sprag_webhook_failures_total", "sprag.webhook.failures", "{try}"),
    ("sprag_webhook_waiting", "sprag.webhook.waiting", "{signal}"),
    ("sprag_kafka_lag", "sprag.kafka.lag", "{message}"),
    ("sprag_kafka_problem", "sprag.kafka.problem", "1"),
    ("sprag_queue_messages", "sprag.queue.messages", "{message}"),
    ("sprag_parked_oldest_age_seconds", "sprag.parked.oldest_age", "s"),
    ("sprag_endpoint_running", "sprag.endpoint.running", "1"),
    ("sprag_limit_waiting", "sprag.limit.waiting", "{message}"),
    ("sprag_stall_age_seconds", "sprag.stall.age", "s"),
    ("sprag_clock_skew_seconds", "sprag.clock.skew", "s"),
    ("sprag_health_check", "sprag.health.check", "1"),
    ("sprag_handler_changes_total", "sprag.handler.changes", "{change}"),
    ("sprag_unmatched_messages_total", "sprag.unmatched.messages", "{message}"),
    ("sprag_servicebus_throttled_total", "sprag.servicebus.throttled", "{response}"),
    ("sprag_broker_operations_total", "sprag.broker.operations", "{operation}"),
    ("sprag_broker_throttled_total", "sprag.broker.throttled", "{operation}"),
    ("sprag_broker_credits_total", "sprag.broker.credits", "{credit}"),
    ("sprag_engine_file_bytes", "sprag.engine.file", "By"),
    ("sprag_engine_log_bytes", "sprag.engine.log", "By"),
    ("sprag_engine_queued_commands", "sprag.engine.queued", "{command}"),
    ("sprag_engine_last_commit_seconds", "sprag.engine.last_commit", "s"),
    ("sprag_engine_used_bytes", "sprag.engine.used", "By"),
    ("sprag_engine_limit_bytes", "sprag.engine.limit", "By"),
    ("sprag_engine_full", "sprag.engine.full", "1"),
    ("sprag_engine_refused_sends_total", "sprag.engine.refused_sends", "{send}"),
    ("sprag_engine_closed", "sprag.engine.closed", "1"),
    ("sprag_engine_commits_total", "sprag.engine.commits", "{commit}"),
    ("sprag_engine_commands_total", "sprag.engine.commands", "{command}"),
    ("sprag_engine_checkpoints_total", "sprag.engine.checkpoints", "{checkpoint}"),
    ("sprag_storage_growth_bytes_per_second", "sprag.storage.growth", "By/s"),
    ("sprag_storage_full_in_seconds", "sprag.storage.full_in", "s"),
    ("sprag_storage_dropped_events_total", "sprag.storage.dropped_events", "{event}"),
    ("sprag_build_info", "sprag.build.info", "1"),
    ("process_start_time_seconds", "process.start_time", "s"),
    ("sprag_telemetry_folded_total", "sprag.telemetry.folded", "{signal}"),
    ("sprag_telemetry_incomplete_total", "sprag.telemetry.incomplete", "{part}"),
    ("sprag_telemetry_spans_sent_total", "sprag.telemetry.spans.sent", "{span}"),
    ("sprag_telemetry_spans_dropped_total", "sprag.telemetry.spans.dropped", "{span}"),
    ("sprag_telemetry_failures_total", "sprag.telemetry.failures", "{request}"),
];

/// Labels that are renamed to match the attributes of spans.
const LABELS: [(&str, &str); 5] = [
    ("endpoint", "sprag.endpoint"),
    ("event_type", "sprag.event.type"),
    ("outcome", "sprag.outcome"),
    ("operation", "messaging.operation.name"),
    ("error", "error.type"),
];

/// Returns the request's body. Metrics without a series are omitted.
pub(super) fn request(snapshot: Snapshot, resource: &Resource, started_at: Timestamp, settings: &Settings) -> Vec<u8> {
    let nanos = |time: Timestamp| u64::try_from(time.0).unwrap_or(0).saturating_mul(1_000_000);
    let encoder = Encoder { start: nanos(started_at), now: nanos(sprag_clock::now()), settings };
    let metrics = snapshot.0.into_iter().filter_map(|metric| encoder.metric(metric)).collect();
    let scope = InstrumentationScope { name: "sprag".to_owned(), ..Default::default() };
    let resource = ResourceAttributesWithSchema::from(resource);
    let resource_metrics = ResourceMetrics {
        resource: Some(ProtoResource { attributes: resource.attributes.0, ..Default::default() }),
        scope_metrics: vec![ScopeMetrics { scope: Some(scope), metrics, schema_url: String::new() }],
        schema_url: resource.schema_url.unwrap_or_default(),
    };
    ExportMetricsServiceRequest { resource_metrics: vec![resource_metrics] }.encode_to_vec()
}

struct Encoder<'a> {
    start: u64,
    now: u64,
    settings: &'a Settings,
}

impl Encoder<'_> {
    fn metric(&self, metric: snapshot::Metric) -> Option<Metric> {
        let names = NAMES.into_iter().find(|names| names.0 == metric.name);
        let (name, unit) = names.map_or((metric.name, ""), |(_, name, unit)| (name, unit));
        let aggregation_temporality = AggregationTemporality::Cumulative.into();
        let data = match metric.series {
            Series::Counter(all) if !all.is_empty() => {
                let data_points = all.iter().map(|(labels, count)| self.number(name, labels, *count as f64)).collect();
                Data::Sum(Sum { data_points, aggregation_temporality, is_monotonic: true })
            }
            Series::Gauge(all) if !all.is_empty() => {
                let data_points = all.iter().map(|(labels, value)| self.number(name, labels, *value)).collect();
                Data::Gauge(Gauge { data_points })
            }
            Series::Histogram(all) if !all.is_empty() => {
                let data_points = all.into_iter().map(|(labels, it)| self.histogram(name, &labels, it)).collect();
                Data::Histogram(Histogram { data_points, aggregation_temporality })
            }
            _ => return None,
        };
        let (name, description, unit) = (name.to_owned(), metric.help.to_owned(), unit.to_owned());
        Some(Metric { name, description, unit, metadata: Vec::new(), data: Some(data) })
    }

    fn number(&self, metric: &str, labels: &Labels, value: f64) -> NumberDataPoint {
        let is_integer = value.fract() == 0.0 && value.abs() < 9e15;
        NumberDataPoint {
            attributes: self.attributes(metric, labels),
            start_time_unix_nano: self.start,
            time_unix_nano: self.now,
            value: Some(if is_integer { Value::AsInt(value as i64) } else { Value::AsDouble(value) }),
            ..Default::default()
        }
    }

    fn histogram(&self, metric: &str, labels: &Labels, histogram: snapshot::Histogram) -> HistogramDataPoint {
        HistogramDataPoint {
            attributes: self.attributes(metric, labels),
            start_time_unix_nano: self.start,
            time_unix_nano: self.now,
            count: histogram.counts.iter().sum(),
            sum: Some(histogram.sum),
            bucket_counts: histogram.counts,
            explicit_bounds: histogram.bounds.to_vec(),
            ..Default::default()
        }
    }

    fn attributes(&self, metric: &str, labels: &Labels) -> Vec<KeyValue> {
        let label = |name: &str| labels.iter().find(|(key, _)| *key == name).map(|(_, value)| value.as_str());
        let operation = match metric {
            "messaging.process.duration" => Some("process"),
            "messaging.client.consumed.messages" => Some("receive"),
            "messaging.client.sent.messages" => Some("send"),
            _ => None,
        };
        let mut attributes = Vec::new();
        // The conventions require these attributes on their own metrics.
        if metric.starts_with("messaging.") {
            let endpoint = label("endpoint").unwrap_or_default();
            let Broker { system, server } = self.settings.broker(endpoint);
            attributes.push(attribute("messaging.system", system));
            if let Some(server) = server {
                attributes.push(attribute("server.address", &server.address));
                let value = Some(AnyValue { value: Some(any_value::Value::IntValue(server.port.into())) });
                attributes.push(KeyValue { value, ..attribute("server.port", "") });
            }
            // Sends have many destinations, which are not counted separately.
            let is_send = operation.or(label("operation")) == Some("send");
            if let Some(source) = self.settings.sources.get(endpoint).filter(|_| !is_send) {
                let (name, subscription) = destination(source);
                attributes.push(attribute("messaging.destination.name", name));
                attributes.extend(subscription.map(|it| attribute("messaging.destination.subscription.name", it)));
            }
        }
        attributes.extend(operation.map(|name| attribute("messaging.operation.name", name)));
        attributes.extend(labels.iter().map(|(key, value)| {
            attribute(LABELS.iter().find(|(label, _)| label == key).map_or(key, |(_, renamed)| renamed), value)
        }));
        attributes
    }
}

fn attribute(key: &str, value: &str) -> KeyValue {
    let value = Some(AnyValue { value: Some(any_value::Value::StringValue(value.to_owned())) });
    KeyValue { key: key.to_owned(), value, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use sprag_clock::VirtualClock;

    use super::*;
    use crate::snapshot::series;

    #[test]
    fn a_snapshot_is_encoded_with_otlp_names() {
        let _clock = VirtualClock::stopped(Timestamp(2_000), 0).inject();
        let mut snapshot = Snapshot::default();
        snapshot.counters("sprag_runs_total", "Runs", [series(&[("endpoint", "a \"b\", c=\\\n{}")], 3)]);
        let mut histogram = snapshot::Histogram::new(&[0.125, 1.0]);
        [0.125, 0.25, 0.5, 1.0, 2.0, 4.0].into_iter().for_each(|value| histogram.observe(value));
        let series = Series::Histogram(vec![series(&[("endpoint", "a")], histogram)]);
        snapshot.0.push(snapshot::Metric { name: "sprag_queue_time_seconds", help: "Wait", series });
        snapshot.gauge("sprag_engine_closed", "Closed", 0.5);
        snapshot.gauges("sprag_health_check", "No series", []);
        let bytes = request(snapshot, &Resource::builder_empty().build(), Timestamp(1_000), &Settings::default());
        let read = ExportMetricsServiceRequest::decode(&*bytes).expect("it is protobuf");
        let metrics = &read.resource_metrics[0].scope_metrics[0].metrics;
        let names: Vec<_> = metrics.iter().map(|it| (it.name.as_str(), it.unit.as_str())).collect();
        assert_eq!(names, [("sprag.runs", "{run}"), ("sprag.queue_time", "s"), ("sprag.engine.closed", "1")]);
        let Some(Data::Sum(sum)) = &metrics[0].data else { panic!("{:?}", metrics[0]) };
        assert!(sum.is_monotonic);
        let point = &sum.data_points[0];
        assert_eq!(point.value, Some(Value::AsInt(3)));
        assert_eq!((point.start_time_unix_nano, point.time_unix_nano), (1_000_000_000, 2_000_000_000));
        let attribute = &point.attributes[0];
        assert_eq!(attribute.key, "sprag.endpoint");
        let text = any_value::Value::StringValue("a \"b\", c=\\\n{}".to_owned());
        assert_eq!(attribute.value.as_ref().and_then(|it| it.value.clone()), Some(text));
        let Some(Data::Histogram(histogram)) = &metrics[1].data else { panic!("{:?}", metrics[1]) };
        let point = &histogram.data_points[0];
        assert_eq!((&*point.explicit_bounds, &*point.bucket_counts), (&[0.125, 1.0][..], &[1, 3, 2][..]));
        assert_eq!((point.count, point.sum), (6, Some(7.875)));
        let Some(Data::Gauge(gauge)) = &metrics[2].data else { panic!("{:?}", metrics[2]) };
        assert_eq!(gauge.data_points[0].value, Some(Value::AsDouble(0.5)));
    }

    #[test]
    fn messaging_metrics_name_the_endpoints_source() {
        let sources = [("a".into(), "shop/bills".into()), ("b".into(), "orders".into())].into();
        let settings = Settings { sources, ..Settings::default() };
        let encoder = Encoder { start: 0, now: 0, settings: &settings };
        let destinations = |metric: &str, labels: &[(&'static str, &str)]| -> Vec<String> {
            let attributes = encoder.attributes(metric, &series(labels, ()).0).into_iter();
            let text = |value: Option<AnyValue>| match value.and_then(|value| value.value) {
                Some(any_value::Value::StringValue(text)) => text,
                other => panic!("{other:?}"),
            };
            attributes.filter(|it| it.key.contains("destination")).map(|it| text(it.value)).collect()
        };
        assert_eq!(destinations("messaging.process.duration", &[("endpoint", "a")]), ["shop", "bills"]);
        let duration = "messaging.client.operation.duration";
        assert_eq!(destinations(duration, &[("endpoint", "b"), ("operation", "complete")]), ["orders"]);
        assert!(destinations(duration, &[("endpoint", "b"), ("operation", "send")]).is_empty());
        assert!(destinations("messaging.client.sent.messages", &[("endpoint", "b")]).is_empty());
        assert!(destinations("sprag.runs", &[("endpoint", "b")]).is_empty());
    }
}

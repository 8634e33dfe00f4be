//! The metrics as OTLP writes them, read from what a scraper would get at the same moment: one place counts, and both ways say the same.

use std::collections::BTreeMap;

use opentelemetry_proto::tonic::{
    collector::metrics::v1::ExportMetricsServiceRequest,
    common::v1::{AnyValue, InstrumentationScope, KeyValue, any_value},
    metrics::v1::{
        AggregationTemporality, Gauge, Histogram, HistogramDataPoint, Metric, NumberDataPoint, ResourceMetrics,
        ScopeMetrics, Sum, metric::Data, number_data_point::Value,
    },
    resource::v1::Resource as WrittenResource,
};
use opentelemetry_proto::transform::common::tonic::ResourceAttributesWithSchema;
use opentelemetry_sdk::Resource;
use prost::Message as _;
use sprag_core::time::Timestamp;

use super::{
    nanos,
    settings::{Broker, Settings, destination},
};

/// Prometheus' name, OpenTelemetry's, and its unit (UCUM). `tests/tests/otlp.rs` holds `docs/telemetry.md` to it.
const NAMES: [(&str, &str, &str); 65] = [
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
    ("sprag_circuit_changes_total", "sprag.circuit.changes", "{change}"),
    ("sprag_ingress_requests_total", "sprag.ingress.requests", "{request}"),
    ("sprag_webhook_signals_total", "sprag.webhook.signals", "{signal}"),
    ("sprag_webhook_failures_total", "sprag.webhook.failures", "{try}"),
    ("sprag_webhook_waiting", "sprag.webhook.waiting", "{signal}"),
    ("sprag_queue_messages", "sprag.queue.messages", "{message}"),
    ("sprag_parked_oldest_age_seconds", "sprag.parked.oldest_age", "s"),
    ("sprag_endpoint_running", "sprag.endpoint.running", "1"),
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
    ("sprag_build_info", "sprag.build.info", "1"),
    ("process_start_time_seconds", "process.start_time", "s"),
    ("sprag_telemetry_folded_total", "sprag.telemetry.folded", "{signal}"),
    ("sprag_telemetry_incomplete_total", "sprag.telemetry.incomplete", "{part}"),
    ("sprag_telemetry_spans_sent_total", "sprag.telemetry.spans.sent", "{span}"),
    ("sprag_telemetry_spans_dropped_total", "sprag.telemetry.spans.dropped", "{span}"),
    ("sprag_telemetry_failures_total", "sprag.telemetry.failures", "{request}"),
];

/// Labels whose name is another one in OpenTelemetry, where spans have them, too.
const LABELS: [(&str, &str); 5] = [
    ("endpoint", "sprag.endpoint"),
    ("event_type", "sprag.event.type"),
    ("outcome", "sprag.outcome"),
    ("operation", "messaging.operation.name"),
    ("error", "error.type"),
];

/// A line of a scrape.
#[derive(Debug, PartialEq)]
struct Sample {
    name: String,
    labels: Vec<(String, String)>,
    value: f64,
}

/// A metric of a scrape, with its lines.
#[derive(Debug, Default)]
struct Family {
    name: String,
    help: String,
    kind: String,
    samples: Vec<Sample>,
}

/// The bytes of a request with all metrics of a scrape.
pub(super) fn request(
    scrape: &str,
    resource: &Resource,
    started_at: Timestamp,
    now: Timestamp,
    settings: &Settings,
) -> Vec<u8> {
    let writing = Writing { start: nanos(started_at), now: nanos(now), settings };
    let metrics = families(scrape).into_iter().map(|family| writing.metric(family)).collect();
    let scope = InstrumentationScope { name: "sprag".to_owned(), ..Default::default() };
    let written = ResourceAttributesWithSchema::from(resource);
    let resource_metrics = ResourceMetrics {
        resource: Some(WrittenResource { attributes: written.attributes.0, ..Default::default() }),
        scope_metrics: vec![ScopeMetrics { scope: Some(scope), metrics, schema_url: String::new() }],
        schema_url: written.schema_url.unwrap_or_default(),
    };
    ExportMetricsServiceRequest { resource_metrics: vec![resource_metrics] }.encode_to_vec()
}

struct Writing<'a> {
    start: u64,
    now: u64,
    settings: &'a Settings,
}

impl Writing<'_> {
    fn metric(&self, family: Family) -> Metric {
        let Family { name, help, kind, samples } = family;
        let known = NAMES.iter().find(|(prometheus, ..)| *prometheus == name);
        let (name, unit) = known.map_or_else(
            || (name.trim_end_matches("_total").replace('_', "."), String::new()),
            |(_, name, unit)| ((*name).to_owned(), (*unit).to_owned()),
        );
        let cumulative = AggregationTemporality::Cumulative.into();
        let data = match kind.as_str() {
            "histogram" => Data::Histogram(Histogram {
                data_points: self.histograms(&name, samples),
                aggregation_temporality: cumulative,
            }),
            "counter" => Data::Sum(Sum {
                data_points: self.numbers(&name, samples),
                aggregation_temporality: cumulative,
                is_monotonic: true,
            }),
            _ => Data::Gauge(Gauge { data_points: self.numbers(&name, samples) }),
        };
        Metric { name, description: help, unit, metadata: Vec::new(), data: Some(data) }
    }

    fn numbers(&self, metric: &str, samples: Vec<Sample>) -> Vec<NumberDataPoint> {
        let point = |Sample { labels, value, .. }: Sample| NumberDataPoint {
            attributes: self.attributes(metric, labels),
            start_time_unix_nano: self.start,
            time_unix_nano: self.now,
            value: Some(match value {
                // Whole numbers are written as such: that is what was counted.
                whole if whole.fract() == 0.0 && whole.abs() < 9e15 => Value::AsInt(whole as i64),
                other => Value::AsDouble(other),
            }),
            ..Default::default()
        };
        samples.into_iter().map(point).collect()
    }

    /// Buckets count what is up to their bound there, and what is between two bounds here.
    fn histograms(&self, metric: &str, samples: Vec<Sample>) -> Vec<HistogramDataPoint> {
        let mut points: BTreeMap<Vec<(String, String)>, HistogramDataPoint> = BTreeMap::new();
        for Sample { name, mut labels, value } in samples {
            let bound = labels.iter().position(|(key, _)| key == "le").map(|at| labels.remove(at).1);
            let point = points.entry(labels).or_default();
            match bound.as_deref().map(number) {
                Some(bound) => {
                    let below: u64 = point.bucket_counts.iter().sum();
                    point.bucket_counts.push((value as u64).saturating_sub(below));
                    point.explicit_bounds.extend(bound.filter(|bound| bound.is_finite()));
                }
                None if name.ends_with("_sum") => point.sum = Some(value),
                None => point.count = value as u64,
            }
        }
        let finished = |(labels, point)| HistogramDataPoint {
            attributes: self.attributes(metric, labels),
            start_time_unix_nano: self.start,
            time_unix_nano: self.now,
            ..point
        };
        points.into_iter().map(finished).collect()
    }

    fn attributes(&self, metric: &str, labels: Vec<(String, String)>) -> Vec<KeyValue> {
        let attribute = |key: &str, value: String| KeyValue {
            key: key.to_owned(),
            value: Some(AnyValue { value: Some(any_value::Value::StringValue(value)) }),
            ..Default::default()
        };
        let mut attributes = Vec::with_capacity(labels.len() + 6);
        // What the conventions want of their own metrics.
        if metric.starts_with("messaging.") {
            let endpoint = labels.iter().find(|(key, _)| key == "endpoint").map_or("", |(_, value)| value);
            let Broker { system, server } = self.settings.broker(endpoint);
            attributes.push(attribute("messaging.system", system.to_owned()));
            if let Some(server) = server {
                attributes.push(attribute("server.address", server.address.clone()));
                let port = any_value::Value::IntValue(server.port.into());
                let value = Some(AnyValue { value: Some(port) });
                attributes.push(KeyValue { key: "server.port".to_owned(), value, ..Default::default() });
            }
            // What is sent goes to many places, of which the metrics tell nothing.
            let is_sent = metric == "messaging.client.sent.messages"
                || labels.iter().any(|(key, value)| key == "operation" && value == "send");
            if let Some(source) = self.settings.sources.get(endpoint).filter(|_| !is_sent) {
                let (name, subscription) = destination(source);
                attributes.push(attribute("messaging.destination.name", name.to_owned()));
                let subscription = subscription.map(str::to_owned);
                attributes.extend(subscription.map(|it| attribute("messaging.destination.subscription.name", it)));
            }
        }
        let operation = match metric {
            "messaging.process.duration" => Some("process"),
            "messaging.client.consumed.messages" => Some("receive"),
            "messaging.client.sent.messages" => Some("send"),
            _ => None,
        };
        attributes.extend(operation.map(|name| attribute("messaging.operation.name", name.to_owned())));
        attributes.extend(labels.into_iter().map(|(key, value)| {
            let name = LABELS.iter().find(|(label, _)| *label == key).map_or(key.as_str(), |(_, name)| name);
            attribute(name, value)
        }));
        attributes
    }
}

/// Reads what `prometheus-client` writes: each metric's help and type stand before its lines.
fn families(scrape: &str) -> Vec<Family> {
    let mut families: Vec<Family> = Vec::new();
    for line in scrape.lines() {
        if let Some((name, help)) = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' ')) {
            families.push(Family { name: name.to_owned(), help: help.to_owned(), ..Family::default() });
        } else if let Some((_, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            if let Some(family) = families.last_mut() {
                family.kind = kind.to_owned();
            }
        } else if let (Some(family), Some(sample)) = (families.last_mut(), sample(line)) {
            family.samples.push(sample);
        }
    }
    families.retain(|family| !family.samples.is_empty());
    families
}

/// `name{key="value",…} number`.
fn sample(line: &str) -> Option<Sample> {
    let (series, value) = line.rsplit_once(' ')?;
    let value = number(value)?;
    let (name, mut rest) = series.split_once('{').unwrap_or((series, ""));
    let mut labels = Vec::new();
    while let Some((key, after)) = rest.split_once("=\"") {
        let mut text = String::new();
        let mut characters = after.char_indices();
        let end = loop {
            match characters.next()? {
                (at, '"') => break at + 1,
                (_, '\\') => text.push(match characters.next()?.1 {
                    'n' => '\n',
                    other => other,
                }),
                (_, other) => text.push(other),
            }
        };
        labels.push((key.trim_start_matches(',').to_owned(), text));
        rest = &after[end..];
    }
    Some(Sample { name: name.to_owned(), labels, value })
}

fn number(text: &str) -> Option<f64> {
    match text {
        "+Inf" => Some(f64::INFINITY),
        text => text.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCRAPE: &str = r#"# HELP sprag_runs_total Runs of handlers
# TYPE sprag_runs_total counter
sprag_runs_total{endpoint="a \"b\", c=\\\n{}"} 3
# HELP sprag_queue_time_seconds Wait
# TYPE sprag_queue_time_seconds histogram
sprag_queue_time_seconds_sum{endpoint="a"} 1.5
sprag_queue_time_seconds_count{endpoint="a"} 6
sprag_queue_time_seconds_bucket{le="0.1",endpoint="a"} 1
sprag_queue_time_seconds_bucket{le="1.0",endpoint="a"} 4
sprag_queue_time_seconds_bucket{le="+Inf",endpoint="a"} 6
# HELP sprag_engine_closed Closed
# TYPE sprag_engine_closed gauge
sprag_engine_closed 0.5
# HELP sprag_health_check Nothing to say
# TYPE sprag_health_check gauge
"#;

    #[test]
    fn a_scrape_is_written_in_the_other_form() {
        let resource = Resource::builder_empty().build();
        let bytes = request(SCRAPE, &resource, Timestamp(1_000), Timestamp(2_000), &Settings::default());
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
        assert_eq!((&*point.explicit_bounds, &*point.bucket_counts), (&[0.1, 1.0][..], &[1, 3, 2][..]));
        assert_eq!((point.count, point.sum), (6, Some(1.5)));
        let Some(Data::Gauge(gauge)) = &metrics[2].data else { panic!("{:?}", metrics[2]) };
        assert_eq!(gauge.data_points[0].value, Some(Value::AsDouble(0.5)));
    }

    /// The conventions require it where it has few values: here it is the endpoint's source.
    #[test]
    fn metrics_of_messaging_say_where_messages_come_from() {
        let sources = [("a".into(), "shop/bills".into()), ("b".into(), "orders".into())].into();
        let settings = Settings { sources, ..Settings::default() };
        let writing = Writing { start: 0, now: 0, settings: &settings };
        let said = |metric: &str, labels: &[(&str, &str)]| -> Vec<String> {
            let labels = labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
            let attributes = writing.attributes(metric, labels).into_iter();
            let text = |value: Option<AnyValue>| match value.and_then(|value| value.value) {
                Some(any_value::Value::StringValue(text)) => text,
                other => panic!("{other:?}"),
            };
            attributes.filter(|it| it.key.contains("destination")).map(|it| text(it.value)).collect()
        };
        assert_eq!(said("messaging.process.duration", &[("endpoint", "a")]), ["shop", "bills"]);
        let duration = "messaging.client.operation.duration";
        assert_eq!(said(duration, &[("endpoint", "b"), ("operation", "complete")]), ["orders"]);
        assert!(said(duration, &[("endpoint", "b"), ("operation", "send")]).is_empty());
        assert!(said("messaging.client.sent.messages", &[("endpoint", "b")]).is_empty());
        assert!(said("sprag.runs", &[("endpoint", "b")]).is_empty());
    }
}

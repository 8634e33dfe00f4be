//! The values of all metrics at one moment, and their Prometheus text.

use std::fmt;

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric as _, NoLabelSet, prometheus_text},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
    registry::Registry,
};

pub(crate) type Labels = Vec<(&'static str, String)>;

#[derive(Debug, Default)]
pub(crate) struct Snapshot(pub(crate) Vec<Metric>);

#[derive(Debug)]
pub(crate) struct Metric {
    /// The Prometheus name, including its unit and `_total`.
    pub(crate) name: &'static str,
    pub(crate) help: &'static str,
    pub(crate) series: Series,
}

#[derive(Debug)]
pub(crate) enum Series {
    Counter(Vec<(Labels, u64)>),
    Gauge(Vec<(Labels, f64)>),
    Histogram(Vec<(Labels, Histogram)>),
}

#[derive(Debug, Clone)]
pub(crate) struct Histogram {
    /// Inclusive upper bounds.
    pub(crate) bounds: &'static [f64],
    /// Not cumulative. The last one counts the values above all bounds.
    pub(crate) counts: Vec<u64>,
    pub(crate) sum: f64,
}

impl Histogram {
    pub(crate) fn new(bounds: &'static [f64]) -> Self {
        Self { bounds, counts: vec![0; bounds.len() + 1], sum: 0.0 }
    }

    pub(crate) fn observe(&mut self, value: f64) {
        self.counts[self.bounds.partition_point(|bound| *bound < value)] += 1;
        self.sum += value;
    }
}

/// One series.
pub(crate) fn series<V>(labels: &[(&'static str, &str)], value: V) -> (Labels, V) {
    (labels.iter().map(|(key, value)| (*key, (*value).to_owned())).collect(), value)
}

type Text = &'static str;

impl Snapshot {
    pub(crate) fn counters(&mut self, name: Text, help: Text, series: impl IntoIterator<Item = (Labels, u64)>) {
        self.0.push(Metric { name, help, series: Series::Counter(series.into_iter().collect()) });
    }

    pub(crate) fn gauges(&mut self, name: Text, help: Text, series: impl IntoIterator<Item = (Labels, f64)>) {
        self.0.push(Metric { name, help, series: Series::Gauge(series.into_iter().collect()) });
    }

    pub(crate) fn counter(&mut self, name: Text, help: Text, value: u64) {
        self.counters(name, help, [(Labels::new(), value)]);
    }

    pub(crate) fn gauge(&mut self, name: Text, help: Text, value: f64) {
        self.gauges(name, help, [(Labels::new(), value)]);
    }

    pub(crate) fn into_prometheus_text(self) -> String {
        let (mut registry, mut text) = (Registry::default(), String::new());
        registry.register_collector(Box::new(self));
        prometheus_text::encode(&mut text, &registry).expect("writing to a string cannot fail");
        text
    }
}

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|Metric { name, help, series }| {
            let kind = match series {
                Series::Counter(_) => MetricType::Counter,
                Series::Gauge(_) => MetricType::Gauge,
                Series::Histogram(_) => MetricType::Histogram,
            };
            // The encoder appends `_total` to a counter's name.
            let mut metric = encoder.encode_descriptor(name.trim_end_matches("_total"), help, None, kind)?;
            match series {
                Series::Counter(all) => {
                    all.iter().try_for_each(|(labels, it)| ConstCounter::new(*it).encode(metric.encode_family(labels)?))
                }
                Series::Gauge(all) => {
                    all.iter().try_for_each(|(labels, it)| ConstGauge::new(*it).encode(metric.encode_family(labels)?))
                }
                Series::Histogram(all) => all.iter().try_for_each(|(labels, it)| {
                    let buckets: Vec<_> = it.bounds.iter().copied().zip(it.counts.iter().copied()).collect();
                    let count = it.counts.iter().sum();
                    metric.encode_family(labels)?.encode_histogram::<NoLabelSet>(it.sum, count, &buckets, None)
                }),
            }
        })
    }
}

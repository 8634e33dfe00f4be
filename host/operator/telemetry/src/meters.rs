//! The metrics that are recorded for each message: outcomes, queue times and durations.

use std::{
    collections::{HashMap, HashSet},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::{Mutex, RwLock};
use sprag_core::{
    ids::{EndpointName, EventType},
    time::Timestamp,
};
use sprag_worker::signal::{Observer, Signal, SignalKind};

use crate::snapshot::{Histogram, Labels, Metric, Series, Snapshot};

/// The most event types that get their own series, over all endpoints. Later ones are counted as [`OTHER`].
const MOST_EVENT_TYPES: usize = 100;
/// The longest event type that gets its own series, in bytes.
const LONGEST_EVENT_TYPE: usize = 128;
/// The label value for event types beyond these limits.
const OTHER: &str = "other";

/// Seconds. The conventions' buckets for `messaging.process.duration`, and finer ones below, where most handlers are.
const RUN: &[f64] =
    &[0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
/// Seconds, up to a day, because a message may wait for an operator.
const WAIT: &[f64] = &[0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1.0, 5.0, 15.0, 60.0, 300.0, 1_800.0, 7_200.0, 86_400.0];

/// The labels of a series, in a form that is built without allocating.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Key {
    Endpoint(EndpointName),
    Message { endpoint: EndpointName, event_type: EventType, outcome: &'static str },
    Operation { endpoint: EndpointName, name: &'static str, error: Option<&'static str> },
}

impl Key {
    fn labels(&self) -> Labels {
        let (endpoint, others) = match self {
            Self::Endpoint(endpoint) => (endpoint, [None, None]),
            Self::Message { endpoint, event_type, outcome } => {
                (endpoint, [Some(("event_type", event_type.as_str())), Some(("outcome", *outcome))])
            }
            Self::Operation { endpoint, name, error } => {
                (endpoint, [Some(("operation", *name)), error.map(|error| ("error", error))])
            }
        };
        let labels = [("endpoint", endpoint.as_str())].into_iter().chain(others.into_iter().flatten());
        labels.map(|(key, value)| (key, value.to_owned())).collect()
    }
}

/// The series of one metric. `prometheus_client`'s families can be read only as text.
struct Family<V>(RwLock<HashMap<Key, V>>);

impl<V> Default for Family<V> {
    fn default() -> Self {
        Self(RwLock::default())
    }
}

impl<V> Family<V> {
    fn update<T>(&self, key: &Key, create: impl FnOnce() -> V, update: impl FnOnce(&V) -> T) -> T {
        if let Some(value) = self.0.read().get(key) {
            return update(value);
        }
        update(self.0.write().entry(key.clone()).or_insert_with(create))
    }

    /// Returns `None` if nothing has been recorded.
    fn read<T>(&self, read: impl Fn(&V) -> T) -> Option<Vec<(Labels, T)>> {
        let mut series: Vec<_> = self.0.read().iter().map(|(key, value)| (key.labels(), read(value))).collect();
        series.sort_by(|a, b| a.0.cmp(&b.0));
        (!series.is_empty()).then_some(series)
    }
}

impl Family<Mutex<Histogram>> {
    fn observe(&self, key: &Key, bounds: &'static [f64], time: Duration) {
        self.update(key, || Mutex::new(Histogram::new(bounds)), |it| it.lock().observe(time.as_secs_f64()));
    }
}

#[derive(Default)]
pub(crate) struct Meters {
    processed: Family<AtomicU64>,
    run: Family<Mutex<Histogram>>,
    operations: Family<Mutex<Histogram>>,
    queue_time: Family<Mutex<Histogram>>,
    critical_time: Family<Mutex<Histogram>>,
    event_types: RwLock<HashSet<EventType>>,
    /// Signals that were counted as [`OTHER`].
    pub(crate) folded: AtomicU64,
}

impl Meters {
    pub(crate) fn collect(&self, out: &mut Snapshot) {
        if let Some(series) = self.processed.read(|count| count.load(Relaxed)) {
            out.counters(
                "sprag_messages_processed_total",
                "Committed outcomes, duplicates and released messages",
                series,
            );
        }
        for (name, help, family) in [
            ("messaging_client_operation_duration_seconds", "Duration of transport operations", &self.operations),
            ("messaging_process_duration_seconds", "Duration of handler runs", &self.run),
            ("sprag_queue_time_seconds", "Latency from enqueueing to the start of the run", &self.queue_time),
            ("sprag_critical_time_seconds", "Latency from enqueueing to the final outcome", &self.critical_time),
        ] {
            let series = family.read(|histogram| histogram.lock().clone());
            out.0.extend(series.map(|series| Metric { name, help, series: Series::Histogram(series) }));
        }
    }

    /// The label for an event type. Senders choose event types, so the number of labels must be bounded.
    fn capped(&self, event_type: &EventType) -> EventType {
        if self.event_types.read().contains(event_type) {
            return event_type.clone();
        }
        if event_type.as_str().len() <= LONGEST_EVENT_TYPE
            && let label = escape_controls(event_type)
            && label.as_str().len() <= LONGEST_EVENT_TYPE
        {
            let mut known = self.event_types.write();
            if known.len() < MOST_EVENT_TYPES || known.contains(&label) {
                known.insert(label.clone());
                return label;
            }
        }
        self.folded.fetch_add(1, Relaxed);
        OTHER.into()
    }
}

/// The exposition format escapes only the line feed. Any other control character would reach terminals and dashboards.
fn escape_controls(event_type: &EventType) -> EventType {
    let mut label = String::new();
    for character in event_type.as_str().chars() {
        match character {
            '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => label.extend(character.escape_unicode()),
            _ if character.is_control() => label.extend(character.escape_debug()),
            _ => label.push(character),
        }
    }
    label.into()
}

impl Observer for Meters {
    fn operation(&self, endpoint: &EndpointName, name: &'static str, took: Duration, error: Option<&'static str>) {
        self.operations.observe(&Key::Operation { endpoint: endpoint.clone(), name, error }, RUN, took);
    }

    fn signal(&self, signal: &Signal, enqueued_at: Option<Timestamp>) {
        let (outcome, is_final) = match &signal.kind {
            SignalKind::Outcome { outcome, .. } => (outcome.name(), outcome.is_final()),
            SignalKind::DuplicateDetected => ("duplicate", false),
            SignalKind::PutBack { .. } => ("put-back", false),
            // These do not end a delivery, and have their own counters.
            SignalKind::Received
            | SignalKind::SessionBlocked { .. }
            | SignalKind::CircuitChanged { .. }
            | SignalKind::HandlerReloaded { .. } => return,
        };
        let event_type = self.capped(&signal.event_type);
        let key = Key::Message { endpoint: signal.endpoint.clone(), event_type, outcome };
        self.processed.update(&key, AtomicU64::default, |count| count.fetch_add(1, Relaxed));
        if let Some(took) = signal.took {
            self.run.observe(&key, RUN, took);
        }
        let Some(enqueued_at) = enqueued_at else { return };
        let (key, age) = (Key::Endpoint(signal.endpoint.clone()), sprag_clock::now().since(enqueued_at));
        if let Some(took) = signal.took {
            self.queue_time.observe(&key, WAIT, age.saturating_sub(took));
        }
        if is_final {
            self.critical_time.observe(&key, WAIT, age);
        }
    }
}

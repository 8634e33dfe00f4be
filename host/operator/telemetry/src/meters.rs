//! What is counted signal by signal: outcomes, and how long messages waited and runs took.

use std::{
    collections::HashSet,
    fmt,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::RwLock;
use prometheus_client::{
    encoding::{EncodeLabel as _, EncodeLabelSet, LabelSetEncoder},
    metrics::{counter::Counter, family::Family, histogram::Histogram},
    registry::{Registry, Unit},
};
use sprag_core::{
    ids::{EndpointName, EventType},
    time::Timestamp,
};
use sprag_worker::signal::{Observer, Signal, SignalKind};

use crate::{LONGEST_EVENT_TYPE, MOST_EVENT_TYPES, OTHER};

/// Seconds. The conventions' buckets for `messaging.process.duration`, and finer ones below, where most handlers of a native host are.
const RUN: [f64; 16] =
    [0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
/// Seconds, up to a day: a message may wait for an operator.
const WAIT: [f64; 14] = [0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1.0, 5.0, 15.0, 60.0, 300.0, 1_800.0, 7_200.0, 86_400.0];

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Labels {
    endpoint: EndpointName,
    event_type: Option<EventType>,
    outcome: Option<&'static str>,
}

impl EncodeLabelSet for Labels {
    fn encode(&self, encoder: &mut LabelSetEncoder<'_>) -> fmt::Result {
        ("endpoint", self.endpoint.as_str()).encode(encoder.encode_label())?;
        if let Some(event_type) = &self.event_type {
            ("event_type", event_type.as_str()).encode(encoder.encode_label())?;
        }
        if let Some(outcome) = self.outcome {
            ("outcome", outcome).encode(encoder.encode_label())?;
        }
        Ok(())
    }
}

/// Something that was asked of a transport. `error`: one of a few names.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Operation {
    endpoint: EndpointName,
    name: &'static str,
    error: Option<&'static str>,
}

impl EncodeLabelSet for Operation {
    fn encode(&self, encoder: &mut LabelSetEncoder<'_>) -> fmt::Result {
        ("endpoint", self.endpoint.as_str()).encode(encoder.encode_label())?;
        ("operation", self.name).encode(encoder.encode_label())?;
        if let Some(error) = self.error {
            ("error", error).encode(encoder.encode_label())?;
        }
        Ok(())
    }
}

type Histograms<L = Labels> = Family<L, Histogram, fn() -> Histogram>;

pub(crate) struct Meters {
    processed: Family<Labels, Counter>,
    run: Histograms,
    operations: Histograms<Operation>,
    queue_time: Histograms,
    critical_time: Histograms,
    event_types: RwLock<HashSet<EventType>>,
    /// Signals that were counted as [`OTHER`].
    pub(crate) folded: AtomicU64,
}

impl fmt::Debug for Meters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Meters").field("event_types", &self.event_types.read().len()).finish_non_exhaustive()
    }
}

impl Meters {
    pub(crate) fn new(registry: &mut Registry) -> Self {
        let meters = Self {
            processed: Family::default(),
            run: Family::new_with_constructor(|| Histogram::new(RUN)),
            operations: Family::new_with_constructor(|| Histogram::new(RUN)),
            queue_time: Family::new_with_constructor(|| Histogram::new(WAIT)),
            critical_time: Family::new_with_constructor(|| Histogram::new(WAIT)),
            event_types: RwLock::default(),
            folded: AtomicU64::new(0),
        };
        registry.register(
            "sprag_messages_processed",
            "Processed messages, by committed outcome",
            meters.processed.clone(),
        );
        registry.register_with_unit(
            "messaging_client_operation_duration",
            "Duration of transport operations",
            Unit::Seconds,
            meters.operations.clone(),
        );
        let mut histogram = |name: &str, help: &str, histogram: &Histograms| {
            registry.register_with_unit(name, help, Unit::Seconds, histogram.clone());
        };
        histogram("messaging_process_duration", "Duration of handler runs", &meters.run);
        histogram("sprag_queue_time", "Latency from enqueueing to the start of the run", &meters.queue_time);
        histogram("sprag_critical_time", "Latency from enqueueing to the final commit", &meters.critical_time);
        meters
    }

    /// The type itself while it is one of the first; [`OTHER`] then. A sender chooses the type, so it must not be able to make series without end.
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
        let labels = Operation { endpoint: endpoint.clone(), name, error };
        self.operations.get_or_create(&labels).observe(took.as_secs_f64());
    }

    fn signal(&self, signal: &Signal, enqueued_at: Option<Timestamp>) {
        let (word, is_final) = match &signal.kind {
            SignalKind::Outcome { outcome, .. } => (outcome.name(), outcome.is_final()),
            SignalKind::DuplicateDetected => ("duplicate", false),
            SignalKind::PutBack { .. } => ("put-back", false),
            // These are no end of a message; each has a counter of its own.
            SignalKind::Received
            | SignalKind::SessionBlocked { .. }
            | SignalKind::CircuitChanged { .. }
            | SignalKind::HandlerReloaded { .. } => return,
        };
        let event_type = Some(self.capped(&signal.event_type));
        let labels = Labels { endpoint: signal.endpoint.clone(), event_type, outcome: Some(word) };
        self.processed.get_or_create(&labels).inc();
        if let Some(took) = signal.took {
            self.run.get_or_create(&labels).observe(took.as_secs_f64());
        }
        let Some(enqueued_at) = enqueued_at else { return };
        let here = Labels { outcome: None, event_type: None, ..labels };
        let age: Duration = sprag_clock::now().since(enqueued_at);
        if let Some(took) = signal.took {
            self.queue_time.get_or_create(&here).observe(age.saturating_sub(took).as_secs_f64());
        }
        if is_final {
            self.critical_time.get_or_create(&here).observe(age.as_secs_f64());
        }
    }
}

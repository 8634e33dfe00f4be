//! Replays of recorded attempts, which commit nothing.

use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::ids::{EndpointName, EventId, EventType};

use crate::{EventFilter, Page};

#[derive(Debug, Clone, Default)]
pub struct ReplayRequest {
    /// An event id or message id. `None`: a page of the events that match the filter.
    pub event: Option<String>,
    pub filter: EventFilter,
    pub page: Page,
    /// `None`: the deployed version.
    pub component: Option<Bytes>,
    /// Read the endpoint's current state instead of the recorded values, as a resubmission would.
    pub current_state: bool,
}

/// The replay of one event's last recorded attempt.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EventReplay {
    pub event_id: EventId,
    pub endpoint: EndpointName,
    pub event_type: EventType,
    /// Null if the event was not replayed.
    pub report: Option<ReplayReport>,
    /// Why the event was not replayed.
    pub why_not: Option<String>,
}

/// How a replay differs from the recorded attempt. Texts are masked; a shortened one ends with its full size.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ReplayReport {
    /// `unchanged`, `changed`, `fixed`, `still-fails` or `broken`.
    pub verdict: String,
    /// Whether the replayed run failed.
    pub fails: bool,
    /// False if the replay needed inputs that the recording lacks.
    pub conclusive: bool,
    /// The handler version that was recorded.
    pub recorded_digest: String,
    /// The handler version that was replayed.
    pub digest: String,
    /// The recorded result.
    pub before: String,
    /// The result of the replay.
    pub after: String,
    pub differences: Vec<EffectDifference>,
    /// Reads that the recording has no result for.
    pub unrecorded: Vec<String>,
    /// The recording reached its size limit.
    pub truncated: bool,
    pub log: String,
}

/// An effect that was added, removed or changed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EffectDifference {
    /// `state`, `sql`, `published` or `http`.
    pub area: String,
    pub subject: String,
    /// Null if only the replay has this effect.
    pub before: Option<String>,
    /// Null if only the recorded attempt has this effect.
    pub after: Option<String>,
}

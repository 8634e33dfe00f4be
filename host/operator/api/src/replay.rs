//! Replays of recorded attempts, which commit nothing.

use async_trait::async_trait;
use bytes::Bytes;
use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::ids::{EndpointName, EventId, EventType};

use crate::{Caller, Result, args::parse_id, view::Listing};

#[async_trait]
pub trait Replays {
    /// Replays on `component`, which is audited, or else on the deployed version.
    async fn replay(
        &self,
        request: ReplayRequest,
        component: Option<Bytes>,
        caller: &Caller,
    ) -> Result<Listing<EventReplay>>;
}

/// One event, or the most recently changed events that match the filters.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ReplaySelection")]
pub struct ReplayRequest {
    /// Event id or message id.
    #[arg(value_parser = parse_id::<String>)]
    pub event: Option<String>,
    /// Replay the failures in this group (see `sprag events groups`).
    #[arg(long, value_name = "KEY", conflicts_with = "event")]
    pub group: Option<String>,
    /// Filter by endpoint.
    #[arg(long)]
    pub endpoint: Option<EndpointName>,
    /// Filter by event type.
    #[serde(rename = "type")]
    #[arg(long = "type", value_name = "TYPE", value_parser = parse_id::<EventType>, conflicts_with = "event")]
    pub event_type: Option<EventType>,
    /// Read the current state instead of the recorded values, as a resubmission would.
    #[serde(default)]
    #[arg(long)]
    pub current_state: bool,
    #[arg(skip)]
    pub after: Option<String>,
    #[schemars(range(min = 1, max = 1_000))]
    #[arg(skip)]
    pub limit: Option<u32>,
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

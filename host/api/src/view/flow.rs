//! The tree of messages that one message caused.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::ids::{EndpointName, EntityName, EventType, MessageId, SessionId};

use super::Event;
use crate::time::Time;

/// A message and everything that it caused, across endpoints.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Flow {
    /// In depth-first order. There are several roots if the first message reached several endpoints.
    pub nodes: Vec<FlowNode>,
    /// What is missing from the flow, and why. Empty if it is complete.
    pub notes: Vec<String>,
}

/// One message at one destination.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FlowNode {
    /// The index of the event that sent it; null for a root.
    pub parent: Option<usize>,
    /// It is the requested event.
    pub selected: bool,
    /// How it was sent; null for a root.
    pub kind: Option<FlowKind>,
    pub state: FlowState,
    /// The queue or topic that it was sent to, if known.
    pub entity: Option<EntityName>,
    pub endpoint: Option<EndpointName>,
    pub message_id: Option<MessageId>,
    pub event_type: Option<EventType>,
    pub session: Option<SessionId>,
    pub sent_at: Option<Time>,
    /// Delivery time of a timer or scheduled message.
    pub due_at: Option<Time>,
    /// Null unless the state is `event`.
    pub event: Option<Event>,
    /// Duration of the last run.
    pub took_ms: Option<u64>,
    /// Time of the next retry.
    pub retry_at: Option<Time>,
    /// The index of another node with the same event, which has the children.
    pub repeats: Option<usize>,
    /// The number of messages that it sent and that are not shown.
    pub omitted: u32,
}

/// How a message was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FlowKind {
    Message,
    Scheduled,
    Timer,
    Reply,
}

/// What has become of a message.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FlowState {
    /// An endpoint has received it.
    Event,
    /// It is running, or in a queue or the outbox.
    Waiting,
    /// It is due later.
    Scheduled,
    /// It is a timer that was cancelled or replaced.
    Cancelled,
    /// No endpoint of this host reads its entity.
    NoEndpoint,
    /// It is the reply to a call.
    Answered,
    /// It has no event and is in no queue: it was purged, deleted, filtered out or has expired.
    NoRecord,
    /// It went to an endpoint that the token may not see.
    Hidden,
    /// It has no event, and its queue could not be searched to the end.
    #[default]
    #[serde(other)]
    Unknown,
}

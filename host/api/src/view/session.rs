//! Everything about one session.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::{
    ids::{ActionId, EndpointName, EntityName, EventId, EventType, SessionId},
    outcome::Failure,
};

use super::{Event, Listing, ParkedMessage, workflow::WorkflowLine};
use crate::{state::StateEntry, time::Time};

/// One session id at all endpoints. A `next` cursor continues at the route that lists those items.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SessionDetail {
    pub session: SessionId,
    /// What it waits for: failures first, including those of its linked sessions. Empty if it is idle.
    pub waiting: Vec<SessionWait>,
    /// Most recently changed first.
    pub events: Listing<Event>,
    /// The first 100 at each endpoint.
    pub parked: Listing<ParkedMessage>,
    /// The timers that are set, earliest first.
    pub timers: Vec<SessionTimer>,
    pub workflows: Vec<WorkflowLine>,
    /// What handlers have stored with `state.session`.
    pub state: Listing<StateEntry>,
    /// The start of these keys, which handlers do not see.
    pub state_prefix: String,
    /// The sessions that it has published to or called, those with failures first.
    pub linked: Vec<LinkedSession>,
    /// The parts that are incomplete, and why.
    pub notes: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum WaitKind {
    /// A workflow's step that has failed at least three times, and is still being tried.
    FailingStep,
    /// An event that is failed, dead-lettered or unsupported.
    Failure,
    /// The session's state needs a repair.
    Unreadable,
    Handoff,
    /// A message waits for its next delivery after a transient error.
    Backoff,
    /// Messages wait for their turn.
    Queued,
    Step,
    Signal,
    Call,
    Sleep,
    Timer,
}

impl WaitKind {
    pub fn is_failure(self) -> bool {
        matches!(self, Self::FailingStep | Self::Failure | Self::Unreadable)
    }
}

/// One reason why a session has not finished.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SessionWait {
    pub kind: WaitKind,
    /// False for a dead letter and for an unsupported event, which hold nothing back.
    pub is_awaited: bool,
    /// A sentence without times and without the error, such as `PlaceOrder waits for Approved`.
    pub text: String,
    pub endpoint: EndpointName,
    /// The session itself, or a linked one.
    pub session: SessionId,
    pub since: Option<Time>,
    /// When it ends by itself, or is tried again.
    pub until: Option<Time>,
    /// The event to look at, and to resubmit if it has failed.
    pub event_id: Option<EventId>,
    /// The type of the workflow that waits.
    pub workflow: Option<EventType>,
    /// The session that a call waits for.
    pub called_session: Option<SessionId>,
    pub error: Option<Failure>,
    /// The error's text in one line.
    pub error_summary: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SessionTimer {
    pub endpoint: EndpointName,
    pub name: String,
    /// This and the times are null once the timer is due, while its message waits for its turn.
    pub event_type: Option<EventType>,
    pub set_at: Option<Time>,
    pub due_at: Option<Time>,
}

/// A session that has got messages from the one that is shown, or from a workflow that it still waits for.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LinkedSession {
    pub session: SessionId,
    /// The linked session that has called it. Null if the shown session has sent the messages.
    pub via: Option<SessionId>,
    pub entities: Vec<EntityName>,
    pub types: Vec<EventType>,
    /// The number of messages, including the calls.
    pub messages: u64,
    pub calls: u64,
    pub workflows: Vec<WorkflowLine>,
    /// What blocks it, and what has failed of these messages.
    pub failures: Vec<SessionWait>,
}

/// The messages affected by skipping a session.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SessionSkip {
    pub endpoint: EndpointName,
    pub session: SessionId,
    pub dry_run: bool,
    pub cut_off: Time,
    pub blocked_by: Option<EventId>,
    pub parked: u64,
    pub queued: u64,
    /// Send it back to skip exactly these messages.
    pub previewed: SessionPreview,
    /// Null for a dry run.
    pub action: Option<ActionId>,
}

/// A session as the dry run of its skip has found it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SessionPreview {
    /// The event that blocks it, or that waits for its next try.
    pub blocked_by: Option<EventId>,
    /// The parked and the queued messages.
    pub messages: u64,
    /// The position of the next message to be parked. Null while messages are queued, or if the broker does not show the
    /// session's state. Any further message is then a conflict.
    pub next_position: Option<u32>,
}

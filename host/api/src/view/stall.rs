//! Work that waits without progress.

use std::{fmt, time::Duration};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::ids::{EndpointName, EntityName, SequenceNumber, SessionId};

/// Work that has waited for `[host] stall_after` without progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Stall {
    pub kind: StallKind,
    /// Null for `routing`.
    pub endpoint: Option<EndpointName>,
    /// The source, or for `outbox` and `routing` the destination.
    pub entity: Option<EntityName>,
    /// For `endpoint`, the session that is next in line.
    pub session: Option<SessionId>,
    /// Set for `message`.
    pub sequence_number: Option<SequenceNumber>,
    /// How long this host has seen no progress.
    pub seconds: u64,
    pub cause: String,
    /// The latest error. It can quote a message, so `/readyz` omits it.
    pub error: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum StallKind {
    /// Messages are ready, and the endpoint concludes none.
    Endpoint,
    /// A session does not get past its next message.
    Session,
    /// The same for a message of a source without sessions.
    Message,
    /// A published message stays in the outbox.
    Outbox,
    /// The PostgreSQL engine does not route or activate messages.
    Routing,
}

impl Stall {
    pub fn new(kind: StallKind, age: Duration, cause: String) -> Self {
        let seconds = age.as_secs();
        Self { kind, endpoint: None, entity: None, session: None, sequence_number: None, seconds, cause, error: None }
    }
}

impl fmt::Display for Stall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let session = self.session.as_ref().map(|id| format!("session {:?}", id.as_str()));
        let to = self.entity.as_ref().map(|entity| format!(" to {entity}")).unwrap_or_default();
        let subject = match (self.kind, session, self.sequence_number) {
            (StallKind::Endpoint, Some(session), _) => format!("the endpoint (next: {session})"),
            (StallKind::Endpoint, None, _) => "the endpoint".to_owned(),
            (StallKind::Session, session, _) => session.unwrap_or_else(|| "a session".to_owned()),
            (StallKind::Message, _, Some(number)) => format!("message number {number}"),
            (StallKind::Message, _, None) => "a message".to_owned(),
            (StallKind::Outbox, Some(session), _) => format!("an outbox message of {session}{to}"),
            (StallKind::Outbox, None, _) => format!("an outbox message{to}"),
            (StallKind::Routing, ..) => format!("routing{to}"),
        };
        write!(f, "{subject} has not progressed for {} s: {}", self.seconds, self.cause)?;
        self.error.as_ref().map_or(Ok(()), |error| write!(f, ": {error}"))
    }
}

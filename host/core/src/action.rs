//! What an operator may ask for (P13, P15).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    ids::{ActionId, EndpointName, EventId, SessionId},
    message::MessageType,
    named_enum::named_enum,
    outcome::Outcome,
    time::Timestamp,
};

/// Starts the result of an action whose run has failed. The failure's kind and text follow.
pub const FAILED_AGAIN: &str = "the event failed again: ";
/// The result of a resubmission that has ended a backoff. The event runs after the action has been applied.
pub const NEXT_TRY: &str = "the event's next try is due now";

/// Starts the result of an action whose run has resolved its event. The outcome's name follows.
pub const RESOLVED_AS: &str = "the event is now ";
/// The result of an action whose run has handed its event off.
pub const HANDED_OFF: &str = "the event was handed off";
/// Ends the result of an action whose run was a repeat of a service's job.
pub const AS_REPEAT: &str = " (repeat: `once` had already committed this job, so an edit since then had no effect)";
/// The result of a resubmission whose message a copy has already processed.
pub const ALREADY_HANDLED: &str = "already handled";

named_enum! {
    /// The kind of an operator action.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
    #[serde(rename_all = "kebab-case")]
    pub enum ActionKind {
        Resubmit = "resubmit",
        Skip = "skip",
        HandoffComplete = "handoff-complete",
        HandoffFail = "handoff-fail",
        SkipSession = "skip-session",
        /// Rebuild a session's unreadable state.
        MendSession = "mend-session",
    }
}

impl ActionKind {
    /// The message that carries the action through the session's loop.
    pub fn message_type(self) -> MessageType {
        match self {
            Self::Resubmit => MessageType::Resubmission,
            Self::Skip => MessageType::Skip,
            Self::HandoffComplete => MessageType::HandoffCompleted,
            Self::HandoffFail => MessageType::HandoffFailed,
            Self::SkipSession => MessageType::SkipSession,
            Self::MendSession => MessageType::MendSession,
        }
    }
}

/// An action as the store holds it.
#[derive(Debug, Clone, PartialEq)]
pub struct Action {
    pub id: ActionId,
    pub kind: ActionKind,
    pub endpoint: EndpointName,
    /// None for an action on a whole session.
    pub event_id: Option<EventId>,
    pub session: Option<SessionId>,
    /// The operator's words: the reason of a skip, the text of a failed handoff.
    pub reason: Option<String>,
    /// The operator.
    pub by: String,
    pub at: Timestamp,
    pub state: ActionState,
}

impl Action {
    /// Whether this is an applied resubmission whose event has failed, was dead-lettered or had no handler. The event's
    /// own outcome cannot tell: it may have changed since, and a final one is never replaced.
    pub fn has_failed(&self) -> bool {
        let (ActionKind::Resubmit, ActionState::Applied { text, .. }) = (self.kind, &self.state) else { return false };
        let text = text.strip_suffix(AS_REPEAT).unwrap_or(text);
        let is_resolved_as = |outcome: Outcome| text.strip_prefix(RESOLVED_AS) == Some(outcome.name());
        let is_success = is_resolved_as(Outcome::Completed) || is_resolved_as(Outcome::Skipped);
        !(is_success || [HANDED_OFF, ALREADY_HANDLED, NEXT_TRY].contains(&text))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ActionState {
    /// Accepted; the session's loop has not come to it yet.
    Open,
    Applied {
        text: String,
        at: Timestamp,
    },
    Conflict {
        text: String,
        at: Timestamp,
    },
}

//! Calls: messages whose sender waits for the handler's reply.
//!
//! The handler replies to the address [`CALLER`]. The reply leaves the run as an outgoing message, but is never sent:
//! the machine stores it in the call's [`Record`], in the same commit as the run's other effects.

pub mod acceptance;
mod record;
mod request;
mod ticket;

use bytes::Bytes;
pub use record::{
    CallState, CallStatus, KEY_PREFIX, LAST_KEY, Progress, Record, StoredCall, cut_scan, is_key, key, notification_key,
};
pub use request::{InvalidRequest, Repeat, Request};
use serde::{Deserialize, Serialize};
pub use ticket::{Ticket, fingerprint};

use crate::{
    identity,
    ids::{EndpointName, SessionId},
    message::{Body, Message},
    outcome::{Failure, Outcome},
    run::{End, UnitOfWork},
};

/// The reply-to address of a call or a query.
pub const CALLER: &str = "$caller";

/// Failure kinds of messages that ended without a failure of their own.
pub mod kind {
    /// The handler discarded the message.
    pub const DISCARDED: &str = "discarded";
    /// An operator skipped the message.
    pub const SKIPPED: &str = "skipped";
    /// A message that was not this call has used its id. Callers get a conflict instead of this failure.
    pub const ID_USED: &str = "id-used";
    /// The event has failed without the result of its service's job, which may have taken effect.
    pub const OUTCOME_UNKNOWN: &str = "outcome-unknown";
}

/// Whether the handler of this message may reply to [`CALLER`].
pub fn expects_reply(message: &Message) -> bool {
    message.reply_to.as_deref() == Some(CALLER)
}

/// The reply-to address that a handler sees. It names one message, so that a saved address cannot answer another call.
/// `source` is the message's source id, which its retries and resubmissions share.
pub fn address(endpoint: &EndpointName, source: &str, session: Option<&SessionId>) -> String {
    let hash = identity::derived(&["caller", endpoint.as_str(), source, session.map_or("", SessionId::as_str)]);
    format!("{CALLER}/{}", &hash.as_str()[..16])
}

/// Whether this is [`CALLER`] or the [`address`] of any message.
pub fn is_address(entity: &str) -> bool {
    entity.strip_prefix(CALLER).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The queue or topic in a reply-to address. Service Bus allows a relative or an absolute path.
pub fn entity_path(address: &str) -> &str {
    let address = address.trim().split('?').next().unwrap_or_default();
    let path = address.split_once("://").map_or(address, |(_, rest)| rest.split_once('/').unwrap_or_default().1);
    path.trim_matches('/')
}

/// The content that a handler passed to `reply`, without an envelope.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    pub event_type: Option<String>,
    pub content_type: Option<String>,
    #[serde(skip)]
    pub body: Bytes,
}

impl Reply {
    /// Removes the reply to [`CALLER`] from a run's outgoing messages.
    pub fn take(unit: &mut UnitOfWork) -> Option<Self> {
        let index = unit.outgoing.iter().position(|outgoing| outgoing.entity.as_str() == CALLER)?;
        let Message { subject, content_type, body, .. } = unit.outgoing.remove(index).message;
        Some(Self {
            event_type: subject.as_deref().map(str::to_owned),
            content_type: content_type.as_deref().map(str::to_owned),
            // Handlers can only send bytes.
            body: if let Body::Data(bytes) = body { bytes } else { Bytes::new() },
        })
    }
}

/// How a call or a query ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    Completed(Option<Reply>),
    Failed { failure: Failure, outcome: Outcome },
}

impl Answer {
    /// The answer of a single run that is never retried. `None` for a handoff or a transient result.
    pub fn of_run(end: End, reply: Option<Reply>) -> Option<Self> {
        let (failure, outcome) = match end {
            End::Done => return Some(Self::Completed(reply)),
            End::Discard { reason } => (Failure::new(kind::DISCARDED, reason), Outcome::Skipped),
            End::Failed { failure, .. } => (failure, Outcome::Failed),
            End::DeadLetter { reason, text } => (Failure::new(reason, text), Outcome::DeadLettered),
            End::Handoff { .. } | End::Transient { .. } => return None,
        };
        Some(Self::Failed { failure, outcome })
    }
}

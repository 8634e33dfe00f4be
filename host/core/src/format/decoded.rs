//! The result of reading a wire message.

use std::sync::Arc;

use bytes::Bytes;

use super::{Format, ReplyTo};
use crate::{
    ids::{EventId, EventType, MessageId},
    message::{Properties, Trace},
};

/// Event types are stored, indexed and copied into properties, so an envelope cannot supply one of any size.
const MAX_TYPE_BYTES: usize = 4096;

/// What a format makes of a message. A field that is `None` is as the wire message has it.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Decoded {
    pub format: Format,
    /// The names under which a handler may claim the message, most specific first. Empty: it has no type.
    pub event_types: Vec<EventType>,
    /// The id that operators and handlers see. Different messages may share it.
    pub event_id: Option<EventId>,
    /// The id that all copies of the message share, where that is not the transport's message id.
    pub deduplication_id: Option<MessageId>,
    pub correlation_id: Option<Arc<str>>,
    pub trace: Option<Trace>,
    pub reply_to: Option<ReplyTo>,
    /// The business payload, without its envelope.
    pub payload: Option<Bytes>,
    pub payload_content_type: Option<Arc<str>>,
    /// The envelope's other members.
    pub attributes: Properties,
    /// Why the envelope cannot be read.
    pub malformed: Option<String>,
}

pub(super) fn check_type(name: &str) -> Result<(), String> {
    if name.len() > MAX_TYPE_BYTES || name.contains(char::is_control) {
        return Err(format!("the event type has control characters or more than {MAX_TYPE_BYTES} bytes"));
    }
    Ok(())
}

//! Message formats: what a wire message means, and how a published message is written.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    ids::{EndpointName, EntityName, EventId, EventType, MessageId},
    message::{Message, Properties, Trace},
    time::Timestamp,
};

/// A producer's convention for where a message keeps its type, id and payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Format {
    /// No envelope: the type is the `EventTypeId` property or the subject, and the body is the payload.
    #[default]
    Plain,
    NimBus,
}

impl Format {
    pub fn name(self) -> &'static str {
        match self {
            Self::Plain => "plain",
            Self::NimBus => "nimbus",
        }
    }
}

/// An endpoint's format settings.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct FormatConfig {
    /// None: the format is detected for each message.
    pub format: Option<Format>,
}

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
    /// The business payload, without its envelope.
    pub payload: Option<Bytes>,
    pub payload_content_type: Option<Arc<str>>,
    /// The envelope's other members.
    pub attributes: Properties,
    /// Why the envelope cannot be read.
    pub malformed: Option<String>,
}

/// Reads a wire message.
pub fn decode(message: &Message, config: &FormatConfig) -> Decoded {
    let event_types = Some(message.event_type()).filter(|name| !name.as_str().is_empty()).into_iter().collect();
    Decoded { format: config.format.unwrap_or_default(), event_types, ..Decoded::default() }
}

/// The circumstances in which a handler published a message.
#[derive(Debug, Clone, Copy)]
pub struct PublishContext<'a> {
    pub endpoint: &'a EndpointName,
    pub entity: &'a EntityName,
    pub now: Timestamp,
    /// The message that was being handled, and its decoded form.
    pub cause: &'a Message,
    pub decoded_cause: &'a Decoded,
}

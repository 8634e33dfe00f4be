//! Message formats: what a wire message means, and how a published message is written.

mod config;
mod dotnet;
mod selector;

use std::sync::Arc;

use bytes::Bytes;

pub use self::{
    config::{Format, FormatConfig, PublishFormat},
    dotnet::dotnet_value,
    selector::Selector,
};
use crate::{
    ids::{EndpointName, EntityName, EventId, EventType, MessageId},
    message::{Message, Properties, Trace},
    time::Timestamp,
};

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

/// Rewrites a published message, which the runtime builds in the plain format.
pub fn encode(_message: &mut Message, format: PublishFormat, _context: &PublishContext<'_>) -> Result<(), String> {
    match format {
        PublishFormat::Plain => Ok(()),
        other => Err(format!("publishing as {} is not implemented", other.name())),
    }
}

/// Tells an operator why a message has no event type, and how to give it one.
pub fn missing_type_reason(message: &Message) -> String {
    format!("the message has no event type; set `type_from`. Properties: {:?}", message.properties.keys())
}

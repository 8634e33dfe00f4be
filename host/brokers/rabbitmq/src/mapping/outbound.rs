//! Prepares a message for publishing.

use bytes::Bytes;
use lapin::{
    BasicProperties,
    types::{AMQPValue, FieldTable, ShortString},
};
use sprag_connector::{REPLY_SESSION_HEADER, redirects_reply};
use sprag_core::message::{Body, Message, Value};

use super::{
    MappingError, PREFIX, ROUTING_HEADERS, RoutingKey,
    values::{self, short_string},
};

const PERSISTENT: u8 = 2;
/// Ten years. RabbitMQ closes the channel on a longer expiration.
const MAX_EXPIRATION_MILLISECONDS: u128 = 315_360_000_000;

#[derive(Debug, Clone, PartialEq)]
pub struct Outbound {
    pub routing_key: ShortString,
    pub properties: BasicProperties,
    pub body: Bytes,
}

/// Fails if RabbitMQ could never accept the message. The caller is responsible for `scheduled_for`.
pub fn outbound(message: &Message, routing_key: &RoutingKey) -> Result<Outbound, MappingError> {
    let body = match &message.body {
        Body::None => Bytes::new(),
        Body::Data(bytes) | Body::Value(Value::Binary(bytes)) => bytes.clone(),
        Body::Sections(parts) => parts.concat().into(),
        Body::Value(Value::String(text)) => Bytes::copy_from_slice(text.as_bytes()),
        Body::Value(_) | Body::Lists(_) => return Err(MappingError::UnsupportedBody),
    };
    Ok(Outbound { routing_key: routing_key.render(message)?, properties: write_properties(message)?, body })
}

fn write_properties(message: &Message) -> Result<BasicProperties, MappingError> {
    type Setter = fn(BasicProperties, ShortString) -> BasicProperties;
    let expiration = message.time_to_live.map(|time| time.as_millis());
    if expiration > Some(MAX_EXPIRATION_MILLISECONDS) {
        return Err(MappingError::TimeToLiveTooLong);
    }
    let expiration = expiration.map(|time| time.to_string());
    let event_type = message.event_type();
    // BareWire selects consumers by class name. A header for another type was copied from the handled message.
    let class_name = message.barewire_class(event_type.as_str());
    let rare = message.rare.as_deref();
    let encoding = rare.and_then(|rare| rare.content_encoding.as_deref());
    let texts: [(&str, Option<&str>, Setter); 7] = [
        ("the message id", message.message_id.as_ref().map(AsRef::as_ref), BasicProperties::with_message_id),
        ("the event type", class_name.or(Some(event_type.as_str())), BasicProperties::with_type),
        ("the content type", message.content_type.as_deref(), BasicProperties::with_content_type),
        ("the content encoding", encoding, BasicProperties::with_content_encoding),
        ("the correlation id", message.correlation_id.as_deref(), BasicProperties::with_correlation_id),
        ("the reply address", message.reply_to.as_deref(), BasicProperties::with_reply_to),
        ("the expiration", expiration.as_deref(), BasicProperties::with_expiration),
    ];
    let mut properties = BasicProperties::default().with_delivery_mode(PERSISTENT);
    for (subject, text, set) in texts {
        if let Some(text) = text.filter(|text| !text.is_empty()) {
            properties = set(properties, short_string(subject, text)?);
        }
    }
    if let Some(priority) = rare.and_then(|rare| rare.priority) {
        properties = properties.with_priority(priority);
    }
    if let Some(seconds) = rare.and_then(|rare| values::write_time(rare.creation_time?)) {
        properties = properties.with_timestamp(seconds);
    }
    Ok(properties.with_headers(write_headers(message)?))
}

fn write_headers(message: &Message) -> Result<FieldTable, MappingError> {
    let mut headers = FieldTable::default();
    for (name, value) in &message.properties {
        if ROUTING_HEADERS.contains(&&**name) {
            return Err(MappingError::ReservedHeader(name.to_string()));
        }
        // A handler may have copied these from the message that it received.
        if !name.starts_with(PREFIX) && &**name != "x-death" && !redirects_reply(message, name) {
            headers.insert(short_string("a property name", name)?, values::write(value)?);
        }
    }
    if let Some(session) = &message.session_id {
        headers.insert("session-id".into(), AMQPValue::LongString(session.as_str().into()));
    }
    if let Some(session) = message.reply_to_session_id.as_deref() {
        headers.insert(REPLY_SESSION_HEADER.into(), AMQPValue::LongString(session.into()));
    }
    Ok(headers)
}

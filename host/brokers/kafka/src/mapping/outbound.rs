//! Prepares a message for publishing.

use bytes::Bytes;
use sprag_connector::{REPLY_SESSION_HEADER, redirects_reply};
use sprag_core::{
    format::{
        self, Format, FormatConfig,
        kafka::{KEY, KEY_SESSION},
        scalar_text,
    },
    ids::SessionId,
    message::{Body, Message, Value, property},
};

use super::{
    CONTENT_TYPE_HEADER, CORRELATION_HEADER, ID_HEADER, PREFIX, REPLY_TO_HEADER, TOMBSTONE, TYPE_HEADER, copied_type,
    headers::quote_spring_headers, identifier, schemas::KEY_HEADER,
};
use crate::client::{Header, OutgoingRecord};

/// The runtime writes CloudEvents' AMQP binding, which differs from the Kafka binding in this prefix.
const AMQP_ATTRIBUTE: &str = "cloudEvents:";
const KAFKA_ATTRIBUTE: &str = "ce_";

/// Why Kafka could never accept a message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MappingError {
    #[error("Kafka does not support scheduled messages")]
    Scheduled,
    #[error("Kafka accepts only bytes or text as a value")]
    UnsupportedBody,
    #[error("the property {0:?} is not text, bytes, a number or a time, so it cannot be a Kafka header")]
    UnsupportedProperty(String),
}

pub(crate) fn outbound(message: &Message) -> Result<OutgoingRecord, MappingError> {
    if message.scheduled_for.is_some() {
        return Err(MappingError::Scheduled);
    }
    let value = match &message.body {
        Body::None => Bytes::new(),
        Body::Data(bytes) | Body::Value(Value::Binary(bytes)) => bytes.clone(),
        Body::Sections(parts) => parts.concat().into(),
        Body::Value(Value::String(text)) => Bytes::copy_from_slice(text.as_bytes()),
        Body::Value(_) | Body::Lists(_) => return Err(MappingError::UnsupportedBody),
    };
    let key = key_of(message);
    let mut headers = headers(message)?;
    if message.text_property(KEY_SESSION).is_some_and(|session| message.session_id != Some(session.into())) {
        // It describes the key of the session that the message has left.
        headers.retain(|(name, _)| name != KEY_HEADER);
    }
    if !is_tombstone(message, &value) {
        if message.property(property::HOP_COUNT).is_some() {
            let check = copied_type::header_value(message);
            headers.push((copied_type::HEADER.to_owned(), Some(check.into())));
        }
        return Ok(OutgoingRecord { key, partition_key: None, value: Some(value), headers });
    }
    // It would announce an envelope that the record does not have.
    headers.retain(|(name, _)| name != CONTENT_TYPE_HEADER);
    Ok(OutgoingRecord { key, partition_key: None, value: None, headers })
}

/// A copied key applies only while the message stays in that key's session.
pub(crate) fn key_of(message: &Message) -> Option<Bytes> {
    let session = message.session_id.as_ref()?;
    Some(match message.property(KEY).filter(|_| message.text_property(KEY_SESSION) == Some(session.as_str())) {
        Some(Value::Binary(bytes)) => bytes.clone(),
        Some(Value::String(text)) => Bytes::copy_from_slice(text.as_bytes()),
        _ => session_key(session),
    })
}

pub(crate) fn session_key(session: &SessionId) -> Bytes {
    identifier::to_bytes(session.as_str())
}

/// The endpoint's `publish_format` may have put an envelope around the empty body.
fn is_tombstone(message: &Message, value: &[u8]) -> bool {
    let is_marked =
        message.property(TOMBSTONE).is_some_and(|it| *it == Value::Bool(true) || it.as_str() == Some("true"));
    if !is_marked {
        return false;
    }
    let decoded = format::decode(message, &FormatConfig::default());
    let payload = decoded.payload.as_deref().unwrap_or(value);
    // The formats of .NET frameworks write an empty body as an empty object.
    payload.is_empty() || (payload == b"{}" && ![Format::Plain, Format::CloudEvents].contains(&decoded.format))
}

fn headers(message: &Message) -> Result<Vec<Header>, MappingError> {
    let event_type = message.event_type();
    let standard = [
        (ID_HEADER, message.message_id.as_ref().map(|id| id.as_str())),
        (TYPE_HEADER, Some(event_type.as_str()).filter(|name| !name.is_empty())),
        (CONTENT_TYPE_HEADER, message.content_type.as_deref()),
        (CORRELATION_HEADER, message.correlation_id.as_deref()),
        (REPLY_TO_HEADER, message.reply_to.as_deref()),
        (REPLY_SESSION_HEADER, message.reply_to_session_id.as_deref()),
    ];
    let mut headers = Vec::new();
    for (name, text) in standard {
        headers.extend(text.map(|text| (name.to_owned(), Some(Bytes::copy_from_slice(text.as_bytes())))));
    }
    for (name, value) in &message.properties {
        // A handler may have copied these from the message that it received. `EventTypeId` repeats `type`, and would
        // outrank it after a stream processor has changed only that.
        let is_replaced = standard.iter().any(|(standard, text)| **standard == **name && text.is_some());
        let is_internal = name.starts_with(PREFIX) || &**name == property::EVENT_TYPE_ID;
        if is_replaced || is_internal || redirects_reply(message, name) {
            continue;
        }
        let header =
            name.strip_prefix(AMQP_ATTRIBUTE).map_or_else(|| name.to_string(), |it| format!("{KAFKA_ATTRIBUTE}{it}"));
        headers.push((header, header_value(name, value)?));
    }
    quote_spring_headers(&mut headers);
    Ok(headers)
}

fn header_value(name: &str, value: &Value) -> Result<Option<Bytes>, MappingError> {
    let text = match value {
        Value::Null => return Ok(None),
        Value::Binary(bytes) => return Ok(Some(bytes.clone())),
        Value::String(text) | Value::Symbol(text) => text.to_string(),
        Value::Bool(flag) => flag.to_string(),
        Value::Float(number) => number.to_string(),
        Value::Double(number) => number.to_string(),
        Value::Char(character) => character.to_string(),
        Value::Timestamp(at) => at.to_string(),
        other => scalar_text(other).ok_or_else(|| MappingError::UnsupportedProperty(name.to_owned()))?,
    };
    Ok(Some(text.into()))
}

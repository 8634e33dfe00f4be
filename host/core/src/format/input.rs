//! A wire message prepared for the format readers: its body unwrapped and its properties as text.

use std::{borrow::Cow, cell::OnceCell};

use bytes::Bytes;

use super::{Format, datacontract, dotnet_value, json};
use crate::{
    input::text,
    message::{Body, Message, Trace, Value, property, uuid_text},
};

pub(super) struct Input<'a> {
    pub(super) message: &'a Message,
    /// The content type in lower case, without parameters.
    pub(super) media_type: String,
    /// How the body was wrapped. Any other format can travel inside a JMS text or a DataContract string.
    pub(super) body_format: Format,
    body: Result<Bytes, String>,
    is_unwrapped: bool,
    transcoded: OnceCell<String>,
}

impl<'a> Input<'a> {
    pub(super) fn new(message: &'a Message, read_datacontract: bool) -> Self {
        let (body_format, is_value, bytes) = match &message.body {
            Body::Data(bytes) => (Format::Plain, false, bytes.clone()),
            Body::Sections(parts) => (Format::Plain, false, parts.concat().into()),
            // JMS clients send a `TextMessage` as an AMQP string value, with `JMSType` as the subject.
            Body::Value(Value::String(text)) => (Format::Jms, true, Bytes::copy_from_slice(text.as_bytes())),
            Body::Value(Value::Binary(bytes)) => (Format::Plain, true, bytes.clone()),
            Body::None | Body::Value(_) | Body::Lists(_) => (Format::Plain, false, Bytes::new()),
        };
        let (body_format, is_unwrapped, body) = match read_datacontract.then(|| datacontract::read(&bytes)).flatten() {
            Some(content) => (Format::DataContract, true, content),
            None => (body_format, is_value, Ok(bytes)),
        };
        Self {
            message,
            media_type: media_type_of(message),
            body_format,
            body,
            is_unwrapped,
            transcoded: OnceCell::new(),
        }
    }

    pub(super) fn body(&self) -> Result<&Bytes, String> {
        self.body.as_ref().map_err(String::clone)
    }

    /// The body, if it differs from the one on the wire.
    pub(super) fn unwrapped_body(&self) -> Option<Bytes> {
        self.body.as_ref().ok().filter(|_| self.is_unwrapped).cloned()
    }

    /// The body as text, without a byte order mark.
    pub(super) fn text(&self) -> Result<&str, String> {
        let body = self.body()?;
        json::check_size(body)?;
        if let Some(text) = self.transcoded.get() {
            return Ok(text);
        }
        match text::decode(body).map_err(|_| "not UTF-8 text")? {
            Cow::Borrowed(text) => Ok(text),
            Cow::Owned(text) => Ok(self.transcoded.get_or_init(|| text)),
        }
    }

    /// The body as one JSON envelope, which may be the only element of an array.
    pub(super) fn envelope(&self) -> Result<json::Object<'_>, String> {
        match json::Object::parse_first(self.text()?)? {
            (envelope, 1) => Ok(envelope),
            (_, count) => Err(format!("the body is a batch of {count} events; send one event per message")),
        }
    }

    pub(super) fn header(&self, name: &str) -> Option<String> {
        scalar_text(self.message.property(name)?)
    }
}

pub(super) fn media_type_of(message: &Message) -> String {
    let header = || message.text_property("content-type").or_else(|| message.text_property("Content-Type"));
    media_type(message.content_type.as_deref().or_else(header).unwrap_or_default())
}

pub(super) fn media_type(content_type: &str) -> String {
    content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

/// The text of a value that can serve as a name or an id. None if it is blank.
pub fn scalar_text(value: &Value) -> Option<String> {
    let text = match value {
        Value::String(text) | Value::Symbol(text) => text.to_string(),
        Value::Uuid(bytes) => uuid_text(bytes),
        // Headers that were bridged from Kafka or RabbitMQ are bytes.
        Value::Binary(bytes) => str::from_utf8(bytes).ok()?.to_owned(),
        Value::Described(_) => scalar_text(&dotnet_value(value)?)?,
        Value::Ulong(number) => number.to_string(),
        other => other.as_i64()?.to_string(),
    };
    (!text.trim().is_empty()).then_some(text)
}

/// None unless `traceparent` has W3C's form: .NET uses the same headers for its older hierarchical ids.
pub(super) fn w3c_trace(traceparent: Option<String>, tracestate: Option<String>) -> Option<Trace> {
    let traceparent = traceparent.filter(|text| {
        text.split('-').map(str::len).eq([2, 32, 16, 2]) && text.bytes().all(|b| b == b'-' || b.is_ascii_hexdigit())
    })?;
    Some(Trace { traceparent, tracestate: tracestate.filter(|text| !text.contains(char::is_control)) })
}

/// A handler may copy the headers or envelope that it received to many new messages. Those then describe the cause,
/// and must neither route the new messages back to the handler nor make them duplicates of each other.
pub(super) fn is_from_handler(message: &Message) -> bool {
    message.property(property::HOP_COUNT).is_some() && !message.has_copied_type()
}

/// Whether a schedule or an ingress has set this property, and nobody has copied it to another message.
pub(super) fn has_own_mark(message: &Message, mark: &str) -> bool {
    message.property(mark).is_some() && message.property(property::HOP_COUNT).is_none() && !message.has_copied_type()
}

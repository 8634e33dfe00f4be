//! Reading a message.

use std::ops::Deref;

use serde::de::DeserializeOwned;

use crate::annotations::{self, Annotation};
use crate::bindings::{self, sprag::handler::envelope};
use crate::{BodyKind, Failure, Property, PropertyValue};

/// A received message. [`context::metadata`](crate::context::metadata) has its less common fields.
#[derive(Debug, Clone)]
pub struct Message {
    pub message_id: Option<String>,
    /// Stays the same through retries and resubmissions.
    pub event_id: String,
    /// The name under which the handler claimed the message; for `*`, the type that the producer gave it.
    pub event_type: String,
    pub session_id: Option<String>,
    pub correlation_id: Option<String>,
    pub content_type: Option<String>,
    pub subject: Option<String>,
    pub reply_to: Option<String>,
    /// Milliseconds since 1970.
    pub enqueued_at: u64,
    pub properties: Vec<Property>,
    /// The raw body, including any envelope.
    pub body: Vec<u8>,
    pub body_kind: BodyKind,
    /// The payload, where it differs from the body. Read it with [`Message::payload`].
    pub unwrapped: Option<Vec<u8>>,
}

/// A message with its parsed JSON payload. It dereferences to the message: `event.session_id`.
#[derive(Debug, Clone)]
pub struct Event<T> {
    pub body: T,
    pub message: Message,
}

impl<T> Deref for Event<T> {
    type Target = Message;

    fn deref(&self) -> &Message {
        &self.message
    }
}

impl Message {
    /// Creates a message for a test, with the message id and event id `test`.
    pub fn new(event_type: impl Into<String>, body: impl Into<Vec<u8>>) -> Message {
        Message {
            message_id: Some("test".to_owned()),
            event_id: "test".to_owned(),
            event_type: event_type.into(),
            session_id: None,
            correlation_id: None,
            content_type: None,
            subject: None,
            reply_to: None,
            enqueued_at: 0,
            properties: Vec::new(),
            body: body.into(),
            body_kind: BodyKind::Data,
            unwrapped: None,
        }
    }

    pub(crate) fn receive(raw: bindings::Message) -> Message {
        Message::from_raw(raw, envelope::payload())
    }

    pub(crate) fn from_raw(raw: bindings::Message, unwrapped: Option<Vec<u8>>) -> Message {
        Message {
            message_id: raw.message_id,
            event_id: raw.event_id,
            event_type: raw.event_type,
            session_id: raw.session_id,
            correlation_id: raw.correlation_id,
            content_type: raw.content_type,
            subject: raw.subject,
            reply_to: raw.reply_to,
            enqueued_at: raw.enqueued_at,
            properties: raw.properties,
            body: raw.body,
            body_kind: raw.body_kind,
            unwrapped,
        }
    }

    /// The business payload, without its envelope.
    pub fn payload(&self) -> &[u8] {
        self.unwrapped.as_deref().unwrap_or(&self.body)
    }

    /// Parses the payload as UTF-8 JSON. Any other payload fails the message as `bad-body`, unless the handler catches
    /// the error.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        crate::json::from_slice(self.payload()).map_err(|error| self.bad_body(format!("{}: {error}", self.event_type)))
    }

    /// In a workflow, the failure applies to this signal even if others were received after it.
    fn bad_body(&self, text: String) -> Failure {
        let annotation = Annotation { cause: annotations::origin_of(&self.event_id), ..Annotation::default() };
        annotations::attach(Failure::dead_letter("bad-body", text), annotation)
    }

    /// The message with its payload read as JSON.
    pub fn event<T: DeserializeOwned>(self) -> Result<Event<T>, Failure> {
        Ok(Event { body: self.json()?, message: self })
    }

    /// The payload as text, if it is UTF-8.
    pub fn text(&self) -> Option<&str> {
        std::str::from_utf8(self.payload()).ok().map(|text| text.strip_prefix('\u{feff}').unwrap_or(text))
    }

    /// The application property of this name.
    pub fn property(&self, name: &str) -> Option<&PropertyValue> {
        self.properties.iter().find(|property| property.name == name).map(|property| &property.value)
    }

    /// The application property of this name, if it is a text.
    pub fn text_property(&self, name: &str) -> Option<&str> {
        match self.property(name) {
            Some(PropertyValue::Text(text)) => Some(text),
            _ => None,
        }
    }
}

impl Property {
    /// Creates an application property.
    pub fn new(name: impl Into<String>, value: impl Into<PropertyValue>) -> Property {
        Property { name: name.into(), value: value.into() }
    }
}

impl From<&str> for PropertyValue {
    fn from(value: &str) -> PropertyValue {
        PropertyValue::Text(value.to_owned())
    }
}

impl From<String> for PropertyValue {
    fn from(value: String) -> PropertyValue {
        PropertyValue::Text(value)
    }
}

impl From<bool> for PropertyValue {
    fn from(value: bool) -> PropertyValue {
        PropertyValue::Boolean(value)
    }
}

impl From<i32> for PropertyValue {
    fn from(value: i32) -> PropertyValue {
        PropertyValue::Integer(value.into())
    }
}

impl From<i64> for PropertyValue {
    fn from(value: i64) -> PropertyValue {
        PropertyValue::Integer(value)
    }
}

impl From<u64> for PropertyValue {
    fn from(value: u64) -> PropertyValue {
        PropertyValue::Unsigned(value)
    }
}

impl From<f64> for PropertyValue {
    fn from(value: f64) -> PropertyValue {
        PropertyValue::Float(value)
    }
}

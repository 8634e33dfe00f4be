//! Turns a verified delivery into a message.
//!
//! A delivery is never refused for its content: each retry would be refused too, until the provider disables the
//! endpoint. A missing value gets a fallback instead.

use axum::http::{HeaderName, header::CONTENT_TYPE};
use sprag_core::{
    format::ingress,
    identity::{MAX_MESSAGE_ID, utf16_len},
    ids::Digest,
    limits::MAX_ID,
    message::{Body, Message, Value, property},
};

use super::selector::{Delivery, Selector};

const UNKNOWN_TYPE: &str = "unknown";

#[derive(Debug, Clone)]
pub struct Mapping {
    pub type_from: Vec<Selector>,
    pub id_from: Vec<Selector>,
    /// Empty: messages have no session.
    pub session_from: Vec<Selector>,
    /// The event types to store, each with an optional `*` at its end. `None`: all except `test_type`.
    pub types: Option<Vec<String>>,
    /// The event type with which the provider tests the URL.
    pub test_type: Option<&'static str>,
    /// Copied to application properties. Their names are in lower case, which no reserved property's is.
    pub headers: Vec<HeaderName>,
}

pub(super) struct Extracted {
    pub message: Message,
    /// The configuration keys that found no value.
    pub missing: Vec<&'static str>,
}

impl Mapping {
    /// Returns `None` if the event's type is not wanted.
    pub(super) fn extract(&self, ingress_name: &str, delivery: &Delivery<'_>) -> Option<Extracted> {
        let mut missing = Vec::new();
        let event_type = match delivery.select(&self.type_from).filter(|name| is_storable(name, MAX_MESSAGE_ID)) {
            Some(name) if self.wants(&name) => name,
            Some(_) => return None,
            None => {
                missing.push("`type_from`");
                UNKNOWN_TYPE.to_owned()
            }
        };
        let id = delivery.select(&self.id_from).unwrap_or_else(|| {
            missing.push("`id_from`");
            delivery.body_hash()
        });
        // The prefix keeps the ids of different providers apart. `MAX_ID` is the limit under `[embedded] emulate`.
        let id = format!("{ingress_name}:{}", hash_unless_storable(id, MAX_ID - ingress_name.len() - 1));
        let session = (!self.session_from.is_empty()).then(|| match delivery.select(&self.session_from) {
            Some(session) => hash_unless_storable(session, MAX_MESSAGE_ID),
            None => {
                missing.push("`session_from`");
                // In a session of its own, a failure blocks no other event.
                id.clone()
            }
        });
        let content_type = delivery.header(&CONTENT_TYPE).filter(|text| is_storable(text, MAX_ID));
        let mut message = Message {
            message_id: Some(id.into()),
            session_id: session.map(Into::into),
            content_type: content_type.map(Into::into),
            body: Body::Data(delivery.body.clone()),
            ..Message::default()
        };
        message.set_property(property::EVENT_TYPE_ID, Value::string(event_type));
        message.set_property(ingress::PROPERTY, Value::string(ingress_name));
        for name in &self.headers {
            if let Some(value) = delivery.header(name) {
                message.set_property(name.as_str(), Value::string(value));
            }
        }
        Some(Extracted { message, missing })
    }

    fn wants(&self, event_type: &str) -> bool {
        let Some(patterns) = &self.types else { return self.test_type != Some(event_type) };
        patterns.iter().any(|pattern| match pattern.strip_suffix('*') {
            Some(prefix) => event_type.starts_with(prefix),
            None => event_type == pattern,
        })
    }
}

fn is_storable(text: &str, max_length: usize) -> bool {
    utf16_len(text) <= max_length && !text.contains(char::is_control)
}

fn hash_unless_storable(text: String, max_length: usize) -> String {
    if is_storable(&text, max_length) { text } else { format!("sha256:{}", Digest::of(text.as_bytes())) }
}

//! Turns a verified event into a message.
//!
//! An event is never refused for its content: each retry would be refused too, until the provider disables the
//! endpoint. A missing value gets a fallback instead.

use axum::http::{HeaderName, header::CONTENT_TYPE};
use bytes::Bytes;
use sprag_core::{
    format::ingress,
    identity::{MAX_MESSAGE_ID, utf16_len},
    ids::Digest,
    limits::MAX_ID,
    message::{Body, Message, Value, property},
};

use super::{
    delivery::Event,
    pointer::{self, Pointer},
    selector::{Condition, Selector},
};

const UNKNOWN_TYPE: &str = "unknown";
const JSON: &str = "application/json";

#[derive(Debug, Clone)]
pub struct Mapping {
    pub type_from: Vec<Selector>,
    pub id_from: Vec<Selector>,
    /// Empty: messages have no session.
    pub session_from: Vec<Selector>,
    pub correlation_from: Vec<Selector>,
    /// The event types to store, each with an optional `*` at its end. `None`: all except `test_type`.
    pub types: Option<Vec<String>>,
    /// The event type with which the provider tests the URL.
    pub test_type: Option<&'static str>,
    /// A type with this prefix also matches the patterns of the type without it.
    pub variant_prefix: Option<&'static str>,
    /// An event is stored only if it meets all of these.
    pub filter: Vec<Condition>,
    /// Copied to application properties. Their names are in lower case, which no reserved property's is.
    pub headers: Vec<HeaderName>,
    /// Further properties, also with names in lower case.
    pub properties: Vec<(String, Selector)>,
    /// The secrets that are replaced in a stored body.
    pub redact: Vec<Selector>,
    /// Whether a form is stored as JSON.
    pub converts_forms: bool,
}

pub(super) struct Extracted {
    pub message: Message,
    /// The configuration keys that found no value.
    pub missing: Vec<&'static str>,
    /// The bytes of the body and the copied values.
    pub size: usize,
}

impl Mapping {
    /// The error is the reason why the event is not wanted.
    pub(super) fn extract(&self, ingress_name: &str, event: &Event<'_>) -> Result<Extracted, &'static str> {
        let mut missing = Vec::new();
        let event_type = match event.select(&self.type_from).filter(|name| is_storable(name, MAX_MESSAGE_ID)) {
            Some(name) if self.wants(&name) => name,
            Some(_) => return Err("the event type is not in `types`"),
            None => {
                missing.push("`type_from`");
                UNKNOWN_TYPE.to_owned()
            }
        };
        if !event.meets(&self.filter) {
            return Err("the event does not meet `filter` or `livemode`");
        }
        let id = event.select(&self.id_from).unwrap_or_else(|| {
            missing.push("`id_from`");
            event.body_hash()
        });
        // The prefix keeps the ids of different providers apart. `MAX_ID` is the limit under `[embedded] emulate`.
        let id = format!("{ingress_name}:{}", hash_unless_storable(id, MAX_ID - ingress_name.len() - 1));
        let session = (!self.session_from.is_empty()).then(|| match event.select(&self.session_from) {
            // The engines count a session id's characters.
            Some(session) if session.chars().count() > MAX_ID => hash(&session),
            Some(session) => hash_unless_storable(session, MAX_MESSAGE_ID),
            None => {
                missing.push("`session_from`");
                // In a session of its own, a failure blocks no other event.
                id.clone()
            }
        });
        let correlation_id = event.select(&self.correlation_from).map(|id| hash_unless_storable(id, MAX_ID));
        let (body, content_type) = self.stored_body(event);
        let mut size = body.len();
        let mut message = Message {
            message_id: Some(id.into()),
            session_id: session.map(Into::into),
            subject: Some(event_type.as_str().into()),
            correlation_id: correlation_id.map(Into::into),
            content_type: content_type.map(Into::into),
            body: Body::Data(body),
            ..Message::default()
        };
        message.set_property(property::EVENT_TYPE_ID, Value::string(event_type));
        message.set_property(ingress::PROPERTY, Value::string(ingress_name));
        let headers = self.headers.iter().map(|name| (name.as_str(), event.delivery.header(name).map(str::to_owned)));
        let selected = self.properties.iter().map(|(name, selector)| (name.as_str(), event.scalar(selector)));
        for (name, value) in headers.chain(selected) {
            if let Some(value) = value {
                size += value.len();
                message.set_property(name, Value::string(value));
            }
        }
        Ok(Extracted { message, missing, size })
    }

    pub fn wants(&self, event_type: &str) -> bool {
        let Some(patterns) = &self.types else { return self.test_type != Some(event_type) };
        let matches = |name: &str| {
            patterns.iter().any(|pattern| match pattern.strip_suffix('*') {
                Some(prefix) => name.starts_with(prefix),
                None => name == pattern,
            })
        };
        matches(event_type)
            || self.variant_prefix.and_then(|prefix| event_type.strip_prefix(prefix)).is_some_and(matches)
    }

    /// The body without its secrets, and its content type.
    fn stored_body<'a>(&self, event: &Event<'a>) -> (Bytes, Option<&'a str>) {
        let delivery = event.delivery;
        let fields: Vec<&str> = self.redact.iter().filter_map(form_field).collect();
        let is_element = event.element.is_some();
        // A `parent:` token is outside the elements, whose members of the same name are data.
        let in_body = self.redact.iter().filter(|selector| !(is_element && matches!(selector, Selector::Parent(_))));
        let mut pointers: Vec<Pointer> = in_body.filter_map(Selector::pointer).cloned().collect();
        let is_converted = !is_element && self.converts_forms && delivery.form_json().is_some();
        if is_converted {
            pointers.extend(fields.iter().map(|name| Pointer(vec![(*name).to_owned()])));
        }
        let content_type = delivery.header(&CONTENT_TYPE).filter(|text| is_storable(text, MAX_ID));
        let redacted = if pointers.is_empty() { None } else { pointer::redact(event.json(), &pointers) };
        match redacted {
            Some(json) if is_element || delivery.form_json().is_some() => (json.into(), Some(JSON)),
            Some(json) => (json.into(), content_type),
            None if is_element || is_converted => (Bytes::copy_from_slice(event.json().as_bytes()), Some(JSON)),
            None if fields.is_empty() => (delivery.body.clone(), content_type),
            None => match delivery.form() {
                Some(form) => (form.redact(&fields).into(), content_type),
                None => (delivery.body.clone(), content_type),
            },
        }
    }
}

fn form_field(selector: &Selector) -> Option<&str> {
    if let Selector::Form(name) = selector { Some(name) } else { None }
}

fn is_storable(text: &str, max_length: usize) -> bool {
    utf16_len(text) <= max_length && !text.contains(char::is_control)
}

fn hash_unless_storable(text: String, max_length: usize) -> String {
    if is_storable(&text, max_length) { text } else { hash(&text) }
}

fn hash(text: &str) -> String {
    format!("sha256:{}", Digest::of(text.as_bytes()))
}

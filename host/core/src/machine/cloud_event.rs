//! Parks a structured CloudEvent in binary mode, so that NimBus can read it if it takes the endpoint back.
//!
//! NimBus's drain keeps a message's body and properties, but drops the content type that identifies structured mode.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::{
    limits,
    message::{Body, Message, Value},
};

const STRUCTURED_CONTENT_TYPE: &str = "application/cloudevents+json";
const ATTRIBUTE_PREFIX: &str = "cloudEvents:";
/// The property that holds an [`Envelope`] as JSON.
const ENVELOPE: &str = "SpragEnvelope";

/// What [`restore_structured`] needs besides the event's data.
#[derive(Serialize, Deserialize)]
struct Envelope {
    content_type: String,
    /// The text of the body on both sides of the value of `data`.
    before: String,
    after: String,
    /// `data` was a JSON string, and the copy's body is its content.
    is_text: bool,
    added_properties: Vec<String>,
}

/// `None` unless the message is a structured CloudEvent that has `data` and whose attributes fit into properties.
pub(super) fn to_binary(message: &Message) -> Option<Message> {
    let is_structured = |content_type: &&str| content_type.to_ascii_lowercase().starts_with(STRUCTURED_CONTENT_TYPE);
    let content_type = message.content_type.as_deref().filter(is_structured)?;
    let body = body_text(message)?;
    let mut members: BTreeMap<String, &RawValue> = serde_json::from_str(body).ok()?;
    let data = members.remove("data")?.get();
    // `data` is a slice of `body`.
    let start = data.as_ptr().addr() - body.as_ptr().addr();
    let text = string_content(data);
    let mut envelope = Envelope {
        content_type: content_type.to_owned(),
        before: body[..start].to_owned(),
        after: body[start + data.len()..].to_owned(),
        is_text: text.is_some(),
        added_properties: Vec::new(),
    };
    let data_type = members.remove("datacontenttype").and_then(|value| string_content(value.get()));
    let mut copy = Message {
        content_type: Some(data_type.as_deref().unwrap_or("application/json").into()),
        body: Body::Data(text.unwrap_or_else(|| data.to_owned()).into()),
        ..message.clone()
    };
    for (name, value) in members {
        let (name, value) = (format!("{ATTRIBUTE_PREFIX}{name}"), value.get());
        if value != "null" && copy.property(&name).is_none() {
            copy.set_property(&name, Value::string(string_content(value).as_deref().unwrap_or(value)));
            envelope.added_properties.push(name);
        }
    }
    copy.set_property(ENVELOPE, Value::string(serde_json::to_string(&envelope).ok()?));
    limits::check_service_bus(&copy, usize::MAX).is_ok().then_some(copy)
}

/// The message that [`to_binary`] has converted, also after NimBus has replayed it. `None` for any other message.
pub(super) fn restore_structured(copy: &Message) -> Option<Message> {
    let envelope: Envelope = serde_json::from_str(copy.text_property(ENVELOPE)?).ok()?;
    let data = body_text(copy)?;
    let data = if envelope.is_text { serde_json::to_string(data).ok()? } else { data.to_owned() };
    let mut message = Message {
        content_type: Some(envelope.content_type.into()),
        body: Body::Data([envelope.before, data, envelope.after].concat().into()),
        ..copy.clone()
    };
    message.properties.remove(ENVELOPE);
    // The signature does not cover the list, so it must not remove the host's properties.
    for name in envelope.added_properties.iter().filter(|name| name.starts_with(ATTRIBUTE_PREFIX)) {
        message.properties.remove(name.as_str());
    }
    Some(message)
}

fn body_text(message: &Message) -> Option<&str> {
    match &message.body {
        Body::Data(bytes) => str::from_utf8(bytes).ok(),
        _ => None,
    }
}

fn string_content(json: &str) -> Option<String> {
    serde_json::from_str(json).ok()
}

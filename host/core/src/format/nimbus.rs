//! NimBus, according to its `MessageHelper` and `PublisherClient`. The payload is a JSON string inside the envelope.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use super::{
    Decoded, cloudevents, dotnet,
    input::Input,
    json::{self, Object},
    publish::Output,
};
use crate::{
    ids::{EndpointName, EventId},
    message::{Body, Message, MessageType, Value, property, uuid_text},
};

pub const TO: &str = "To";
pub const FROM: &str = "From";
pub const ORIGINATING_FROM: &str = "OriginatingFrom";
pub const ROUTING_KEY: &str = "RoutingKey";
/// On a control message and its retries: the message id of the Manager's command that caused it.
pub const COMMAND_ID: &str = "SpragCommandId";
/// On the kept message of a handoff: its details as JSON, for later responses.
pub const HANDOFF: &str = "SpragHandoff";
/// The sender of operators' commands.
pub const MANAGER: &str = "Manager";
/// The address and topic of the service that tracks outcomes.
pub const RESOLVER: &str = "Resolver";
/// The parent or origin of a message that has none.
pub const SELF: &str = "self";

/// The `EventId` property as NimBus reads it. Forwarding rules set a UUID; NimBus's own code sends text.
pub fn event_id(message: &Message) -> Option<EventId> {
    match message.property(property::EVENT_ID)? {
        Value::Uuid(id) => Some(uuid_text(id).into()),
        _ => message.text_property(property::EVENT_ID).map(Into::into),
    }
}

/// NimBus writes these on every message, and the host never adds them to a copy.
pub fn has_headers(message: &Message) -> bool {
    message.property(ORIGINATING_FROM).is_some() && message.property(TO).is_some()
}

/// Whether the message has the form in which NimBus's drain sends a parked event back to its endpoint. The replay of a
/// copy that Sprag has parked still has that copy's signature, which is invalid under the new message id.
pub fn is_replay(message: &Message) -> bool {
    let has = |name| message.property(name).is_some();
    message.message_type() == MessageType::Event
        && has(TO)
        && has(property::INBOX_MESSAGE_ID)
        && !has(property::DEFERRAL_SEQUENCE)
}

/// The headers alone are not enough: NimBus also sends CloudEvents, and other senders imitate its routing headers.
pub(super) fn is_declared(input: &Input<'_>) -> bool {
    let starts_envelope = |body: &[u8]| {
        body.trim_ascii_start()
            .strip_prefix(b"{")
            .is_some_and(|rest| rest.trim_ascii_start().starts_with(b"\"EventContent\""))
    };
    has_headers(input.message) && input.body().is_ok_and(|body| starts_envelope(body))
}

pub(super) fn is_envelope(envelope: &Object<'_>) -> bool {
    envelope.names().all(|name| name.eq_ignore_ascii_case("EventContent") || name.eq_ignore_ascii_case("ErrorContent"))
        && event_content(envelope).is_some_and(|content| content.raw("EventJson").is_some())
}

fn event_content<'a>(envelope: &Object<'a>) -> Option<Object<'a>> {
    Object::parse(envelope.raw("EventContent")?).ok()
}

/// A NimBus subscriber also accepts CloudEvents, and dispatches on the last segment of their type.
pub(super) fn read_cloud_event(input: &Input<'_>) -> Result<Decoded, String> {
    let decoded = cloudevents::read(input)?;
    let event_types = dotnet::type_names(decoded.event_types.iter().map(|name| name.as_str()));
    Ok(Decoded { event_types, ..decoded })
}

pub(super) fn read(input: &Input<'_>) -> Result<Decoded, String> {
    if cloudevents::is_structured(input) || cloudevents::is_binary(input.message) {
        return read_cloud_event(input);
    }
    let envelope = input.envelope()?;
    let content = event_content(&envelope).ok_or("`EventContent` is missing or not an object")?;
    let payload = match content.raw("EventJson").ok_or("`EventContent.EventJson` is missing")? {
        "null" => String::new(),
        text => json::string(text).ok_or("`EventContent.EventJson` is not a string")?,
    };
    Ok(Decoded {
        event_types: content.text("EventTypeId").map(Into::into).into_iter().collect(),
        payload: Some(payload.into()),
        payload_content_type: Some(json::CONTENT_TYPE.into()),
        attributes: envelope.attributes(&["EventContent"]),
        ..Decoded::default()
    })
}

/// The body of a structured CloudEvent with another payload. `None` if the event or the payload is not JSON.
pub fn replace_cloud_event_data(body: &[u8], payload: &str) -> Option<String> {
    let mut members: BTreeMap<String, &RawValue> = serde_json::from_slice(body).ok()?;
    members.retain(|name, _| !name.eq_ignore_ascii_case("data") && !name.eq_ignore_ascii_case("data_base64"));
    members.insert("data".to_owned(), serde_json::from_str(payload).ok()?);
    serde_json::to_string(&members).ok()
}

/// Whether a published message has the event type and JSON body that NimBus's envelope needs.
pub fn can_wrap(message: &Message) -> bool {
    let is_json = matches!(&message.body, Body::Data(body) if body.is_empty() || json::validate(body).is_ok());
    let is_cloud_event = cloudevents::is_binary(message) || cloudevents::is_structured(&Input::new(message, false));
    is_json && !is_cloud_event && !message.event_type().as_str().trim().is_empty()
}

/// Adds the headers that NimBus's rules, subscribers and Resolver need on a message that `cause` led to.
///
/// `From` and `EventId` stay unset: the forwarding rule matches only messages without `From`, and sets both.
pub fn address(message: &mut Message, endpoint: &EndpointName, cause: &Message) {
    // A handler may copy the headers that it received. They would route the message back to its own endpoint.
    if message.property(TO).is_some_and(|to| cause.property(TO) == Some(to))
        && message.property(FROM) == cause.property(FROM)
    {
        for name in [TO, FROM, ORIGINATING_FROM, property::EVENT_ID] {
            message.properties.remove(name);
        }
    }
    message.set_property(property::MESSAGE_TYPE, Value::string(MessageType::Event.name()));
    let event_type = message.event_type();
    for (name, text) in [
        (TO, event_type.as_str()),
        (ORIGINATING_FROM, endpoint.as_str()),
        (property::PARENT_MESSAGE_ID, SELF),
        (property::ORIGINATING_MESSAGE_ID, SELF),
    ] {
        message.properties.entry(name.into()).or_insert_with(|| Value::string(text));
    }
}

pub(super) fn write(output: &mut Output<'_>) -> Result<(), String> {
    let payload = output.json_payload()?;
    let envelope = if Object::parse(payload).is_ok_and(|object| is_envelope(&object)) {
        // The handler has wrapped the payload itself.
        payload.to_owned()
    } else {
        let content = serde_json::json!({ "EventTypeId": output.event_type, "EventJson": payload });
        format!(r#"{{"EventContent":{content},"ErrorContent":null}}"#)
    };
    address(output.message, output.context.endpoint, output.context.cause);
    // Subscriptions require a session, and a NimBus handler cannot publish without an incoming correlation id.
    output.message.session_id.get_or_insert_with(|| output.id.as_str().into());
    output.ensure_correlation_id();
    output.set_envelope(envelope, json::CONTENT_TYPE)
}

//! NimBus, according to its `MessageHelper` and `PublisherClient`. The payload is a JSON string inside the envelope.

use super::{
    Decoded, cloudevents, dotnet,
    input::Input,
    json::{self, Object},
    publish::Output,
};
use crate::message::{Message, MessageType, property};

const TO: &str = "To";
const ORIGINATING_FROM: &str = "OriginatingFrom";

/// NimBus writes these on every message, and the host never adds them to a copy.
pub(super) fn has_headers(message: &Message) -> bool {
    message.property(ORIGINATING_FROM).is_some() && message.property(TO).is_some()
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

pub(super) fn read(input: &Input<'_>) -> Result<Decoded, String> {
    // A NimBus subscriber also accepts CloudEvents, and dispatches on the last segment of their type.
    if cloudevents::is_structured(input) || cloudevents::is_binary(input.message) {
        let decoded = cloudevents::read(input)?;
        let event_types = dotnet::type_names(decoded.event_types.iter().map(|name| name.as_str()));
        return Ok(Decoded { event_types, ..decoded });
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

/// `From` and `EventId` stay unset: the forwarding rule matches only messages without `From`, and sets both.
pub(super) fn write(output: &mut Output<'_>) -> Result<(), String> {
    let content = serde_json::json!({ "EventTypeId": output.event_type, "EventJson": output.json_payload()? });
    output.set(property::MESSAGE_TYPE, MessageType::Event.name());
    output.set_default(TO, output.event_type.clone());
    output.set_default(ORIGINATING_FROM, output.context.endpoint);
    output.set_default(property::PARENT_MESSAGE_ID, "self");
    output.set_default(property::ORIGINATING_MESSAGE_ID, "self");
    // Subscriptions require a session, and a NimBus handler cannot publish without an incoming correlation id.
    output.message.session_id.get_or_insert_with(|| output.id.as_str().into());
    output.ensure_correlation_id();
    output.set_envelope(format!(r#"{{"EventContent":{content},"ErrorContent":null}}"#), json::CONTENT_TYPE)
}

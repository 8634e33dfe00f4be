//! MassTransit, according to its `JsonMessageEnvelope`, `RawMessageSerializer` and `MessageUrn`.

use super::{
    Decoded, dotnet,
    ids::{guid, parse_guid},
    input::{Input, w3c_trace},
    json::{self, Object},
    publish::{Output, json_value},
};
use crate::{
    ids::EventType,
    message::{property, uuid_text},
};

pub(super) const CONTENT_TYPE: &str = "application/vnd.masstransit+json";
pub(super) const URN_PREFIX: &str = "urn:message:";
/// Set by the raw serializers, which write no envelope.
const MESSAGE_TYPES: &str = "MT-MessageType";
const ACTIVITY_ID: &str = "MT-Activity-Id";

pub(super) fn is_declared(input: &Input<'_>) -> bool {
    has_envelope_content_type(input) || input.message.property(MESSAGE_TYPES).is_some()
}

fn has_envelope_content_type(input: &Input<'_>) -> bool {
    input.media_type.starts_with("application/vnd.masstransit")
}

pub(super) fn is_envelope(envelope: &Object<'_>) -> bool {
    envelope.raw("message").is_some()
        && urns(envelope).is_some_and(|urns| urns.iter().any(|urn| urn.starts_with(URN_PREFIX)))
}

fn urns(envelope: &Object<'_>) -> Option<Vec<String>> {
    serde_json::from_str(envelope.raw("messageType")?).ok()
}

fn type_names<'a>(urns: impl IntoIterator<Item = &'a str>) -> Vec<EventType> {
    dotnet::expand_names(urns, |urn| match urn.strip_prefix(URN_PREFIX) {
        Some(name) => vec![urn.into(), name.replace(':', "."), name.into()],
        None => vec![urn.into()],
    })
}

pub(super) fn read(input: &Input<'_>) -> Result<Decoded, String> {
    if has_envelope_content_type(input) && input.media_type != CONTENT_TYPE {
        return Err("only the JSON envelope is supported; change the producer's serializer".into());
    }
    let mut decoded = match input.header(MESSAGE_TYPES).filter(|_| !has_envelope_content_type(input)) {
        Some(urns) => Decoded {
            event_types: type_names(urns.split(';')),
            correlation_id: input.header("CorrelationId").map(Into::into),
            ..Decoded::default()
        }
        .with_id(input.header("MessageId")),
        None => read_envelope(input, "message")?,
    };
    decoded.trace = decoded.trace.or_else(|| w3c_trace(input.header(ACTIVITY_ID), None));
    // The transport's id is the same GUID without hyphens. Using that form gives a message one identity.
    if let Some(id) = decoded.deduplication_id.as_ref().and_then(|id| parse_guid(id.as_str())) {
        decoded.deduplication_id = Some(uuid_text(&id).replace('-', "").into());
        decoded.event_id.take_if(|_| input.message.message_id == decoded.deduplication_id);
    }
    Ok(decoded)
}

/// BareWire's envelope differs only in the name of the payload member.
pub(super) fn read_envelope(input: &Input<'_>, payload_member: &str) -> Result<Decoded, String> {
    let envelope = input.envelope()?;
    let urns = urns(&envelope).ok_or("`messageType` is missing or not an array of strings")?;
    if urns.len() > json::MAX_MEMBERS {
        return Err(format!("`messageType` has more than {} entries", json::MAX_MEMBERS));
    }
    let payload = envelope.non_null(payload_member).ok_or_else(|| format!("`{payload_member}` is missing"))?;
    let mut decoded = Decoded {
        event_types: type_names(urns.iter().map(String::as_str)),
        correlation_id: envelope.text("correlationId").map(Into::into),
        payload: Some(json::to_bytes(payload)),
        payload_content_type: Some(json::CONTENT_TYPE.into()),
        attributes: envelope.attributes(&[payload_member]),
        ..Decoded::default()
    };
    if let Some(Ok(headers)) = envelope.raw("headers").map(Object::parse) {
        let names = [ACTIVITY_ID, property::TRACEPARENT, property::DIAGNOSTIC_ID];
        decoded.trace = names.iter().find_map(|name| w3c_trace(headers.text(name), headers.text(property::TRACESTATE)));
        let headers = headers.attributes(&[]).into_iter();
        decoded.attributes.extend(headers.map(|(name, value)| (format!("headers.{name}").into(), value)));
    }
    Ok(decoded.with_id(envelope.text("messageId")))
}

/// `Shop.OrderPlaced` becomes `urn:message:Shop:OrderPlaced`.
fn to_urn(event_type: &str) -> String {
    if event_type.starts_with("urn:") {
        return event_type.into();
    }
    let name = dotnet::strip_assemblies(event_type);
    match name.rsplit_once('.').filter(|_| !name.contains(':')) {
        Some((namespace, class)) => format!("{URN_PREFIX}{namespace}:{class}"),
        None => format!("{URN_PREFIX}{name}"),
    }
}

/// A consumer throws on any id in the envelope that is not a GUID.
pub(super) fn write(output: &mut Output<'_>) -> Result<(), String> {
    let id = guid(output.id.as_str());
    output.message.message_id = Some(id.replace('-', "").into());
    if let Some(trace) = output.message.trace() {
        output.set(ACTIVITY_ID, trace.traceparent);
    }
    // A consumer copies the envelope's headers to everything it publishes, where these would be wrong.
    let per_message = [property::EVENT_TYPE_ID, property::EVENT_ID, property::PARENT_MESSAGE_ID, property::TRACEPARENT];
    let is_header = |name: &str| !per_message.contains(&name) && !property::RESERVED.contains(&name);
    let headers = output.message.properties.iter().filter(|(name, _)| is_header(name));
    let envelope = serde_json::json!({
        "messageId": id,
        "correlationId": output.message.correlation_id.as_deref().map(guid),
        "conversationId": guid(&output.conversation_id()),
        "initiatorId": output.cause_id().map(guid),
        "messageType": [to_urn(output.event_type.as_str())],
        "sentTime": output.context.now.to_string(),
        "headers": headers.map(|(name, value)| (name.to_string(), json_value(value))).collect::<serde_json::Value>(),
    });
    let envelope = json::wrap(&envelope, "message", output.json_payload()?)?;
    output.set_envelope(envelope, CONTENT_TYPE)
}

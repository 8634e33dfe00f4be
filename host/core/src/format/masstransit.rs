//! MassTransit, according to its `JsonMessageEnvelope`, `RawMessageSerializer`, `MessageUrn` and
//! `ConsumeSendPipeAdapter`.

use super::{
    Decoded, Format, ReplyTo, dotnet,
    ids::{guid, parse_guid},
    inherited::inherit_headers,
    input::{Input, media_type_of, scalar_text, w3c_trace},
    json::{self, Object},
    publish::{Output, json_value},
};
use crate::{
    call::entity_path,
    ids::EventType,
    message::{
        Body, Message,
        property::{self, MASSTRANSIT_TYPES},
        uuid_text,
    },
};

pub(super) const CONTENT_TYPE: &str = "application/vnd.masstransit+json";
pub(super) const URN_PREFIX: &str = "urn:message:";
pub(super) const MESSAGE_ID: &str = "MessageId";
const REQUEST_ID: &str = "RequestId";
const ACTIVITY_ID: &str = "MT-Activity-Id";

pub(super) fn is_declared(input: &Input<'_>) -> bool {
    has_envelope_content_type(input) || input.message.property(MASSTRANSIT_TYPES).is_some()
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

pub(super) fn type_names<'a>(urns: impl IntoIterator<Item = &'a str>) -> Vec<EventType> {
    dotnet::expand_names(urns, |urn| match urn.strip_prefix(URN_PREFIX) {
        Some(name) => vec![urn.into(), name.replace(':', "."), name.into()],
        None => vec![urn.into()],
    })
}

pub(super) fn read(input: &Input<'_>) -> Result<Decoded, String> {
    if has_envelope_content_type(input) && input.media_type != CONTENT_TYPE {
        return Err("only the JSON envelope is supported; change the producer's serializer".into());
    }
    let mut decoded = match input.header(MASSTRANSIT_TYPES).filter(|_| !has_envelope_content_type(input)) {
        Some(urns) => Decoded {
            event_types: type_names(urns.split(';')),
            correlation_id: input.header("CorrelationId").map(Into::into),
            reply_to: reply_to(input.header("MT-Response-Address"), input.header(REQUEST_ID)),
            ..Decoded::default()
        }
        .with_id(input.header(MESSAGE_ID)),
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
        reply_to: reply_to(envelope.text("responseAddress"), envelope.text("requestId")),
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

/// On RabbitMQ, the path starts with the virtual host, and ends with an exchange whose queue has the same name.
fn reply_to(address: Option<String>, request_id: Option<String>) -> Option<ReplyTo> {
    let address = address?;
    let path = entity_path(&address);
    let queue = match address.split_once(':')?.0 {
        "queue" => path.strip_prefix("queue:").unwrap_or(path),
        "rabbitmq" | "rabbitmqs" | "amqp" | "amqps" => path.rsplit('/').next()?,
        "sb" => path,
        _ => return None,
    };
    ReplyTo::new(&address, queue, request_id.is_some())
}

/// Whether a decoded message has MassTransit's format. `format = "barewire"` reads its envelope too.
pub(super) fn is_sender(message: &Message, decoded: &Decoded) -> bool {
    decoded.format == Format::MassTransit
        || decoded.format == Format::BareWire && media_type_of(message) == CONTENT_TYPE
}

/// A member of the envelope, or the header that the raw serializer writes in its place.
fn member_or_header(message: &Message, decoded: &Decoded, member: &str, header: &str) -> Option<String> {
    if decoded.attributes.is_empty() {
        return scalar_text(message.property(header)?);
    }
    scalar_text(decoded.attributes.iter().find(|(name, _)| name.eq_ignore_ascii_case(member))?.1)
}

/// Where a consumer would send a fault.
pub(super) fn fault_address(message: &Message, decoded: &Decoded) -> Option<ReplyTo> {
    let address = member_or_header(message, decoded, "faultAddress", "MT-Fault-Address");
    if address.is_some() { reply_to(address, None) } else { decoded.reply_to.clone() }
}

/// The message's types as its sender wrote them.
pub(super) fn declared_urns(message: &Message, decoded: &Decoded) -> Vec<String> {
    let Some(list) = member_or_header(message, decoded, "messageType", MASSTRANSIT_TYPES) else { return Vec::new() };
    serde_json::from_str(&list).unwrap_or_else(|_| list.split(';').map(str::to_owned).collect())
}

/// MassTransit has no message types without a namespace, so its consumers would skip the message.
pub(super) fn check_namespaces(event_type: &str) -> Result<(), String> {
    let has_namespace = |name: &str| name.split(['[', ',']).next().is_some_and(|class| class.contains(['.', ':']));
    match event_type.split(';').map(str::trim).find(|name| !name.is_empty() && !has_namespace(name)) {
        Some(name) => Err(format!(
            "the type {name:?} has no namespace, so MassTransit would skip the message; use the full .NET name, as in \
             \"Shop.Events.{name}\", or \"{URN_PREFIX}{name}\" if the class has that [MessageUrn]"
        )),
        None => Ok(()),
    }
}

/// `Shop.Changed[[Shop.Order]]` becomes `urn:message:Shop:Changed[[Shop:Order]]`.
fn to_urn(event_type: &str) -> String {
    if event_type.starts_with("urn:") {
        return event_type.into();
    }
    let mut urn = URN_PREFIX.to_owned();
    for name in dotnet::strip_assemblies(event_type).split_inclusive(['[', ']', ',']) {
        let name = without_arity(name);
        match name.rsplit_once('.').filter(|_| !name.contains(':')) {
            Some((namespace, class)) => urn.extend([namespace, ":", class]),
            None => urn.push_str(&name),
        }
    }
    urn
}

/// Removes the number of arguments that .NET appends to a generic type's name, after a backtick.
fn without_arity(name: &str) -> String {
    match name.split_once('`') {
        Some((class, rest)) => format!("{class}{}", rest.trim_start_matches(|digit: char| digit.is_ascii_digit())),
        None => name.to_owned(),
    }
}

/// What the envelope and the raw serializer's headers both hold. A consumer throws on any id that is not a GUID.
struct Metadata {
    message_id: String,
    request_id: Option<String>,
    correlation_id: Option<String>,
    conversation_id: String,
    initiator_id: Option<String>,
    urns: Vec<String>,
    inherited_headers: serde_json::Map<String, serde_json::Value>,
}

pub(super) fn write(output: &mut Output<'_>) -> Result<(), String> {
    check_namespaces(output.event_type.as_str())?;
    let request = output.context.decoded_cause;
    let reply_to = request.reply_to.as_ref();
    // Publishing to the queue on which a requester waits answers it too.
    let is_awaited_at = |to: &ReplyTo| to.is_awaited && *to.queue == *output.context.entity.as_str();
    let is_response = reply_to.is_some_and(|to| output.is_reply || is_awaited_at(to));
    let is_from_masstransit = is_sender(output.context.cause, request);
    let request_id = output.cause_value(&["requestId", REQUEST_ID]).as_deref().map(guid);
    let correlation_id = request.correlation_id.as_deref().or(output.context.cause.correlation_id.as_deref());
    let mut metadata = Metadata {
        message_id: guid(output.id.as_str()),
        request_id: None,
        correlation_id: output.message.correlation_id.as_deref().map(guid),
        conversation_id: guid(&output.conversation_id()),
        // A saga can find its instance by the initiator.
        initiator_id: match is_from_masstransit || is_response {
            true => correlation_id.map(guid).or_else(|| request_id.clone()),
            false => output.cause_id().map(guid),
        },
        urns: output.split_types()?.iter().map(|name| to_urn(name)).collect(),
        inherited_headers: if is_from_masstransit { inherit_headers(output) } else { serde_json::Map::new() },
    };
    output.message.message_id = Some(metadata.message_id.replace('-', "").into());
    if let Some(trace) = output.message.trace() {
        output.set(ACTIVITY_ID, trace.traceparent);
    }
    if !is_response {
        return write_envelope(output, metadata);
    }
    metadata.request_id = request_id;
    if metadata.request_id.is_some() {
        // A request's time to live is the requester's timeout.
        output.message.time_to_live = output.context.cause.time_to_live;
    }
    // A requester that writes raw JSON may have no deserializer for the envelope.
    let has_envelope = !request.attributes.is_empty();
    if has_envelope { write_envelope(output, metadata) } else { write_raw(output, metadata) }
}

fn write_envelope(output: &mut Output<'_>, metadata: Metadata) -> Result<(), String> {
    // A consumer copies the envelope's headers to everything it publishes, where these would be wrong.
    let per_message = [
        property::EVENT_TYPE_ID,
        property::EVENT_ID,
        property::PARENT_MESSAGE_ID,
        property::TRACEPARENT,
        property::SCHEDULE,
        property::SCHEDULE_INSTANCE,
        property::INGRESS,
    ];
    let is_header = |name: &str| !per_message.contains(&name) && !property::RESERVED.contains(&name);
    let own_headers = output.message.properties.iter().filter(|(name, _)| is_header(name));
    let own_headers = own_headers.map(|(name, value)| (name.to_string(), json_value(value)));
    let headers = serde_json::Map::from_iter(own_headers.chain(metadata.inherited_headers));
    let mut envelope = serde_json::json!({
        "messageId": metadata.message_id,
        "correlationId": metadata.correlation_id,
        "conversationId": metadata.conversation_id,
        "initiatorId": metadata.initiator_id,
        "messageType": metadata.urns,
        "sentTime": output.context.now.to_string(),
        "headers": headers,
    });
    if let Some(id) = metadata.request_id {
        envelope["requestId"] = id.into();
    }
    let envelope = json::wrap(&envelope, "message", output.json_payload()?)?;
    output.set_envelope(envelope, CONTENT_TYPE)
}

fn write_raw(output: &mut Output<'_>, metadata: Metadata) -> Result<(), String> {
    output.message.body = Body::Data(json::to_bytes(output.json_payload()?));
    output.message.content_type = Some(json::CONTENT_TYPE.into());
    let headers = [
        (MESSAGE_ID, Some(metadata.message_id)),
        (REQUEST_ID, metadata.request_id),
        ("CorrelationId", metadata.correlation_id),
        ("ConversationId", Some(metadata.conversation_id)),
        ("MT-InitiatorId", metadata.initiator_id),
        (MASSTRANSIT_TYPES, Some(metadata.urns.join(";"))),
    ];
    for (name, value) in headers {
        if let Some(value) = value {
            output.set(name, value);
        }
    }
    Ok(())
}

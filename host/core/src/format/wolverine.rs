//! Wolverine, according to its `EnvelopeMapper`, `AzureServiceBusEnvelopeMapper` and `Envelope.CreateForResponse`.

use super::{
    Decoded, Format, ReplyTo, cloudevents, dotnet,
    ids::guid,
    input::{Input, scalar_text, w3c_trace},
    publish::{CONVERSATION_ID, Output, PublishContext},
};
use crate::message::{Message, Value};

pub(super) const PROTOCOL_VERSION: &str = "wolverine-protocol-version";
pub(super) const MESSAGE_TYPE: &str = "message-type";
pub(super) const MESSAGE_ID: &str = "id";
pub(super) const IS_RESPONSE: &str = "is-response";

/// On Service Bus and RabbitMQ, the type is the subject and the id is the message id. Elsewhere both are headers.
pub(super) fn read(input: &Input<'_>) -> Result<Decoded, String> {
    let type_header = input.header(MESSAGE_TYPE);
    let name = type_header.as_deref().or(input.message.subject.as_deref());
    let event = if is_cloud_event(input, name) { cloudevents::read(input)? } else { Decoded::default() };
    let name = name.or(event.event_types.first().map(|name| name.as_str()));
    let decoded = Decoded {
        event_types: dotnet::type_names(name.into_iter().chain(name.and_then(without_outer_class))),
        correlation_id: input.header("correlation-id").map(Into::into),
        trace: w3c_trace(input.header("parent-id"), None).or(event.trace),
        reply_to: reply_to(input),
        payload: event.payload,
        payload_content_type: event.payload_content_type,
        attributes: event.attributes,
        ..Decoded::default()
    };
    Ok(decoded.with_id(type_header.and_then(|_| input.header(MESSAGE_ID))))
}

/// The class that declares a nested class: `Yard` for `Depot.Yard+Gate`.
fn outer_class(full_name: &str) -> Option<&str> {
    dotnet::class_name(full_name.rsplit_once('+').filter(|_| !full_name.contains('['))?.0)
}

/// Wolverine's `FullTypeNaming` calls the nested class `Depot.Yard+Gate` `Yard_Depot.Yard+Gate`. Returns the .NET name
/// if `name` has that form.
fn without_outer_class(name: &str) -> Option<&str> {
    let mut splits = name.match_indices('_').map(|(index, _)| (&name[..index], &name[index + 1..]));
    splits.find(|&(prefix, full_name)| outer_class(full_name) == Some(prefix)).map(|(_, full_name)| full_name)
}

/// Gives a nested class the name under which Wolverine looks for its handler.
fn rename_nested_class(output: &mut Output<'_>) {
    let full_name = dotnet::strip_assemblies(output.event_type.as_str());
    if let Some(outer) = outer_class(&full_name).filter(|_| without_outer_class(&full_name).is_none()) {
        output.set_type(&format!("{outer}_{full_name}"));
    }
}

/// `InteropWithCloudEvents` changes only the body. An event with another type than the message's is the payload itself.
fn is_cloud_event(input: &Input<'_>, name: Option<&str>) -> bool {
    input.text().is_ok_and(|text| text.contains("\"specversion\""))
        && input.envelope().is_ok_and(|envelope| {
            cloudevents::is_envelope(&envelope) && (name.is_none() || envelope.text("type").as_deref() == name)
        })
}

/// A URI's scheme is the transport's name, or the name that the application has given to a further broker.
fn reply_to(input: &Input<'_>) -> Option<ReplyTo> {
    let is_awaited = input.header("reply-requested").is_some();
    if let Some(address) = input.header("reply-uri") {
        let queue = address.split_once("://")?.1.strip_prefix("queue/")?;
        return ReplyTo::new(&address, queue, is_awaited);
    }
    // `UseNServiceBusInterop` writes only the queue's name.
    let queue = input.header("NServiceBus.ReplyToAddress")?;
    Some(ReplyTo { address: format!("queue:{queue}").into(), queue: queue.into(), is_awaited })
}

/// Whether the sender has called `InvokeAsync` without a result.
pub(super) fn wants_acknowledgement(request: &Message) -> bool {
    request.property("ack-requested").is_some_and(|value| {
        *value == Value::Bool(true) || scalar_text(value).is_some_and(|text| text.eq_ignore_ascii_case("true"))
    })
}

/// The id under which the sender waits, which a retry or a resubmission carries in a property.
pub(super) fn request_id(request: &Message) -> Option<&str> {
    request.original_request_id(|_| true).or(request.message_id.as_ref().map(AsRef::as_ref))
}

/// A consumer replaces an id that is not a GUID at every delivery. A requester finds its reply by the conversation id.
pub(super) fn write(output: &mut Output<'_>) -> Result<(), String> {
    output.split_types()?;
    rename_nested_class(output);
    output.ensure_content_type();
    let id = output.assign_guid();
    output.set(MESSAGE_ID, id);
    output.set(MESSAGE_TYPE, output.event_type.clone());
    output.set(PROTOCOL_VERSION, "1.0");
    let PublishContext { cause, decoded_cause, .. } = *output.context;
    if let Some(request_id) = request_id(cause).filter(|_| output.is_reply) {
        output.set(CONVERSATION_ID, guid(request_id));
        // A caller that waits for an acknowledgement would stop listening at a response of another type.
        if !wants_acknowledgement(cause) {
            output.set(IS_RESPONSE, "true");
        }
    }
    if output.is_reply || decoded_cause.format == Format::Wolverine {
        for name in ["saga-id", "tenant-id"] {
            if let Some(value) = output.cause_value(&[name]) {
                output.set_default(name, value);
            }
        }
    }
    output.set_default(CONVERSATION_ID, guid(&output.conversation_id()));
    Ok(())
}

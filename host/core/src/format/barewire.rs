//! BareWire, according to its `AzureServiceBusHeaderMapper` and `BareWireEnvelopeSerializer`.

use super::{
    Decoded, dotnet,
    ids::guid,
    input::Input,
    masstransit,
    publish::{CONVERSATION_ID, Output},
};
use crate::message::property::BAREWIRE_TYPE;

/// The optional envelope. By default the body is the payload.
pub(super) const CONTENT_TYPE: &str = "application/vnd.barewire+json";
pub(super) const MESSAGE_ID: &str = "message-id";
const CORRELATION_ID: &str = "correlation-id";

pub(super) fn read(input: &Input<'_>) -> Result<Decoded, String> {
    let mut decoded = match input.media_type.as_str() {
        CONTENT_TYPE => masstransit::read_envelope(input, "body")?,
        masstransit::CONTENT_TYPE => masstransit::read_envelope(input, "message")?,
        _ => Decoded::default(),
    };
    let header_types = dotnet::type_names(input.header(BAREWIRE_TYPE).as_deref());
    decoded.event_types.retain(|name| !header_types.contains(name));
    decoded.event_types.splice(..0, header_types);
    decoded.correlation_id = input.header(CORRELATION_ID).map(Into::into).or(decoded.correlation_id);
    // The header has priority, because the envelope gets a new id each time it is serialized.
    Ok(decoded.with_id(input.header(MESSAGE_ID)))
}

/// Consumers are chosen by class name, and their inbox treats all ids that are not GUIDs as the same id.
pub(super) fn write(output: &mut Output<'_>) -> Result<(), String> {
    output.split_types()?;
    let (id, content_type) = (output.assign_guid(), output.ensure_content_type());
    let full_name = dotnet::strip_assemblies(output.event_type.as_str());
    output.set(BAREWIRE_TYPE, dotnet::class_name(&full_name).unwrap_or(&full_name));
    output.set(MESSAGE_ID, id);
    output.set("content-type", content_type);
    output.set_default(CONVERSATION_ID, guid(&output.conversation_id()));
    // The consumer prefers this header to the broker's field, so one that the handler has copied must not stay.
    if let Some(correlation_id) = output.message.correlation_id.clone() {
        if output.message.property(CORRELATION_ID) == output.context.cause.property(CORRELATION_ID) {
            output.message.properties.remove(CORRELATION_ID);
        }
        output.set_default(CORRELATION_ID, correlation_id);
    }
    if let Some(session) = output.message.session_id.clone() {
        output.set("BW-SessionId", session);
    }
    Ok(())
}

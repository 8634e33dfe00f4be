//! NServiceBus, according to its `Headers` and the Azure Service Bus transport's `OutgoingMessageExtensions`.

use super::{
    Decoded, dotnet,
    input::Input,
    publish::{NSERVICEBUS_CONVERSATION_ID, Output},
};

/// The concrete type, then its base types and interfaces, separated by semicolons.
pub(super) const MESSAGE_TYPES: &str = "NServiceBus.EnclosedMessageTypes";
/// The stable id. The transport's id is new at every dispatch.
pub(super) const MESSAGE_ID: &str = "NServiceBus.MessageId";
const CORRELATION_ID: &str = "NServiceBus.CorrelationId";
const CONTENT_TYPE: &str = "NServiceBus.ContentType";

pub(super) fn read(input: &Input<'_>) -> Decoded {
    Decoded {
        event_types: dotnet::type_names(input.header(MESSAGE_TYPES).unwrap_or_default().split(';')),
        correlation_id: input.header(CORRELATION_ID).map(Into::into),
        payload_content_type: input.header(CONTENT_TYPE).map(Into::into),
        ..Decoded::default()
    }
    .with_id(input.header(MESSAGE_ID))
}

pub(super) fn write(output: &mut Output<'_>) -> Result<(), String> {
    // The wire format is `yyyy-MM-dd HH:mm:ss:ffffff Z`.
    let time_sent = output.context.now.to_string().replace('T', " ").replace('.', ":").replace('Z', "000 Z");
    let headers = [
        (MESSAGE_ID, output.assign_guid()),
        (MESSAGE_TYPES, output.event_type.to_string()),
        (CONTENT_TYPE, output.ensure_content_type()),
        (CORRELATION_ID, output.ensure_correlation_id()),
        ("NServiceBus.TimeSent", time_sent),
        ("NServiceBus.OriginatingEndpoint", output.context.endpoint.to_string()),
    ];
    for (name, value) in headers {
        output.set(name, value);
    }
    output.set_default("NServiceBus.MessageIntent", "Publish");
    output.set_default(NSERVICEBUS_CONVERSATION_ID, output.conversation_id());
    if let Some(cause) = output.cause_id().map(str::to_owned) {
        output.set("NServiceBus.RelatedTo", cause);
    }
    Ok(())
}

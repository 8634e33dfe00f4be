//! NServiceBus, according to its `Headers` and the Azure Service Bus transport's `OutgoingMessageExtensions`.

use super::{
    Decoded, dotnet,
    input::Input,
    publish::{NSERVICEBUS_CONVERSATION_ID, Output},
};
use crate::message::property::NSERVICEBUS_TYPES;

/// The stable id. The transport's id is new at every dispatch.
pub(super) const MESSAGE_ID: &str = "NServiceBus.MessageId";
const CORRELATION_ID: &str = "NServiceBus.CorrelationId";
const INTENT: &str = "NServiceBus.MessageIntent";
const CONTENT_TYPE: &str = "NServiceBus.ContentType";

pub(super) fn read(input: &Input<'_>) -> Decoded {
    Decoded {
        event_types: dotnet::type_names(input.header(NSERVICEBUS_TYPES).unwrap_or_default().split(';')),
        correlation_id: input.header(CORRELATION_ID).map(Into::into),
        payload_content_type: input.header(CONTENT_TYPE).map(Into::into),
        ..Decoded::default()
    }
    .with_id(input.header(MESSAGE_ID))
}

pub(super) fn write(output: &mut Output<'_>) -> Result<(), String> {
    // The wire format is `yyyy-MM-dd HH:mm:ss:ffffff Z`.
    let time_sent = output.context.now.to_string().replace('T', " ").replace('.', ":").replace('Z', "000 Z");
    let types = output.split_types()?;
    let headers = [
        (MESSAGE_ID, output.assign_guid()),
        (NSERVICEBUS_TYPES, types.join(";")),
        (CONTENT_TYPE, output.ensure_content_type()),
        (CORRELATION_ID, output.ensure_correlation_id()),
        ("NServiceBus.TimeSent", time_sent),
        ("NServiceBus.OriginatingEndpoint", output.context.endpoint.to_string()),
    ];
    for (name, value) in headers {
        output.set(name, value);
    }
    if output.is_reply {
        mark_reply(output);
    }
    output.set_default(INTENT, "Publish");
    output.set_default(NSERVICEBUS_CONVERSATION_ID, output.conversation_id());
    if let Some(cause) = output.cause_id().map(str::to_owned) {
        output.set("NServiceBus.RelatedTo", cause);
    }
    Ok(())
}

/// A saga finds its instance by the headers that a reply returns to it.
fn mark_reply(output: &mut Output<'_>) {
    output.set(INTENT, "Reply");
    for name in ["SagaId", "SagaType"] {
        if let Some(value) = output.cause_value(&[&format!("NServiceBus.Originating{name}")]) {
            output.set(&format!("NServiceBus.{name}"), value);
        }
    }
}

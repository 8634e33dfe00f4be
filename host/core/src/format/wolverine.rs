//! Wolverine, according to its `EnvelopeMapper` and `AzureServiceBusEnvelopeMapper`.

use super::{
    Decoded, dotnet,
    input::{Input, w3c_trace},
};

pub(super) const PROTOCOL_VERSION: &str = "wolverine-protocol-version";

/// On Service Bus the type is the subject and the id is the message id. Other transports put both in headers.
pub(super) fn read(input: &Input<'_>) -> Decoded {
    let type_header = input.header("message-type");
    Decoded {
        event_types: dotnet::type_names(type_header.as_deref().or(input.message.subject.as_deref())),
        correlation_id: input.header("correlation-id").map(Into::into),
        trace: w3c_trace(input.header("parent-id"), None),
        ..Decoded::default()
    }
    .with_id(type_header.and_then(|_| input.header("id")))
}

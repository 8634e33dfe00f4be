//! Rebus, according to its `Headers` and the Azure Service Bus transport's `DefaultMessageConverter`.

use super::{
    Decoded, dotnet,
    input::{Input, w3c_trace},
};
use crate::message::property::REBUS_TYPE;

pub(super) const MESSAGE_ID: &str = "rbs2-msg-id";
/// Rebus.OpenTelemetry has used both names for the trace parent.
const TRACE_PARENT: [&str; 2] = ["rbs-ot-traceparent", "rbs-ot-tracestate"];

pub(super) fn read(input: &Input<'_>) -> Decoded {
    Decoded {
        event_types: dotnet::type_names(input.header(REBUS_TYPE).as_deref()),
        correlation_id: input.header("rbs2-corr-id").map(Into::into),
        trace: TRACE_PARENT.iter().find_map(|name| w3c_trace(input.header(name), None)),
        payload_content_type: input.header("rbs2-content-type").map(Into::into),
        ..Decoded::default()
    }
    .with_id(input.header(MESSAGE_ID))
}

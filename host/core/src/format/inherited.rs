//! The custom headers that a MassTransit consumer passes on, according to `TransferConsumeContextHeaders`.

use serde_json::{Map, Value as Json};

use super::{
    input::{Input, scalar_text},
    publish::{Output, json_value},
};
use crate::message::{Message, Value, property};

/// These describe one message or one delivery. The first four are the ids of MassTransit's raw serializer.
const OWN_NAMES: [&str; 20] = [
    "MessageId",
    "CorrelationId",
    "ConversationId",
    "RequestId",
    "Content-Type",
    "message-id",
    "session-id",
    "reply-to-session-id",
    "publishId",
    "timestamp_in_ms",
    "x-death",
    "x-delay",
    property::BAREWIRE_TYPE,
    property::MESSAGE_TYPE,
    property::EVENT_ID,
    property::EVENT_TYPE_ID,
    property::PARENT_MESSAGE_ID,
    property::TRACEPARENT,
    property::TRACESTATE,
    property::DIAGNOSTIC_ID,
];

/// The headers of MassTransit itself, of the host and its connectors, and of brokers and their clients.
const OWN_PREFIXES: [&str; 9] =
    ["MT-", "Sprag", "rabbitmq.", "kafka.", "servicebus.", "x-opt-", "x-dotnet-", "x-first-death-", "x-last-death-"];

/// Returns the handled message's custom headers that the handler has not set itself, for the envelope. Those that were
/// also transport headers become properties, so that bindings and filters see them too.
pub(super) fn inherit_headers(output: &mut Output<'_>) -> Map<String, Json> {
    let cause = output.context.cause;
    let mut headers = if output.context.decoded_cause.attributes.is_empty() {
        cause.properties.iter().map(|(name, value)| (name.to_string(), json_value(&as_text_if_bytes(value)))).collect()
    } else {
        envelope_headers(cause).unwrap_or_default()
    };
    // MassTransit compares names without regard to case.
    let is_set = |name: &str| output.message.properties.keys().any(|own| own.eq_ignore_ascii_case(name));
    headers.retain(|name, value| !value.is_null() && is_custom(name) && !is_set(name));
    for name in headers.keys() {
        if let Some(value) = cause.property(name) {
            output.message.set_property(name, as_text_if_bytes(value));
        }
    }
    headers
}

fn is_custom(name: &str) -> bool {
    !OWN_NAMES.contains(&name)
        && !property::RESERVED.contains(&name)
        && !OWN_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Reads the envelope again, because the decoded attributes have objects, arrays and fractions only as text.
fn envelope_headers(cause: &Message) -> Option<Map<String, Json>> {
    let input = Input::new(cause, true);
    let envelope = input.envelope().ok()?;
    serde_json::from_str(envelope.raw("headers")?).ok()
}

/// MassTransit reads a header's bytes as text, and Service Bus accepts no bytes.
fn as_text_if_bytes(value: &Value) -> Value {
    match value {
        Value::Binary(_) => scalar_text(value).map_or(Value::Null, Value::string),
        _ => value.clone(),
    }
}

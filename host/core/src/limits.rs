//! Limits on one message: Sprag's own on everything but the body, and those of Microsoft's "Service Bus quotas".
//!
//! They are checked before a run commits. A message that the broker rejects later would stay in the outbox and hold
//! back its session's other output.

use crate::{
    identity::utf16_len,
    message::{Message, Value},
};

/// The most bytes of a new message outside its body: headers, subject, ids and addresses. It holds whatever an entity's
/// `max_message_size` is, because headers take many times their size in memory.
pub const MAX_METADATA_BYTES: usize = 1 << 20;

/// The longest message id or session id, in UTF-16 units.
pub const MAX_ID: usize = 128;
/// The largest message on the Standard tier.
pub const STANDARD_MESSAGE_BYTES: usize = 256 * 1024;
const MAX_PROPERTY_BYTES: usize = 32 * 1024;
const MAX_HEADER_BYTES: usize = 64 * 1024;
/// AMQP section headers and annotations, and the trace context that the commit may add.
const RESERVED_BYTES: usize = 384;

/// Why a broker would reject a message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    TooLarge(String),
}

/// Checks the size of everything but the body against [`MAX_METADATA_BYTES`].
pub fn check_metadata(bytes: usize) -> Result<(), String> {
    if bytes <= MAX_METADATA_BYTES {
        return Ok(());
    }
    Err(format!(
        "the headers and other fields of the message exceed {} MiB; put large data in the body",
        MAX_METADATA_BYTES >> 20
    ))
}

/// Checks a message that a handler or the host has built. `max_size` covers the body and the properties.
pub fn check_service_bus(message: &Message, max_size: usize) -> Result<(), Violation> {
    for (what, id) in ids(message) {
        if let Some(length) = id.map(utf16_len).filter(|length| *length > MAX_ID) {
            return Err(Violation::Invalid(format!("the {what} has {length} characters; Service Bus allows {MAX_ID}")));
        }
    }
    let too_large = |what: &str, size: usize, limit: usize| {
        Err(Violation::TooLarge(format!("{what} is about {size} bytes; the Service Bus limit is {limit}")))
    };
    for (name, value) in &message.properties {
        if matches!(value, Value::Binary(_)) {
            return Err(Violation::Invalid(format!(
                "property {name:?} holds bytes, which Service Bus rejects; encode it as text, such as Base64"
            )));
        }
        if property_size(name, value) > MAX_PROPERTY_BYTES {
            return too_large(&format!("property {name:?}"), property_size(name, value), MAX_PROPERTY_BYTES);
        }
    }
    match header_size(message) {
        header if header > MAX_HEADER_BYTES => too_large("the total size of the properties", header, MAX_HEADER_BYTES),
        header if header + message.body.len() > max_size => {
            too_large("the message with its properties", header + message.body.len(), max_size)
        }
        _ => Ok(()),
    }
}

/// An upper bound on the encoded size of everything but the body, for a message with scalar properties.
pub fn header_size(message: &Message) -> usize {
    let texts = [&message.subject, &message.content_type, &message.correlation_id].map(Option::as_deref);
    let system = texts.into_iter().chain(ids(message).map(|(_, id)| id)).flatten().map(text_size);
    let application = message.properties.iter().map(|(name, value)| property_size(name, value));
    RESERVED_BYTES + system.chain(application).sum::<usize>()
}

fn ids(message: &Message) -> [(&'static str, Option<&str>); 2] {
    [
        ("message id", message.message_id.as_ref().map(|id| id.as_str())),
        ("session id", message.session_id.as_ref().map(|id| id.as_str())),
    ]
}

fn property_size(name: &str, value: &Value) -> usize {
    // The largest other scalar is a UUID with its type code.
    text_size(name) + value.as_str().map_or(17, text_size)
}

fn text_size(text: &str) -> usize {
    text.len() + if text.len() < 256 { 2 } else { 5 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::Body;

    fn check(id: &str, property_sizes: &[usize], body_size: usize) -> Result<(), String> {
        let body = Body::Data(vec![0; body_size].into());
        let mut message = Message { message_id: Some(id.into()), body, ..Message::default() };
        for (index, size) in property_sizes.iter().enumerate() {
            message.set_property(&format!("p{index}"), Value::string("x".repeat(*size)));
        }
        check_service_bus(&message, STANDARD_MESSAGE_BYTES).map_err(|violation| violation.to_string())
    }

    #[test]
    fn each_quota_is_enforced() {
        assert_eq!(check(&"é".repeat(128), &[32_000, 32_000], 197_000), Ok(()));
        assert_eq!(check("m", &[], 255 * 1024), Ok(()));
        for (result, expected) in [
            (check(&"m".repeat(129), &[], 0), "message id has 129 characters"),
            (check(&"😀".repeat(65), &[], 0), "message id has 130 characters"),
            (check("m", &[1, 32_769], 0), "property \"p1\""),
            (check("m", &[22_000; 3], 0), "limit is 65536"),
            (check("m", &[2_000], 255 * 1024), "limit is 262144"),
        ] {
            assert!(result.as_ref().is_err_and(|text| text.contains(expected)), "{expected}: {result:?}");
        }
    }
}

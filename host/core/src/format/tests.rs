//! Builders and assertions shared by the format tests.

mod copies;
mod detection;
mod publishing;
mod reading;
mod replies;

use bytes::Bytes;

use super::*;
use crate::{
    identity,
    ids::{EventId, MessageId},
    message::Body,
};

/// Parsing and serializing this again would change its digits, order and spacing.
const ORDER: &str = r#"{"total": 1234567890.123456789012,  "orderId": "A-1001"}"#;
const GUID: &str = "6f1c2a9e-0000-4000-8000-000000000064";
const COMPACT_GUID: &str = "6f1c2a9e000040008000000000000064";
const TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

fn message(content_type: &str, properties: &[(&str, &str)], body: impl AsRef<[u8]>) -> Message {
    Message {
        content_type: (!content_type.is_empty()).then(|| content_type.into()),
        properties: properties.iter().map(|&(name, text)| (name.into(), Value::string(text))).collect(),
        body: Body::Data(Bytes::copy_from_slice(body.as_ref())),
        ..Message::default()
    }
}

fn with_subject(subject: &str, message: Message) -> Message {
    Message { subject: Some(subject.into()), ..message }
}

fn cloud_event(members: &str) -> String {
    format!(r#"{{"specversion":"1.0","id":"ce-31","source":"/shop/eu","type":"com.example.placed",{members}}}"#)
}

/// Decodes a message, and checks that its kept copy, its retry and its resubmission decode alike.
#[track_caller]
fn decode_with_copies(message: &Message, config: &FormatConfig) -> Decoded {
    let decoded = decode(message, config);
    if let Some(id) = &decoded.deduplication_id {
        assert!(identity::usable(Some(id)).is_ok() && !id.as_str().contains(char::is_control), "{id:?}");
    }
    let mut kept = Message { message_id: Some("copy".into()), ..message.clone() };
    kept.clear_message_type();
    kept.properties.remove(property::RETRY_COUNT);
    let mut retry = kept.clone();
    for (name, text) in
        [("MessageType", "RetryRequest"), ("EventId", "e"), ("RetryCount", "1"), ("InboxMessageId", "m")]
    {
        retry.set_property(name, Value::string(text));
    }
    let mut resubmission = retry.clone();
    resubmission.set_property("EventTypeId", Value::string(types(&decoded).first().copied().unwrap_or_default()));
    let without_ids = |decoded| Decoded { event_id: None, deduplication_id: None, ..decoded };
    for copy in [kept, retry, resubmission] {
        assert_eq!(without_ids(decode(&copy, config)), without_ids(decoded.clone()));
    }
    decoded
}

#[track_caller]
fn auto(message: &Message) -> Decoded {
    decode_with_copies(message, &FormatConfig::default())
}

/// Checks that the format is detected, and that pinning it gives the same result.
#[track_caller]
fn read_as(format: Format, message: &Message) -> Decoded {
    let decoded = auto(message);
    assert_eq!((decoded.format, &decoded.malformed), (format, &None));
    assert_eq!(decode(message, &pinned(format)), decoded);
    decoded
}

fn pinned(format: Format) -> FormatConfig {
    FormatConfig { format: Some(format), ..FormatConfig::default() }
}

fn types(decoded: &Decoded) -> Vec<&str> {
    decoded.event_types.iter().map(EventType::as_str).collect()
}

/// The event id and the deduplication id.
fn ids(decoded: &Decoded) -> [Option<&str>; 2] {
    [decoded.event_id.as_ref().map(EventId::as_str), decoded.deduplication_id.as_ref().map(MessageId::as_str)]
}

fn payload(decoded: &Decoded) -> &str {
    str::from_utf8(decoded.payload.as_ref().expect("an unwrapped payload")).expect("UTF-8")
}

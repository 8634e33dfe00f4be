//! Values between the transport's types and the contract's.

mod envelope;

use std::borrow::Cow;

use bytes::Bytes;
use data_encoding::{BASE64, HEXLOWER_PERMISSIVE};
use sprag_core::{
    decimal,
    format::dotnet_value,
    ids::EventType,
    message::{Body, Message, MessageType, Value, property, uuid_text},
    time::Timestamp,
};

use crate::{bindings::sprag::handler::types as wit, input::RunInput, reply};

/// The event type to show a handler with these claims. SDKs dispatch on that name.
fn claimed_type(input: &RunInput, claims: &[EventType]) -> EventType {
    let decoded = &input.decoded.event_types;
    let undecoded = if decoded.is_empty() { input.event_type.clone() } else { input.message.event_type() };
    std::iter::once(&undecoded).chain(decoded).find(|name| claims.contains(name)).unwrap_or(&input.event_type).clone()
}

/// The converted values that the guest's `message` record borrows.
pub(crate) struct Parts<'a> {
    event_type: EventType,
    properties: Vec<(&'a str, wit::PropertyValueResult)>,
    body: Cow<'a, [u8]>,
    sections: Vec<u64>,
    caller_address: Option<String>,
}

impl<'a> Parts<'a> {
    pub(crate) fn of(input: &'a RunInput, claims: &[EventType]) -> Self {
        let message = &*input.message;
        let event_type = claimed_type(input, claims);
        let properties = (message.properties.iter())
            .filter(|(name, _)| !is_host_name(name) || is_set_by_producer(message, name))
            .map(|(name, value)| (&**name, property_value(value)))
            .chain(message.producer_message_type().map(|value| (property::MESSAGE_TYPE, property_value(value))))
            .collect();
        let json = |value: &Value| json(&simplify(value));
        let (body, sections) = match &message.body {
            Body::Data(bytes) => (Cow::Borrowed(&bytes[..]), Vec::new()),
            Body::None => (Cow::Borrowed(&[][..]), Vec::new()),
            Body::Sections(parts) => (Cow::Owned(parts.concat()), parts.iter().map(|part| part.len() as u64).collect()),
            Body::Value(value) => (Cow::Owned(json(value).to_string().into_bytes()), Vec::new()),
            Body::Lists(lists) => {
                let lists: serde_json::Value =
                    lists.iter().map(|list| list.iter().map(json).collect::<serde_json::Value>()).collect();
                (Cow::Owned(lists.to_string().into_bytes()), Vec::new())
            }
        };
        Self { event_type, properties, body, sections, caller_address: reply::caller_address(input) }
    }
}

/// The host's own properties differ between a delivery and its retries, so handlers do not see them.
fn is_host_name(name: &str) -> bool {
    [property::MESSAGE_TYPE, property::PRODUCER_MESSAGE_TYPE, property::SINCE_ATTEMPT].contains(&name)
        || name == sprag_core::format::nimbus::COMMAND_ID
        || property::RESERVED.contains(&name)
}

/// Some of the host's property names are common enough that producers use them too.
pub(crate) fn is_set_by_producer(message: &Message, name: &str) -> bool {
    use property::{DEAD_LETTER_DESCRIPTION, DEAD_LETTER_REASON, RETRY_COUNT};
    [RETRY_COUNT, DEAD_LETTER_REASON, DEAD_LETTER_DESCRIPTION].contains(&name)
        && message.message_type() == MessageType::Event
}

/// Replaces decimals and described types, which the contract cannot express, with their plain form.
fn simplify(value: &Value) -> Value {
    match value {
        Value::Decimal(bytes) => decimal::to_text(bytes).map_or_else(|| Value::Binary(bytes.clone()), Value::string),
        Value::Described(described) => dotnet_value(value).unwrap_or_else(|| simplify(&described.1)),
        Value::List(items) | Value::Array(items) => Value::List(items.iter().map(simplify).collect()),
        Value::Map(entries) => {
            Value::Map(entries.iter().map(|(key, value)| (simplify(key), simplify(value))).collect())
        }
        _ => value.clone(),
    }
}

fn property_value(value: &Value) -> wit::PropertyValueResult {
    use wit::PropertyValueResult as Owned;
    match value {
        Value::Null => Owned::Null,
        Value::Bool(it) => Owned::Boolean(*it),
        Value::Byte(it) => Owned::Integer((*it).into()),
        Value::Short(it) => Owned::Integer((*it).into()),
        Value::Int(it) => Owned::Integer((*it).into()),
        Value::Long(it) => Owned::Integer(*it),
        Value::Ubyte(it) => Owned::Unsigned((*it).into()),
        Value::Ushort(it) => Owned::Unsigned((*it).into()),
        Value::Uint(it) => Owned::Unsigned((*it).into()),
        Value::Ulong(it) => Owned::Unsigned(*it),
        Value::Float(it) => Owned::Float((*it).into()),
        Value::Double(it) => Owned::Float(*it),
        Value::Timestamp(it) => Owned::Timestamp(it.0),
        Value::Binary(it) => Owned::Bytes(it.to_vec()),
        Value::String(it) | Value::Symbol(it) => Owned::Text((**it).to_owned()),
        Value::Char(it) => Owned::Text(it.to_string()),
        Value::Uuid(it) => Owned::Uuid(uuid_text(it)),
        Value::Decimal(_) | Value::Described(_) => property_value(&simplify(value)),
        Value::List(_) | Value::Map(_) | Value::Array(_) => Owned::Text(json(&simplify(value)).to_string()),
    }
}

pub(crate) fn properties<'a>(parts: &'a Parts<'_>) -> Vec<wit::PropertyParam<'a>> {
    use wit::{PropertyValueParam as Borrowed, PropertyValueResult as Owned};
    let borrow = |value: &'a Owned| match value {
        Owned::Null => Borrowed::Null,
        Owned::Boolean(it) => Borrowed::Boolean(*it),
        Owned::Integer(it) => Borrowed::Integer(*it),
        Owned::Unsigned(it) => Borrowed::Unsigned(*it),
        Owned::Float(it) => Borrowed::Float(*it),
        Owned::Text(it) => Borrowed::Text(it),
        Owned::Bytes(it) => Borrowed::Bytes(it),
        Owned::Timestamp(it) => Borrowed::Timestamp(*it),
        Owned::Uuid(it) => Borrowed::Uuid(it),
    };
    parts.properties.iter().map(|(name, value)| wit::PropertyParam { name, value: borrow(value) }).collect()
}

/// The properties as a JSON object. `None` if there are none.
pub(crate) fn properties_json(parts: &Parts<'_>) -> Option<String> {
    let to_json = |value: &wit::PropertyValueResult| from_guest(value.clone()).as_ref().map(json).unwrap_or_default();
    let members = parts.properties.iter().map(|(name, value)| ((*name).to_owned(), to_json(value)));
    (!parts.properties.is_empty()).then(|| serde_json::Value::Object(members.collect()).to_string())
}

pub(crate) fn payload_content_type(input: &RunInput) -> Option<&str> {
    input.decoded.payload_content_type.as_deref().or(input.message.content_type.as_deref())
}

pub(crate) fn to_guest<'a>(
    input: &'a RunInput,
    parts: &'a Parts<'_>,
    properties: &'a [wit::PropertyParam<'a>],
) -> wit::MessageParam<'a> {
    let message = &*input.message;
    wit::MessageParam {
        message_id: input.message_id.as_ref().map(|id| id.as_str()),
        event_id: input.event_id.as_str(),
        event_type: parts.event_type.as_str(),
        session_id: input.session.as_ref().map(|id| id.as_str()),
        correlation_id: input.decoded.correlation_id.as_deref().or(message.correlation_id.as_deref()),
        content_type: message.content_type.as_deref(),
        subject: message.subject.as_deref(),
        reply_to: parts.caller_address.as_deref().or(message.reply_to.as_deref()).or(reply::framework_address(input)),
        enqueued_at: u64::try_from(input.enqueued_at.0).unwrap_or(0),
        properties,
        body: &parts.body,
        body_kind: match &message.body {
            Body::None => wit::BodyKindParam::None,
            Body::Data(_) => wit::BodyKindParam::Data,
            Body::Sections(_) => wit::BodyKindParam::Sections(&parts.sections),
            Body::Value(_) | Body::Lists(_) => wit::BodyKindParam::Value,
        },
    }
}

/// The body as a handler receives it.
pub fn body_bytes(input: &RunInput) -> Vec<u8> {
    Parts::of(input, &[]).body.into_owned()
}

/// A workflow's signal, which an import returns.
pub(crate) fn owned_message(input: &RunInput) -> wit::MessageResult {
    let parts = Parts::of(input, std::slice::from_ref(&input.event_type));
    let message = to_guest(input, &parts, &[]);
    let own = |text: Option<&str>| text.map(str::to_owned);
    let properties = parts.properties.iter();
    wit::MessageResult {
        message_id: own(message.message_id),
        event_id: message.event_id.to_owned(),
        event_type: message.event_type.to_owned(),
        session_id: own(message.session_id),
        correlation_id: own(message.correlation_id),
        content_type: own(message.content_type),
        subject: own(message.subject),
        reply_to: own(message.reply_to),
        enqueued_at: message.enqueued_at,
        properties: properties
            .map(|(name, value)| wit::PropertyResult { name: (*name).to_owned(), value: value.clone() })
            .collect(),
        body: message.body.to_vec(),
        body_kind: match message.body_kind {
            wit::BodyKindParam::None => wit::BodyKindResult::None,
            wit::BodyKindParam::Data => wit::BodyKindResult::Data,
            wit::BodyKindParam::Sections(lengths) => wit::BodyKindResult::Sections(lengths.to_vec()),
            wit::BodyKindParam::Value => wit::BodyKindResult::Value,
        },
    }
}

/// Why a guest may not set this property (P31).
pub(crate) fn refuse_property(name: &str, value: &Value) -> Option<String> {
    if name.is_empty() || name.len() > 256 || name.chars().any(char::is_control) {
        return Some("a property name must have 1 to 256 bytes and no control characters".into());
    }
    if name == property::MESSAGE_TYPE {
        let control = value.as_str().and_then(MessageType::from_name).filter(|kind| *kind != MessageType::Event);
        return control.map(|kind| format!("property {name} cannot be {}: only the host sends that", kind.name()));
    }
    property::RESERVED.contains(&name).then(|| format!("property {name} is reserved for the host"))
}

pub(crate) fn from_guest(value: wit::PropertyValueResult) -> Result<Value, String> {
    Ok(match value {
        wit::PropertyValueResult::Null => Value::Null,
        wit::PropertyValueResult::Boolean(it) => Value::Bool(it),
        wit::PropertyValueResult::Integer(it) => Value::Long(it),
        wit::PropertyValueResult::Unsigned(it) => Value::Ulong(it),
        wit::PropertyValueResult::Float(it) => Value::Double(it),
        wit::PropertyValueResult::Text(it) => Value::string(it),
        wit::PropertyValueResult::Bytes(it) => Value::Binary(Bytes::from(it)),
        wit::PropertyValueResult::Timestamp(it) => Value::Timestamp(Timestamp(it)),
        wit::PropertyValueResult::Uuid(it) => {
            Value::Uuid(parse_uuid(&it).ok_or_else(|| format!("{it:?} is not a valid UUID"))?)
        }
    })
}

fn parse_uuid(text: &str) -> Option<[u8; 16]> {
    let bytes = text.as_bytes();
    if bytes.len() != 36 || [8, 13, 18, 23].iter().any(|at| bytes[*at] != b'-') {
        return None;
    }
    let digits: Vec<u8> = bytes.iter().filter(|byte| **byte != b'-').copied().collect();
    HEXLOWER_PERMISSIVE.decode(&digits).ok()?.try_into().ok()
}

/// An AMQP value as JSON. What JSON has no word for becomes text: bytes in base64, times in RFC 3339.
fn json(value: &Value) -> serde_json::Value {
    use serde_json::Value as Json;
    match value {
        Value::Null => Json::Null,
        Value::Bool(it) => (*it).into(),
        Value::Byte(it) => (*it).into(),
        Value::Ubyte(it) => (*it).into(),
        Value::Short(it) => (*it).into(),
        Value::Ushort(it) => (*it).into(),
        Value::Int(it) => (*it).into(),
        Value::Uint(it) => (*it).into(),
        Value::Long(it) => (*it).into(),
        Value::Ulong(it) => (*it).into(),
        Value::Float(it) => (*it).into(),
        Value::Double(it) => (*it).into(),
        Value::Char(it) => it.to_string().into(),
        Value::Timestamp(it) => it.to_string().into(),
        Value::Uuid(it) => uuid_text(it).into(),
        Value::Binary(it) | Value::Decimal(it) => BASE64.encode(it).into(),
        Value::Described(it) => json(&it.1),
        Value::String(it) | Value::Symbol(it) => (**it).into(),
        Value::List(items) | Value::Array(items) => items.iter().map(json).collect(),
        Value::Map(entries) => Json::Object(entries.iter().map(|(key, value)| (key_text(key), json(value))).collect()),
    }
}

fn key_text(key: &Value) -> String {
    match json(key) {
        serde_json::Value::String(text) => text,
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use sprag_core::format::Decoded;

    use super::*;

    #[test]
    fn the_type_depends_on_the_claims_and_the_body_stays_raw() {
        let input = RunInput {
            message: Arc::new(Message {
                subject: Some("subject".into()),
                body: Body::Data("raw".into()),
                ..Message::default()
            }),
            decoded: Arc::new(Decoded {
                event_types: vec!["Shop.Order".into(), "Order".into()],
                payload: Some("payload".into()),
                ..Decoded::default()
            }),
            event_type: "Shop.Order".into(),
            ..RunInput::default()
        };
        for (claims, event_type) in [
            ("subject", "subject"),
            ("Order subject", "subject"),
            ("*", "Shop.Order"),
            ("Order *", "Order"),
            ("Order Shop.Order", "Shop.Order"),
        ] {
            let claims: Vec<EventType> = claims.split(' ').map(EventType::from).collect();
            let parts = Parts::of(&input, &claims);
            let message = to_guest(&input, &parts, &[]);
            assert_eq!((message.event_type, message.body), (event_type, &b"raw"[..]), "{claims:?}");
        }
    }

    #[test]
    fn uuids_round_trip_and_nonsense_is_refused() {
        let text = "6ba7b810-9dad-11d1-80b4-00c04fd430c8";
        assert_eq!(uuid_text(&parse_uuid(text).unwrap()), text);
        for wrong in [
            "",
            "6ba7b8109dad11d180b400c04fd430c8",
            "6ba7b810-9dad-11d1-80b4-00c04fd430cx",
            "------------------------------------",
        ] {
            assert_eq!(parse_uuid(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn amqp_values_as_json() {
        let value = Value::Map(vec![
            (
                Value::string("list"),
                Value::List(vec![Value::Int(-1), Value::Ulong(u64::MAX), Value::Double(f64::NAN), Value::Null]),
            ),
            (Value::Int(7), Value::Binary(Bytes::from_static(b"foo"))),
            (Value::Symbol("at".into()), Value::Timestamp(Timestamp(0))),
        ]);
        assert_eq!(
            json(&value).to_string(),
            r#"{"7":"Zm9v","at":"1970-01-01T00:00:00.000Z","list":[-1,18446744073709551615,null,null]}"#
        );
    }

    #[test]
    fn dotnet_decimals_are_text_in_properties_and_bodies() {
        let amount = Value::Decimal(0x0c3c_0000_0000_0000_0000_0000_0000_61f3_u128.to_be_bytes().to_vec().into());
        assert!(matches!(property_value(&amount), wit::PropertyValueResult::Text(text) if text == "250.75"));
        let body = Value::Map(vec![(Value::string("amounts"), Value::Array(vec![amount]))]);
        assert_eq!(json(&simplify(&body)).to_string(), r#"{"amounts":["250.75"]}"#);
    }

    /// P31.
    #[test]
    fn reserved_properties_are_refused() {
        for name in property::RESERVED {
            assert!(refuse_property(name, &Value::string("x")).is_some_and(|text| text.contains(name)), "{name}");
        }
        for kind in MessageType::ALL {
            let refused = refuse_property(property::MESSAGE_TYPE, &Value::string(kind.name())).is_some();
            assert_eq!(refused, kind != MessageType::Event, "{}", kind.name());
        }
        assert!(refuse_property(property::MESSAGE_TYPE, &Value::string("OrderPlaced")).is_none());
        assert!(refuse_property("Color", &Value::string("red")).is_none());
        assert!(refuse_property("", &Value::Null).is_some());
        assert!(refuse_property("a\nb", &Value::Null).is_some());
    }
}

use std::time::Duration;

use lapin::{
    BasicProperties,
    protocol::basic::parse_properties,
    types::{AMQPValue, FieldTable},
};
use sprag_core::{
    format::{FormatConfig, Selector},
    message::{Body, Message, MessageType, Value, property},
    reserved_ids::ReservedIds,
    time::Timestamp,
};
use sprag_engine::Inbound;

use super::{RoutingKey, inbound, outbound};

const PAYLOAD: &str = r#"{"payer":"Ada"}"#;

fn headers(pairs: &[(&str, &str)]) -> BasicProperties {
    let mut table = FieldTable::default();
    for &(name, value) in pairs {
        table.insert(name.into(), AMQPValue::LongString(value.into()));
    }
    BasicProperties::default().with_headers(table)
}

fn receive(properties: &BasicProperties, body: impl AsRef<[u8]>, session_from: Option<&str>) -> Inbound {
    let selector: Option<Selector> = session_from.map(|text| text.parse().unwrap());
    inbound("shop", "eu.paid", properties, body.as_ref().to_vec(), selector.as_ref(), &FormatConfig::default())
}

#[test]
fn a_message_cannot_pass_as_a_webhook() {
    let message = receive(&headers(&[("SpragIngress", "pay")]), PAYLOAD, None).message;
    assert_eq!(ReservedIds::from_iter(["pay:".to_owned()]).foreign_prefix(&message, "pay:1"), Some("pay:"));
}

/// The bytes are the output of pika's `BasicProperties.encode`.
#[test]
fn properties_from_pika_are_read_and_written_back() {
    let wire: &[u8] = b"\xff\xe0\ntext/plain\x04gzip\0\0\0F\x01aA\0\0\0\x0cI\0\0\0\x01S\0\0\0\x02\xc3\xa9\x01bt\x01\
        \x01ll\0\0\x01\0\0\0\0\0\x01nV\x01tT\0\0\0\0^\x0b\xe1\0\x01uF\0\0\0\x07\x01kI\xff\xff\xff\xff\
        \x01xx\0\0\0\x01\xff\x02\x03\x01c\x01r\x041500\x01m\0\0\0\0eS\xf1\0\x01T";
    let (_, properties) = parse_properties(wire).unwrap();
    let message = receive(&properties, b"\xff", None).message;
    for (name, expected) in [
        ("a", Value::List(vec![Value::Int(1), Value::string("é")])),
        ("b", Value::Bool(true)),
        ("l", Value::Long(1 << 40)),
        ("n", Value::Null),
        ("t", Value::Timestamp(Timestamp(1_577_836_800_000))),
        ("u", Value::Map(vec![(Value::string("k"), Value::Int(-1))])),
        ("x", Value::Binary(vec![0xff].into())),
    ] {
        assert_eq!(message.property(name), Some(&expected));
    }
    assert_eq!(message.time_to_live, Some(Duration::from_millis(1500)));
    let written = outbound(&message, &RoutingKey::default()).unwrap();
    assert_eq!((written.routing_key.as_str(), &written.properties, &*written.body), ("T", &properties, &[0xff][..]));

    let (_, decimal) = parse_properties(&b" \0\0\0\0\x08\x01dD\x03\xff\xff\xff\xd6"[..]).unwrap();
    assert_eq!(receive(&decimal, "", None).message.text_property("d"), Some("-0.042"));
}

#[test]
fn a_routing_key_and_the_session_header_come_from_the_message() {
    let mut message =
        Message { session_id: Some("Ada".into()), subject: Some("Shop.Paid".into()), ..Message::default() };
    message.set_property("shard", Value::Long(7));
    let written = outbound(&message, &"eu.{shard}.{session}.{type}".parse().unwrap()).unwrap();
    assert_eq!(written.routing_key.as_str(), "eu.7.Ada.Shop.Paid");
    assert_eq!(receive(&written.properties, "", Some("session-id")).message.session_id, message.session_id);
}

#[test]
fn producers_cannot_send_control_messages_or_timers() {
    let others = [("MessageType", "SkipRequest"), ("SpragHops", "-9"), ("rabbitmq.user_id", "admin")];
    let forged = [&[("SpragTimer", "1:t"), ("InboxMessageId", "m"), ("SpragSignature", "s")][..], &others].concat();
    let message = receive(&headers(&forged), "", None).message;
    assert!(message.message_type() == MessageType::Event && !message.is_timer());
    for (name, value) in forged {
        assert_eq!(message.property(name), None);
        assert_eq!(message.text_property(&format!("rabbitmq.header.{name}")), Some(value));
    }
    let message = receive(&headers(&[("MessageType", "Paid"), ("SpragHops", "3")]), "", None).message;
    assert_eq!(message.producer_message_type(), Some(&Value::string("Paid")));
    assert_eq!(message.text_property(property::HOP_COUNT), Some("3"));
}

#[test]
fn unreadable_messages_keep_their_body_and_get_a_reason() {
    assert_eq!(receive(&headers(&[]), "", Some("rabbitmq.routing_key")).message.session_id, Some("eu.paid".into()));
    let mut deep = FieldTable::default();
    deep.insert("h".into(), (0..17).fold(AMQPValue::Void, |inner, _| AMQPValue::FieldArray(vec![inner].into())));
    for (properties, body, selector, expected) in [
        (headers(&[("key", " ")]), "{}", "key", "`session_from` (key): the value is missing"),
        (headers(&[]), r#"{"id":[]}"#, "$.id", "not a string or number"),
        (headers(&[]), "{oops", "$.id", "JSON"),
        (headers(&[]).with_headers(deep), PAYLOAD, "$.payer", "more than 16 levels"),
    ] {
        let Inbound { message, rejection } = receive(&properties, body, Some(selector));
        assert!(rejection.as_ref().is_some_and(|it| it.description.contains(expected)), "{rejection:?}");
        assert_eq!(message.body, Body::Data(body.into()));
    }
}

#[test]
fn messages_that_would_close_the_channel_are_refused() {
    let with = |name: &str, text: &str| Message {
        properties: [(name.into(), Value::string(text))].into(),
        ..Message::default()
    };
    for (message, template, expected) in [
        (with(&"n".repeat(256), ""), "", "a property name has 256 bytes"),
        (with("key", &"é".repeat(128)), "{key}", "the routing key has 256 bytes"),
        (with("key", "a\0"), "{key}", "NUL"),
        (with("CC", "other"), "", "reserves the header CC"),
        (Message { time_to_live: Some(Duration::MAX), ..Message::default() }, "", "at most 3650 days"),
        (Message::default(), "{session}", "needs a session id"),
    ] {
        let error = outbound(&message, &template.parse().unwrap()).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_request_keeps_its_reply_session_and_a_copy_of_its_properties_does_not() {
    let through_rabbitmq = |message: &Message| {
        let written = outbound(message, &"key".parse().unwrap()).unwrap();
        receive(&written.properties, "", None).message
    };
    let request =
        Message { reply_to: Some("shop".into()), reply_to_session_id: Some("order-1".into()), ..Message::default() };
    let received = through_rabbitmq(&request);
    assert_eq!(received.reply_to_session_id.as_deref(), Some("order-1"));
    let copy = Message { properties: received.properties.clone(), ..Message::default() };
    // Without a reply address, the property is published like any other.
    assert_eq!(through_rabbitmq(&copy).text_property("reply-to-session-id"), Some("order-1"));
    let next_request = Message { reply_to: Some("billing".into()), ..copy };
    assert_eq!(through_rabbitmq(&next_request).reply_to_session_id, None);
}

#[test]
fn a_message_was_first_stored_at_its_timestamp() {
    let exact = headers(&[("timestamp_in_ms", "7250")]);
    for (properties, expected) in [
        (exact.clone(), None),
        (headers(&[]).with_timestamp(7), Some(7_000)),
        (exact.clone().with_timestamp(7), Some(7_250)),
        (exact.with_timestamp(9), Some(9_000)),
    ] {
        assert_eq!(receive(&properties, PAYLOAD, None).message.first_stored_at, expected.map(Timestamp));
    }
}

//! Published messages have what each framework's consumer requires.

use super::*;
use crate::time::Timestamp;

/// SHA-256 of `abc`, the test vector of FIPS 180, with a UUID's version and variant bits.
const DERIVED_GUID: &str = "ba7816bf-8f01-8fea-8141-40de5dae2223";

fn publish(format: PublishFormat, body: &str) -> Result<Message, String> {
    let headers = [
        ("NServiceBus.MessageId", "cause"),
        ("NServiceBus.ConversationId", GUID),
        ("NServiceBus.CorrelationId", "abc"),
    ];
    let cause = message("", &headers, "");
    let context = PublishContext {
        endpoint: &"order desk".into(),
        entity: &"out".into(),
        now: Timestamp(1_767_607_200_123),
        cause: &cause,
        decoded_cause: &auto(&cause),
    };
    let properties = [("EventTypeId", "Shop.Paid"), ("SpragHops", "1"), ("traceparent", TRACE), ("ce-subject", "s")];
    let mut sent =
        Message { message_id: Some("abc".into()), ..with_subject("Shop.Paid", message("", &properties, body)) };
    encode(&mut sent, format, &context).map(|()| sent)
}

#[track_caller]
fn assert_headers(message: &Message, expected: &[(&str, &str)]) {
    for &(name, text) in expected {
        assert_eq!(message.text_property(name), Some(text), "{name}");
    }
}

#[test]
fn every_format_is_read_back_with_its_type_and_exact_payload() {
    for name in PublishFormat::NAMES {
        let sent = publish(name.parse().unwrap(), ORDER).unwrap();
        let decoded = read_as(name.trim_end_matches("-binary").parse().unwrap(), &sent);
        assert!(types(&decoded).contains(&"Shop.Paid"), "{decoded:?}");
        assert_eq!(decoded.payload.map_or(sent.body, Body::Data), Body::Data(ORDER.into()), "{name}");
    }
}

#[test]
fn cloudevents_carry_any_body_and_the_handlers_attributes() {
    for body in ["", "not JSON", r#"1,"type":"Other""#] {
        let decoded = read_as(Format::CloudEvents, &publish(PublishFormat::CloudEvents, body).unwrap());
        assert_eq!((payload(&decoded), &decoded.attributes["subject"]), (body, &Value::string("s")));
        assert_eq!(decoded.attributes["source"], Value::string("/sprag/order%20desk"));
    }
}

#[test]
fn nimbus_gets_routing_headers_a_session_and_a_correlation_id() {
    let sent = publish(PublishFormat::NimBus, ORDER).unwrap();
    assert_headers(&sent, &[("To", "Shop.Paid"), ("MessageType", "EventRequest"), ("OriginatingFrom", "order desk")]);
    assert_eq!((sent.property("From"), sent.correlation_id.as_deref()), (None, Some("abc")));
    assert!(sent.session_id.is_some());
    assert!(publish(PublishFormat::NimBus, "<xml/>").unwrap_err().contains("not valid JSON"));
}

#[test]
fn dotnet_frameworks_get_guids_and_continue_the_conversation() {
    let sent = publish(PublishFormat::BareWire, ORDER).unwrap();
    assert_headers(&sent, &[("BW-MessageType", "Paid"), ("message-id", DERIVED_GUID), ("conversation-id", GUID)]);
    assert_eq!(sent.message_id, Some(DERIVED_GUID.into()));

    let headers = [
        ("NServiceBus.MessageId", DERIVED_GUID),
        ("NServiceBus.ConversationId", GUID),
        ("NServiceBus.RelatedTo", "cause"),
        ("NServiceBus.ContentType", "application/json"),
        ("NServiceBus.TimeSent", "2026-01-05 10:00:00:123000 Z"),
    ];
    assert_headers(&publish(PublishFormat::NServiceBus, ORDER).unwrap(), &headers);

    let properties = auto(&publish(PublishFormat::MassTransit, ORDER).unwrap()).attributes;
    let members = [
        ("messageId", DERIVED_GUID),
        ("correlationId", DERIVED_GUID),
        ("conversationId", GUID),
        ("messageType", r#"["urn:message:Shop:Paid"]"#),
        ("headers.MT-Activity-Id", TRACE),
    ];
    assert!(!properties.contains_key("headers.EventTypeId"));
    assert_headers(&Message { properties, ..Message::default() }, &members);
}

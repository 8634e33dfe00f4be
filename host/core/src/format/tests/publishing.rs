//! Published messages have what each framework's consumer requires.

use super::*;
use crate::time::Timestamp;

/// SHA-256 of `abc`, the test vector of FIPS 180, with a UUID's version and variant bits.
const DERIVED_GUID: &str = "ba7816bf-8f01-8fea-8141-40de5dae2223";

pub(super) fn publish(format: PublishFormat, body: &str) -> Result<Message, String> {
    publish_with(format, "Shop.Paid", &[], body)
}

fn publish_with(
    format: PublishFormat,
    event_type: &str,
    more: &[(&str, Value)],
    body: &str,
) -> Result<Message, String> {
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
    let properties = [("EventTypeId", event_type), ("SpragHops", "1"), ("traceparent", TRACE), ("ce-subject", "s")];
    let mut sent =
        Message { message_id: Some("abc".into()), ..with_subject(event_type, message("", &properties, body)) };
    sent.properties.extend(more.iter().map(|(name, value)| ((*name).into(), value.clone())));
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

/// The specification's "Naming Conventions" and "Type System", and what the .NET SDK's AMQP binding accepts.
#[test]
fn cloudevents_have_valid_attributes() {
    for format in [PublishFormat::CloudEvents, PublishFormat::CloudEventsBinary] {
        let error = publish_with(format, "T", &[("cloudEvents:tenant_id", Value::string("a"))], ORDER).unwrap_err();
        assert!(error.contains(r#""tenant_id" is not a valid attribute name"#), "{error}");
    }
    let extensions = [
        ("cloudEvents:count", Value::Long(7)),
        ("cloudEvents:flag", Value::Bool(true)),
        ("cloudEvents:big", Value::Long(1 << 31)),
        ("cloudEvents:ratio", Value::Double(0.5)),
    ];
    let binary = publish_with(PublishFormat::CloudEventsBinary, "T", &extensions, "not JSON").unwrap();
    assert_headers(&binary, &[("cloudEvents:count", "7"), ("cloudEvents:flag", "true"), ("cloudEvents:ratio", "0.5")]);
    assert_eq!(binary.content_type.as_deref(), Some("application/octet-stream"));
    let structured = auto(&publish_with(PublishFormat::CloudEvents, "T", &extensions, ORDER).unwrap()).attributes;
    let expected = [Value::Long(7), Value::Bool(true), Value::string("2147483648"), Value::string("0.5")];
    assert_eq!(["count", "flag", "big", "ratio"].map(|name| structured[name].clone()), expected);
}

#[test]
fn a_list_of_base_types_is_published_under_its_first_type() {
    use PublishFormat::{BareWire, MassTransit, NServiceBus, Wolverine};
    for format in [BareWire, MassTransit, NServiceBus, Wolverine] {
        let sent = publish_with(format, "Shop.Paid; Shop.IEvent", &[], ORDER).unwrap();
        assert_eq!((sent.event_type().as_str(), sent.subject.as_deref()), ("Shop.Paid", Some("Shop.Paid")));
        assert_eq!(types(&auto(&sent)).contains(&"Shop.IEvent"), [MassTransit, NServiceBus].contains(&format));
        assert!(publish_with(format, "Shop.Paid;", &[], ORDER).unwrap_err().contains("an empty entry"));
    }
}

/// MassTransit's `MessageTypeCache` rejects a class without a namespace.
#[test]
fn masstransit_refuses_a_type_without_a_namespace() {
    for name in ["Paid", "Order+Paid", "Changed[[Shop.Order]]", "Paid, Shop.Contracts", "Shop.Paid;IEvent"] {
        let error = check_published_type(name, PublishFormat::MassTransit).unwrap_err();
        assert!(error.contains("has no namespace") && error.contains("use the full .NET name"), "{error}");
        assert!(publish_with(PublishFormat::MassTransit, name, &[], ORDER).unwrap_err().ends_with(&error));
        assert_eq!(check_published_type(name, PublishFormat::BareWire), Ok(()));
    }
    for name in ["Shop.Paid", "Shop:Paid", "Shop.Order+Paid", "urn:message:paid", "Shop.Paid; Shop.IEvent"] {
        assert_eq!(check_published_type(name, PublishFormat::MassTransit), Ok(()), "{name}");
    }
}

/// The names follow Wolverine's `FullTypeNaming`.
#[test]
fn a_nested_class_gets_wolverines_name_and_is_read_back_under_both() {
    for (full_name, expected) in [
        ("Depot.Events.Yard+Gate", "Yard_Depot.Events.Yard+Gate"),
        ("Depot.Yard+Gate+Opened", "Gate_Depot.Yard+Gate+Opened"),
        ("My_Depot.North_Yard+Gate", "North_Yard_My_Depot.North_Yard+Gate"),
        ("Yard+Gate", "Yard_Yard+Gate"),
        ("Depot.Gate", "Depot.Gate"),
    ] {
        for name in [full_name, expected] {
            let sent = publish_with(PublishFormat::Wolverine, name, &[], ORDER).unwrap();
            assert_eq!((sent.event_type().as_str(), sent.subject.as_deref()), (expected, Some(expected)));
            assert_headers(&sent, &[("message-type", expected)]);
            let decoded = auto(&sent);
            assert!(types(&decoded).contains(&full_name) && types(&decoded).contains(&expected), "{decoded:?}");
        }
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

/// The tests of the RabbitMQ mapping compare the other headers with those that the frameworks' consumers accepted.
#[test]
fn dotnet_frameworks_get_derived_guids_and_continue_each_others_conversation() {
    for format in [PublishFormat::BareWire, PublishFormat::Wolverine] {
        let sent = publish(format, ORDER).unwrap();
        assert_headers(&sent, &[("conversation-id", GUID)]);
        assert_eq!(sent.message_id, Some(DERIVED_GUID.into()));
    }
    let headers = [("NServiceBus.RelatedTo", "cause"), ("NServiceBus.TimeSent", "2026-01-05 10:00:00:123000 Z")];
    assert_headers(&publish(PublishFormat::NServiceBus, ORDER).unwrap(), &headers);

    let properties = auto(&publish(PublishFormat::MassTransit, ORDER).unwrap()).attributes;
    let members = [("messageId", DERIVED_GUID), ("correlationId", DERIVED_GUID), ("conversationId", GUID)];
    assert_headers(&Message { properties, ..Message::default() }, &members);
}

//! Each producer's messages, written according to its source or specification.

use super::*;
use crate::{message::uuid_of, time::Timestamp};

#[test]
fn structured_cloudevents_in_any_encoding_and_with_any_content_type() {
    let event = cloud_event(&format!(r#""traceid":"{TRACE}","correlationid":"c","n":5,"unset":null,"data":{ORDER}"#));
    let marked = format!("\u{feff}{event}");
    let bodies: [Vec<u8>; 6] = [
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        format!("\r\n[{event}]").into(),
        event.replace("specversion", "SpecVersion").replace("\"type", "\"Type").into(),
        marked.into(),
        event.into(),
    ];
    for body in &bodies {
        for content_type in ["Application/CloudEvents+JSON; charset=utf-8", "application/json", ""] {
            let decoded = read_as(Format::CloudEvents, &message(content_type, &[], body));
            assert_eq!((types(&decoded), payload(&decoded)), (vec!["com.example.placed"], ORDER));
            assert_eq!(ids(&decoded), [Some("ce-31"), Some("ce:/shop/eu#ce-31")]);
            assert_eq!((&decoded.attributes["n"], decoded.attributes.get("unset")), (&Value::Long(5), None));
            assert_eq!(decoded.correlation_id.as_deref(), Some("c"));
            assert_eq!(decoded.trace.unwrap().traceparent, TRACE);
        }
    }
}

#[test]
fn cloudevents_data_follows_its_content_type() {
    for (members, expected, content_type) in [
        (r#""data":"a \"b\"""#, r#""a \"b\"""#, "application/json"),
        (r#""datacontenttype":"a/b+json; v=1","data":"{}""#, r#""{}""#, "a/b+json; v=1"),
        (r#""datacontenttype":"text/xml","data":"<a b=\"c\"/>""#, r#"<a b="c"/>"#, "text/xml"),
        (r#""data":null,"data_base64":"Zm8=""#, "fo", "application/octet-stream"),
        (r#""datacontenttype":"application/json","data_base64":"e30""#, "{}", "application/json"),
        (r#""datacontentencoding":"base64","data":"Zm8=""#, "fo", "application/octet-stream"),
        (r#""data":null"#, "null", "application/json"),
        (r#""subject":"no data""#, "", "application/json"),
    ] {
        let decoded = read_as(Format::CloudEvents, &message("", &[], cloud_event(members)));
        assert_eq!((payload(&decoded), decoded.payload_content_type.as_deref()), (expected, Some(content_type)));
    }
}

fn binary_event(prefix: &str, source: &str, id: &str) -> Message {
    let mut event = message("application/json", &[], ORDER);
    for (name, text) in [("specversion", "1.0"), ("type", "com.example.placed"), ("source", source), ("id", id)] {
        event.set_property(&format!("{prefix}{name}"), Value::string(text));
    }
    event
}

#[test]
fn binary_cloudevents_with_any_prefix() {
    for prefix in ["cloudEvents:", "cloudEvents_", "cloudevents_", "ce-", "Ce-", "ce_"] {
        let decoded = read_as(Format::CloudEvents, &with_subject("orders", binary_event(prefix, "/shop/eu", "ce-31")));
        assert_eq!((types(&decoded), &decoded.payload), (vec!["com.example.placed", "orders"], &None));
        assert_eq!(ids(&decoded), [Some("ce-31"), Some("ce:/shop/eu#ce-31")]);
    }
}

#[test]
fn different_cloudevents_never_share_an_identity() {
    let long = "x".repeat(600);
    let pairs =
        [("a", "1"), ("b", "1"), ("a#b", "c"), ("a", "b#c"), ("a%23b", "c"), ("a", "1\n"), (&long, "1"), (&long, "2")];
    let identities = pairs.map(|(source, id)| auto(&binary_event("ce-", source, id)).deduplication_id.unwrap());
    assert_eq!(std::collections::BTreeSet::from(identities).len(), pairs.len());
    assert_eq!(ids(&auto(&binary_event("ce-", "", "1"))), [None, None]);
}

#[test]
fn nimbus_after_its_forwarding_rule() {
    let body = serde_json::json!({ "EventContent": { "EventTypeId": "OrderPlaced", "EventJson": ORDER }, "ErrorContent": null });
    let forwarded = |mut event: Message| {
        let headers = [("To", "billing"), ("OriginatingFrom", "shop"), ("MessageType", "EventRequest")];
        event.properties.extend(message("", &headers, "").properties);
        event.set_property("EventId", Value::Uuid(uuid_of(GUID).unwrap()));
        Message { message_id: Some("OrderPlaced-00c0ffee00c0ffee".into()), ..event }
    };
    let decoded = read_as(Format::NimBus, &forwarded(message("", &[], body.to_string())));
    assert_eq!((types(&decoded), ids(&decoded), payload(&decoded)), (vec!["OrderPlaced"], [Some(GUID), None], ORDER));

    let decoded = decode(&forwarded(binary_event("ce-", "shop", "1")), &pinned(Format::NimBus));
    assert_eq!((types(&decoded), ids(&decoded)), (vec!["com.example.placed", "placed"], [Some(GUID), None]));
}

/// On Service Bus, these are headers. The tests of the RabbitMQ mapping read captured messages.
#[test]
fn barewire_headers() {
    let headers = [("BW-MessageType", "OrderPlaced"), ("message-id", GUID), ("correlation-id", "c")];
    let decoded = read_as(Format::BareWire, &message("application/json", &headers, ORDER));
    assert_eq!((types(&decoded), ids(&decoded)), (vec!["OrderPlaced"], [Some(GUID); 2]));
    assert_eq!(decoded.correlation_id.as_deref(), Some("c"));
    let body = format!(r#"{{"messageId":"new","messageType":["urn:message:Shop:OrderPlaced"],"message":{ORDER}}}"#);
    let decoded = read_as(Format::BareWire, &message(masstransit::CONTENT_TYPE, &headers, body));
    assert_eq!((types(&decoded)[0], ids(&decoded), payload(&decoded)), ("OrderPlaced", [Some(GUID); 2], ORDER));
}

#[test]
fn masstransit_envelope_and_raw_json() {
    let (order, base) = ("urn:message:Shop:OrderPlaced", "urn:message:Shop:IEvent");
    let expected =
        [order, "Shop.OrderPlaced", "Shop:OrderPlaced", base, "Shop.IEvent", "Shop:IEvent", "OrderPlaced", "IEvent"];
    let body = format!(
        r#"{{"messageId":"{GUID}","messageType":["{order}","{base}"],"message":{ORDER},
        "headers":{{"MT-Activity-Id":"{TRACE}","tenant":"eu"}}}}"#
    );
    let urns = format!("{order};{base}");
    let raw = message(
        "application/json",
        &[("MT-MessageType", &urns), ("MessageId", GUID), ("MT-Activity-Id", TRACE)],
        ORDER,
    );
    for sent in [message("application/vnd.masstransit+json", &[], &body), message("", &[], &body), raw] {
        let decoded = read_as(Format::MassTransit, &sent);
        assert_eq!((types(&decoded), ids(&decoded)), (expected.to_vec(), [Some(GUID), Some(COMPACT_GUID)]));
        assert_eq!(decoded.trace.unwrap().traceparent, TRACE);
        assert_eq!(ids(&auto(&Message { message_id: Some(COMPACT_GUID.into()), ..sent })), [None, None]);
    }
    let decoded = auto(&message("", &[], body));
    assert_eq!((payload(&decoded), &decoded.attributes["headers.tenant"]), (ORDER, &Value::string("eu")));
    let fault = auto(&message("", &[("MT-MessageType", "urn:message:MassTransit:Fault[[Shop:OrderPlaced]]")], ORDER));
    assert!(types(&fault).iter().all(|name| name.contains("Fault")), "{fault:?}");
}

#[test]
fn nservicebus_with_base_nested_and_generic_types() {
    let read = |names: &str| {
        let headers = [("NServiceBus.EnclosedMessageTypes", names), ("NServiceBus.MessageId", GUID)];
        read_as(Format::NServiceBus, &Message { message_id: Some("dispatch".into()), ..message("", &headers, ORDER) })
    };
    let full = "Shop.OrderPlaced, Shop, Version=1.0.0.0, Culture=neutral, PublicKeyToken=null";
    let decoded = read(&format!("{full};Shop.V1+IEvent;"));
    assert_eq!(
        types(&decoded),
        ["Shop.OrderPlaced", full, "Shop.OrderPlaced, Shop", "Shop.V1+IEvent", "OrderPlaced", "IEvent"]
    );
    assert_eq!(ids(&decoded), [Some(GUID); 2]);
    let generic = "A.Pair`2[[A.List`1[[A.B, A, Version=1.0]], A],[System.Int32[,], mscorlib]], A, Version=1.0";
    let stripped = "A.Pair`2[[A.List`1[[A.B]]],[System.Int32[,]]]";
    assert_eq!(types(&read(generic)), [stripped, generic, &format!("{stripped}, A")]);
}

#[test]
fn rebus_and_wolverine() {
    let rebus = message("", &[("rbs2-msg-type", "Shop.OrderPlaced, Shop"), ("rbs2-msg-id", GUID)], ORDER);
    let decoded = read_as(Format::Rebus, &with_subject(&format!("OrderPlaced/{GUID}"), rebus));
    assert_eq!(types(&decoded), ["Shop.OrderPlaced", "Shop.OrderPlaced, Shop", "OrderPlaced"]);
    assert_eq!(ids(&decoded), [Some(GUID); 2]);
    let unset_id = message("", &[("rbs2-msg-id", "00000000-0000-0000-0000-000000000000")], ORDER);
    assert_eq!(ids(&auto(&unset_id)), [None, None]);

    let wolverine = message("", &[("wolverine-protocol-version", "1.0"), ("parent-id", TRACE), ("id", "7")], ORDER);
    let decoded = read_as(Format::Wolverine, &with_subject("Shop.OrderPlaced", wolverine));
    assert_eq!((types(&decoded), ids(&decoded)), (vec!["Shop.OrderPlaced", "OrderPlaced"], [None, None]));
    assert_eq!(decoded.trace.unwrap().traceparent, TRACE);
}

#[test]
fn a_wolverine_message_whose_class_holds_a_cloudevent_is_not_unwrapped() {
    let sent = message("application/json", &[("wolverine-protocol-version", "1.0")], cloud_event(r#""data":1"#));
    assert_eq!(read_as(Format::Wolverine, &with_subject("Shop.Archived", sent.clone())).payload, None);
    assert_eq!(payload(&read_as(Format::Wolverine, &with_subject("com.example.placed", sent))), "1");
}

#[test]
fn event_grid_alone_or_in_an_array_of_one() {
    let event = format!(
        r#"{{"topic":"/t","subject":"s","eventType":"Placed","eventTime":"2026-01-05","id":"1","data":{ORDER},"dataVersion":""}}"#
    );
    for body in [&event, &format!("[{event}]"), &event.replace("\"event", "\"Event")] {
        let decoded = read_as(Format::EventGrid, &message("", &[], body));
        assert_eq!((types(&decoded), payload(&decoded)), (vec!["Placed"], ORDER));
        assert_eq!(ids(&decoded), [Some("1"), Some("eg:/t#Placed#s#1")]);
    }
    assert!(auto(&message("", &[], format!("[{event},{event}]"))).malformed.unwrap().contains("a batch of 2"));
}

#[test]
fn jms_text_alone_or_around_an_envelope() {
    let text = |text: &str| Message { body: Body::Value(Value::string(text)), ..Message::default() };
    let decoded = read_as(Format::Jms, &with_subject("OrderPlaced", text(ORDER)));
    assert_eq!((types(&decoded), ids(&decoded), payload(&decoded)), (vec!["OrderPlaced"], [None, None], ORDER));
    assert_eq!(payload(&read_as(Format::CloudEvents, &text(&cloud_event(r#""data":[1]"#)))), "[1]");
}

/// The records are the output of .NET 8's `DataContractSerializer` for each content.
#[test]
fn datacontract_strings_and_byte_arrays_of_every_length() {
    let namespace = "http://schemas.microsoft.com/2003/10/Serialization/";
    let record = |head: &[u8], unit: &[u8], count, tail: &[u8]| [head, &unit.repeat(count), tail].concat();
    for (element, records, expected) in [
        ("\x06string", vec![0x01], String::new()),
        ("\x06string", vec![0x83], "1".into()),
        ("\x06string", record(b"\x99\x64", b"x", 100, b""), "x".repeat(100)),
        ("\x06string", record(b"\x9a\x2c\x01", b"x", 300, b"\x01"), "x".repeat(300)),
        ("\x06string", record(b"\x9c\x70\x11\x01\0", b"x", 70_000, b"\x01"), "x".repeat(70_000)),
        ("\x06string", b"\xb7\x08\xe8\x6c\x87\x65\x3d\xd8\x00\xde".to_vec(), "注文😀".into()),
        ("\x06string", record(b"\xb9\x90\x01", b"\xe8\x6c", 200, b""), "注".repeat(200)),
        ("\x06string", record(b"\xba\x80\x38\x01\0", b"\xe8\x6c", 40_000, b"\x01"), "注".repeat(40_000)),
        ("\x0cbase64Binary", b"\x9e\x03\x01\x02\x03\x9f\x01\x04".to_vec(), "\x01\x02\x03\x04".into()),
        ("\x0cbase64Binary", record(b"\xa0\x2c\x01", b"\0", 300, b"\x9f\x01\0"), "\0".repeat(301)),
    ] {
        let body = [format!("@{element}\x083{namespace}").into_bytes(), records].concat();
        assert_eq!(payload(&read_as(Format::DataContract, &message("", &[], &body))), expected);
        assert!(auto(&message("", &[], &body[..body.len() - 1])).malformed.unwrap().contains("truncated"));
    }
    let xml = format!("<string xmlns=\"{namespace}\">{{\"a\":\"&lt;&amp;&gt;\"}}&#xD;\n</string>");
    assert_eq!(payload(&read_as(Format::DataContract, &message("", &[], xml))), "{\"a\":\"<&>\"}\r\n");
}

/// The durations are the output of .NET 8's `TimeSpan.ToString()`.
#[test]
fn dotnet_described_values() {
    let read = |name: &str, value| {
        dotnet_value(&Value::Described(Box::new((Value::Symbol(format!("com.microsoft:{name}").into()), value))))
    };
    let time = read("datetime-offset", Value::Long(639_032_040_000_000_000));
    assert_eq!(time, Some(Value::Timestamp(Timestamp(1_767_607_200_000))));
    assert_eq!(read("uri", Value::string("https://example.com/a")), Some(Value::string("https://example.com/a")));
    for (ticks, text) in
        [(300_000_000, "00:00:30"), (-937_840_050_000, "-1.02:03:04.0050000"), (i64::MIN, "-10675199.02:48:05.4775808")]
    {
        assert_eq!(read("timespan", Value::Long(ticks)), Some(Value::string(text)));
    }
    assert_eq!(read("other", Value::Long(1)), None);
}

//! Messages that are not envelopes, malformed envelopes, and the selectors.

use super::*;

#[test]
fn business_messages_that_resemble_envelopes_stay_plain() {
    let headers =
        [("To", "a"), ("OriginatingFrom", "b"), ("message-id", "1"), ("message-type", "T"), ("ce-mark", "yes")];
    for body in [
        ORDER,
        "",
        r#"{"id":"1","source":"web","type":"card","data":{}}"#,
        r#"{"id":"1","source":"web","type":"sbom","specVersion":"1.4"}"#,
        r#"{"id":"1","subject":"s","topic":"t","eventType":"Click","eventTime":"2026-01-05","data":{}}"#,
        r#"{"messageType":["sms"],"message":"see urn:message:Shop:A"}"#,
        r#"{"auditId":1,"EventContent":{"EventJson":"{}"}}"#,
        r#"{"specversion":"1.0","#,
        &format!(r#"{{"archived":{}}}"#, cloud_event(r#""data":1"#)),
    ] {
        let sent = message("application/json", &headers, body);
        assert_eq!(auto(&sent), Decoded::default(), "{body}");
        assert_eq!(auto(&with_subject("A.B", sent)), Decoded { event_types: vec!["A.B".into()], ..Decoded::default() });
    }
    let event = cloud_event(r#""data":1"#);
    read_as(Format::Plain, &message("", &[("EventTypeId", "Archive")], format!("[{event},{event}]")));
    assert_eq!(types(&read_as(Format::Plain, &message("", &[("ce-type", "T")], ORDER))), ["T"]);
    assert_eq!(decode(&message(cloudevents::CONTENT_TYPE, &[], event), &pinned(Format::Plain)), Decoded::default());
}

#[test]
fn headers_copied_by_a_handler_neither_route_nor_deduplicate() {
    let mut sent = message("", &[("BW-MessageType", "Order"), ("message-id", GUID), ("EventTypeId", "Line")], ORDER);
    sent.set_property(property::HOP_COUNT, Value::Long(1));
    let decoded = auto(&with_subject("Line", sent));
    assert_eq!((types(&decoded), ids(&decoded)), (vec!["Line"], [None, None]));
}

/// On Service Bus and the built-in brokers, these frameworks leave the subject empty, or put something else into it.
#[test]
fn properties_that_another_application_copied_decide_neither_type_nor_id() {
    for mark in [property::HOP_COUNT, property::SCHEDULE, property::INGRESS] {
        for (subject, type_header, id_header) in [
            ("", ("MT-MessageType", "urn:message:Shop:Issued"), "MessageId"),
            ("", ("BW-MessageType", "Issued"), "message-id"),
            ("", ("NServiceBus.EnclosedMessageTypes", "Shop.Issued, Shop"), "NServiceBus.MessageId"),
            ("Issued/own", ("rbs2-msg-type", "Shop.Issued, Shop"), "rbs2-msg-id"),
        ] {
            let headers = [type_header, (id_header, "own"), ("EventTypeId", "Requested"), (mark, "1")];
            let copy = with_subject(subject, message("", &headers, ORDER));
            let decoded = auto(&copy);
            assert!(types(&decoded).contains(&"Issued") && !types(&decoded).contains(&"Requested"), "{decoded:?}");
            assert_eq!((copy.event_type().as_str(), ids(&decoded)), (subject, [Some("own"); 2]), "{mark}");
        }
    }
}

#[test]
fn a_copy_without_a_type_of_its_own_has_none() {
    let copy = message("", &[("EventTypeId", "Requested"), (property::HOP_COUNT, "1")], ORDER);
    assert_eq!(auto(&copy), Decoded::default());
    assert!(missing_type_reason(&copy).contains("`EventTypeId` was copied"));
    let declared = FormatConfig { type_from: "EventTypeId".parse().ok(), ..FormatConfig::default() };
    assert_eq!(types(&decode(&copy, &declared)), ["Requested"]);
}

#[test]
fn a_handler_that_copies_a_request_does_not_pass_on_its_reply_address() {
    let headers = [("MT-MessageType", "urn:message:A:B"), ("MT-Response-Address", "sb://shop/eu/bus?autodelete=300")];
    let mut request = message("", &headers, ORDER);
    assert_eq!(&*auto(&request).reply_to.unwrap().queue, "eu/bus");
    request.set_property(property::HOP_COUNT, Value::Long(1));
    request.set_property(property::EVENT_TYPE_ID, Value::string("Next"));
    assert_eq!(auto(&with_subject("Next", request)).reply_to, None);
}

#[test]
fn a_malformed_envelope_has_a_reason() {
    let structured = |body: String| message(cloudevents::CONTENT_TYPE, &[], body);
    let nested =
        |depth| structured(cloud_event(&format!(r#""data":{}"\"[["{}"#, "[".repeat(depth), "]".repeat(depth))));
    let members: String = (0..json::MAX_MEMBERS).map(|index| format!(r#""m{index}":1,"#)).collect();
    read_as(Format::CloudEvents, &nested(json::MAX_DEPTH - 1));
    for (sent, expected) in [
        (nested(json::MAX_DEPTH), "deeper than 128"),
        (structured(" ".repeat(json::MAX_BYTES + 1)), "limit of 16 MiB"),
        (structured(cloud_event(&(members + r#""data":1"#))), "more than 1024 members"),
        (structured(cloud_event(r#""data":"#)), "line 1 column"),
        (structured(cloud_event(r#""id":null"#)), "`id` is missing"),
        (structured(cloud_event(r#""specversion":"2.0""#)), "`specversion` must be"),
        (structured(cloud_event(r#""type":"a\nb""#)), "control characters"),
        (structured(cloud_event(r#""data_base64":"*""#)), "not valid base64"),
        (structured(cloud_event(r#""data":1,"data_base64":"""#)), "both"),
        (message("application/cloudevents+avro", &[], "\0"), "only the JSON"),
        (message("application/vnd.masstransit+bson", &[], "\0"), "only the JSON"),
        (message(masstransit::CONTENT_TYPE, &[], ORDER), "`messageType` is missing"),
        (
            message("", &[("To", "a"), ("OriginatingFrom", "b"), ("EventTypeId", "T")], r#"{"EventContent":1}"#),
            "not an object",
        ),
    ] {
        let reason = auto(&sent).malformed.expect(expected);
        assert!(reason.contains(expected), "{reason}");
    }
    assert!(decode(&message("", &[], ORDER), &pinned(Format::EventGrid)).malformed.is_some());
}

#[test]
fn selectors_override_the_format_where_they_find_a_value() {
    let data = r#""data":{"kind":"K","a.b":[{"n":12345678901234567890123}]}"#;
    let sent =
        with_subject("S", message("", &[("x-name", "X"), ("MessageType", "M"), ("$type", "D")], cloud_event(data)));
    let select = |text: &str| {
        let selector: Option<Selector> = Some(text.parse().unwrap());
        decode_with_copies(
            &sent,
            &FormatConfig { type_from: selector.clone(), id_from: selector, ..FormatConfig::default() },
        )
    };
    for (selector, expected) in [
        ("x-name", "X"),
        ("MessageType", "M"),
        ("$type", "D"),
        ("sys.Label", "S"),
        ("source", "/shop/eu"),
        ("$.data.kind", "K"),
        ("$.Kind", "K"),
        ("$['a.b'][0].n", "12345678901234567890123"),
    ] {
        let decoded = select(selector);
        assert_eq!((types(&decoded), ids(&decoded)), (vec![expected], [Some(expected); 2]), "{selector}");
    }
    for selector in ["absent", "$.data", "$.data.kind[3]"] {
        assert_eq!(select(selector), auto(&sent), "{selector}");
    }
    let transport_id = FormatConfig { id_from: "sys.MessageId".parse().ok(), ..FormatConfig::default() };
    assert_eq!(ids(&decode(&sent, &transport_id)), [None, None]);
    for invalid in ["", "$", "$.", "$..a", "$.*", "$[*]", "$['a", "$[0]é", "sys.Other"] {
        assert!(invalid.parse::<Selector>().is_err(), "{invalid}");
    }
}

#[test]
fn the_reason_for_a_missing_type_lists_names_without_values() {
    let reason = missing_type_reason(&message("", &[("x-\nname", "secret")], ORDER));
    assert!(reason.contains("`type_from`"), "{reason}");
    assert!(reason.ends_with(r#"Properties: "x-\nname". JSON members: "orderId", "total""#), "{reason}");
}

#[test]
fn a_scheduled_message_ignores_the_endpoints_format_and_selectors() {
    let mut message = Message { body: crate::message::Body::Data(r#"{"id": "eu"}"#.into()), ..Message::default() };
    message.set_property(property::EVENT_TYPE_ID, Value::string("DayEnded"));
    message.set_property(property::SCHEDULE, Value::string("nightly"));
    for format in [None, Some(Format::CloudEvents)] {
        let config = FormatConfig { format, id_from: "$.id".parse().ok(), ..FormatConfig::default() };
        assert_eq!(decode(&message, &config), Decoded { event_types: vec!["DayEnded".into()], ..Decoded::default() });
    }
}

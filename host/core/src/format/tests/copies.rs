//! Headers that another application has copied decide neither the type nor the id.

use super::{publishing::publish, *};

const MASSTRANSIT: [(&str, &str); 2] = [("MT-MessageType", "urn:message:Shop:Issued"), ("MessageId", "own")];
const BAREWIRE: [(&str, &str); 2] = [("BW-MessageType", "Issued"), ("message-id", "own")];

/// A new message with the headers of `received`, of which `own_headers` replace some.
fn copy(received: &Message, own_headers: &[(&str, &str)]) -> Message {
    let mut copy = Message { message_id: Some("transport".into()), ..message("application/json", own_headers, ORDER) };
    for (name, value) in &received.properties {
        copy.properties.entry(name.clone()).or_insert_with(|| value.clone());
    }
    copy
}

#[track_caller]
fn assert_issued(copy: &Message, id: Option<&str>) {
    let retry = Message { message_id: Some("retry".into()), ..copy.clone() };
    for message in [copy, &retry] {
        let decoded = decode(message, &FormatConfig::default());
        let is_issued = |name: &str| name.ends_with("Issued");
        assert!(!types(&decoded).is_empty() && types(&decoded).into_iter().all(is_issued), "{message:?}: {decoded:?}");
        assert_eq!(ids(&decoded)[0], id, "{message:?}");
        assert_eq!(ids(&decoded)[1].is_some_and(|it| it.ends_with("own")), id.is_some(), "{message:?}");
        assert_eq!(message.event_type().as_str(), message.subject.as_deref().unwrap_or_default(), "{message:?}");
    }
}

#[test]
fn a_copy_of_any_publish_format_has_its_own_type_and_id() {
    for name in PublishFormat::NAMES {
        let mut published = publish(name.parse().unwrap(), ORDER).unwrap();
        // With these, NimBus's inbox rule applies, and the transport's id counts.
        let id = (!nimbus::has_headers(&published)).then_some("own");
        assert_issued(&copy(&published, &BAREWIRE), id);
        // On RabbitMQ, BareWire's type and id are the message's fields.
        assert_issued(&with_subject("Issued", copy(&published, &[])), None);
        published.properties.retain(|name, _| !name.starts_with("MT-"));
        assert_issued(&copy(&published, &MASSTRANSIT), id);
    }
}

#[test]
fn a_copy_without_another_type_keeps_the_frameworks_type_but_not_its_id() {
    for format in [PublishFormat::BareWire, PublishFormat::NServiceBus, PublishFormat::CloudEventsBinary] {
        let decoded = auto(&copy(&publish(format, ORDER).unwrap(), &[]));
        assert!(types(&decoded)[0].ends_with("Paid"), "{decoded:?}");
        assert_eq!(ids(&decoded), [None, None]);
    }
}

#[test]
fn a_producers_type_overrides_a_declaration_only_if_the_subject_repeats_it() {
    let plain = message("", &[("EventTypeId", "Requested")], ORDER);
    let framework = copy(&plain, &[("BW-MessageType", "Requested"), ("message-id", "cause")]);
    assert_eq!(ids(&auto(&framework)), [Some("cause"); 2]);
    assert_issued(&copy(&framework, &MASSTRANSIT), Some("own"));

    let mut copied = copy(&plain, &MASSTRANSIT);
    assert_issued(&copied, Some("own"));
    let selected = FormatConfig { type_from: "EventTypeId".parse().ok(), ..FormatConfig::default() };
    for config in [selected, pinned(Format::Plain)] {
        assert_eq!(types(&decode(&copied, &config)), ["Requested"]);
    }
    copied.set_event_type("Requested");
    assert_eq!(copied.event_type().as_str(), "Requested");
    assert!(types(&decode(&copied, &FormatConfig::default())).contains(&"Requested"));
}

#[test]
fn a_type_beside_an_undeclared_envelope_or_in_a_nimbus_event_needs_no_subject() {
    let event = cloud_event(r#""data":1"#);
    for sent in [
        message("application/json", &[("EventTypeId", "Order")], &event),
        message(cloudevents::CONTENT_TYPE, &[("EventTypeId", "Order"), ("To", "billing")], &event),
    ] {
        assert_eq!(types(&decode(&sent, &FormatConfig::default()))[..2], ["Order", "com.example.placed"]);
    }
}

#[test]
fn an_envelope_with_the_headers_of_a_schedule_or_webhook_is_unwrapped() {
    let envelope = format!(r#"{{"messageId":"own","messageType":["urn:message:Shop:Issued"],"message":{ORDER}}}"#);
    let event = cloud_event(&format!(r#""type":"Issued","id":"own","data":{ORDER}"#));
    for mark in [property::SCHEDULE, property::INGRESS] {
        for (content_type, body) in [(masstransit::CONTENT_TYPE, &envelope), (cloudevents::CONTENT_TYPE, &event)] {
            let copy = message(content_type, &[("EventTypeId", "DayEnded"), (mark, "nightly")], body);
            assert_issued(&copy, Some("own"));
            assert_eq!(payload(&auto(&copy)), ORDER);
        }
    }
}

#[test]
fn a_webhook_is_never_unwrapped() {
    let headers = [("EventTypeId", "push"), (property::INGRESS, "git")];
    let webhook = message(cloudevents::CONTENT_TYPE, &headers, cloud_event(r#""data":1"#));
    let stored_without_subject = Message { message_id: Some("git:1".into()), ..webhook.clone() };
    let retry = copy(&webhook, &[("EventId", "git:1"), ("BW-MessageType", "Issued")]);
    for message in [with_subject("push", webhook), stored_without_subject, retry] {
        let expected = Decoded { event_types: vec!["push".into()], ..Decoded::default() };
        assert_eq!(decode(&message, &FormatConfig::default()), expected);
    }
}

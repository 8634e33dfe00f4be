//! Replies to the frameworks' requests. The tests of the RabbitMQ mapping compare others with captured messages.

use std::time::Duration;

use super::*;
use crate::time::Timestamp;

type Encode = fn(&mut Message, PublishFormat, &PublishContext<'_>) -> Result<(), String>;

/// Encodes a message to the entity `replies`.
fn answer(request: &Message, event_type: &str, format: PublishFormat, encode: Encode) -> Message {
    let context = PublishContext {
        endpoint: &"orders".into(),
        entity: &"replies".into(),
        now: Timestamp(0),
        cause: request,
        decoded_cause: &decode(request, &FormatConfig::default()),
    };
    let mut reply = Message { message_id: Some("reply".into()), ..with_subject(event_type, message("", &[], ORDER)) };
    encode(&mut reply, format, &context).unwrap();
    reply
}

#[test]
fn a_retry_answers_wolverine_under_the_requests_own_id() {
    let headers = [
        (wolverine::PROTOCOL_VERSION, "1.0"),
        ("reply-uri", "rabbitmq://queue/replies"),
        (property::INBOX_MESSAGE_ID, "selected by id_from"),
        (property::REQUEST_ID, GUID),
    ];
    let reply = answer(&message("", &headers, ORDER), "Status", PublishFormat::Plain, encode_reply);
    assert_eq!(reply.text_property("conversation-id"), Some(GUID));
}

#[test]
fn only_a_masstransit_request_passes_on_its_id_and_time_to_live() {
    let headers =
        [("MT-MessageType", "urn:message:Shop:Check"), ("MT-Response-Address", "queue:replies?durable=false")];
    let mut sent = Message { time_to_live: Some(Duration::from_secs(8)), ..message("", &headers, ORDER) };
    assert_eq!(&*auto(&sent).reply_to.unwrap().queue, "replies");
    assert_eq!(answer(&sent, "Shop.Status", PublishFormat::Plain, encode_reply).time_to_live, None);
    let event = answer(&sent, "Shop.Checked", PublishFormat::MassTransit, encode);
    assert_eq!(event.content_type.as_deref(), Some(masstransit::CONTENT_TYPE));

    sent.set_property("RequestId", Value::string(GUID));
    for encode in [encode_reply as Encode, encode] {
        let response = answer(&sent, "Shop.Status", PublishFormat::MassTransit, encode);
        assert_eq!((response.text_property("RequestId"), response.time_to_live), (Some(GUID), sent.time_to_live));
    }
}

#[test]
fn a_reply_without_a_type_to_nservicebus_has_the_endpoints_format() {
    let request = message("", &[(property::NSERVICEBUS_TYPES, "Shop.Check")], ORDER);
    let reply = answer(&request, "", PublishFormat::Plain, encode_reply);
    assert!(reply.properties.is_empty(), "{reply:?}");
}

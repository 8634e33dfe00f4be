use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use futures_util::FutureExt as _;
use sprag_core::{
    format::{self, Decoded, PublishContext, PublishFormat},
    message::{Body, Message, MessageType, Value, property},
    time::Timestamp,
};
use sprag_engine::Inbound;

use super::{Decoder, identifier, outbound};
use crate::{client::Record, naming::Naming, options::SourceOptions, tests::options};

pub(crate) fn record(value: &[u8], headers: &[(&str, &str)]) -> Record {
    let header = |(name, value): &(&str, &str)| ((*name).to_owned(), Some(Bytes::from((*value).to_owned())));
    Record {
        partition: 2,
        offset: 7,
        epoch: None,
        timestamp: None,
        key: Some("ada".into()),
        value: Some(Bytes::copy_from_slice(value)),
        headers: Some(headers.iter().map(header).collect()),
    }
}

fn partitioner(key: &[u8]) -> i32 {
    key.iter().copied().map(i32::from).sum::<i32>() % 8
}

pub(crate) fn inbound(record: Record, generation: u32, options: &SourceOptions) -> Inbound {
    let decoder = Decoder::new(std::slice::from_ref(&record), Naming::NEW, options).now_or_never();
    decoder.expect("there is no registry").expect("the topic is new").convert(&record, generation, &partitioner)
}

#[track_caller]
pub(super) fn accepted(record: Record, options: &SourceOptions) -> Message {
    let Inbound { message, rejection } = inbound(record, 0, options);
    assert_eq!(rejection, None);
    Arc::unwrap_or_clone(message)
}

#[test]
fn different_keys_have_different_sessions_and_keep_their_bytes() {
    let long = "é".repeat(129);
    let keys: [&[u8]; 11] =
        [b"ada", b"", b" ", b"\xff", b"a\0", b"hex:", b"hex:ff", b"hex:FF", b"hex:61", b"hex:6865783a", b"hex:f"];
    let mut sessions = BTreeSet::from([identifier::from_bytes(long.as_bytes()), identifier::from_bytes(&[0; 63])]);
    assert!(sessions.iter().all(|session| session.starts_with("sha256:")));
    for key in keys {
        let session = identifier::from_bytes(key);
        assert_eq!(identifier::to_bytes(&session), key, "{session}");
        assert!(sprag_entities::check_session(&session.as_str().into()).is_ok(), "{session}");
        assert!(sessions.insert(session));
    }
    assert_eq!(identifier::from_bytes(&42_i32.to_be_bytes()), "hex:0000002a");
}

#[test]
fn the_id_is_the_header_or_the_records_place() {
    let mut options = options(None);
    let id =
        |record, generation| inbound(record, generation, &options).message.message_id.as_ref().unwrap().to_string();
    assert_eq!(id(record(b"", &[("id", "e1")]), 0), "e1");
    assert_eq!(id(record(b"", &[("id", " ")]), 0), "orders-2@7");
    assert_eq!(id(record(b"", &[]), 1), "orders-2@7.1");

    options.formats.id_from = Some("kafka.id".parse().unwrap());
    let message = accepted(record(b"", &[("id", "a customer")]), &options);
    assert_eq!(format::decode(&message, &options.formats).deduplication_id, Some("orders-2@7".into()));
}

#[test]
fn a_producer_cannot_send_control_messages_or_forge_a_place() {
    let headers = [("MessageType", "SkipRequest"), ("SpragCall", "x"), ("kafka.offset", "1"), ("SpragHops", "3")];
    let message = accepted(record(b"", &headers), &options(None));
    assert_eq!(message.message_type(), MessageType::Event);
    assert_eq!(message.property("SpragCall"), None);
    assert_eq!(message.property("kafka.offset"), Some(&Value::Long(7)));
    assert_eq!(message.text_property("kafka.header.kafka.offset"), Some("1"));
    assert_eq!(message.property("SpragHops").and_then(Value::as_i64), Some(3));
}

#[test]
fn only_json_loses_its_schema_registry_frame() {
    let body = |value: &[u8]| accepted(record(value, &[("type", "T")]), &options(None)).body;
    assert_eq!(body(b"\0\0\0\0\x07{\"a\":1}"), Body::Data(r#"{"a":1}"#.into()));
    for value in [&b"\0\0\0\0\x07\x06abc"[..], b"\0\0\0\0\x071", b"\0\0\0\0\0\0\0\x2a", b"\0\0"] {
        assert_eq!(body(value), Body::Data(Bytes::copy_from_slice(value)));
    }
}

#[test]
fn a_dead_letter_names_its_place_and_its_fault() {
    let mut options = options(None);
    options.formats.type_from = Some("$.type".parse().unwrap());
    options.session_from = Some("$.customer".parse().unwrap());
    let event = [("content-type", "application/cloudevents+json")];
    for (record, reason, text) in [
        (record(&[b' '; 4_096], &[]), "MessageSizeExceeded", "`max_message_size` is 4096"),
        (record(b"", &[("reply-to-session-id", &"s".repeat(4_096))]), "MessageSizeExceeded", "is 4096"),
        (record(b"{\"type\": ", &[]), "UnreadableRecord", "cannot read `type_from`"),
        (record(b"{}", &event), "UnreadableRecord", "invalid cloudevents message"),
        (record(b"\0\0\0\0\x07\x06abc", &[]), "UnreadableRecord", "Schema Registry's schema 7"),
        (record(b"{\"type\": \"T\"}", &[]), "NoSessionId", "cannot read `session_from`"),
        (Record { headers: None, ..record(b"", &[]) }, "UnreadableHeader", "cannot be parsed"),
    ] {
        let rejection = inbound(record, 0, &options).rejection.expect(text);
        assert_eq!(rejection.reason, reason);
        assert!(rejection.description.starts_with("topic orders, partition 2, offset 7: "), "{rejection:?}");
        assert!(rejection.description.contains(text), "{rejection:?}");
    }
}

#[test]
fn copied_properties_do_not_describe_a_published_record() {
    let tombstone = Record { value: None, ..record(b"", &[("id", "old"), ("type", "Old"), ("tenant", "t")]) };
    let properties = accepted(tombstone, &options(None)).properties;
    let mut message =
        Message { message_id: Some("new".into()), subject: Some("New".into()), properties, ..Message::default() };
    let published = outbound(&message).unwrap();
    let expected = record(b"", &[("id", "new"), ("type", "New"), ("tenant", "t")]).headers;
    assert_eq!((published.key, published.value, Some(published.headers)), (None, None, expected));
    message.body = Body::Data("body".into());
    assert_eq!(outbound(&message).unwrap().value, Some("body".into()));
}

/// What a handler publishes with the properties of `received`.
fn forwarded(received: Record, event_type: &str) -> Message {
    let properties = accepted(received, &options(None)).properties;
    let mut message =
        Message { message_id: Some("new".into()), subject: Some(event_type.into()), properties, ..Message::default() };
    message.set_property(property::EVENT_TYPE_ID, Value::string(event_type));
    message.set_property(property::HOP_COUNT, Value::Long(1));
    message
}

fn through_kafka(message: &Message) -> Message {
    let published = outbound(message).unwrap();
    accepted(Record { value: published.value, headers: Some(published.headers), ..record(b"", &[]) }, &options(None))
}

#[test]
fn a_request_keeps_its_reply_session() {
    let request =
        Message { reply_to: Some("orders".into()), reply_to_session_id: Some("order-1".into()), ..Message::default() };
    let received = through_kafka(&request);
    assert_eq!((received.reply_to, received.reply_to_session_id), (request.reply_to, request.reply_to_session_id));
}

#[test]
fn copied_properties_bring_no_type_envelope_or_reply_address() {
    let binary = [("ce_specversion", "1.0"), ("ce_type", "Placed"), ("ce_source", "/shop"), ("ce_id", "c1")];
    let received = through_kafka(&forwarded(record(b"{}", &binary), "Invoiced"));
    assert_eq!(format::decode(&received, &options(None).formats).event_types, ["Invoiced".into()]);

    let envelope = br#"{"specversion": "1.0", "type": "Placed", "source": "/shop", "id": "c1"}"#;
    let headers = [("content-type", "application/cloudevents+json"), ("reply-to", "a"), ("reply-to-session-id", "s")];
    let received = through_kafka(&forwarded(record(envelope, &headers), "Invoiced"));
    assert_eq!((received.content_type, received.reply_to, received.reply_to_session_id), (None, None, None));

    // A request from RabbitMQ keeps that header as a property.
    let mut next_request = Message { reply_to: Some("billing".into()), ..Message::default() };
    next_request.set_property("reply-to-session-id", Value::string("s"));
    assert_eq!(through_kafka(&next_request).reply_to_session_id, None);
}

/// The headers are those that MassTransit's raw serializer adds to the ones that it has received.
#[test]
fn a_type_header_that_another_application_copied_gives_way_to_the_records_own_type() {
    let mut published = forwarded(record(b"{}", &[]), "InvoiceRequested");
    published.body = Body::Data(r#"{"total":1}"#.into());
    let copy = |own_headers: &[(&str, &str)]| {
        let mut copy = record(br#"{"n":0}"#, own_headers);
        copy.headers.get_or_insert_default().extend(outbound(&published).unwrap().headers);
        let message = accepted(copy, &options(None));
        (message.event_type(), format::decode(&message, &options(None).formats))
    };
    let (undecoded, decoded) = copy(&[("MT-MessageType", "urn:message:Shop:InvoiceIssued"), ("MessageId", "own")]);
    assert!(decoded.event_types.contains(&"InvoiceIssued".into()), "{decoded:?}");
    assert!(!decoded.event_types.contains(&"InvoiceRequested".into()) && undecoded.as_str().is_empty());
    assert_eq!(decoded.deduplication_id, Some("own".into()));
    assert_eq!(copy(&[]).1.event_types, ["InvoiceRequested".into()]);
}

const ISSUED: (&str, &str) = ("MT-MessageType", "urn:message:Shop:InvoiceIssued");

/// A handler's `Shop.ReceiptSent`, with the `forwarded_headers` of its cause.
fn receipt(publish_format: PublishFormat, forwarded_headers: &[(&str, &str)]) -> Message {
    let mut message = forwarded(record(b"{}", forwarded_headers), "Shop.ReceiptSent");
    message.body = Body::Data(r#"{"total":1}"#.into());
    let context = PublishContext {
        endpoint: &"billing".into(),
        entity: &"receipts".into(),
        now: Timestamp(0),
        cause: &Message::default(),
        decoded_cause: &Decoded::default(),
    };
    format::encode(&mut message, publish_format, &context).unwrap();
    message
}

/// A record with another value, the headers of `published`, and then `own_headers`.
fn derived(published: &Message, own_headers: &[(&str, &str)], options: &SourceOptions) -> (Message, Decoded) {
    let mut derived = record(br#"{"n":0}"#, own_headers);
    derived.headers.get_or_insert_default().splice(..0, outbound(published).unwrap().headers);
    let message = accepted(derived, options);
    let decoded = format::decode(&message, &options.formats);
    (message, decoded)
}

#[test]
fn a_stream_processor_that_changes_the_value_keeps_the_type_and_id() {
    let cause = [("MT-MessageType", "urn:message:Shop:OrderPlaced"), ("MessageId", "cause")];
    for published in [receipt(PublishFormat::Plain, &cause), receipt(PublishFormat::BareWire, &[])] {
        let (message, decoded) = derived(&published, &[], &options(None));
        assert_eq!(decoded.event_types, format::decode(&published, &options(None).formats).event_types);
        assert!(decoded.event_types.contains(&"Shop.ReceiptSent".into()), "{decoded:?}");
        assert_eq!((message.message_id, decoded.deduplication_id), (published.message_id, None));
    }
}

#[test]
fn a_declaration_that_the_endpoints_format_ignores_shows_no_copy() {
    let mut options = options(None);
    options.formats.format = Some(format::Format::Plain);
    options.formats.default_type = Some("Other".into());
    let (_, decoded) = derived(&receipt(PublishFormat::Plain, &[]), &[ISSUED], &options);
    assert_eq!(decoded.event_types, ["Shop.ReceiptSent".into()]);
}

#[test]
fn a_copy_has_its_own_type_and_id() {
    use PublishFormat::{BareWire, CloudEventsBinary, NServiceBus, Plain, Wolverine};
    let cause = [("BW-MessageType", "OrderPlaced"), ("message-id", "cause")];
    let published = [Plain, BareWire, CloudEventsBinary, NServiceBus, Wolverine].map(|format| receipt(format, &[]));
    for published in published.iter().chain([&receipt(Plain, &cause)]) {
        let (message, decoded) = derived(published, &[ISSUED], &options(None));
        assert_eq!(decoded.event_types.last(), Some(&"InvoiceIssued".into()), "{published:?}");
        assert_eq!((message.message_id, decoded.deduplication_id), (Some("orders-2@7".into()), None));
        assert_eq!(derived(published, &[ISSUED, ("id", "own")], &options(None)).0.message_id, Some("own".into()));
    }
}

#[test]
fn a_tombstone_has_no_value_in_any_publish_format() {
    use PublishFormat::{BareWire, CloudEvents, CloudEventsBinary, MassTransit, NServiceBus, NimBus, Plain};
    let context = PublishContext {
        endpoint: &"billing".into(),
        entity: &"invoices".into(),
        now: Timestamp(0),
        cause: &Message::default(),
        decoded_cause: &Decoded::default(),
    };
    for publish_format in [Plain, CloudEvents, CloudEventsBinary, NimBus, BareWire, MassTransit, NServiceBus] {
        let mut message = forwarded(Record { value: None, ..record(b"", &[]) }, "Shop.Deleted");
        message.session_id = Some("ada".into());
        message.body = Body::Data(Bytes::new());
        format::encode(&mut message, publish_format, &context).unwrap();
        assert_eq!(outbound(&message).unwrap().value, None, "{publish_format:?}");
        assert_eq!(through_kafka(&message).property("kafka.tombstone"), Some(&Value::Bool(true)));
    }
}

#[test]
fn every_session_of_a_cell_is_published_to_its_own_partition() {
    let session = |key: Option<Bytes>, partitions| {
        accepted(Record { key, ..record(b"", &[]) }, &options(partitions)).session_id.unwrap().to_string()
    };
    for key in [None, Some(Bytes::from("k".repeat(200))), Some(Bytes::from(vec![0xff; 63]))] {
        let in_cell = session(key.clone(), Some("0-3"));
        assert!(in_cell.starts_with(&format!("{}#", session(key, None))), "{in_cell}");
        assert_eq!(partitioner(&identifier::to_bytes(&in_cell)), 2);
    }
    assert_eq!(session(Some("ada".into()), Some("0-3")), "ada");
    assert_eq!(session(Some(Bytes::from_static(b"\xff")), Some("0-3")), "hex:ff");
}

#[test]
fn a_record_was_first_stored_at_its_timestamp() {
    for timestamp in [None, Some(Timestamp(1_700_000_000_123))] {
        assert_eq!(accepted(Record { timestamp, ..record(b"{}", &[]) }, &options(None)).first_stored_at, timestamp);
    }
}

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use sprag_core::{
    format::{
        Format,
        kafka::{KEY, KEY_ENDPOINT, KEY_SESSION, KEYS_NAMESPACE},
    },
    message::{Message, Value},
};
use sprag_store::{Store, Versioned, memory::MemoryStore};

use super::{entry::Key, published::PublishedKeys, store::KeyStore};
use crate::{
    client::{OutgoingRecord, Record},
    mapping::{self, tests::inbound},
    naming::KeyFormat,
    options::SourceOptions,
    tests::options,
};

const CUSTOMER: &str = r#"{"customer":7}"#;
const ORDER: &str = r#"{"order":7}"#;

struct Fixture(Arc<dyn Store>);

fn source(topic: &str) -> SourceOptions {
    let mut source = SourceOptions { topic: topic.into(), ..options(None) };
    source.formats.format = Some(Format::Debezium);
    source
}

fn message(session: &str, properties: &[(&str, &str)]) -> Message {
    let mut message = Message { session_id: Some(session.into()), ..Message::default() };
    for (name, value) in properties {
        message.set_property(name, Value::string(*value));
    }
    message
}

fn from_send() -> Message {
    message("7", &[(KEY_SESSION, "7"), (KEY_ENDPOINT, "billing")])
}

impl Fixture {
    async fn new(format: Option<KeyFormat>) -> Self {
        let this = Self(Arc::new(MemoryStore::new()));
        this.keys().announce(&source("customers"), format).await.expect("the store works");
        this
    }

    fn keys(&self) -> KeyStore {
        KeyStore::new(Arc::clone(&self.0))
    }

    async fn read(&self, topic: &str, key: &str, value: Option<&'static str>) -> Message {
        let key = Some(key.to_owned().into());
        let record = Record { key, value: value.map(Bytes::from), ..mapping::tests::record(b"", &[]) };
        let batch = [inbound(record, 0, &source(topic))];
        self.keys().remember(&batch, &source(topic)).await.expect("the store works");
        Message::clone(&batch[0].message)
    }

    /// Each call is a new host's.
    async fn publish(&self, topic: &str, message: &Message) -> OutgoingRecord {
        let mut record = mapping::outbound(message).expect("the message is valid");
        PublishedKeys::new(topic, Arc::clone(&self.0), &[]).apply(message, &mut record).await.expect("it has a key");
        record
    }

    async fn key(&self, topic: &str, message: &Message) -> Bytes {
        self.publish(topic, message).await.key.expect("the message has a session")
    }

    async fn stored(&self) -> Option<Versioned> {
        self.0.state_get(&KEYS_NAMESPACE.into(), "session/7").await.expect("the store works")
    }
}

#[tokio::test]
async fn every_sequence_of_senders_keeps_a_session_in_one_partition() {
    const SENDERS: u32 = 7;
    for sequence in 0..SENDERS.pow(3) {
        let fixture = Fixture::new(Some(KeyFormat::Decoded)).await;
        let senders = [0, 1, 2].map(|step| sequence / SENDERS.pow(step) % SENDERS);
        let mut keys = BTreeSet::new();
        let mut partition_keys = BTreeSet::new();
        for sender in senders {
            let message = match sender {
                0 => message("7", &[]),
                1 => from_send(),
                2 => fixture.read("customers", CUSTOMER, Some("{}")).await,
                3 => fixture.read("customers", r#"{"customer":7,"added":null}"#, None).await,
                4 => fixture.read("payments", "7", Some("{}")).await,
                5 => fixture.read("orders", ORDER, Some("{}")).await,
                _ => message("7", &[(KEY_SESSION, "7"), (KEY, "chosen")]),
            };
            let record = fixture.publish("out", &message).await;
            let key = record.key.unwrap();
            assert!(sender != 5 || key == ORDER, "{senders:?}");
            assert!(!matches!(sender, 2 | 3) || key.starts_with(br#"{"customer":7"#), "{senders:?}");
            assert!(sender != 6 || key == "chosen", "{senders:?}");
            partition_keys.insert(record.partition_key.unwrap_or(key.clone()));
            keys.insert(key);
        }
        assert_eq!(partition_keys.len(), 1, "{senders:?}");
        let is_one_row = matches!(senders[0], 2 | 3) && senders.iter().all(|sender| *sender < 5);
        assert!(keys.len() == 1 || !is_one_row, "{senders:?}");
    }
}

#[tokio::test]
async fn a_message_without_a_record_gets_only_the_key_of_a_related_row() {
    let fixture = Fixture::new(Some(KeyFormat::Decoded)).await;
    fixture.read("customers", CUSTOMER, Some("{}")).await;
    fixture.read("orders", ORDER, Some("{}")).await;
    assert_eq!(fixture.key("invoices", &message("7", &[])).await, "7");
    assert_eq!(fixture.key("orders", &message("7", &[])).await, ORDER);
    assert_eq!(fixture.key("out", &from_send()).await, CUSTOMER);
    for (topic, message) in [("copy-1", message("7", &[])), ("copy-2", from_send())] {
        fixture.publish(topic, &fixture.read("orders", r#"{"order":8}"#, Some("{}")).await).await;
        assert_eq!(fixture.key(topic, &message).await, ORDER);
    }
}

#[tokio::test]
async fn a_host_cannot_overwrite_the_choice_of_another() {
    let fixture = Fixture::new(Some(KeyFormat::Decoded)).await;
    let mut late = fixture.keys().load(&"7".into()).await.unwrap();
    late.entry.pin("out", &Key::new(ORDER));
    fixture.publish("out", &message("7", &[])).await;
    assert!(!fixture.keys().save(vec![late]).await.unwrap());
}

#[tokio::test]
async fn an_entry_is_written_only_for_changes_and_expires_without_a_row() {
    let fixture = Fixture::new(Some(KeyFormat::Decoded)).await;
    fixture.publish("out", &from_send()).await;
    assert!(fixture.stored().await.unwrap().expires_at.is_some());
    for deletion in [None, Some(r#"{"after":null,"op":"d"}"#)] {
        fixture.read("customers", CUSTOMER, Some("{}")).await;
        let live = fixture.stored().await.unwrap();
        assert_eq!(live.expires_at, None);
        fixture.publish("out", &fixture.read("customers", CUSTOMER, Some("{}")).await).await;
        assert_eq!(fixture.stored().await, Some(live));
        fixture.read("customers", CUSTOMER, deletion).await;
        assert!(fixture.stored().await.unwrap().expires_at.is_some());
    }
}

#[tokio::test]
async fn a_key_that_may_be_an_events_expires_unless_it_is_published() {
    let fixture = Fixture::new(Some(KeyFormat::Decoded)).await;
    let events = SourceOptions { key_format: Some(KeyFormat::Decoded), ..options(None) };
    let record = Record { key: Some(ORDER.into()), ..mapping::tests::record(b"{}", &[]) };
    fixture.keys().remember(&[inbound(record, 0, &events)], &events).await.unwrap();
    assert!(fixture.stored().await.unwrap().expires_at.is_some());
    assert_eq!(fixture.key("out", &from_send()).await, ORDER);
    assert_eq!(fixture.stored().await.unwrap().expires_at, None);
}

#[tokio::test]
async fn raw_keys_are_stored_only_if_their_session_is_a_digest() {
    let fixture = Fixture::new(None).await;
    assert_eq!(fixture.key("out", &fixture.read("customers", "7", Some("{}")).await).await, "7");
    assert_eq!(fixture.stored().await, None);
    let long = "k".repeat(200);
    let first = fixture.read("customers", &long, Some("{}")).await;
    assert_eq!(fixture.key("out", &first).await, long);
    assert_eq!(fixture.key("out", &message(first.session_id.unwrap().as_str(), &[])).await, long);
}

#[tokio::test]
async fn a_topic_with_numeric_keys_gets_numbers_from_every_sender() {
    let fixture = Fixture::new(Some(KeyFormat::Integer)).await;
    for message in [message("7", &[]), fixture.read("orders", ORDER, Some("{}")).await] {
        assert_eq!(fixture.key("customers", &message).await, "\0\0\0\x07");
    }
}

#[tokio::test]
async fn a_key_keeps_the_header_with_its_schema() {
    let fixture = Fixture::new(Some(KeyFormat::Decoded)).await;
    let first = message("7", &[(KEY_SESSION, "7"), (KEY, "\x0e"), (mapping::KEY_HEADER, "\x01guid")]);
    let expected = mapping::outbound(&first).unwrap();
    assert_eq!(fixture.publish("out", &first).await, expected);
    assert_eq!(fixture.publish("out", &message("7", &[])).await, expected);
}

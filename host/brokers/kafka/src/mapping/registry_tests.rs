//! When a fake registry's answers pause reading.

use std::{sync::Arc, time::Duration};

use sprag_macros::async_trait;

use super::{Decoder, RegistryCheck, tests::record};
use crate::{
    client::Record,
    naming::Naming,
    options::SourceOptions,
    registry::{ClientError, Document, RecordPart, Schema, SchemaError, SchemaId, SchemaRegistry},
    tests::options,
};

const URL: &str = "http://registry";
const GOOD: &[u8] = b"\0\0\0\0\x20{}";
const CORRUPT: &[u8] = b"\0\0\0\0\x20?";
const NEXT_ID: &[u8] = b"\0\0\0\0\x22{}";
const FAR_ID: &[u8] = b"\0\0\0\x03\xe7{}";

#[derive(Debug)]
struct FakeRegistry;

#[async_trait]
impl SchemaRegistry for FakeRegistry {
    async fn schema(&self, id: SchemaId, _subject: &str) -> Result<Arc<dyn Schema>, SchemaError> {
        if id == SchemaId::Number(0x20) { Ok(Arc::new(Self)) } else { Err(SchemaError::Unknown("unknown".into())) }
    }

    async fn probe(&self) -> Result<(), ClientError> {
        Ok(())
    }

    fn url(&self) -> &str {
        URL
    }

    fn dead_letters_unknown(&self) -> bool {
        false
    }
}

impl Schema for FakeRegistry {
    fn decode(&self, payload: &[u8], _: RecordPart) -> Result<Document, ClientError> {
        let document = Document { json: "{}".into(), session_json: None, type_name: None };
        if payload == b"{}" { Ok(document) } else { Err("mismatch".into()) }
    }
}

#[derive(Default)]
struct Fixture {
    check: RegistryCheck,
    verified: Option<String>,
    offset: i64,
}

impl Fixture {
    async fn pauses(&mut self, values: &[&[u8]]) -> bool {
        let options = SourceOptions { registry: Some(Arc::new(FakeRegistry)), ..options(None) };
        let numbered = values.iter().zip(self.offset..);
        let records = Vec::from_iter(numbered.map(|(value, offset)| Record { offset, ..record(value, &[]) }));
        let decoder = Decoder::new(&records, Naming::NEW, &options).await.expect("the registry responds");
        let pauses = self.check.check(&records, &decoder.schemas, &mut self.verified, &options).await.is_err();
        if !pauses {
            self.offset += 100;
        }
        pauses
    }
}

#[tokio::test]
async fn stray_records_do_not_pause_a_topic_with_readable_ones() {
    let mut fixture = Fixture::default();
    assert!(!fixture.pauses(&[FAR_ID, CORRUPT, GOOD]).await);
    assert!(!fixture.pauses(&[CORRUPT; 50]).await);
    let mut restarted = Fixture { verified: fixture.verified, ..Fixture::default() };
    assert!(!restarted.pauses(&[FAR_ID, CORRUPT]).await);
    assert!(!Fixture::default().pauses(&[FAR_ID, b"plain", b"plain"]).await);
}

#[tokio::test(start_paused = true)]
async fn a_wrong_registry_costs_no_record() {
    for (verified, value) in [(None, FAR_ID), (None, NEXT_ID), (None, CORRUPT), (Some("http://other"), FAR_ID)] {
        let mut fixture = Fixture { verified: verified.map(str::to_owned), ..Fixture::default() };
        for seconds in [0, 300, 86_400] {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            assert!(fixture.pauses(&[value]).await, "{verified:?} {value:?} {seconds}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_lagging_registry_costs_at_most_one_record_after_five_minutes() {
    let mut fixture = Fixture { verified: Some(URL.to_owned()), ..Fixture::default() };
    for (seconds, expected) in [(0, true), (299, true), (1, false), (0, true), (86_400, true)] {
        tokio::time::advance(Duration::from_secs(seconds)).await;
        assert_eq!(fixture.pauses(&[NEXT_ID]).await, expected, "{seconds}");
    }
}

#[tokio::test]
async fn the_tenth_record_with_an_unknown_id_pauses_a_verified_registry() {
    let mut fixture = Fixture::default();
    for count in 1..=10 {
        assert_eq!(fixture.pauses(&[GOOD, FAR_ID]).await, count == 10);
    }
}

#[tokio::test(start_paused = true)]
async fn the_stray_records_of_a_batch_wait_together() {
    const ANOTHER_NEXT_ID: &[u8] = b"\0\0\0\0\x23{}";
    let mut fixture = Fixture { verified: Some(URL.to_owned()), ..Fixture::default() };
    assert!(fixture.pauses(&[ANOTHER_NEXT_ID, NEXT_ID]).await);
    tokio::time::advance(Duration::from_secs(300)).await;
    assert!(!fixture.pauses(&[ANOTHER_NEXT_ID, NEXT_ID]).await);
}

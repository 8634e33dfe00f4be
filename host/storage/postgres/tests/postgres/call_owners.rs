//! The index of call records, with the writes of release 0.4.0.

use std::time::Duration;

use sprag_postgres::{Options, PostgresStore};
use sprag_store::prelude::*;

use crate::support::{fresh, options, until};

const INSERT: &str = r#"INSERT INTO sprag_state SELECT 'shop', ('$sprag/call/' || md5(n::text))::bytea, n,
    format('{"fingerprint":"%s","progress":"completed"}', lpad(n::text, 16, '0'))::bytea
    FROM generate_series($1::integer, $2) n"#;

#[tokio::test]
async fn records_of_older_hosts_are_never_missed_and_get_indexed() {
    let (store, database) = fresh().await;
    let client = database.client().await;
    let candidates = async |owner: &str| {
        store.find_call_records(&"shop".into(), &[owner.to_owned()]).await.unwrap().map(|keys| keys.len())
    };
    let fingerprint = "0000000000000002";
    client.execute(INSERT, &[&1, &3]).await.unwrap();
    assert_eq!(candidates(fingerprint).await, Some(3));
    client.execute(INSERT, &[&4, &450]).await.unwrap();
    assert_eq!(candidates(fingerprint).await, None, "the erasure scans");

    let idle_limit = Some(Duration::from_millis(100));
    let _backfilling = PostgresStore::open(Options { idle_limit, ..options(database.url()) }).await.unwrap();
    until("the records are indexed", async || candidates(fingerprint).await == Some(1)).await;

    let replace = r#"UPDATE sprag_state SET value = '{"fingerprint":"","session":"s","progress":1}' WHERE version = 2"#;
    client.batch_execute(replace).await.unwrap();
    assert_eq!((candidates(fingerprint).await, candidates("s").await), (Some(0), Some(1)));
}

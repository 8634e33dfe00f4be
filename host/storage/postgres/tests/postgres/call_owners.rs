//! The index of call records, for records that were written without `call_owner`.

use sprag_store::prelude::*;

use crate::support::{fresh, upgrade};

const INSERT: &str = r#"INSERT INTO sprag_state SELECT 'shop', ('$sprag/call/' || md5(n::text))::bytea, n,
    format('{"fingerprint":"%s","progress":"completed"}', lpad(n::text, 16, '0'))::bytea
    FROM generate_series($1::integer, $2) n"#;

#[tokio::test]
async fn an_upgrade_indexes_the_records_of_older_hosts() {
    let (store, database) = fresh().await;
    let client = database.client().await;
    let candidates = async |owner: &str| {
        store.find_call_records(&"shop".into(), &[owner.to_owned()]).await.unwrap().map(|keys| keys.len())
    };
    let fingerprint = "0000000000000002";
    client.execute(INSERT, &[&1, &450]).await.unwrap();
    upgrade(database.url()).await;
    assert_eq!(candidates(fingerprint).await, Some(1));

    let replace = r#"UPDATE sprag_state SET value = '{"fingerprint":"","session":"s","progress":1}' WHERE version = 2"#;
    client.batch_execute(replace).await.unwrap();
    assert_eq!((candidates(fingerprint).await, candidates("s").await), (Some(0), Some(1)));
}

//! Commits whose checks and writes share a round trip.

use futures_util::future::join_all;
use sprag_core::{
    effect::{HistoryKind, StoreWrite},
    run::{StateRead, StateWrite, Version},
};
use sprag_engine::{CommitError, Written};
use sprag_postgres::Options;
use sprag_store::prelude::*;
use sprag_testkit::{
    databases::{Server, Setup, migrated_database},
    store::sample,
};

use super::{assert_consistent, claim, commit, count, id, open, send};
use crate::support::{options, shop};

/// A run that has found no value under its id, and stores one.
fn create(id: &str) -> StoreWrite {
    let write = StateWrite { key: id.into(), value: Some("value".into()), ttl: None };
    let read = StateRead::Key { key: id.into(), version: Version::default() };
    StoreWrite {
        record: vec![id.into()],
        history: Some(sample::line(id, HistoryKind::Run)),
        ..sample::changes(vec![write], vec![read])
    }
}

/// The commits share a transaction, because all are queued before the single-threaded runtime can start any.
#[tokio::test]
async fn a_wrong_assumption_affects_only_its_own_write() {
    let server = Server::start(Setup::default());
    let host = open(options(&server.url("postgres"))).await;
    let store = host.store();
    let mut claims = Vec::new();
    for id in ["duplicate", "first", "conflict", "second"] {
        send(&host, id, id).await;
        claims.push(claim(&host).await);
    }
    store.write(&shop(), sample::record(&["duplicate"])).await.unwrap();
    store.write(&shop(), StoreWrite { record: Vec::new(), ..create("conflict") }).await.unwrap();
    let mut results = Vec::new();
    for pair in claims.chunks(2) {
        results.extend(join_all(pair.iter().map(|(claim, it)| commit(&**claim, it, create(id(it))))).await);
    }
    assert!(matches!(results[..2], [Ok(Written::AlreadyDecided), Ok(Written::Done)]), "{results:?}");
    assert!(matches!(results[2..], [Err(CommitError::StateConflict), Ok(Written::Done)]), "{results:?}");
    let keys = Vec::from_iter(store.state_scan(&shop(), "", None, 10).await.unwrap().into_iter().map(|(key, _)| key));
    assert_eq!(keys, ["conflict", "first", "second"]);
    assert!(claims[2].0.is_unflushed() && !claims[3].0.is_unflushed(), "only a commit flushes its claim");
    assert_consistent(&server.client("postgres").await).await;

    let (claim, delivery) = &claims[2];
    assert!(matches!(commit(&**claim, delivery, create("conflict")).await, Err(CommitError::StateConflict)));
    assert_eq!(server.log().matches("ERROR:  state was changed").count(), 1, "a conflict pauses optimistic commits");
}

#[tokio::test]
async fn a_handlers_sql_commits_only_with_a_new_message() {
    let database = migrated_database().await;
    let role = database.role().await;
    let client = database.client().await;
    let table = format!("CREATE TABLE item (id text UNIQUE INITIALLY DEFERRED); GRANT ALL ON item TO {role}");
    client.batch_execute(&table).await.unwrap();
    let host = open(Options { sql_role: Some(role), ..options(database.url()) }).await;
    let store = host.store();
    let sql = store.sql().unwrap();
    store.write(&shop(), sample::record(&["duplicate"])).await.unwrap();
    store.write(&shop(), StoreWrite { record: Vec::new(), ..create("conflict") }).await.unwrap();
    let mut claims = Vec::new();
    for (id, item, expected) in [
        ("new", "a", "Ok(Done)"),
        ("violation", "a", "Err(Refused("),
        ("duplicate", "b", "Ok(AlreadyDecided)"),
        ("conflict", "c", "Err(StateConflict)"),
    ] {
        send(&host, id, id).await;
        let (claim, delivery) = claim(&host).await;
        let transaction = sql.begin(&shop()).await.unwrap();
        sql.statement(transaction, sample::statement(&format!("INSERT INTO item VALUES ('{item}')"), vec![]))
            .await
            .unwrap();
        let mut write = create(id);
        write.unit.transaction = Some(transaction);
        let result = format!("{:?}", commit(&*claim, &delivery, write).await);
        assert!(result.starts_with(expected), "{id}: {result}");
        assert_eq!(count(&client, "item").await, 1, "{id}");
        claims.push(claim);
    }
    assert_eq!(count(&client, "sprag_inbox").await, 2);
    assert_eq!(count(&client, "sprag_message").await, 2);
    assert_consistent(&client).await;
}

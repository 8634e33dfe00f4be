//! Stores on fresh databases.

use std::sync::Arc;

use sprag_postgres::{Options, PostgresStore};
use sprag_sql::SqlStore;
use sprag_store::Records as _;
use sprag_testkit::{
    databases::{Client, Database, migrated_database},
    store::sample,
};
pub(crate) use sprag_testkit::{
    databases::{
        suite::{ask, shop, success},
        until_blocking,
    },
    wait::{ENDLESS, HANG_GUARD, until},
};

pub(crate) fn options(url: &str) -> Options {
    Options {
        pool_size: 8,
        statement_timeout: HANG_GUARD,
        connect_timeout: HANG_GUARD,
        idle_limit: Some(ENDLESS),
        ..Options::new(url)
    }
}

pub(crate) async fn open(url: &str) -> SqlStore {
    PostgresStore::open(options(url)).await.expect("the store opens")
}

pub(crate) async fn fresh() -> (Arc<SqlStore>, Database) {
    let database = migrated_database().await;
    (Arc::new(open(database.url()).await), database)
}

/// Waits until a statement waits for a lock of `client`, and ends it with the error of a statement timeout (57014).
pub(crate) async fn cancel_blocked(client: &Client) {
    let blocked = until_blocking(client).await;
    client.execute("SELECT pg_cancel_backend($1)", &[&blocked]).await.expect("the statement is cancelled");
}

/// The server's `statement_timeout` during a write of the store.
pub(crate) async fn statement_timeout(store: &SqlStore, client: &Client) -> String {
    let add = "ALTER TABLE sprag_inbox ADD timeout text DEFAULT current_setting('statement_timeout')";
    client.batch_execute(add).await.expect("the column is added");
    store.write(&shop(), sample::record(&["probe"])).await.expect("it is written");
    let read = "SELECT timeout FROM sprag_inbox WHERE message_id = 'probe'";
    client.query_one(read, &[]).await.expect("the row is there").get(0)
}

/// Takes the database's own steps of `sprag upgrade`.
pub(crate) async fn upgrade(url: &str) {
    let engine = sprag_postgres::PostgresEngine::open_for_upgrade(options(url)).await.expect("the schema is migrated");
    engine.complete_upgrade().await.expect("the upgrade completes");
}

//! Commits that wait for a standby, and migrations that wait for a lock.

use sprag_postgres::{Options, PostgresStore, SCHEMA_VERSION, StandbyWait, schema_sql};
use sprag_store::Records as _;
use sprag_testkit::{
    databases::{Server, Setup, fresh_database},
    store::sample::record,
    wait::{guarded, skip},
};

use crate::support::{HANG_GUARD, ask, options, shop, until, until_blocking};

#[tokio::test]
async fn a_commit_that_waits_for_a_standby_keeps_its_place_in_the_pool() {
    let settings = "synchronous_commit = local\nsynchronous_standby_names = absent\n";
    let server =
        Server::start(Setup { files: vec![("postgresql.auto.conf".into(), settings.into())], ..Setup::default() });
    let client = server.client("postgres").await;
    client.batch_execute(&schema_sql(0).unwrap()).await.unwrap();
    let options = Options { pool_size: 1, ..options(&server.url("postgres")) };
    let store = PostgresStore::inspect(options.clone()).await.unwrap();
    let standby = StandbyWait::of(&options);
    let waiting =
        async || client.execute("SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'", &[]).await.unwrap();
    let write = async |id| store.write(&shop(), record(&[id])).await;

    let pass_time = async {
        until("the commit waits, despite `local`", async || waiting().await == 1).await;
        skip(HANG_GUARD / 2).await;
        until("the probe finds the wait", async || standby.reason().is_some()).await;
        // A paused clock jumps to each timeout.
        tokio::time::pause();
    };
    tokio::join!(write("first"), pass_time).0.unwrap_err();
    let error = write("second").await.unwrap_err().to_string();
    tokio::time::resume();
    assert!(error.contains("no connection to the database became free"), "{error}");
    assert_eq!(waiting().await, 1);
    let found = PostgresStore::diagnose(&options).await.unwrap();
    assert!(found.iter().any(|it| !it.ok && it.text.contains("synchronous_standby_names = 'absent'")), "{found:?}");

    client.batch_execute("ALTER SYSTEM SET synchronous_standby_names = ''").await.unwrap();
    client.batch_execute("SELECT pg_reload_conf()").await.unwrap();
    assert!(ask(&store, "first").await.unwrap().own_recorded);
    write("third").await.unwrap();
    until("the wait is no longer reported", async || standby.reason().is_none()).await;
}

#[tokio::test]
async fn a_migration_yields_to_a_transaction_that_needs_its_locks_and_retries() {
    let database = fresh_database().await;
    let client = database.client().await;
    let script = schema_sql(0).unwrap();
    let released = script.split_once("-- Version 10").unwrap().0;
    client.batch_execute(&format!("{released} INSERT INTO sprag_schema (version) VALUES (9); COMMIT")).await.unwrap();
    client.batch_execute("BEGIN; SET LOCAL deadlock_timeout = '1h'; DELETE FROM sprag_event").await.unwrap();
    let deadlock = async {
        until_blocking(&client).await;
        guarded("the migration releases its locks", client.batch_execute("DELETE FROM sprag_staged; COMMIT")).await
    };
    let (migrated, committed) = tokio::join!(PostgresStore::migrate_schema(options(database.url())), deadlock);
    migrated.unwrap();
    committed.unwrap();
    let version: i32 = client.query_one("SELECT version FROM sprag_schema", &[]).await.unwrap().get(0);
    assert_eq!(version, SCHEMA_VERSION);
}

//! The stored counts of failure groups and blocked sessions. Only triggers record changes, and the stores of these
//! tests never fold them by themselves.

use sprag_postgres::{Options, PostgresStore};
use sprag_store::prelude::*;
use sprag_testkit::{
    databases::{Client, Database, migrated_database},
    store::{
        counts::{Workload, read_overview},
        sample::{failed, only},
    },
};

use crate::support::{fresh, open, options, shop, until, until_blocking};

async fn fold(database: &Database) -> bool {
    PostgresStore::fold_failures(&options(database.url())).await.expect("a batch is folded")
}

async fn number(client: &Client, sql: &str) -> i64 {
    client.query_one(sql, &[]).await.expect("the query runs").get(0)
}

/// Adds the failures that [`read_overview`] expects.
async fn fill(client: &Client, failures: u64) {
    let sql = format!(
        "INSERT INTO sprag_event (hash, endpoint, event_id, session, event_type, outcome, error_kind, error_text,
           attempts, digest, enqueued_at, at)
         SELECT sha256(n::text::bytea), 'shop', n, n, 't', 'failed', 'trap',
           'no customer ' || CASE WHEN 2 * n > {failures} THEN chr(20000 + n) ELSE n::text END, 1, sha256(''), 0, n / 7
         FROM generate_series(1, {failures}) n"
    );
    client.batch_execute(&sql).await.expect("the events are inserted");
}

#[tokio::test]
async fn counts_equal_a_recount_before_during_and_after_folds() {
    let (store, database) = fresh().await;
    for seed in 1..=6 {
        let mut workload = Workload::new(seed);
        workload.change(&*store).await;
        workload.verify(&*store).await;
        let work = async {
            workload.change(&*store).await;
            workload.verify(&*store).await;
        };
        tokio::join!(work, fold(&database), fold(&database));
    }
    let client = database.client().await;
    client.batch_execute("DELETE FROM sprag_event").await.unwrap();
    assert!(!fold(&database).await);
    for rest in
        ["sprag_failure", "sprag_failure_change", "sprag_failure_group", "sprag_blocked_count WHERE sessions <> 0"]
    {
        assert_eq!(number(&client, &format!("SELECT count(*) FROM {rest}")).await, 0, "{rest}");
    }
}

#[tokio::test]
async fn a_stalled_background_fold_delays_no_commit_and_loses_no_change() {
    let (store, database) = fresh().await;
    let client = database.client().await;
    store.write(&shop(), only(failed("e", "trap", "first"))).await.unwrap();
    client.batch_execute("BEGIN; LOCK sprag_failure_group IN SHARE MODE").await.unwrap();
    let idle_limit = Some(std::time::Duration::from_secs(1));
    let _folder = PostgresStore::open(Options { idle_limit, ..options(database.url()) }).await.unwrap();
    until_blocking(&client).await;
    store.write(&shop(), only(failed("e", "trap", "second"))).await.unwrap();
    Workload::new(0).verify(&*store).await;
    client.batch_execute("COMMIT").await.unwrap();
    let pending = "SELECT count(*) FROM sprag_failure_change";
    until("all changes are folded", async || number(&client, pending).await == 0).await;
    Workload::new(0).verify(&*store).await;
}

#[tokio::test]
async fn counts_are_right_after_every_batch_of_the_backfill() {
    let (store, database) = fresh().await;
    let client = database.client().await;
    let downgrade = "DROP FUNCTION sprag_note_failure CASCADE; DROP TABLE sprag_failure, \
         sprag_failure_change, sprag_failure_group, sprag_failure_backfill, sprag_blocked_count";
    client.batch_execute(downgrade).await.unwrap();
    fill(&client, 600).await;
    let mut workload = Workload::new(1);
    workload.change(&*store).await;
    client.batch_execute(include_str!("../../src/schema_v10/counts.sql")).await.unwrap();
    while fold(&database).await {
        workload.change(&*store).await;
        workload.verify(&*store).await;
    }
    assert_eq!(number(&client, "SELECT count(*) FROM sprag_failure_backfill").await, 0);
    workload.verify(&*store).await;
}

/// Waits for the other connections to end, because they report their statistics by then.
async fn rows_read(client: &Client) -> i64 {
    let others = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity \
         WHERE datname = current_database() AND pid <> pg_backend_pid() AND backend_type = 'client backend'";
    until("the other connections have ended", async || number(client, others).await == 0).await;
    let read = "SELECT sum(seq_tup_read + idx_tup_fetch)::bigint FROM pg_stat_user_tables \
         WHERE relname ~ 'sprag_(event|failure)'";
    number(client, read).await
}

#[tokio::test]
async fn the_overview_reads_few_rows_of_many_failures() {
    let database = migrated_database().await;
    let client = database.client().await;
    client
        .batch_execute("ANALYZE sprag_event, sprag_failure, sprag_failure_change, sprag_failure_group")
        .await
        .unwrap();
    fill(&client, 2_200).await;
    // So many pending changes make a reader scan.
    read_overview(&open(database.url()).await, 2_200).await;
    while fold(&database).await {}
    let before = rows_read(&client).await;
    read_overview(&open(database.url()).await, 2_200).await;
    let read = rows_read(&client).await - before;
    assert!((1..200).contains(&read), "{read} rows");
}

//! `now()` is the start of the transaction on both engines, and `clock_timestamp()` advances.

use std::time::Instant;

use sprag_core::sql::{Statement, TransactionId, Value};
use sprag_embedded::{Engine, Options};
use sprag_store::{Records, Sql, Suspension};
use sprag_testkit::store::sample;

use super::{migrate_embedded, open_postgres, typed};
use crate::support::HANG_GUARD;

const TABLES: &str = "
    CREATE TABLE status (
        name TEXT, at TIMESTAMPTZ DEFAULT CURRENT_TIMESTAMP, day DATE DEFAULT CURRENT_DATE, exact TIMESTAMPTZ);
    CREATE TABLE ticks (name TEXT, at TIMESTAMPTZ DEFAULT (clock_timestamp()));
    CREATE TABLE seeded (n NUMERIC(12,2), at TIMESTAMPTZ DEFAULT CURRENT_TIMESTAMP);
    INSERT INTO seeded (n) VALUES (1);
    INSERT INTO seeded (n)
        WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 5000) SELECT i FROM s;
    INSERT INTO seeded (n) SELECT max(n) / 3 FROM seeded;
    INSERT INTO seeded VALUES (2, CURRENT_TIMESTAMP);";

async fn row(sql: &dyn Sql, id: TransactionId, statement: Statement) -> Vec<Value> {
    let text = statement.text.clone();
    let rows = sql.statement(id, statement).await.unwrap_or_else(|error| panic!("{text}: {error}"));
    rows.rows.into_iter().next().unwrap_or_default()
}

async fn time(sql: &dyn Sql, id: TransactionId, function: &str) -> i64 {
    match row(sql, id, typed(&format!("SELECT {function}"), vec![])).await[..] {
        [Value::Timestamp(micros)] => micros,
        ref other => panic!("{function} gave {other:?}"),
    }
}

async fn check_a_run(sql: &dyn Sql) {
    let id = sql.begin(&sample::endpoint()).await.expect("a transaction begins");
    let run = |text| row(sql, id, typed(text, vec![]));
    let start = time(sql, id, "now()").await;
    run("INSERT INTO status (name, exact) VALUES ('pending', clock_timestamp())").await;
    run("INSERT INTO status (name, exact) VALUES ('paid', statement_timestamp())").await;
    for text in ["INSERT INTO status (name) VALUES ('a')", "INSERT INTO status (at) VALUES (CURRENT_TIMESTAMP)"] {
        row(sql, id, sample::statement(text, vec![])).await;
    }
    assert_eq!(run("SELECT count(*) FROM status WHERE at = now() AND day = current_date").await, [Value::Integer(4)]);
    for function in ["now()", "CURRENT_TIMESTAMP", "transaction_timestamp()", "LOCALTIMESTAMP"] {
        assert_eq!(time(sql, id, function).await, start, "{function}");
    }

    let order = "SELECT a.exact < b.exact FROM status a, status b WHERE a.name = 'pending' AND b.name = 'paid'";
    assert_eq!(run(order).await, [Value::Boolean(true)]);
    let mut previous = start;
    for function in ["statement_timestamp()", "clock_timestamp()"].repeat(2) {
        let next = time(sql, id, function).await;
        assert!(next > previous, "{function} gave {next} after {previous}");
        previous = next;
    }
    run("INSERT INTO ticks (name) SELECT 'a' FROM generate_series(1, 1000)").await;
    assert_eq!(run("SELECT min(at) > now() AND max(at) > min(at) FROM ticks").await, [Value::Boolean(true)]);
    let last = time(sql, id, "max(at) FROM ticks").await;
    sql.roll_back(id);

    let id = sql.begin(&sample::endpoint()).await.expect("a transaction begins");
    assert!(time(sql, id, "now()").await > last);
    sql.roll_back(id);
}

async fn check_a_request(sql: &dyn Sql) {
    let id = sql.begin(&sample::endpoint()).await.expect("a transaction begins");
    let before = time(sql, id, "now()").await;
    assert_eq!(sql.suspend(id), Suspension::Suspended);
    row(sql, id, typed("INSERT INTO status (name) VALUES ('sent')", vec![])).await;
    let after = time(sql, id, "at FROM status").await;
    assert!(after > before, "{after} is not after {before}");
    // A run that has written keeps its transaction.
    assert_eq!(sql.suspend(id), Suspension::Refused);
    assert_eq!(time(sql, id, "now()").await, after);
    sql.roll_back(id);
}

async fn check_a_query_and_the_migration(store: &dyn Records) {
    let snapshot = store.snapshot(&sample::endpoint(), Instant::now() + HANG_GUARD).await;
    let snapshot = snapshot.expect("the store is available").expect("a snapshot opens");
    let query = async |text: &str| {
        let rows = snapshot.statement(typed(text, vec![])).await.expect("the query succeeds");
        rows.expect("it only reads").rows.remove(0)
    };
    let first = query("SELECT now(), clock_timestamp()").await;
    let second = query("SELECT now(), clock_timestamp()").await;
    assert_eq!(first[0], second[0]);
    assert_ne!(first[1], second[1]);
    assert_eq!(query("SELECT count(DISTINCT at) FROM seeded").await, [Value::Integer(1)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn now_is_the_start_of_the_transaction_on_postgresql() {
    let (store, _database) = open_postgres(TABLES).await;
    check_a_run(store.sql().unwrap()).await;
    check_a_request(store.sql().unwrap()).await;
    check_a_query_and_the_migration(&store).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn now_is_the_start_of_the_transaction_on_the_embedded_engine() {
    let (engine, _directory) = migrate_embedded(TABLES).await.unwrap();
    check_a_run(&engine).await;
    check_a_request(&engine).await;
    check_a_query_and_the_migration(&engine).await;
}

#[test]
fn clock_timestamp_advances_while_virtual_time_stands_still() {
    sprag_clock::simulate(1, async {
        let directory = tempfile::tempdir().unwrap();
        let engine = Engine::open(Options { inline: true, ..Options::new(directory.path().join("data")) }).unwrap();
        engine.migrate_next(&super::only_migration(directory.path(), TABLES)).await.unwrap();
        check_a_run(&engine).await;
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_with_the_time_still_holds_after_another_run_has_written() {
    let (engine, _directory) = migrate_embedded(TABLES).await.unwrap();
    let id = engine.begin(&sample::endpoint()).await.unwrap();
    row(&engine, id, typed("SELECT now(), statement_timestamp(), clock_timestamp()", vec![])).await;
    row(&engine, id, sample::statement("SELECT CURRENT_TIMESTAMP", vec![])).await;
    assert_eq!(engine.suspend(id), Suspension::Suspended);
    let other = engine.begin(&sample::endpoint()).await.unwrap();
    row(&engine, other, typed("INSERT INTO ticks (name) VALUES ('a')", vec![])).await;
    engine.roll_back(other);
    assert_eq!(row(&engine, id, typed("SELECT 1", vec![])).await, [Value::Integer(1)]);
}

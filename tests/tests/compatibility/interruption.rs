//! Kills a host in the middle of a migration or a backfill. A trigger keeps the transaction open until the kill.

use std::fs;

use rusqlite::Connection;
use sprag_tests::host::{Host, PATIENCE, Place, until};

use super::fixtures::Postgres;

/// More than the host's page cache, so that SQLite writes the transaction's earlier changes to its log.
const BALLAST_MIB: u64 = 48;
const SPILLED_BYTES: u64 = 12 << 20;
const STALLED: &str = "FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'";

fn open(place: &Place) -> Connection {
    Connection::open(place.database()).expect("the engine's file")
}

pub(super) fn embedded_number(place: &Place, query: &str) -> i64 {
    open(place).query_row(query, [], |row| row.get(0)).expect("the query succeeds")
}

/// Starts a host, and kills it when it has inserted into `table` and `condition` holds.
pub(super) fn kill_embedded_insert(place: &Place, table: &str, condition: &str) {
    let numbers = "(WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers) SELECT n FROM numbers)";
    let trigger = format!(
        "CREATE TABLE ballast (bytes);
         CREATE TRIGGER stall AFTER INSERT ON {table} WHEN {condition} BEGIN
           INSERT INTO ballast SELECT zeroblob(1 << 20) FROM {numbers} LIMIT {BALLAST_MIB};
           SELECT count(*) FROM {numbers};
         END"
    );
    open(place).execute_batch(&trigger).expect("the trigger is created");
    let mut host = place.spawn(&["run"]);
    let log = place.database().with_extension("db-wal");
    until(&format!("the host stalls in {table}"), PATIENCE, || {
        assert!(host.ended().is_none(), "{}", host.log());
        fs::metadata(&log).ok().filter(|file| file.len() > SPILLED_BYTES)
    });
    host.kill();
    open(place).execute_batch("DROP TRIGGER stall; DROP TABLE ballast").expect("the trigger is dropped");
}

/// Earlier steps have committed, and step 11 has run all of its statements.
pub(super) fn kill_embedded_migration(place: &Place) {
    let condition = "new.name = 'readable_from' AND 'sprag_workflow' IN (SELECT name FROM sqlite_schema)";
    kill_embedded_insert(place, "counter", condition);
    assert_eq!(embedded_number(place, "PRAGMA user_version"), 10);
}

/// Starts a host, and returns once it has stalled in each of `tables`, at the write that exceeds the number of rows.
pub(super) fn stall_postgres_writes(place: &Place, postgres: &Postgres, tables: &[(&str, usize)]) -> Host {
    postgres.execute(
        "CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS $$
         DECLARE
           stored bigint;
         BEGIN
           EXECUTE format('SELECT count(*) FROM %s', TG_RELID::regclass) INTO stored;
           PERFORM pg_sleep(600) WHERE stored > TG_ARGV[0]::bigint;
           RETURN NULL;
         END $$",
    );
    for (table, rows) in tables {
        postgres.execute(&format!("CREATE TRIGGER stall AFTER INSERT ON {table} EXECUTE FUNCTION stall('{rows}')"));
    }
    let mut host = place.spawn(&["run"]);
    for (table, _) in tables {
        let is_stalled = format!(
            "SELECT count(*) > 0 FROM pg_locks WHERE relation = '{table}'::regclass AND mode = 'RowExclusiveLock' \
             AND pid IN (SELECT pid {STALLED})"
        );
        until(&format!("the host stalls in {table}"), PATIENCE, || {
            assert!(host.ended().is_none(), "{}", host.log());
            (postgres.value(&is_stalled) == "true").then_some(())
        });
    }
    host
}

/// A sleeping backend does not notice that its client has gone.
pub(super) fn kill_stalled(host: Host, postgres: &Postgres) {
    host.kill();
    postgres.execute("CREATE OR REPLACE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'");
    postgres.execute(&format!("SELECT pg_terminate_backend(pid) {STALLED}; DROP FUNCTION stall CASCADE"));
}

/// All steps have run, and none has committed.
pub(super) fn kill_postgres_migration(place: &Place, postgres: &Postgres) {
    let version = postgres.value("SELECT version FROM sprag_schema");
    kill_stalled(stall_postgres_writes(place, postgres, &[("sprag_schema", 0)]), postgres);
    assert_eq!(postgres.value("SELECT version FROM sprag_schema"), version);
}

/// Migrates as an administrator does, which leaves all backfills to the next host.
pub(super) fn migrate_without_host(place: &Place, postgres: &Postgres) {
    postgres.execute(&place.sprag(&["schema", "main"]).done().stdout);
}

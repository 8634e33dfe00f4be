//! Kills `sprag upgrade --apply` at a chosen write. A trigger keeps that transaction open until the kill.

use std::fs;

use rusqlite::Connection;
use sprag_tests::host::{PATIENCE, Place, until};

use super::{fixtures::Postgres, upgrading::assert_start_refused};

const APPLY: [&str; 4] = ["upgrade", "--apply", "--hold", "--yes"];
/// More than the page cache, so that SQLite writes the transaction's earlier changes to its log.
const BALLAST_MIB: u64 = 48;
/// A part of the ballast. The log's size does not show the stall, because the upgrade also stores components.
const SPILLED: [u8; 1024] = [b'~'; 1024];
const STALLED: &str = "FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'";
/// The record of a workflow that is neither the first nor the last to be converted.
const RECORD: &str = "'$sprag/call/workflow/retrying/%'";

pub(super) fn open_embedded(place: &Place) -> Connection {
    Connection::open(place.database()).expect("the engine's file")
}

pub(super) fn embedded_version(place: &Place) -> i64 {
    open_embedded(place).query_row("PRAGMA user_version", [], |row| row.get(0)).expect("the query succeeds")
}

/// `event` and `condition` are the parts of a trigger.
fn kill_embedded_write(place: &Place, event: &str, condition: &str) {
    let numbers = "(WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers) SELECT n FROM numbers)";
    let trigger = format!(
        "CREATE TABLE ballast (bytes);
         CREATE TRIGGER stall AFTER {event} WHEN {condition} BEGIN
           INSERT INTO ballast SELECT printf('%.*c', 1 << 20, '~') FROM {numbers} LIMIT {BALLAST_MIB};
           SELECT count(*) FROM {numbers};
         END"
    );
    open_embedded(place).execute_batch(&trigger).expect("the trigger is created");
    let mut upgrade = place.spawn(&APPLY);
    let log = place.database().with_extension("db-wal");
    until(&format!("the upgrade stalls after {event}"), PATIENCE, || {
        assert!(upgrade.ended().is_none(), "{}", upgrade.log());
        fs::read(&log).ok()?.chunks(SPILLED.len()).any(|chunk| chunk == SPILLED).then_some(())
    });
    upgrade.kill();
    open_embedded(place).execute_batch("DROP TRIGGER stall; DROP TABLE ballast").expect("the trigger is dropped");
}

/// All schema steps have run, and none has committed.
pub(super) fn kill_embedded_migration(place: &Place) {
    let version = embedded_version(place);
    kill_embedded_write(place, "INSERT ON counter", "new.name = 'readable_from'");
    assert_eq!(embedded_version(place), version);
}

/// All data is converted, and the completion mark is missing.
pub(super) fn kill_embedded_completion(place: &Place) {
    kill_embedded_write(place, "INSERT ON counter", "new.name = 'upgraded_to'");
}

/// Some workflows are converted, and others are not.
pub(super) fn kill_embedded_conversion(place: &Place) {
    kill_embedded_write(place, "UPDATE ON state", &format!("new.key LIKE {RECORD}"));
}

/// `trigger` is the part of `CREATE TRIGGER` between `AFTER` and `EXECUTE`.
fn kill_postgres_write(place: &Place, postgres: &Postgres, trigger: &str) {
    postgres.execute(&format!(
        "CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(600); RETURN NULL; END';
         CREATE TRIGGER stall AFTER {trigger} EXECUTE FUNCTION stall()"
    ));
    let mut upgrade = place.spawn(&APPLY);
    until(&format!("the upgrade stalls after {trigger}"), PATIENCE, || {
        assert!(upgrade.ended().is_none(), "{}", upgrade.log());
        (postgres.value(&format!("SELECT count(*) {STALLED}")) != "0").then_some(())
    });
    upgrade.kill();
    // A sleeping backend does not notice that its client has gone.
    postgres.execute(&format!("SELECT pg_terminate_backend(pid) {STALLED}; DROP FUNCTION stall CASCADE"));
    postgres.wait_until_unused();
    assert_start_refused(place);
}

/// All schema steps have run, and none has committed.
pub(super) fn kill_postgres_migration(place: &Place, postgres: &Postgres) {
    let version = postgres.value("SELECT version FROM sprag_schema");
    kill_postgres_write(place, postgres, "INSERT ON sprag_schema");
    assert_eq!(postgres.value("SELECT version FROM sprag_schema"), version);
}

/// An administrator has migrated the schema, all data is converted, and the completion mark is missing.
pub(super) fn kill_postgres_completion(place: &Place, postgres: &Postgres) {
    postgres.execute(&place.sprag(&["schema", "main"]).done().stdout);
    kill_postgres_write(place, postgres, "INSERT ON sprag_upgrade");
}

/// Some workflows are converted, and others are not.
pub(super) fn kill_postgres_conversion(place: &Place, postgres: &Postgres) {
    let condition = format!("encode(new.key, 'escape') LIKE {RECORD}");
    kill_postgres_write(place, postgres, &format!("UPDATE ON sprag_state FOR EACH ROW WHEN ({condition})"));
}

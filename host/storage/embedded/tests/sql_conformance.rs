//! The suite for SQL of runs, on the embedded engine, and what only this engine does.

use std::{sync::Arc, time::Duration};

use sprag_core::sql::{Rows, Statement, StatementError, TransactionId, Value};
use sprag_embedded::{Engine, Options};
use sprag_migrations::{Dialect, MigrationError};
use sprag_store::{Error, Records as _, Sql as _, Written};
use sprag_testkit::store::sample;
use tempfile::TempDir;

async fn statement(engine: &Engine, id: TransactionId, text: &str, time: Duration) -> Result<Rows, StatementError> {
    engine.statement(id, Statement { time, ..sample::statement(text, vec![]) }).await
}

const LONG: Duration = sprag_testkit::wait::HANG_GUARD;

async fn commit(engine: &Engine, id: TransactionId, message: &str) -> Result<Written, Error> {
    let mut write = sample::record(&[message]);
    write.unit.transaction = Some(id);
    engine.write(&sample::endpoint(), write).await
}

/// Handlers make their tables themselves here.
async fn fresh() -> (Arc<Engine>, TempDir) {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let engine = crate::support::open_for_test(dir.path());
    let id = engine.begin(&sample::endpoint()).await.expect("a transaction begins");
    for text in [
        "CREATE TABLE account (name text PRIMARY KEY, balance bigint NOT NULL CHECK (balance >= 0))",
        "INSERT INTO account VALUES ('ada', 100), ('bob', 0)",
        "CREATE TABLE note (id bigint PRIMARY KEY, text text, at blob)",
        "CREATE INDEX note_text ON note (text)",
        "CREATE VIEW rich AS SELECT name FROM account WHERE balance > 50",
    ] {
        statement(&engine, id, text, LONG).await.expect("it is carried out");
    }
    commit(&engine, id, "setup").await.expect("the tables are there");
    (Arc::new(engine), dir)
}

sprag_testkit::sql_conformance!(fresh, simulate = 1);

/// On real time, with the writer on its own thread.
mod threaded {
    use super::fresh;

    sprag_testkit::sql_conformance!(fresh, flavor = "multi_thread");
    sprag_testkit::sql_driver_conformance!(fresh, flavor = "multi_thread");
}

/// P37: what SQLite has beside tables.
#[tokio::test(flavor = "multi_thread")]
async fn what_is_not_for_handlers() {
    let (engine, _dir) = fresh().await;
    let id = engine.begin(&sample::endpoint()).await.unwrap();
    for text in [
        "PRAGMA journal_mode = DELETE",
        "PRAGMA user_version",
        "ATTACH 'x.db' AS x",
        "VACUUM",
        "CREATE TRIGGER t AFTER INSERT ON note BEGIN DELETE FROM inbox; END",
        "CREATE TRIGGER t AFTER INSERT ON inbox BEGIN DELETE FROM note; END",
        "CREATE TABLE sprag_mine (a)",
        "CREATE TEMP TABLE t (a)",
        "DROP TABLE message",
        "ALTER TABLE outbox ADD COLUMN x",
        "CREATE INDEX i ON event (at)",
        "UPDATE sqlite_sequence SET seq = 0",
        "UPDATE sqlite_schema SET sql = ''",
        "SELECT load_extension('x')",
    ] {
        let refused = statement(&engine, id, text, LONG).await;
        assert!(
            matches!(refused, Err(StatementError::Refused(_) | StatementError::Failed { .. })),
            "{text}: {refused:?}"
        );
    }
    // The host's own statements still do.
    engine.roll_back(id);
    sample::write(&(engine.clone() as Arc<dyn sprag_store::Store>), sample::record(&["m"])).await;
}

/// SQLite's authorizer reports no read of `counter` for this query.
const PROBE: &str = "SELECT 1 AS found FROM (SELECT 'upgraded_to' AS name) JOIN counter USING (name)";
const RESERVED: &str = "\"counter\" is a table name reserved for the host";

async fn migrate(engine: &Engine, script: &str) -> Result<Vec<usize>, MigrationError> {
    let dir = tempfile::tempdir().expect("a temporary folder");
    std::fs::write(dir.path().join("001_test.sql"), script).expect("the migration is written");
    let loaded = sprag_migrations::load(dir.path(), Dialect::Sqlite, &[]).expect("the migration loads");
    engine.migrate_next(&loaded.migrations).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_by_column_name_cannot_read_a_table_of_the_host() {
    let (engine, _dir) = fresh().await;
    // The writer's connection has cached the view's earlier definition.
    migrate(&engine, &format!("DROP VIEW rich; CREATE VIEW rich AS {PROBE};")).await.unwrap();
    let id = engine.begin(&sample::endpoint()).await.unwrap();
    let texts = [
        "SELECT value FROM counter",
        PROBE,
        "SELECT 1 FROM (SELECT 'upgraded_to' AS name) NATURAL JOIN counter",
        "/* a */ ; -- b\n ; SELECT * FROM rich",
        "INSERT INTO note (id) SELECT count(*) FROM rich",
        "UPDATE account SET balance = 1 FROM rich",
        "DELETE FROM account WHERE EXISTS (SELECT 1 FROM rich)",
        "CREATE TABLE copied AS SELECT * FROM rich",
    ];
    // The second round of queries uses the writer's connection.
    for text in texts.iter().chain(&texts) {
        let result = statement(&engine, id, text, LONG).await;
        assert_eq!(result, Err(StatementError::Refused(RESERVED.to_owned())), "{text}");
    }
    let effects = "SELECT sum(balance), (SELECT count(*) FROM note), \
        (SELECT count(*) FROM sqlite_schema WHERE name = 'copied') FROM account";
    let rows = statement(&engine, id, effects, LONG).await.unwrap();
    assert_eq!(rows.rows, [[100, 0, 0].map(Value::Integer)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_cannot_join_a_table_of_the_host() {
    let (engine, _dir) = fresh().await;
    for script in [
        format!("CREATE TABLE copied AS {PROBE};"),
        format!("CREATE VIEW probe AS {PROBE};; INSERT INTO note (id) SELECT found FROM probe;"),
    ] {
        let error = migrate(&engine, &script).await.unwrap_err().to_string();
        assert!(error.contains(&format!("same restrictions as handlers: {RESERVED}")), "{script}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_check_of_a_program_does_not_change_its_result() {
    let (engine, _dir) = fresh().await;
    let id = engine.begin(&sample::endpoint()).await.unwrap();
    for text in ["EXPLAIN SELECT * FROM rich", "/* a */ ; -- b\n ; UPDATE account SET balance = 1"] {
        statement(&engine, id, text, LONG).await.unwrap();
    }
    let rows = statement(&engine, id, "INSERT INTO note (id) VALUES (changes()) RETURNING id", LONG).await.unwrap();
    assert_eq!(rows.rows, [[Value::Integer(2)]]);
}

/// P36: a run that holds the writer for longer than its time is rolled back; others wait that long, and no longer.
#[tokio::test(flavor = "multi_thread")]
async fn a_run_that_takes_too_long_is_rolled_back() {
    let (engine, _dir) = fresh().await;
    let id = engine.begin(&sample::endpoint()).await.unwrap();
    let take = "UPDATE account SET balance = balance - 1 WHERE name = 'ada'";
    // The time may be over before the statement has reached the writer.
    let taken = statement(&engine, id, take, Duration::from_millis(50)).await;
    assert!(matches!(taken, Ok(_) | Err(StatementError::Over(_))), "{taken:?}");
    // Waits behind the run.
    let other = engine.write(&sample::endpoint(), sample::record(&["other"])).await;
    assert_eq!(other.unwrap(), Written::Done);
    let late = commit(&engine, id, "m").await;
    assert!(matches!(&late, Err(Error::Refused(text)) if text.contains("sql_time")), "{late:?}");
    let id = engine.begin(&sample::endpoint()).await.unwrap();
    let rows = statement(&engine, id, "SELECT balance FROM account WHERE name = 'ada'", LONG).await.unwrap();
    assert_eq!(rows.rows, [vec![Value::Integer(100)]]);
}

/// A statement that takes too long is stopped, and takes nobody's work with it.
#[tokio::test(flavor = "multi_thread")]
async fn a_statement_that_takes_too_long_is_stopped() {
    let (engine, _dir) = fresh().await;
    let endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";
    let id = engine.begin(&sample::endpoint()).await.unwrap();
    let read = statement(&engine, id, &format!("{endless} SELECT count(*) FROM n"), Duration::from_millis(50)).await;
    assert!(matches!(&read, Err(StatementError::Failed { code, .. }) if code == "SQLITE_INTERRUPT"), "{read:?}");
    let write = format!("{endless} INSERT INTO note (id) SELECT i FROM n");
    let endpoint = sample::endpoint();
    let (written, other) = tokio::join!(
        statement(&engine, id, &write, Duration::from_millis(50)),
        engine.write(&endpoint, sample::record(&["other"])),
    );
    assert!(matches!(written, Err(StatementError::Over(_))), "{written:?}");
    assert_eq!(other.unwrap(), Written::Done);
    assert!(matches!(commit(&engine, id, "m").await, Err(Error::Refused(_))));
    assert_eq!(engine.stats().closed, None);
}

/// What was committed is there after the next start.
#[tokio::test(flavor = "multi_thread")]
async fn a_commit_is_on_the_disk() {
    let (engine, dir) = fresh().await;
    let id = engine.begin(&sample::endpoint()).await.unwrap();
    statement(&engine, id, "INSERT INTO note (id, text) VALUES (1, 'kept')", LONG).await.unwrap();
    commit(&engine, id, "m").await.unwrap();
    engine.close().await;
    drop(engine);
    let engine = Engine::open(Options::new(dir.path())).unwrap();
    let id = engine.begin(&sample::endpoint()).await.unwrap();
    let rows = statement(&engine, id, "SELECT text FROM note", LONG).await.unwrap();
    assert_eq!(rows.rows, [vec![Value::Text("kept".to_owned())]]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_violated_deferred_foreign_key_fails_the_run_and_is_no_outage() {
    let (engine, _dir) = fresh().await;
    let id = engine.begin(&sample::endpoint()).await.unwrap();
    let create = "CREATE TABLE card (owner text REFERENCES account DEFERRABLE INITIALLY DEFERRED)";
    for text in [create, "INSERT INTO card VALUES ('nobody')"] {
        statement(&engine, id, text, LONG).await.unwrap();
    }
    let result = commit(&engine, id, "m").await;
    assert!(matches!(&result, Err(Error::Refused(text)) if text.contains("FOREIGN KEY")), "{result:?}");
    assert_eq!(engine.write(&sample::endpoint(), sample::record(&["m"])).await.unwrap(), Written::Done);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_savepoint_statement_neither_ends_a_suspension_nor_hides_an_outdated_read() {
    let (engine, _dir) = fresh().await;
    let id = engine.begin(&sample::endpoint()).await.unwrap();
    statement(&engine, id, "SAVEPOINT a", LONG).await.unwrap();
    statement(&engine, id, "SELECT * FROM account", LONG).await.unwrap();
    engine.suspend(id);
    let other = engine.begin(&sample::endpoint()).await.unwrap();
    statement(&engine, other, "DELETE FROM account", LONG).await.unwrap();
    commit(&engine, other, "other").await.unwrap();
    statement(&engine, id, "ROLLBACK TO a", LONG).await.unwrap();
    assert_eq!(statement(&engine, id, "DELETE FROM note", LONG).await, Err(StatementError::Conflict));
}

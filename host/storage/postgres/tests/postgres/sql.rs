//! The suite for SQL of runs on PostgreSQL, and what only this database has.

mod drivers;
mod fixture;
mod isolation;
mod results;
mod row_security;
mod transaction_state;

use std::sync::Arc;

use sprag_core::sql::{Statement, StatementError, Value};
use sprag_postgres::{OpenError, Options, PostgresStore};
use sprag_sql::SqlStore;
use sprag_store::{Error, Records as _, Written};
use sprag_testkit::databases::{Database, migrated_database};
use sprag_testkit::store::sample::{self, statement};

use crate::support::{ENDLESS, cancel_blocked, options};

/// A role for handlers, and their tables.
async fn prepare(database: &Database) -> String {
    let role = database.role().await;
    let sql = format!(
        "CREATE TABLE account (name text PRIMARY KEY, balance bigint NOT NULL CHECK (balance >= 0));
         INSERT INTO account VALUES ('ada', 100), ('bob', 0);
         CREATE TABLE note (id bigint PRIMARY KEY, text text, at bytea);
         GRANT ALL ON account, note TO {role};"
    );
    database.client().await.batch_execute(&sql).await.expect("roles and tables can be made");
    role
}

async fn fresh() -> (Arc<SqlStore>, Database) {
    let database = migrated_database().await;
    let role = prepare(&database).await;
    let options = Options { sql_role: Some(role), ..options(database.url()) };
    (Arc::new(PostgresStore::open(options).await.expect("the store opens")), database)
}

sprag_testkit::sql_conformance!(fresh, flavor = "multi_thread");
sprag_testkit::sql_driver_conformance!(fresh, flavor = "multi_thread");

#[tokio::test]
async fn handlers_keep_the_servers_planner_settings() {
    let (store, _database) = fresh().await;
    let sql = store.sql().unwrap();
    let id = sql.begin(&sample::endpoint()).await.unwrap();
    let found = sql.statement(id, statement("SELECT current_setting('enable_seqscan') = 'on'", vec![])).await.unwrap();
    assert_eq!(found.rows, [[Value::Boolean(true)]]);
}

/// Every type that has a counterpart, there and back.
#[tokio::test]
async fn types_have_their_counterparts() {
    let (store, _database) = fresh().await;
    let id = store.sql().expect("the store has SQL").begin(&sample::endpoint()).await.unwrap();
    let text = "SELECT true, 1::int2, 2::int4, 3::int8, 1.5::float4, 2.5::float8, $1::numeric, $2::timestamptz, $3::timestamp, '2026-02-28'::date, \
                $4::uuid, $5::jsonb, $6::json, 'c'::char(1), NULL::int, -0.00012::numeric, 123456789012345678901234567890.5::numeric, 10000::numeric";
    let uuid = "6ba7b810-9dad-11d1-80b4-00c04fd430c8".to_owned();
    let time = 1_796_000_461_007_123;
    let parameters = vec![
        Value::Decimal("-12.50".to_owned()),
        Value::Timestamp(time),
        Value::Timestamp(-1),
        Value::Uuid(uuid.clone()),
        Value::Json("{\"a\": 1}".to_owned()),
        Value::Json("[ ]".to_owned()),
    ];
    let rows = store.sql().expect("the store has SQL").statement(id, statement(text, parameters)).await.unwrap();
    let decimal = |text: &str| Value::Decimal(text.to_owned());
    assert_eq!(
        rows.rows[0],
        [
            Value::Boolean(true),
            Value::Integer(1),
            Value::Integer(2),
            Value::Integer(3),
            Value::Float(1.5),
            Value::Float(2.5),
            decimal("-12.50"),
            Value::Timestamp(time),
            Value::Timestamp(-1),
            Value::Text("2026-02-28".to_owned()),
            Value::Uuid(uuid),
            Value::Json("{\"a\": 1}".to_owned()),
            Value::Json("[ ]".to_owned()),
            Value::Text("c".to_owned()),
            Value::Null,
            decimal("-0.00012"),
            decimal("123456789012345678901234567890.5"),
            decimal("10000"),
        ]
    );
    let array =
        store.sql().expect("the store has SQL").statement(id, statement("SELECT ARRAY[1, 2] AS many", vec![])).await;
    assert_eq!(array.unwrap().rows, [[Value::Text("{1,2}".to_owned())]]);
    store.sql().expect("the store has SQL").roll_back(id);
}

/// P37: whoever gets past the words is stopped by the rights, and by a look at who it is.
#[tokio::test]
async fn the_role_is_not_left() {
    let (store, database) = fresh().await;
    let leave = "CREATE FUNCTION leave() RETURNS text LANGUAGE plpgsql AS $$ BEGIN RESET ROLE; RETURN 'x'; END $$";
    database.client().await.batch_execute(leave).await.unwrap();
    let id = store.sql().expect("the store has SQL").begin(&sample::endpoint()).await.unwrap();
    let who = store
        .sql()
        .expect("the store has SQL")
        .statement(id, statement("SELECT current_user::text", vec![]))
        .await
        .unwrap();
    assert!(matches!(&who.rows[0][0], Value::Text(role) if role.ends_with("_handlers")), "{who:?}");
    for text in ["SELECT set_config('role', 'none', true)", "RESET ROLE", "DO $$ BEGIN NULL; END $$"] {
        assert!(
            matches!(
                store.sql().expect("the store has SQL").statement(id, statement(text, vec![])).await,
                Err(StatementError::Refused(_))
            ),
            "{text}"
        );
    }
    let left = store.sql().expect("the store has SQL").statement(id, statement("SELECT leave()", vec![])).await;
    assert!(left.is_err(), "{left:?}");
    let after = store
        .sql()
        .expect("the store has SQL")
        .statement(id, statement("SELECT count(*) FROM sprag_inbox", vec![]))
        .await;
    assert!(after.is_err(), "{after:?}");
    store.sql().expect("the store has SQL").roll_back(id);
}

/// P37: the host's tables are the ones that it made, whatever a handler has made on its connection.
#[tokio::test]
async fn a_temporary_table_is_not_taken_for_the_hosts() {
    let (store, database) = fresh().await;
    let id = store.sql().expect("the store has SQL").begin(&sample::endpoint()).await.unwrap();
    let text = "SELECT hash, endpoint, message_id, recorded_at INTO TEMP sprag_inbox \
                FROM (VALUES (''::bytea, '', '', 0::bigint)) AS v(hash, endpoint, message_id, recorded_at)";
    store.sql().expect("the store has SQL").statement(id, statement(text, vec![])).await.unwrap();
    let mut write = sample::record(&["m"]);
    write.unit.transaction = Some(id);
    assert_eq!(store.write(&sample::endpoint(), write).await.unwrap(), Written::Done);
    let recorded = database.client().await.query("SELECT message_id FROM sprag_inbox", &[]).await.unwrap();
    assert_eq!(recorded.iter().map(|row| row.get(0)).collect::<Vec<String>>(), ["m"]);
}

/// A52: a deferred constraint that the commit breaks is the run's failure, not an outage.
#[tokio::test]
async fn a_rule_that_the_commit_breaks() {
    let (store, database) = fresh().await;
    let deferred = "ALTER TABLE note ADD CONSTRAINT named FOREIGN KEY (text) REFERENCES account (name) DEFERRABLE INITIALLY DEFERRED";
    database.client().await.batch_execute(deferred).await.unwrap();
    let id = store.sql().expect("the store has SQL").begin(&sample::endpoint()).await.unwrap();
    store
        .sql()
        .expect("the store has SQL")
        .statement(id, statement("INSERT INTO note (id, text) VALUES (1, 'nobody')", vec![]))
        .await
        .unwrap();
    let mut write = sample::record(&["m"]);
    write.unit.transaction = Some(id);
    let written = store.write(&sample::endpoint(), write).await;
    assert!(matches!(written, Err(Error::Refused(_))), "{written:?}");
    let store: Arc<dyn sprag_store::Store> = store;
    assert!(!sample::ask(&store, &sample::endpoint(), "m", None).await.own_recorded);
}

/// P22: a value that its place cannot take is the handler's mistake. Taken for an outage it would be tried for ever.
#[tokio::test]
async fn a_value_that_cannot_be_sent_is_refused() {
    let (store, _database) = fresh().await;
    let id = store.sql().expect("the store has SQL").begin(&sample::endpoint()).await.unwrap();
    let text = "UPDATE account SET balance = $1 WHERE name = 'ada'";
    let wrong = store
        .sql()
        .expect("the store has SQL")
        .statement(id, statement(text, vec![Value::Bytes(vec![1].into())]))
        .await;
    assert!(matches!(&wrong, Err(StatementError::Refused(why)) if why.contains("bytes")), "{wrong:?}");
    // The transaction goes on.
    let right =
        store.sql().expect("the store has SQL").statement(id, statement(text, vec![Value::Integer(7)])).await.unwrap();
    assert_eq!(right.affected, 1);
    store.sql().expect("the store has SQL").roll_back(id);
}

/// P4: a deadlock of two runs ends one of them as a conflict, which is repeated.
#[tokio::test(flavor = "multi_thread")]
async fn a_deadlock_is_a_conflict() {
    let (store, _database) = fresh().await;
    let (a, b) = (
        store.sql().expect("the store has SQL").begin(&sample::endpoint()).await.unwrap(),
        store.sql().expect("the store has SQL").begin(&sample::endpoint()).await.unwrap(),
    );
    let touch = |id, name: &'static str| {
        let store = Arc::clone(&store);
        let text = "UPDATE account SET balance = balance + 1 WHERE name = $1";
        async move {
            store
                .sql()
                .expect("the store has SQL")
                .statement(id, statement(text, vec![Value::Text(name.to_owned())]))
                .await
        }
    };
    touch(a, "ada").await.unwrap();
    touch(b, "bob").await.unwrap();
    let (first, second) = tokio::join!(touch(a, "bob"), touch(b, "ada"));
    let lost = [(a, &first), (b, &second)].into_iter().find(|(_, result)| **result == Err(StatementError::Conflict));
    let (lost, _) = lost.unwrap_or_else(|| panic!("{first:?} {second:?}"));
    let mut write = sample::record(&["m"]);
    write.unit.transaction = Some(lost);
    let written = store.write(&sample::endpoint(), write.clone()).await;
    assert!(matches!(written, Err(Error::StateConflict)), "{written:?}");
    write.unit.transaction = Some(if lost == a { b } else { a });
    assert_eq!(store.write(&sample::endpoint(), write).await.unwrap(), Written::Done);
}

/// P4, A24: so is whatever else the server says with 40001.
#[tokio::test]
async fn a_serialization_failure_is_a_conflict() {
    let (store, database) = fresh().await;
    let lose = "CREATE FUNCTION lose() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE serialization_failure; END $$; \
                CREATE TRIGGER lose BEFORE UPDATE ON account FOR EACH ROW EXECUTE FUNCTION lose()";
    database.client().await.batch_execute(lose).await.unwrap();
    let id = store.sql().expect("the store has SQL").begin(&sample::endpoint()).await.unwrap();
    let lost = store
        .sql()
        .expect("the store has SQL")
        .statement(id, statement("UPDATE account SET balance = 1", vec![]))
        .await;
    assert_eq!(lost, Err(StatementError::Conflict));
    let mut write = sample::record(&["m"]);
    write.unit.transaction = Some(id);
    assert!(matches!(store.write(&sample::endpoint(), write).await, Err(Error::StateConflict)));
}

/// P4: a run that waits for another's lock until its time is over is repeated; it has not failed.
#[tokio::test(flavor = "multi_thread")]
async fn a_lock_that_is_waited_for_too_long_is_a_conflict() {
    let (store, database) = fresh().await;
    // Shortens only the lock timeout, so that it does not race with the statement timeout.
    let hurry = "CREATE FUNCTION hurry() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN SET LOCAL lock_timeout = 1; RETURN NULL; END $$; \
                 CREATE TRIGGER hurry BEFORE UPDATE ON account EXECUTE FUNCTION hurry()";
    database.client().await.batch_execute(hurry).await.unwrap();
    let (a, b) = (
        store.sql().expect("the store has SQL").begin(&sample::endpoint()).await.unwrap(),
        store.sql().expect("the store has SQL").begin(&sample::endpoint()).await.unwrap(),
    );
    let limits = statement("SELECT current_setting('lock_timeout'), current_setting('statement_timeout')", vec![]);
    let limits = store.sql().expect("the store has SQL").statement(b, Statement { time: ENDLESS, ..limits }).await;
    assert_eq!(limits.unwrap().rows, [["54min", "1h"].map(|limit| Value::Text(limit.to_owned()))]);
    let touch =
        |time| Statement { time, ..statement("UPDATE account SET balance = balance + 1 WHERE name = 'ada'", vec![]) };
    store.sql().expect("the store has SQL").statement(a, touch(ENDLESS)).await.unwrap();
    let waited = store.sql().expect("the store has SQL").statement(b, touch(ENDLESS)).await;
    assert_eq!(waited, Err(StatementError::Conflict));
    let mut write = sample::record(&["m"]);
    write.unit.transaction = Some(b);
    assert!(matches!(store.write(&sample::endpoint(), write.clone()).await, Err(Error::StateConflict)));
    write.unit.transaction = Some(a);
    assert_eq!(store.write(&sample::endpoint(), write).await.unwrap(), Written::Done);
}

/// PostgreSQL applies `lock_timeout` to each lock separately, so several waits can reach the statement timeout first.
#[tokio::test(flavor = "multi_thread")]
async fn lock_waits_that_add_up_to_the_time_limit_are_a_conflict() {
    let (store, database) = fresh().await;
    let holder = database.client().await;
    holder.batch_execute("BEGIN; UPDATE account SET balance = 1 WHERE name = 'bob'").await.unwrap();
    let sql = store.sql().unwrap();
    let id = sql.begin(&sample::endpoint()).await.unwrap();
    let both = Statement { time: ENDLESS, ..statement("SELECT name FROM account ORDER BY name FOR UPDATE", vec![]) };
    let (waited, ()) = tokio::join!(sql.statement(id, both), cancel_blocked(&holder));
    assert_eq!(waited, Err(StatementError::Conflict));
}

/// P22: a run may do something else for as long as it lasts, though the server ends idle transactions. A commit that found its transaction gone would be
/// an outage, and the run would begin again and again.
#[tokio::test]
async fn a_run_that_does_something_else_for_long_commits() {
    let database = migrated_database().await;
    let options = Options { sql_role: Some(prepare(&database).await), idle_limit: None, ..options(database.url()) };
    let store = PostgresStore::open(options).await.expect("the store opens");
    let id = store.sql().expect("the store has SQL").begin(&sample::endpoint()).await.unwrap();
    let take = "UPDATE account SET balance = balance - 1 WHERE name = 'ada' \
                RETURNING current_setting('idle_in_transaction_session_timeout')";
    let take = Statement { run_time: ENDLESS, ..statement(take, vec![]) };
    let limit = store.sql().expect("the store has SQL").statement(id, take).await.unwrap();
    assert_eq!(limit.rows, [[Value::Text("1min".to_owned())]], "a dead host's locks do not last for the run's time");
    let client = database.client().await;
    sprag_testkit::wait::skip(crate::support::HANG_GUARD / 4).await;
    let pinged = "SELECT FROM pg_stat_activity WHERE datname = current_database() AND query = 'SELECT'";
    crate::support::until("the transaction is pinged", async || client.execute(pinged, &[]).await.unwrap() == 1).await;
    let mut write = sample::record(&["m"]);
    write.unit.transaction = Some(id);
    assert_eq!(store.write(&sample::endpoint(), write).await.unwrap(), Written::Done);
}

/// A role that could reach the host's tables is refused when the store is opened.
#[tokio::test]
async fn a_role_with_rights_on_the_hosts_tables_is_refused() {
    let database = migrated_database().await;
    let role = prepare(&database).await;
    let open = |role: &str| PostgresStore::open(Options { sql_role: Some(role.to_owned()), ..options(database.url()) });
    open(&role).await.expect("the role is as it must be");
    for role in ["nobody_of_that_name", "postgres"] {
        let refused = open(role).await;
        assert!(matches!(refused, Err(OpenError::Role { .. })), "{role}: {refused:?}");
    }
    database.client().await.batch_execute(&format!("GRANT SELECT ON sprag_inbox TO {role}")).await.unwrap();
    let refused = open(&role).await;
    assert!(matches!(&refused, Err(OpenError::Role { problem, .. }) if problem.contains("sprag_inbox")), "{refused:?}");
    let without = PostgresStore::open(options(database.url())).await.expect("without SQL it opens");
    assert!(without.sql().is_none());
}

/// The savepoint before each statement holds for every kind of failure here.
#[tokio::test]
async fn nonsense_does_not_end_the_run() {
    let (store, _database) = fresh().await;
    let id = store.sql().expect("the store has SQL").begin(&sample::endpoint()).await.unwrap();
    for text in ["INSERT INTO nowhere VALUES (1)", "SELECT FROM WHERE"] {
        let failed = store.sql().expect("the store has SQL").statement(id, statement(text, vec![])).await;
        assert!(matches!(failed, Err(StatementError::Failed { .. })), "{text}: {failed:?}");
    }
    let mut write = sample::record(&["m"]);
    write.unit.transaction = Some(id);
    assert_eq!(store.write(&sample::endpoint(), write).await.unwrap(), Written::Done);
}

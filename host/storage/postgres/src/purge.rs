//! Deletes expired rows in batches.
//!
//! Each statement is a transaction of its own, and follows an index in which the rows to delete are adjacent. It skips
//! locked rows, so several hosts can purge at once, and a purge never waits for a write.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use sprag_core::{ids::EndpointName, time::Timestamp};
use sprag_sql::common::retention::Age;
use sprag_store::{EventPurge, Retention};

use crate::{
    connections::{Around, Connection, Step, Value},
    driver::{ReadColumn as _, Text, now},
    fault::Fault,
};

/// With outdated statistics, the planner would collect all expired rows for each batch.
const FOLLOW_INDEX: &str =
    "SELECT set_config('enable_bitmapscan', 'off', true), set_config('enable_sort', 'off', true)";

/// Selects the oldest `$3` rows whose time is at least `$1` and below `$2`.
macro_rules! oldest {
    ($table:literal, $time:literal, $condition:expr $(, $leading_column:literal)?) => {
        concat!(
            " WHERE ctid = ANY (ARRAY(SELECT ctid FROM ", $table, " WHERE ", $condition,
            " AND ", $time, " >= $1 AND ", $time, " < $2 ORDER BY ", $($leading_column, ", ",)? $time,
            " LIMIT $3 FOR UPDATE SKIP LOCKED)) RETURNING ", $time, " AS at"
        )
    };
}

/// Like every purge statement, this returns the number of rows and the latest of their times.
macro_rules! delete {
    ($table:literal, $($selection:tt)*) => {
        concat!(
            "WITH old AS (DELETE FROM ", $table, oldest!($table, $($selection)*),
            ") SELECT count(*), max(at) FROM old"
        )
    };
}

macro_rules! delete_bodies {
    ($condition:literal) => {
        concat!(
            "WITH old AS (UPDATE sprag_event SET kept_session = NULL, kept_header = NULL, kept_body = NULL, \
             original_session = NULL, original_header = NULL, original_body = NULL, recording = NULL",
            oldest!("sprag_event", "at", $condition),
            ") SELECT count(*), max(at) FROM old"
        )
    };
}

const INBOX: [&str; 2] =
    [delete!("sprag_inbox", "recorded_at", "endpoint = $4"), delete!("sprag_lease", "expires_at", "endpoint = $4")];

/// A trigger deletes each event's history. An unsupported event is final, but stays because it waits for an operator.
const TRACKING: [(&str, Age); 10] = [
    (delete!("sprag_state", "expires_at", "true"), Age::Expired),
    (delete!("sprag_fence", "at", "true"), Age::Fences),
    (delete!("sprag_event", "at", "outcome = 'completed'"), Age::Outcomes),
    (delete!("sprag_event", "at", "outcome = 'skipped'"), Age::Outcomes),
    (delete!("sprag_event", "at", "outcome = 'dead-lettered'"), Age::Outcomes),
    (delete!("sprag_event", "at", "outcome IS NULL", "outcome"), Age::Outcomes),
    // The condition of `sprag_event_resolved_body`. Its expression rules out `sprag_event_outcome`.
    (
        delete_bodies!("kept_header IS NOT NULL AND outcome || '' IN ('completed', 'skipped', 'dead-lettered')"),
        Age::Bodies,
    ),
    (delete!("sprag_final", "at", "true"), Age::Outcomes),
    // This needs no index: a decision is deleted when its message is settled, so the table has only a few rows.
    (delete!("sprag_decision", "at", "true"), Age::Outcomes),
    // An audit entry takes the actions with it that it has accepted, if they have ended.
    (
        concat!(
            "WITH old AS (DELETE FROM sprag_audit",
            oldest!("sprag_audit", "at", "true"),
            ", id), ended AS (DELETE FROM sprag_action WHERE state <> 'open' \
             AND audit = ANY (ARRAY(SELECT id FROM old))) SELECT count(*), max(at) FROM old"
        ),
        Age::Audit,
    ),
];

/// These use the expressions of `sprag_event_purge`, which no other query can therefore choose.
const SELECTED_EVENTS: [&str; 2] = [
    delete!("sprag_event", "at", "outcome || ' ' || endpoint = $4 AND num_nonnulls(kept_header) = 1"),
    delete!("sprag_event", "at", "outcome || ' ' || endpoint = $4 AND num_nonnulls(kept_header) = 0"),
];
const SELECTED_BODIES: &str = delete_bodies!("outcome || ' ' || endpoint = $4 AND num_nonnulls(kept_header) = 1");

/// The statement that filled the last batch, and the time that it reached.
#[derive(Clone, Copy)]
struct Position {
    statement: usize,
    time: i64,
}

const START: Position = Position { statement: 0, time: i64::MIN };

/// A pool's number, a purge's first statement, and its scope.
type PurgeKey = (i64, &'static str, Option<String>);

/// Where unfinished purges continue. Deleted rows stay in their index until a vacuum, which an old snapshot delays, so
/// a batch that began at the start would pass those of all earlier batches.
static POSITIONS: Mutex<BTreeMap<PurgeKey, Position>> = Mutex::new(BTreeMap::new());

pub(crate) async fn inbox(
    connection: Connection<'_>,
    endpoint: EndpointName,
    before: Timestamp,
    limit: u32,
) -> Result<u32, Fault> {
    run_batch(connection, &INBOX.map(|sql| (sql, before)), Some(endpoint.as_str().to_owned()), limit).await
}

pub(crate) async fn tracking(connection: Connection<'_>, keep: Retention, limit: u32) -> Result<u32, Fault> {
    run_batch(connection, &TRACKING.map(|(sql, age)| (sql, age.cutoff(&keep))), None, limit).await
}

pub(crate) async fn selected(connection: Connection<'_>, request: EventPurge, limit: u32) -> Result<u32, Fault> {
    let EventPurge { endpoint, outcome, before, history } = request;
    let scope = Some(format!("{} {}", outcome.name(), endpoint.as_str()));
    if history {
        run_batch(connection, &SELECTED_EVENTS.map(|sql| (sql, before)), scope, limit).await
    } else {
        run_batch(connection, &[(SELECTED_BODIES, before)], scope, limit).await
    }
}

/// Runs statements with their cut-off times until `limit` rows are deleted. `scope` is their fourth parameter.
///
/// A batch is short only after a pass from the start, so a saved position cannot hide a row.
async fn run_batch(
    connection: Connection<'_>,
    statements: &[(&'static str, Timestamp)],
    scope: Option<String>,
    limit: u32,
) -> Result<u32, Fault> {
    let key = (connection.host_number(), statements[0].0, scope.clone());
    let saved = POSITIONS.lock().remove(&key);
    let mut room = limit;
    for start in saved.into_iter().chain([START]) {
        for (statement, &(sql, before)) in statements.iter().enumerate().skip(start.statement) {
            let from = if statement == start.statement { start.time } else { START.time };
            let mut values: Vec<Value<'_>> = vec![Box::new(from), Box::new(before.0), Box::new(i64::from(room))];
            if let Some(scope) = &scope {
                values.push(Box::new(Text(scope.as_str())));
            }
            let steps = [Step { sql: FOLLOW_INDEX, values: Vec::new() }, Step { sql, values }];
            let results = connection.together(Around::Both, &steps).await?;
            let totals = &results[1][0];
            room -= u32::try_from(totals.read::<i64>(0)?).unwrap_or(room);
            if room == 0 {
                let time = totals.read::<Option<i64>>(1)?.unwrap_or(from);
                POSITIONS.lock().insert(key, Position { statement, time });
                return Ok(limit);
            }
        }
    }
    Ok(limit - room)
}

pub(crate) const ACTIONS_OF_SESSION: &str =
    "SELECT id, session, endpoint FROM sprag_action WHERE hashtext(session) = hashtext($1) AND session = $1";
pub(crate) const ERASE_ACTIONS: &str = "DELETE FROM sprag_action WHERE id = ANY ($1::bigint[])";
pub(crate) const ERASE_EVENTS: &str = "DELETE FROM sprag_event WHERE hash = ANY ($1::bytea[])";
pub(crate) const ERASE_RECORDINGS: &str = "UPDATE sprag_event SET recording = NULL WHERE hash = ANY ($1::bytea[])";
pub(crate) const ERASE_OUTBOX: &str =
    concat!("DELETE FROM sprag_outbox WHERE id = ANY ($1::bigint[]) AND claimed_until <= ", now!());

#[cfg(test)]
mod tests {
    use sprag_store::InboxRecords as _;
    use sprag_testkit::databases::migrated_database;

    use super::*;
    use crate::{Options, PostgresStore, connections::Values, pool::STORE_PLANNER};

    /// The cut-off is 10,000. Hundreds of rows that a statement must keep precede those that it deletes.
    const ROWS: &str = "
        CREATE TEMP VIEW n AS SELECT n, int4send(n) AS hash FROM generate_series(9500, 10499) n;
        INSERT INTO sprag_event (hash, endpoint, event_id, event_type, outcome, attempts, enqueued_at, at, kept_header)
          SELECT int4send(n - age), endpoint, n - age, '', outcome, 1, 0, n - age, body::bytea FROM n, (VALUES
            ('e', 'failed', '', 7000), ('other', 'completed', NULL, 6000), ('e', 'completed', NULL, 5000),
            ('other', 'skipped', '', 4000), ('e', 'completed', '', 3000), ('e', 'dead-lettered', NULL, 2000),
            ('e', NULL, NULL, 1000)) kinds (endpoint, outcome, body, age) WHERE n < 10000;
        INSERT INTO sprag_history (event, kind, at, attempt) SELECT hash, 'run', at, 1 FROM sprag_event;
        INSERT INTO sprag_inbox SELECT hash, CASE WHEN n < 9750 THEN 'other' ELSE 'completed e' END, n, n FROM n;
        INSERT INTO sprag_lease SELECT hash, 'completed e', n, '', n, CASE WHEN n >= 9750 THEN n END FROM n;
        INSERT INTO sprag_state (endpoint, key, version, value, expires_at) SELECT 'e', hash, 1, '', n FROM n;
        INSERT INTO sprag_fence SELECT hash, 1, n FROM n;
        INSERT INTO sprag_final SELECT hash, 'e', n, n FROM n;
        INSERT INTO sprag_decision SELECT hash, 'e', n, 'failed', '', n FROM n LIMIT 5;
        INSERT INTO sprag_audit (at, by_whom, verb, target, count) SELECT n, '', '', '', 1 FROM n;
        INSERT INTO sprag_action (kind, endpoint, target, by_whom, at, state, audit)
          SELECT 'skip', 'e', '', '', at, 'applied', id FROM sprag_audit";

    /// The rows and index entries that this connection has read since it last reported its statistics.
    const READS: &str =
        "SELECT sum(pg_stat_get_xact_tuples_returned(oid))::bigint FROM pg_class WHERE relname LIKE 'sprag%'";

    #[tokio::test]
    #[ignore = "needs PostgreSQL; `./x test unit` runs it"]
    async fn a_purge_reads_its_batch_by_the_index() {
        let database = migrated_database().await;
        let client = database.client().await;
        client.batch_execute(&format!("BEGIN; {ROWS}; {STORE_PLANNER}; {FOLLOW_INDEX}")).await.unwrap();
        let reads = async || client.query_one(READS, &[]).await.unwrap().get::<_, i64>(0);
        let statements = [&INBOX[..], &TRACKING.map(|(sql, _)| sql), &SELECTED_EVENTS, &[SELECTED_BODIES]].concat();
        let values: Values<'_> = &[&START.time, &10_000_i64, &5_i64, &"completed e"];
        for setup in ["", "ANALYZE sprag_event, sprag_inbox, sprag_lease", "SET plan_cache_mode = force_generic_plan"] {
            client.batch_execute(&format!("{setup}; SAVEPOINT filled")).await.unwrap();
            for sql in &statements {
                let statement = client.prepare(sql).await.unwrap();
                let before = reads().await;
                let totals = client.query_one(&statement, &values[..statement.params().len()]).await.unwrap();
                let read = reads().await - before;
                assert_eq!(totals.get::<_, i64>(0), 5, "{sql}");
                assert!((5..50).contains(&read), "{read} rows were read after {setup:?} by {sql}");
                client.batch_execute("ROLLBACK TO filled").await.unwrap();
            }
        }
    }

    #[tokio::test]
    #[ignore = "needs PostgreSQL; `./x test unit` runs it"]
    async fn a_batch_continues_after_the_last_one_and_misses_no_row() {
        let database = migrated_database().await;
        let client = database.client().await;
        let store = PostgresStore::open(Options::new(database.url())).await.unwrap();
        let insert = "INSERT INTO sprag_inbox SELECT int4send(n), 'e', n, n FROM unnest($1::int[]) n";
        let purge = async || store.purge_inbox(&"e".into(), Timestamp(100), 2).await.unwrap();
        client.execute(insert, &[&vec![10, 11, 12, 13]]).await.unwrap();
        assert_eq!(purge().await, 2);
        client.execute(insert, &[&vec![1]]).await.unwrap();
        assert_eq!(purge().await, 2);
        let left = client.query_one("SELECT recorded_at FROM sprag_inbox", &[]).await.unwrap();
        assert_eq!(left.get::<_, i64>(0), 1);
        assert_eq!(purge().await, 1);
    }
}

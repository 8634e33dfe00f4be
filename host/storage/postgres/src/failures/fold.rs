//! Applies the changes in `sprag_failure_change` to the stored counts.
//!
//! Triggers cannot do this, because only Rust can compute a group's key, and commits would queue for the group's row.
//! A fold locks nothing that a commit needs. If an event changes during a fold, that adds another change.
//!
//! The tables have no error text or session id, so an erasure need not wait for a fold.

use tokio_postgres::{
    Row,
    types::{FromSql, ToSql},
};

use super::changes::{USE_INDEX_ORDER, blocked_deltas, new_rows, old_rows, read_group};
use crate::{
    connections::{Around, Connection, Step, Value},
    driver::ReadColumn as _,
    fault::Fault,
};

const HAS_WORK: &str = "SELECT WHERE (SELECT event FROM sprag_failure_change ORDER BY event LIMIT 1) IS NOT NULL \
     OR EXISTS (SELECT FROM sprag_failure_backfill)";

/// One host folds at a time. It need not wait for the disk or a standby, because a lost fold restores its changes.
const TRY_LOCK: &str = "SELECT set_config('synchronous_commit', 'off', true) \
     WHERE pg_try_advisory_xact_lock('sprag_failure'::regclass::integer, 0)";

/// Marks the next events from before the migration as changed. A batch ends with a whole millisecond.
const BACKFILL: &str = "WITH batch AS MATERIALIZED (SELECT outcome, before, (SELECT at FROM sprag_event \
     WHERE outcome = b.outcome AND at < b.before ORDER BY at DESC OFFSET 499 LIMIT 1) AS since \
     FROM sprag_failure_backfill b LIMIT 1), \
     advanced AS (UPDATE sprag_failure_backfill b SET before = since FROM batch \
     WHERE b.outcome = batch.outcome AND since IS NOT NULL), \
     ended AS (DELETE FROM sprag_failure_backfill WHERE outcome = (SELECT outcome FROM batch WHERE since IS NULL)) \
     INSERT INTO sprag_failure_change (event) SELECT hash FROM batch b, LATERAL (SELECT hash FROM sprag_event \
     WHERE outcome = b.outcome AND at < b.before AND at >= coalesce(b.since, -9223372036854775808) ORDER BY at) e \
     ON CONFLICT DO NOTHING";

/// The most changes in one transaction.
const BATCH: usize = 500;

const TAKE: &str = "DELETE FROM sprag_failure_change \
     WHERE ctid = ANY (ARRAY(SELECT ctid FROM sprag_failure_change ORDER BY event LIMIT $1)) RETURNING event";

const READ: &str = concat!("WITH changed AS (SELECT DISTINCT unnest($1::bytea[]) AS event) ", new_rows!());

/// All parts of the statement see `sprag_failure` as it was before.
const APPLY: &str = concat!(
    "WITH changed AS (SELECT DISTINCT unnest($1::bytea[]) AS event), old_rows AS (",
    old_rows!(),
    "), new_rows AS (SELECT * FROM unnest($2::text[], $3::text[], $4::text[], $5::bigint[], $6::bytea[], $7::bytea[], \
     $8::bytea[], $9::text[]) AS n(endpoint, event_type, outcome, at, digest, event, blocks, key)), \
     blocked AS (INSERT INTO sprag_blocked_count AS b (endpoint, sessions) SELECT endpoint, sum(sessions) FROM (",
    blocked_deltas!(),
    ") d GROUP BY endpoint HAVING sum(sessions) <> 0 \
     ON CONFLICT (endpoint) DO UPDATE SET sessions = b.sessions + EXCLUDED.sessions), \
     grouped AS (INSERT INTO sprag_failure_group AS g (key, endpoint, event_type, failed, dead_lettered, unsupported) \
     SELECT key, max(endpoint), max(event_type), sum(delta * (outcome = 'failed')::int), \
     sum(delta * (outcome = 'dead-lettered')::int), sum(delta * (outcome = 'unsupported')::int) \
     FROM (SELECT key, endpoint, '' AS event_type, outcome, -1 AS delta FROM old_rows \
     UNION ALL SELECT key, endpoint, event_type, outcome, 1 FROM new_rows) r WHERE key IS NOT NULL GROUP BY key \
     ON CONFLICT (key) DO UPDATE SET failed = g.failed + EXCLUDED.failed, \
     dead_lettered = g.dead_lettered + EXCLUDED.dead_lettered, unsupported = g.unsupported + EXCLUDED.unsupported), \
     removed AS (DELETE FROM sprag_failure \
     WHERE event = ANY (ARRAY(SELECT event FROM old_rows EXCEPT SELECT event FROM new_rows))) \
     INSERT INTO sprag_failure (event, endpoint, outcome, at, digest, key, blocks) \
     SELECT event, endpoint, outcome, at, digest, key, blocks FROM new_rows \
     ON CONFLICT (event) DO UPDATE SET outcome = EXCLUDED.outcome, at = EXCLUDED.at, digest = EXCLUDED.digest, \
     key = EXCLUDED.key, blocks = EXCLUDED.blocks"
);

const DELETE_EMPTY: &str = "DELETE FROM sprag_failure_group WHERE failed + dead_lettered + unsupported = 0";
const IS_BACKFILLING: &str = "SELECT FROM sprag_failure_backfill";

/// Folds one batch, and returns whether another should follow. An error can leave a transaction open.
pub(crate) async fn fold_batch(connection: Connection<'_>) -> Result<bool, Fault> {
    let step = |sql| Step { sql, values: Vec::new() };
    if connection.row(HAS_WORK, &[]).await?.is_none() {
        return Ok(false);
    }
    let begun = connection.together(Around::Begin, &[TRY_LOCK, IS_BACKFILLING, USE_INDEX_ORDER].map(step)).await?;
    if begun[0].is_empty() {
        connection.batch("ROLLBACK").await?;
        return Ok(false);
    }
    let is_backfilling = !begun[1].is_empty();
    if is_backfilling {
        connection.execute(BACKFILL, &[]).await?;
    }
    let taken = connection.rows(TAKE, &[&(BATCH as i64)]).await?;
    let changed = column::<&[u8]>(&taken, 0)?;
    let rows = connection.rows(READ, &[&*changed]).await?;
    let mut keys = Vec::new();
    for row in &rows {
        keys.push(read_group(row)?.map(|group| group.key));
    }
    let values = vec![
        changed,
        column::<&str>(&rows, 0)?,
        column::<&str>(&rows, 1)?,
        column::<&str>(&rows, 2)?,
        column::<i64>(&rows, 5)?,
        column::<&[u8]>(&rows, 6)?,
        column::<&[u8]>(&rows, 7)?,
        column::<&[u8]>(&rows, 8)?,
        Box::new(keys),
    ];
    connection.together(Around::Commit, &[Step { sql: APPLY, values }, step(DELETE_EMPTY)]).await?;
    Ok(is_backfilling || taken.len() == BATCH)
}

/// A column of a result, as an array parameter.
fn column<'a, T: FromSql<'a> + ToSql + Sync + Send + 'a>(rows: &'a [Row], index: usize) -> Result<Value<'a>, Fault> {
    Ok(Box::new(rows.iter().map(|row| row.read(index)).collect::<Result<Vec<Option<T>>, _>>()?))
}

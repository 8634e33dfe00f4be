//! Indexes the records that were written without their rows, and merges counts. Several hosts may do so at once.

use sprag_core::ids::EndpointName;
use tokio_postgres::Row;

use super::write::{Record, replace_rows};
use crate::{
    connections::{Around, Connection, Step, column},
    driver::{ReadColumn as _, Text},
    fault::Fault,
    state,
};

/// Each record takes one of the server's advisory locks.
const BATCH: i64 = 200;

const IS_OUTDATED: &str = "SELECT (SELECT min(endpoint) FROM sprag_workflow_stale) IS NOT NULL \
     OR EXISTS (SELECT FROM sprag_workflow_backfill)";
const NEXT_STALE: &str =
    "SELECT endpoint, key FROM sprag_workflow_stale WHERE (endpoint, key) > ($1, $2) ORDER BY endpoint, key LIMIT $3";
const BACKFILL_POSITION: &str = "SELECT endpoint, key FROM sprag_workflow_backfill ORDER BY endpoint LIMIT 1";
const NEXT_RECORDS: &str = "SELECT endpoint, key FROM sprag_state \
     WHERE endpoint = $1 AND key > $2 AND key < '$sprag/call/workflow0' ORDER BY key LIMIT $3";
const ADVANCE_BACKFILL: &str = "UPDATE sprag_workflow_backfill SET key = $2 WHERE endpoint = $1 AND key < $2";
const END_BACKFILL: &str = "DELETE FROM sprag_workflow_backfill WHERE endpoint = $1";

/// The row lock excludes purges, which take no advisory locks.
const READ_RECORDS: &str = "SELECT s.* FROM unnest($1::text[], $2::bytea[]) AS q(endpoint, key), \
     LATERAL (SELECT endpoint, key, value, expires_at IS NOT NULL FROM sprag_state \
     WHERE endpoint = q.endpoint AND key = q.key FOR SHARE) s";
const UNMARK: &str = "DELETE FROM sprag_workflow_stale WHERE ctid = ANY (ARRAY(SELECT s.ctid \
     FROM unnest($1::text[], $2::bytea[]) AS q(endpoint, key), \
     LATERAL (SELECT ctid FROM sprag_workflow_stale WHERE endpoint = q.endpoint AND key = q.key LIMIT 1) s))";

/// This never waits for a lock, so it cannot deadlock with the commits that wait for it.
pub(super) const MERGE_COUNTS: &str = "WITH merged AS (DELETE FROM sprag_workflow_count WHERE ctid = ANY (ARRAY( \
     SELECT c.ctid FROM (SELECT scope, group_id FROM sprag_workflow_count GROUP BY scope, group_id \
     HAVING count(*) > 1 OR sum(count) = 0) g, LATERAL (SELECT ctid FROM sprag_workflow_count \
     WHERE scope = g.scope AND group_id = g.group_id FOR UPDATE SKIP LOCKED) c)) RETURNING *) \
     INSERT INTO sprag_workflow_count (scope, group_id, count, period, backend, description) \
     SELECT scope, group_id, sum(count), txid_current(), 0, max(description) FROM merged \
     GROUP BY scope, group_id HAVING sum(count) <> 0";

pub(super) type RecordKey = (EndpointName, String);

/// From a row's first two columns.
pub(super) fn read_key(row: &Row) -> Result<RecordKey, Fault> {
    let key =
        String::from_utf8(row.read(1)?).map_err(|error| Fault::Unreadable(format!("a workflow's key: {error}")))?;
    Ok((row.read::<Text<String>>(0)?.0.into(), key))
}

pub(super) async fn is_outdated(connection: Connection<'_>) -> Result<bool, Fault> {
    connection.row(IS_OUTDATED, &[]).await?.ok_or(Fault::NoAnswer)?.read(0)
}

/// Indexes a batch of the records that precede the index. Returns whether more may remain.
pub(super) async fn backfill(connection: Connection<'_>) -> Result<bool, Fault> {
    let Some(row) = connection.row(BACKFILL_POSITION, &[]).await? else { return Ok(false) };
    let after = read_key(&row)?;
    let endpoint = Text(&after.0);
    match index_batch(connection, NEXT_RECORDS, &after).await? {
        Some((_, last)) => connection.execute(ADVANCE_BACKFILL, &[&endpoint, &last.as_bytes()]).await?,
        None => connection.execute(END_BACKFILL, &[&endpoint]).await?,
    };
    Ok(true)
}

/// Indexes a batch of the marked records, and returns the last one.
pub(super) async fn repair(connection: Connection<'_>, after: RecordKey) -> Result<Option<RecordKey>, Fault> {
    index_batch(connection, NEXT_STALE, &after).await
}

async fn index_batch(connection: Connection<'_>, select: &str, after: &RecordKey) -> Result<Option<RecordKey>, Fault> {
    let rows = connection.rows(select, &[&Text(&after.0), &after.1.as_bytes(), &BATCH]).await?;
    let mut keys = rows.iter().map(read_key).collect::<Result<Vec<_>, _>>()?;
    if !keys.is_empty() {
        let result = index_and_commit(connection, &keys).await;
        if result.as_ref().is_err_and(Fault::leaves_connection_clean) {
            connection.batch("ROLLBACK").await?;
        }
        result?;
    }
    Ok(keys.pop())
}

async fn index_and_commit(connection: Connection<'_>, keys: &[RecordKey]) -> Result<(), Fault> {
    // Large records can take longer to receive and decode than a transaction may usually be idle.
    let mut read = vec![state::lock_keys(keys), step_for_keys(READ_RECORDS, keys)];
    read.extend(Step::allow_upload(usize::MAX));
    let rows = connection.together(Around::Begin, &read).await?.remove(1);
    let found = rows.iter().map(read_key).collect::<Result<Vec<_>, _>>()?;
    let mut records = Vec::new();
    for ((endpoint, key), row) in found.iter().zip(&rows) {
        records.push(Record { endpoint, key, value: row.read(2)?, expires: row.read(3)? });
    }
    connection.together(Around::Commit, &[replace_rows(&records), step_for_keys(UNMARK, keys)]).await?;
    Ok(())
}

fn step_for_keys<'a>(sql: &'static str, keys: &'a [RecordKey]) -> Step<'a> {
    let keys = Vec::from_iter(keys);
    Step { sql, values: vec![column(&keys, |key| Text(&key.0)), column(&keys, |key| key.1.as_bytes())] }
}

//! Keeps a workflow's index rows equal to its record. A trigger deletes them with the record.

use rusqlite::{Connection, OptionalExtension as _};
use sprag_core::{ids::EndpointName, run::StateWrite, workflow::keys};
use sprag_store::workflows::{IndexRow, WorkflowGroup, index_rows};

use crate::{error::Stop, writer::Tx};

/// Other commands wait while the writer indexes this many records.
const REPAIR_BATCH: usize = 200;

#[derive(PartialEq)]
struct StoredRow {
    group_id: i64,
    started_at: i64,
    since: i64,
    due_at: Option<i64>,
    expires_at: Option<i64>,
}

/// Follows the write of a state key.
pub(crate) fn index_change(tx: &Tx<'_>, endpoint: i64, name: &EndpointName, change: &StateWrite) -> Result<(), Stop> {
    let Some(record) = change.value.as_ref().filter(|_| change.key.starts_with(keys::RECORDS)) else { return Ok(()) };
    let expires_at = change.ttl.map(|ttl| tx.now.after(ttl).0);
    replace_rows(tx, endpoint, &change.key, &index_rows(name, &change.key, record), expires_at)
}

/// Marks the records that an older release has written. Every release advances the counter `state_version` before it
/// commits a state write, but only one that maintains the index advances `workflow_index` with it.
///
/// A trigger on `state` would make SQLite keep a statement journal for every write, because an index of that table
/// calls functions.
pub(crate) fn mark_unindexed(connection: &mut Connection) -> rusqlite::Result<()> {
    let counters = "SELECT i.value, s.value FROM counter i, counter s \
        WHERE i.name = 'workflow_index' AND s.name = 'state_version' AND i.value < s.value";
    let gap: Option<(i64, i64)> = connection.query_row(counters, [], |row| row.try_into()).optional()?;
    let Some((indexed, reserved)) = gap else { return Ok(()) };
    let transaction = connection.transaction()?;
    transaction.execute(
        "INSERT OR IGNORE INTO sprag_workflow_stale SELECT s.endpoint, s.key FROM endpoint e CROSS JOIN state s \
         WHERE s.endpoint = e.id AND s.key >= '$sprag/call/workflow/' AND s.key < '$sprag/call/workflow0' \
         AND s.version >= ?1",
        [indexed],
    )?;
    transaction.execute("UPDATE counter SET value = ?1 WHERE name = 'workflow_index'", [reserved])?;
    transaction.commit()
}

/// Indexes some of the records that were written without their rows. Returns whether more may remain.
pub(super) fn repair(tx: &mut Tx<'_>) -> Result<bool, Stop> {
    let next = "SELECT w.endpoint, w.key, e.name, s.value, s.expires_at FROM sprag_workflow_stale w \
        CROSS JOIN state s USING (endpoint, key) CROSS JOIN endpoint e ON e.id = w.endpoint LIMIT 1";
    for _ in 0..REPAIR_BATCH {
        let found = tx.first(next, [], |row| {
            let key: String = row.get(1)?;
            let rows = index_rows(&row.get::<_, String>(2)?.into(), &key, &row.get::<_, Vec<u8>>(3)?);
            Ok((row.get(0)?, key, rows, row.get(4)?))
        })?;
        let Some((endpoint, key, rows, expires_at)) = found else { return Ok(false) };
        replace_rows(tx, endpoint, &key, &rows, expires_at)?;
        tx.execute("DELETE FROM sprag_workflow_stale WHERE endpoint = ?1 AND key = ?2", (endpoint, key))?;
    }
    Ok(true)
}

/// Writes only the rows that differ.
fn replace_rows(tx: &Tx<'_>, endpoint: i64, key: &str, rows: &[IndexRow], expires_at: Option<i64>) -> Result<(), Stop> {
    let to_stored = |row: &IndexRow| StoredRow {
        group_id: row.group_id,
        started_at: row.started_at.0,
        since: row.since.0,
        due_at: row.due_at.map(|at| at.0),
        expires_at,
    };
    let stored = read_rows(tx, endpoint, key)?;
    for old in stored.iter().filter(|old| rows.iter().all(|row| to_stored(row) != **old)) {
        let delete = "DELETE FROM sprag_workflow WHERE endpoint = ?1 AND key = ?2 AND group_id = ?3";
        tx.execute(delete, (endpoint, key, old.group_id))?;
    }
    for row in rows {
        let new = to_stored(row);
        if stored.contains(&new) {
            continue;
        }
        let scope = row.group.as_ref().map(WorkflowGroup::scope);
        tx.execute(
            "INSERT OR FAIL INTO sprag_workflow \
             (endpoint, key, group_id, scope, started_at, since, due_at, expires_at) \
             VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)",
            (endpoint, key, new.group_id, scope, new.started_at, new.since, new.due_at, new.expires_at),
        )?;
        if let Some(group) = &row.group {
            tx.execute(
                "INSERT OR FAIL INTO sprag_workflow_count (scope, group_id, count, description) VALUES (?1, ?2, 1, ?3) \
                 ON CONFLICT DO UPDATE SET count = count + 1",
                (scope, row.group_id, group.encode()),
            )?;
        }
    }
    Ok(())
}

fn read_rows(tx: &Tx<'_>, endpoint: i64, key: &str) -> rusqlite::Result<Vec<StoredRow>> {
    let mut statement = tx.connection.prepare_cached(
        "SELECT group_id, started_at, since, due_at, expires_at FROM sprag_workflow WHERE endpoint = ?1 AND key = ?2",
    )?;
    let rows = statement.query_map((endpoint, key), |row| {
        Ok(StoredRow {
            group_id: row.get(0)?,
            started_at: row.get(1)?,
            since: row.get(2)?,
            due_at: row.get(3)?,
            expires_at: row.get(4)?,
        })
    })?;
    rows.collect()
}

//! Keeps a workflow's index rows equal to its record. A trigger deletes them with the record.

use sprag_core::{ids::EndpointName, run::StateWrite, workflow::keys};
use sprag_store::workflows::{IndexRow, WorkflowGroup, index_rows};

use crate::{error::Stop, writer::Tx};

/// The records that one command of an upgrade indexes.
const BATCH: usize = 200;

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

/// Indexes some of the records that follow an endpoint's number and a key. Returns where to continue, if anywhere.
pub(crate) fn index_batch(tx: &Tx<'_>, after: &(i64, String)) -> Result<Option<(i64, String)>, Stop> {
    let next = "SELECT e.id, s.key, e.name, s.value, s.expires_at FROM endpoint e CROSS JOIN state s \
        WHERE e.id >= ?1 AND s.endpoint = e.id AND s.key > iif(e.id = ?1, ?2, '$sprag/call/workflow/') \
        AND s.key < '$sprag/call/workflow0' ORDER BY e.id, s.key LIMIT 1";
    let mut position = after.clone();
    for _ in 0..BATCH {
        let found = tx.first(next, (position.0, position.1.as_str().max(keys::RECORDS)), |row| {
            let key: String = row.get(1)?;
            let rows = index_rows(&row.get::<_, String>(2)?.into(), &key, &row.get::<_, Vec<u8>>(3)?);
            Ok((row.get(0)?, key, rows, row.get(4)?))
        })?;
        let Some((endpoint, key, rows, expires_at)) = found else { return Ok(None) };
        replace_rows(tx, endpoint, &key, &rows, expires_at)?;
        position = (endpoint, key);
    }
    Ok(Some(position))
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

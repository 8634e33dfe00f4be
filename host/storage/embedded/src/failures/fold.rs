//! Applies the changes in `sprag_failure_change` to the stored counts.
//!
//! Triggers cannot do this, because only Rust can compute a group's key. The writer folds before every commit, so
//! readers never see a pending change. The tables have no error text or session id, so an erasure can ignore them.

use rusqlite::{Connection, OptionalExtension as _, Row};
use sprag_core::{ids::Digest, outcome::Outcome};
use sprag_store::query::FailureGroup;

use crate::{codes, tracking};

/// Folds what a migration or an older release has left. Each batch commits, so an interrupted upgrade keeps its
/// progress.
pub(crate) fn catch_up(connection: &mut Connection) -> rusqlite::Result<()> {
    loop {
        let transaction = connection.transaction()?;
        if !fold_batch(&transaction)? {
            return Ok(());
        }
        transaction.commit()?;
        connection.execute_batch("PRAGMA wal_checkpoint(PASSIVE)")?;
    }
}

/// Folds all changes in the open transaction.
pub(crate) fn fold(connection: &Connection) -> rusqlite::Result<()> {
    while fold_batch(connection)? {}
    Ok(())
}

/// Returns whether there were any changes.
fn fold_batch(connection: &Connection) -> rusqlite::Result<bool> {
    let changes: Vec<(i64, i64)> = connection
        .prepare_cached("SELECT rowid, event FROM sprag_failure_change ORDER BY rowid LIMIT 20000")?
        .query_map([], |row| row.try_into())?
        .collect::<Result<_, _>>()?;
    let Some(&(last, _)) = changes.last() else { return Ok(false) };
    let mut events = Vec::from_iter(changes.into_iter().map(|(_, event)| event));
    events.dedup();
    for event in events {
        remove(connection, event)?;
        add(connection, event)?;
    }
    connection.prepare_cached("DELETE FROM sprag_failure_change WHERE rowid <= ?1")?.execute([last])?;
    Ok(true)
}

/// What an event counts towards.
struct Entry {
    endpoint: i64,
    outcome: i64,
    key: Option<String>,
    blocks: Option<[u8; 16]>,
}

fn remove(connection: &Connection, event: i64) -> rusqlite::Result<()> {
    let entry = connection
        .prepare_cached("SELECT endpoint, outcome, key, blocks FROM sprag_failure WHERE event = ?1")?
        .query_row([event], |row| {
            Ok(Entry { endpoint: row.get(0)?, outcome: row.get(1)?, key: row.get(2)?, blocks: row.get(3)? })
        });
    let Some(entry) = entry.optional()? else { return Ok(()) };
    connection.prepare_cached("DELETE FROM sprag_failure WHERE event = ?1")?.execute([event])?;
    adjust_counts(connection, &entry, -1)?;
    let empty = "DELETE FROM sprag_failure_group WHERE key = ?1 AND failed + dead_lettered + unsupported = 0";
    connection.prepare_cached(empty)?.execute([&entry.key])?;
    Ok(())
}

fn add(connection: &Connection, event: i64) -> rusqlite::Result<()> {
    let current = "SELECT e.endpoint, e.outcome, p.name, e.event_type, e.session, e.error_kind, e.error_text \
         FROM event e JOIN endpoint p ON p.id = e.endpoint WHERE e.id = +?1 AND e.outcome IN (2, 5, 6, 7)";
    let Some(entry) = connection.prepare_cached(current)?.query_row([event], classify).optional()? else {
        return Ok(());
    };
    if let Some(key) = &entry.key {
        let group = "INSERT OR IGNORE INTO sprag_failure_group (key, endpoint, event_type) \
             SELECT ?2, endpoint, event_type FROM event WHERE id = ?1";
        connection.prepare_cached(group)?.execute((event, key))?;
    }
    adjust_counts(connection, &entry, 1)?;
    let insert = "INSERT OR FAIL INTO sprag_failure (event, endpoint, outcome, at, version, key, blocks) \
         SELECT id, endpoint, outcome, at, version, ?2, ?3 FROM event WHERE id = ?1";
    connection.prepare_cached(insert)?.execute((event, &entry.key, entry.blocks))?;
    Ok(())
}

fn classify(row: &Row<'_>) -> rusqlite::Result<Entry> {
    let code = row.get(1)?;
    let outcome = codes::outcome_of(code);
    let endpoint = row.get_ref(2)?.as_str()?;
    let event_type = row.get_ref(3)?.as_str()?;
    let error = tracking::failure(row, 5)?;
    let cause = outcome.and_then(|outcome| FailureGroup::cause(outcome, error.as_ref()));
    let session = row.get_ref(4)?.as_str_or_null()?;
    let blocked = session.filter(|_| matches!(outcome, Some(Outcome::Failed | Outcome::Handoff)));
    Ok(Entry {
        endpoint: row.get(0)?,
        outcome: code,
        key: cause.map(|(kind, text)| FailureGroup::key_of(endpoint, event_type, kind, text)),
        blocks: blocked.and_then(|session| Digest::of(session.as_bytes()).0.first_chunk().copied()),
    })
}

/// The entry must not be in `sprag_failure`: its session's count changes only if no other event blocks the session.
fn adjust_counts(connection: &Connection, entry: &Entry, delta: i64) -> rusqlite::Result<()> {
    if let Some(key) = &entry.key {
        let sql = "UPDATE OR FAIL sprag_failure_group SET failed = failed + ?3 * (?2 = 2), \
             dead_lettered = dead_lettered + ?3 * (?2 = 5), unsupported = unsupported + ?3 * (?2 = 6) WHERE key = ?1";
        connection.prepare_cached(sql)?.execute((key, entry.outcome, delta))?;
    }
    if let Some(session) = entry.blocks {
        let sql = "INSERT INTO sprag_blocked_count (endpoint, sessions) SELECT ?1, ?3 \
             WHERE NOT EXISTS (SELECT 1 FROM sprag_failure WHERE endpoint = ?1 AND blocks = ?2) \
             ON CONFLICT DO UPDATE SET sessions = sessions + ?3";
        connection.prepare_cached(sql)?.execute((entry.endpoint, session, delta))?;
    }
    Ok(())
}

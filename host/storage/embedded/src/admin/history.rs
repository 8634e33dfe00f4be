//! Drops the oldest completed events to make room.

use std::collections::{HashMap, hash_map::Entry};

use sprag_core::{ids::EndpointName, time::Timestamp};
use sprag_store::Error;

use crate::{Engine, error::Stop, purge, writer::Tx};

const BATCH: u32 = 1_000;

/// SQLite leaves an endpoint's part of the index at the first row that is too new for the batch.
const OLDEST: &str = "SELECT at, id, endpoint, session FROM event INDEXED BY sprag_event_purge \
     WHERE endpoint IN (SELECT id FROM endpoint WHERE name IN (SELECT value FROM json_each(?1))) \
     AND outcome = 1 AND outcome <> 0 AND at >= ?2 AND (at > ?2 OR id > ?3) ORDER BY at, id LIMIT ?4";

/// Finds a failed, deferred or handed-off event of the session.
const BLOCKED: &str = "SELECT 1 FROM event INDEXED BY event_session \
     WHERE session = ?2 AND outcome <> 1 AND endpoint = ?1 AND outcome IN (2, 3, 7)";

/// The last event that [`Engine::drop_history`] has examined. The default precedes all events.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HistoryCursor {
    at: i64,
    id: i64,
}

impl Engine {
    /// When the oldest completed event last changed.
    pub fn oldest_completed(&self) -> Result<Option<Timestamp>, Error> {
        let sql = "SELECT min(at) FROM event INDEXED BY event_outcome WHERE outcome = 1";
        let oldest: Option<i64> = self.shared.read(|db| Ok(db.query_row(sql, [], |row| row.get(0))?))?;
        Ok(oldest.map(Timestamp))
    }

    /// Deletes one batch of the endpoints' completed events, oldest first, while more than `target` bytes are in use.
    /// Returns their number and the next cursor, which equals `after` if there is nothing to do.
    ///
    /// Inbox records stay. So do the events of blocked sessions: a duplicate that is parked for longer than its inbox
    /// record lasts is recognised only by its event.
    pub async fn drop_history(
        &self,
        endpoints: &[EndpointName],
        target: u64,
        after: HistoryCursor,
    ) -> Result<(u32, HistoryCursor), Error> {
        if self.shared.options.max_size.is_some() && self.shared.used_bytes() <= target {
            return Ok((0, after));
        }
        let endpoints = serde_json::Value::from_iter(endpoints.iter().map(EndpointName::as_str)).to_string();
        Ok(self.shared.write(256 * BATCH as usize, move |tx| drop_batch(tx, &endpoints, target, after)).await?)
    }
}

fn drop_batch(tx: &Tx<'_>, endpoints: &str, target: u64, after: HistoryCursor) -> Result<(u32, HistoryCursor), Stop> {
    let mut statement = tx.connection.prepare_cached(OLDEST)?;
    let rows = statement.query_map((endpoints, after.at, after.id, BATCH), |row| {
        let session: (i64, Option<String>) = (row.get(2)?, row.get(3)?);
        Ok((HistoryCursor { at: row.get(0)?, id: row.get(1)? }, session))
    })?;
    let candidates = rows.collect::<Result<Vec<_>, _>>()?;
    let target_pages = target / read_pragma(tx, "PRAGMA page_size")?;
    let mut blocked_sessions = HashMap::new();
    let mut cursor = after;
    let mut dropped = 0;
    for (event, session) in candidates {
        if read_pragma(tx, "PRAGMA page_count")? - read_pragma(tx, "PRAGMA freelist_count")? <= target_pages {
            break;
        }
        cursor = event;
        let is_blocked = match blocked_sessions.entry(session) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(unknown) => {
                let blocker = tx.first(BLOCKED, unknown.key().clone(), |_| Ok(()))?;
                *unknown.insert(blocker.is_some())
            }
        };
        if !is_blocked {
            purge::delete_event(tx, event.id)?;
            dropped += 1;
        }
    }
    Ok((dropped, cursor))
}

fn read_pragma(tx: &Tx<'_>, sql: &str) -> Result<u64, Stop> {
    Ok(tx.connection.prepare_cached(sql)?.query_row([], |row| row.get::<_, i64>(0))?.unsigned_abs())
}

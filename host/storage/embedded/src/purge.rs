//! Deletes expired rows in batches, which the writer runs between its other commands.
//!
//! A batch holds up all writes, so its cost must not depend on the rows that stay.

use sprag_core::{ids::EndpointName, time::Timestamp};
use sprag_store::{EventPurge, Retention, rules};

use crate::{codes, error::Stop, writer::Tx};

#[cfg(test)]
mod tests;

const EXPIRED_LEASES: &str = "DELETE FROM sprag_lease WHERE id IN (SELECT id FROM sprag_lease \
     INDEXED BY sprag_lease_expiry WHERE endpoint = ?1 AND expires_at < ?2 LIMIT ?3)";

/// At most `limit` of the endpoint's inbox records, oldest first, and then of its leases that lapsed. `inbox_age` and `event_recorded` give them without looking at others.
pub(crate) fn inbox(tx: &mut Tx<'_>, endpoint: &EndpointName, before: Timestamp, limit: u32) -> Result<u32, Stop> {
    let endpoint = tx.local.endpoint(tx.connection, endpoint)?;
    let mut old: Vec<(i64, bool, i64)> = Vec::new();
    for (of_event, sql) in [
        (
            false,
            "SELECT recorded_at, id FROM inbox WHERE endpoint = ?1 AND recorded_at < ?2 ORDER BY recorded_at LIMIT ?3",
        ),
        (
            true,
            "SELECT recorded_at, id FROM event WHERE endpoint = ?1 AND recorded_at < ?2 ORDER BY recorded_at LIMIT ?3",
        ),
    ] {
        let mut statement = tx.connection.prepare_cached(sql)?;
        let rows = statement.query_map((endpoint, before.0, limit), |row| Ok((row.get(0)?, of_event, row.get(1)?)))?;
        for row in rows {
            old.push(row?);
        }
    }
    old.sort_unstable();
    old.truncate(limit as usize);
    for (_, of_event, id) in &old {
        let sql = if *of_event {
            "UPDATE event SET recorded_at = NULL WHERE id = ?1"
        } else {
            "DELETE FROM inbox WHERE id = ?1"
        };
        tx.execute(sql, [id])?;
    }
    let lapsed = tx.execute(
        EXPIRED_LEASES,
        (endpoint, before.0, i64::from(limit) - i64::try_from(old.len()).unwrap_or(i64::MAX)),
    )?;
    Ok(u32::try_from(old.len() + lapsed).unwrap_or(u32::MAX))
}

/// At most `limit` rows of tracking.
pub(crate) fn tracking(tx: &mut Tx<'_>, keep: &Retention, limit: u32) -> Result<u32, Stop> {
    let (bodies, outcomes, audit) =
        (keep.now.before(keep.bodies).0, keep.now.before(keep.outcomes).0, keep.now.before(keep.audit).0);
    let mut room = limit as usize;

    let old = format!(
        "SELECT id FROM event WHERE outcome IN {} AND at < ?1 UNION ALL SELECT id FROM event WHERE outcome IS NULL AND at < ?1 LIMIT ?2",
        codes::RESOLVED
    );
    for id in ids(tx, &old, outcomes, room)? {
        delete_event(tx, id)?;
        room -= 1;
    }
    let resolved = format!(
        "SELECT event FROM sprag_resolved_body INDEXED BY sprag_resolved_body_age \
         WHERE endpoint IN (SELECT id FROM endpoint) AND outcome IN {} AND at < ?1 LIMIT ?2",
        codes::RESOLVED
    );
    for id in ids(tx, &resolved, bodies, room)? {
        tx.execute("DELETE FROM kept WHERE event = ?1", [id])?;
        room -= 1;
    }
    // The following tables are numbered in time order, so only their first rows can have expired.
    for id in ids(tx, "SELECT id FROM (SELECT id, at FROM final ORDER BY id LIMIT ?2) WHERE at < ?1", outcomes, room)? {
        room -= tx.execute("DELETE FROM final WHERE id = ?1", [id])?;
    }
    for id in ids(tx, "SELECT id FROM (SELECT id, at FROM audit ORDER BY id LIMIT ?2) WHERE at < ?1", audit, room)? {
        tx.execute("DELETE FROM action WHERE audit = ?1 AND state <> 0", [id])?;
        tx.execute("DELETE FROM audit WHERE id = ?1", [id])?;
        room -= 1;
    }
    let fences = "SELECT token FROM (SELECT token, at FROM sprag_fence ORDER BY token LIMIT ?2) WHERE at < ?1";
    for token in ids(tx, fences, keep.now.before(rules::FENCE_RETENTION).0, room)? {
        room -= tx.execute("DELETE FROM sprag_fence WHERE token = ?1", [token])?;
    }
    // Key by key, because `(endpoint, key) IN (..)` can be planned as a scan of the endpoint's whole state.
    let expired = "SELECT endpoint, key FROM state WHERE expires_at <= ?1";
    while room > 0
        && let Some(key) =
            tx.first(expired, [keep.now.0], |row| Ok((row.get::<_, i64>(0)?, row.get::<_, String>(1)?)))?
    {
        tx.execute("DELETE FROM state WHERE endpoint = ?1 AND key = ?2", (key.0, &key.1))?;
        tx.local.state_writes.push((key.0, key.1, None));
        room -= 1;
    }
    Ok(limit - u32::try_from(room).unwrap_or(0))
}

/// At most `limit` of the events that an operator selected.
pub(crate) fn selected(tx: &mut Tx<'_>, request: &EventPurge, limit: u32) -> Result<u32, Stop> {
    let endpoint = tx.local.endpoint(tx.connection, &request.endpoint)?;
    let outcome = codes::outcome(request.outcome);
    let select = if request.history {
        "SELECT id FROM event INDEXED BY sprag_event_purge"
    } else {
        "SELECT event FROM sprag_resolved_body INDEXED BY sprag_resolved_body_age"
    };
    let sql =
        format!("{select} WHERE endpoint = {endpoint} AND outcome = {outcome} AND outcome <> 0 AND at < ?1 LIMIT ?2");
    let found = ids(tx, &sql, request.before.0, limit as usize)?;
    for &id in &found {
        if request.history {
            delete_event(tx, id)?;
        } else {
            tx.execute("DELETE FROM kept WHERE event = ?1", [id])?;
        }
    }
    Ok(u32::try_from(found.len()).unwrap_or(limit))
}

pub(crate) fn delete_event(tx: &Tx<'_>, id: i64) -> Result<(), Stop> {
    // An inbox record that is to be kept for longer than its event gets a row of its own. Its hash is known with the event's.
    tx.execute(
        "INSERT INTO inbox (hash, endpoint, recorded_at, message_id) \
             SELECT hash, endpoint, recorded_at, event_id FROM event WHERE id = ?1 AND recorded_at IS NOT NULL",
        [id],
    )?;
    tx.execute("DELETE FROM history WHERE event = ?1", [id])?;
    tx.execute("DELETE FROM kept WHERE event = ?1", [id])?;
    tx.execute("DELETE FROM event WHERE id = ?1", [id])?;
    Ok(())
}

fn ids(tx: &Tx<'_>, sql: &str, before: i64, limit: usize) -> Result<Vec<i64>, Stop> {
    let mut statement = tx.connection.prepare_cached(sql)?;
    let rows = statement.query_map((before, i64::try_from(limit).unwrap_or(i64::MAX)), |row| row.get(0))?;
    Ok(rows.collect::<Result<_, _>>()?)
}

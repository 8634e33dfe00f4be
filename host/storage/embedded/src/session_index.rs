//! The index of completed events by session, in the table `sprag_session_event`.
//!
//! Session ids are random, so an ordinary index would write a page for each event. This one is extended in batches, and
//! is sorted by blocks of 65,536 row ids first, so a batch writes only the pages of one block. A search probes each
//! block, and scans the rows after the last batch.

use rusqlite::Connection;

const BATCH: i64 = 4_096;

/// Events up to this row id are indexed.
const WATERMARK: &str = "(SELECT value FROM counter WHERE name = 'session_index')";

/// Runs in the transaction that has inserted the event with this row id.
pub(crate) fn after_insert(connection: &Connection, id: i64) -> rusqlite::Result<()> {
    if id % BATCH == 0 { extend(connection, id) } else { Ok(()) }
}

/// Indexes the events that precede the index, for an upgrade, with one transaction per block.
pub(crate) fn catch_up(connection: &mut Connection) -> rusqlite::Result<()> {
    let sql = format!(
        "SELECT min((SELECT min(id) FROM event WHERE id > {WATERMARK}) | 65535, \
         (SELECT max(id) FROM event WHERE id >= {WATERMARK} + {BATCH}))"
    );
    while let Some(last) = connection.query_row(&sql, [], |row| row.get::<_, Option<i64>>(0))? {
        let transaction = connection.transaction()?;
        extend(&transaction, last)?;
        transaction.commit()?;
        // The writer, which otherwise limits the size of the log, does not run yet.
        connection.query_row("PRAGMA wal_checkpoint(PASSIVE)", [], |_| Ok(()))?;
    }
    Ok(())
}

fn extend(connection: &Connection, last: i64) -> rusqlite::Result<()> {
    // OR FAIL avoids a statement journal. An error rolls back the whole transaction.
    let sql = format!(
        "INSERT OR FAIL INTO sprag_session_event SELECT id >> 16, session, at, id FROM event NOT INDEXED \
         WHERE id > {WATERMARK} AND id <= ?1 AND outcome = 1 AND session IS NOT NULL"
    );
    connection.execute(&sql, [last])?;
    connection.execute("UPDATE counter SET value = ?1 WHERE name = 'session_index'", [last])?;
    Ok(())
}

/// A condition for a session's newest completed events that meet `conditions`, which must include the session. Four
/// parameters follow the `used` ones of `conditions`: the session, the earliest and the latest time, and the limit.
pub(crate) fn newest(conditions: &str, used: usize) -> String {
    let [session, earliest, latest, limit] = [1, 2, 3, 4].map(|offset| used + offset);
    format!(
        "e.id IN (WITH RECURSIVE blocks(n) AS (
           SELECT min(block) FROM sprag_session_event
           UNION ALL SELECT n + 1 FROM blocks WHERE n < (SELECT max(block) FROM sprag_session_event)
         ), candidates AS (
           SELECT c.id, c.at FROM blocks CROSS JOIN event c WHERE c.id IN (
             SELECT s.event FROM sprag_session_event s CROSS JOIN event e NOT INDEXED ON e.id = s.event
             WHERE s.block = n AND s.session = ?{session} AND s.at BETWEEN ?{earliest} AND ?{latest} AND {conditions}
             ORDER BY s.at DESC, s.event DESC LIMIT ?{limit})
           UNION ALL
           SELECT e.id, e.at FROM event e NOT INDEXED WHERE e.id > {WATERMARK} AND {conditions} AND e.outcome = 1
         ) SELECT id FROM candidates ORDER BY at DESC, id DESC LIMIT ?{limit})"
    )
}

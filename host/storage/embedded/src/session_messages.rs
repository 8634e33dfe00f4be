//! Finds messages by session in the file.

use rusqlite::Connection;
use sprag_core::ids::SessionId;

use crate::{
    index::{NEVER, Place, Slot},
    messages,
};

/// The key that all active messages share. Any other message's key is its session, or an empty text without one.
pub(crate) const ACTIVE_KEY: i64 = 0;

/// The numbers of the messages whose key is in the JSON array `?1`. The expressions must equal those of the indexes.
/// `(SELECT 0)` keeps SQLite from substituting the constant into one of them.
pub(crate) const WITH_KEYS: &str = "
    SELECT seq FROM json_each(?1) k CROSS JOIN message INDEXED BY message_id
    WHERE id_hash = (SELECT 0)
    AND CASE WHEN state = 0 OR id_hash <> 0 THEN 0 ELSE coalesce(session, '') END = +k.value
    UNION ALL SELECT seq FROM json_each(?1) k CROSS JOIN message INDEXED BY sprag_message_session
    WHERE id_hash <> 0 AND CASE WHEN state = 0 THEN 0 ELSE coalesce(session, '') END = +k.value";

/// All of a session's scheduled messages in the entity with this row id, by number.
pub(crate) fn scheduled(
    connection: &Connection,
    entity: i64,
    session: &SessionId,
) -> rusqlite::Result<Vec<(Slot, Place)>> {
    let mut statement = connection.prepare_cached(&format!(
        "SELECT seq, size, due FROM message WHERE seq IN ({WITH_KEYS}) AND entity = ?2 AND state = {} ORDER BY seq",
        messages::SCHEDULED
    ))?;
    let rows = statement.query_map((serde_json::json!([session.as_str()]).to_string(), entity), |row| {
        let slot = Slot { seq: row.get(0)?, expires_at: NEVER, deliveries: 0, size: row.get(1)? };
        Ok((slot, messages::place_of(messages::SCHEDULED, row.get(2)?, None)))
    })?;
    rows.collect()
}

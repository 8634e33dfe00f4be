//! Finds the recordings and call records that an erasure has to examine.

use sprag_core::ids::EndpointName;
use sprag_sql::common::row::{Position, Row, number, state_key};
use sprag_store::query::RecordingScope;

use crate::{
    connections::Connection,
    driver::{Text, convert},
    fault::Fault,
    listings::has_index,
};

/// The condition of `sprag_cross_session_recording`: a session's key remains when the own session's prefix is removed.
/// A backslash becomes text that no prefix has, because it could match an escape in another session's key.
const CROSS_SESSION: &str = r#"recording IS NOT NULL AND (substr(recording, 1, 13) <> '{"version":1,'
  OR strpos(replace(encode(recording, 'escape'),
    '"$session/' || replace(replace(replace(coalesce(session, ''), '%', '%25'), '/', '%2F'), chr(92), '%5C') || '/',
    ''), '"$session/') > 0)"#;

/// The condition on the key is that of `sprag_state_call_owner`. The endpoint is no condition, because the planner
/// could then use the primary key.
const CALL_RECORDS: &str = "SELECT endpoint = $1, key FROM sprag_state \
    WHERE key > '$sprag/call/' AND key < '$sprag/call/g' AND length(key) = 44 \
    AND call_owner = ANY (ARRAY(SELECT substr(o, 1, 256) FROM unnest($2::bytea[]) o))";

/// Oldest first, so that an event that changes during the scan moves to the part that is still to be read.
pub(crate) async fn recordings(
    connection: Connection<'_>,
    scope: RecordingScope,
    (at, key): Position,
    limit: i64,
) -> Result<Vec<Row>, Fault> {
    let is_indexed =
        scope == RecordingScope::CrossSession && has_index(connection, "sprag_cross_session_recording").await?;
    let condition = if is_indexed { CROSS_SESSION } else { "kept_header IS NOT NULL" };
    let sql = format!(
        "SELECT at, hash, endpoint, event_id, session, recording FROM sprag_event \
         WHERE {condition} AND at >= $1 AND (at > $1 OR hash > $2) ORDER BY at, hash LIMIT $3"
    );
    convert(connection.rows(&sql, &[&at, &key, &limit]).await?)
}

pub(crate) async fn call_records(
    connection: Connection<'_>,
    endpoint: EndpointName,
    owners: &[String],
) -> Result<Option<Vec<String>>, Fault> {
    if !has_index(connection, "sprag_state_call_owner").await? {
        return Ok(None);
    }
    let owners = Vec::from_iter(owners.iter().map(|owner| serde_json::json!(owner).to_string().into_bytes()));
    let rows = connection.rows(CALL_RECORDS, &[&Text(endpoint), &owners]).await?;
    let mut keys = Vec::new();
    for row in convert(rows)? {
        if number(&row, 0)? == 1 {
            keys.push(state_key(&row)?.to_owned());
        }
    }
    Ok(Some(keys))
}

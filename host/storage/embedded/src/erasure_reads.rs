//! Finds the recordings and call records that an erasure has to examine.

use rusqlite::Connection;
use sprag_core::ids::EndpointName;
use sprag_store::query::{Listing, Page, RecordingRow, RecordingScope};

use crate::{
    error::ReadFailure,
    tracking::{endpoint_id, optional_text},
};

/// The condition must equal that of the index.
const CROSS_SESSION: &str = r#"kept INDEXED BY sprag_cross_session_recording
  WHERE recording IS NOT NULL AND (CAST(substr(recording, 1, 13) AS TEXT) <> '{"version":1,'
  OR instr(replace(CAST(recording AS TEXT),
    '"$session/' || replace(replace(replace(coalesce(session, ''), '%', '%25'), '/', '%2F'), '\', '%5C') || '/', ''),
    '"$session/') > 0)"#;

/// The expressions must equal those of the index.
const CALL_RECORDS: &str = r#"WITH RECURSIVE bucket(n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM bucket WHERE n < 63)
  SELECT key FROM bucket CROSS JOIN state INDEXED BY sprag_state_call_owner
  WHERE key > '$sprag/call/' AND key < '$sprag/call/g' AND length(key) = 44 AND (version >> 8) & 63 = +n
  AND CASE WHEN instr(value, CAST(',"session":' AS BLOB)) BETWEEN 1 AND instr(value, CAST(',"progress":' AS BLOB))
    THEN substr(substr(value, 1, instr(value, CAST(',"progress":' AS BLOB)) - 1),
      instr(value, CAST(',"session":' AS BLOB)) + 11)
    ELSE substr(value, 16, 18) END = ?2
  AND endpoint = ?1"#;

pub(crate) fn recordings(
    connection: &Connection,
    scope: RecordingScope,
    page: &Page,
) -> Result<Listing<RecordingRow>, ReadFailure> {
    let source = match scope {
        RecordingScope::All => "kept WHERE recording IS NOT NULL",
        RecordingScope::CrossSession => CROSS_SESSION,
    };
    // CROSS JOIN makes the planner start from `kept`, in which most events have no row.
    let mut statement = connection.prepare_cached(&format!(
        "SELECT k.event, p.name, e.event_id, e.session, k.recording FROM (SELECT event, recording FROM {source}) k \
         CROSS JOIN event e ON e.id = k.event CROSS JOIN endpoint p ON p.id = e.endpoint \
         WHERE k.event > ?1 ORDER BY k.event LIMIT ?2"
    ))?;
    let rows = statement.query_map((page.after_id()?.unwrap_or(0), page.rows_to_read()?), |row| {
        let found = RecordingRow {
            endpoint: row.get::<_, String>(1)?.into(),
            event_id: row.get::<_, String>(2)?.into(),
            session: optional_text(row, 3)?,
            recording: row.get::<_, Vec<u8>>(4)?.into(),
        };
        Ok((row.get::<_, i64>(0)?, found))
    })?;
    Ok(page.cut(rows.collect::<Result<Vec<_>, _>>()?, i64::to_string)?)
}

pub(crate) fn call_records(
    connection: &Connection,
    endpoint: &EndpointName,
    owners: &[String],
) -> Result<Vec<String>, ReadFailure> {
    let Some(endpoint) = endpoint_id(connection, endpoint)? else { return Ok(Vec::new()) };
    let mut statement = connection.prepare_cached(CALL_RECORDS)?;
    let mut keys = Vec::new();
    for owner in owners {
        let owner = serde_json::json!(owner).to_string();
        for key in statement.query_map((endpoint, owner.as_bytes()), |row| row.get(0))? {
            keys.push(key?);
        }
    }
    Ok(keys)
}

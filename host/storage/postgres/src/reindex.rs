//! Indexes the state that an older release or `sprag move` has written: call records by owner, and workflows.

use sprag_core::{ids::EndpointName, workflow::keys};

use crate::{
    connections::{Connection, borrowed},
    driver::{ReadColumn as _, Text},
    fault::Fault,
    workflows::write::{Record, replace_rows},
};

/// This reads one index entry per endpoint.
const ENDPOINTS: &str = "WITH RECURSIVE endpoints(name) AS (SELECT min(endpoint) FROM sprag_state UNION ALL \
     SELECT (SELECT min(endpoint) FROM sprag_state WHERE endpoint > name) FROM endpoints WHERE name IS NOT NULL) \
     SELECT name FROM endpoints WHERE name IS NOT NULL";

/// A trigger replaces the empty owner.
const SET_CALL_OWNERS: &str = "UPDATE sprag_state SET call_owner = '' WHERE call_owner IS NULL \
     AND key > '$sprag/call/' AND key < '$sprag/call/g' AND length(key) = 44";

const NEXT_WORKFLOWS: &str = "SELECT key, value, expires_at IS NOT NULL FROM sprag_state \
     WHERE endpoint = $1 AND key > $2 AND key < '$sprag/call/workflow0' ORDER BY key LIMIT 200";

/// The endpoints and namespaces that have state.
pub(crate) async fn endpoints(connection: Connection<'_>) -> Result<Vec<EndpointName>, Fault> {
    let rows = connection.rows(ENDPOINTS, &[]).await?;
    rows.iter().map(|row| Ok(row.read::<Text<String>>(0)?.0.into())).collect()
}

/// The connection's transaction must have locked `sprag_state`.
pub(crate) async fn index_state(connection: Connection<'_>) -> Result<(), Fault> {
    connection.execute(SET_CALL_OWNERS, &[]).await?;
    for endpoint in endpoints(connection).await? {
        let mut next = Some(keys::RECORDS.to_owned());
        while let Some(after) = next {
            next = index_workflows(connection, &endpoint, &after).await?;
        }
    }
    Ok(())
}

/// Indexes one batch, and returns its last key.
async fn index_workflows(
    connection: Connection<'_>,
    endpoint: &EndpointName,
    after: &str,
) -> Result<Option<String>, Fault> {
    let rows = connection.rows(NEXT_WORKFLOWS, &[&Text(endpoint), &after.as_bytes()]).await?;
    let mut records = Vec::new();
    for row in &rows {
        let key = str::from_utf8(row.read(0)?);
        let key = key.map_err(|error| Fault::Unreadable(format!("a workflow's key: {error}")))?;
        records.push(Record { endpoint, key, value: row.read(1)?, expires: row.read(2)? });
    }
    let Some(last) = records.last() else { return Ok(None) };
    let step = replace_rows(&records);
    connection.execute(step.sql, &borrowed(&step.values)).await?;
    Ok(Some(last.key.to_owned()))
}

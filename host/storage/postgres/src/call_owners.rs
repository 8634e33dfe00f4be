//! Backfills `sprag_state.call_owner`, through which an erasure finds call records.

use std::time::Duration;

use sprag_core::ids::EndpointName;
use sprag_sql::{
    common::row::{state_key, text},
    pool::Lender as _,
};

use crate::{
    connections::{Around, Connection, Step, column},
    driver::{Text, convert},
    fault::Fault,
    listings::has_index,
    pool::Connections,
    state,
};

/// Each record takes one of the server's advisory locks.
const BATCH: usize = 200;

/// The order makes the planner choose `sprag_state_call_owner`, even if its statistics say that most rows match.
const UNOWNED: &str = "SELECT endpoint, key FROM sprag_state WHERE call_owner IS NULL \
     AND key > '$sprag/call/' AND key < '$sprag/call/g' AND length(key) = 44 ORDER BY call_owner LIMIT $1";

/// The trigger replaces the empty owner.
const SET_OWNERS: &str = "UPDATE sprag_state SET call_owner = '' WHERE ctid = ANY (ARRAY(SELECT s.ctid \
     FROM unnest($1::text[], $2::bytea[]) AS q(endpoint, key), \
     LATERAL (SELECT ctid FROM sprag_state WHERE endpoint = q.endpoint AND key = q.key LIMIT 1) s)) \
     AND call_owner IS NULL";

/// Indexes the records that older hosts and `sprag move` have written, until `connections` returns `None`.
pub(crate) async fn keep_backfilling(connections: impl Fn() -> Option<Connections>, interval: Duration) {
    let mut has_more = false;
    let mut is_failing = false;
    loop {
        if !has_more {
            tokio::time::sleep(interval).await;
        }
        let Some(pool) = connections() else { return };
        let result = pool.call(|lease| Box::pin(backfill(lease.connection()))).await;
        if let Err(error) = &result
            && !is_failing
        {
            tracing::warn!(%error, "cannot index call answers; retrying");
        }
        is_failing = result.is_err();
        has_more = matches!(result, Ok(true));
    }
}

/// Indexes one batch, and returns whether another should follow.
async fn backfill(connection: Connection<'_>) -> Result<bool, Fault> {
    if !has_index(connection, "sprag_state_call_owner").await? {
        return Ok(false);
    }
    let mut keys = Vec::<(EndpointName, String)>::new();
    for row in convert(connection.rows(UNOWNED, &[&(BATCH as i64)]).await?)? {
        keys.push((text(&row, 0)?.into(), state_key(&row)?.to_owned()));
    }
    if keys.is_empty() {
        return Ok(false);
    }
    let rows = Vec::from_iter(&keys);
    let values = vec![column(&rows, |row| Text(&row.0)), column(&rows, |row| row.1.as_bytes())];
    // A commit deletes a key by its row's position, so the row must not move while the commit holds the key's lock.
    let steps = [state::lock_keys(&keys), Step { sql: SET_OWNERS, values }];
    connection.together(Around::BothWithGenericPlans, &steps).await?;
    Ok(keys.len() == BATCH)
}

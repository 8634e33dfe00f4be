//! Queries of the workflow index. Each is one read transaction, so it cannot miss a workflow that changes its group.

use std::collections::BTreeMap;

use rusqlite::{Connection, OptionalExtension as _};
use sprag_core::time::Timestamp;
use sprag_macros::async_trait;
use sprag_store::{
    Error, WorkflowIndex,
    query::{Listing, Page},
    workflows::{GroupCount, IndexedRecord, Position, WorkflowGroup, WorkflowQuery, cut_page},
};

use crate::{Engine, error::ReadFailure, state};

/// An expired record keeps its rows until it is purged.
const OLDEST_AND_EXPIRED: &str = "SELECT since, \
    (SELECT count(*) FROM sprag_workflow INDEXED BY sprag_workflow_expiry WHERE group_id = ?1 AND expires_at <= ?2) \
    FROM sprag_workflow INDEXED BY sprag_workflow_since \
    WHERE group_id = ?1 AND scope IS NOT NULL AND coalesce(expires_at > ?2, true) ORDER BY since LIMIT 1";

#[async_trait]
impl WorkflowIndex for Engine {
    async fn workflow_groups(&self, query: &WorkflowQuery) -> Result<Vec<GroupCount>, Error> {
        let query = query.clone();
        let now = sprag_clock::now();
        Ok(self.shared.read_long(move |connection| count_groups(connection, &query, now)).await?)
    }

    async fn workflow_records(&self, query: &WorkflowQuery, page: &Page) -> Result<Listing<IndexedRecord>, Error> {
        let query = query.clone();
        let page = page.clone();
        let now = sprag_clock::now();
        Ok(self.shared.read_long(move |connection| list_records(connection, &query, &page, now)).await?)
    }
}

/// The id, the description and the number of rows of each matching group.
fn find_groups(connection: &Connection, query: &WorkflowQuery) -> Result<Vec<(i64, WorkflowGroup, i64)>, ReadFailure> {
    let sql = "SELECT group_id, description, count FROM sprag_workflow_count WHERE scope = ?1";
    let mut statement = connection.prepare_cached(sql)?;
    let mut groups = Vec::new();
    for scope in query.scopes() {
        let mut rows = statement.query([scope])?;
        while let Some(row) = rows.next()? {
            let group = WorkflowGroup::decode(&row.get::<_, String>(1)?)?;
            if query.matches(&group) {
                groups.push((row.get(0)?, group, row.get(2)?));
            }
        }
    }
    Ok(groups)
}

fn count_groups(
    connection: &Connection,
    query: &WorkflowQuery,
    now: Timestamp,
) -> Result<Vec<GroupCount>, ReadFailure> {
    let snapshot = connection.unchecked_transaction()?;
    let mut statement = snapshot.prepare_cached(OLDEST_AND_EXPIRED)?;
    let mut counts = Vec::new();
    for (id, group, rows) in find_groups(&snapshot, query)? {
        let found = statement.query_row((id, now.0), |row| Ok((row.get(0)?, row.get(1)?))).optional()?;
        if let Some((since, expired)) = found {
            counts.push(GroupCount { group, count: rows.abs_diff(expired), oldest_since: Timestamp(since) });
        }
    }
    Ok(counts)
}

fn list_records(
    connection: &Connection,
    query: &WorkflowQuery,
    page: &Page,
    now: Timestamp,
) -> Result<Listing<IndexedRecord>, ReadFailure> {
    let bound = query.upper_bound(page)?;
    let wanted = page.size()? + 1;
    let since_by = query.since_by.map_or(i64::MAX, |latest| latest.0);
    let order = if query.due_by.is_some() { "due" } else { "started" };
    let snapshot = connection.unchecked_transaction()?;
    let mut statement = snapshot.prepare_cached(&format!(
        "SELECT {order}_at, key, (SELECT name FROM endpoint WHERE id = w.endpoint), endpoint \
         FROM sprag_workflow w INDEXED BY sprag_workflow_{order} \
         WHERE group_id = ?1 AND {order}_at IS NOT NULL AND ({order}_at, key) <= (?2, ?3) \
         AND since <= ?4 AND coalesce(expires_at > ?5, true) ORDER BY {order}_at DESC, key DESC"
    ))?;
    // The highest positions so far, each with its endpoint's number.
    let mut newest: BTreeMap<Position, i64> = BTreeMap::new();
    for id in query.group_ids(find_groups(&snapshot, query)?.into_iter().map(|(id, ..)| id)) {
        let mut rows = statement.query((id, bound.at.0, &bound.key, since_by, now.0))?;
        while let Some(row) = rows.next()? {
            let endpoint = row.get::<_, String>(2)?.into();
            let position = Position { at: Timestamp(row.get(0)?), key: row.get(1)?, endpoint };
            if newest.len() == wanted && newest.first_key_value().is_some_and(|(lowest, _)| position < *lowest) {
                break;
            }
            if position < bound {
                newest.insert(position, row.get(3)?);
            }
            if newest.len() > wanted {
                newest.pop_first();
            }
        }
    }
    let mut records = Vec::new();
    for (position, endpoint) in newest.into_iter().rev() {
        let missing = || ReadFailure::Broken(format!("the indexed workflow {} has no record", position.key));
        let stored = state::get(&snapshot, endpoint, &position.key, now)?.ok_or_else(missing)?;
        records.push((position, stored));
    }
    Ok(cut_page(page, records)?)
}

//! Answers queries by reading every record. Stores that belong to no atomic engine use this, and tests compare the
//! indexes with it.

use std::collections::BTreeMap;

use sprag_core::{ids::EndpointName, workflow::keys};

use super::{
    query::{GroupCount, IndexedRecord, Position, WorkflowQuery, cut_page},
    rows::{IndexRow, index_rows},
};
use crate::{
    error::Error,
    paging::{Listing, Page},
    state::{State, Versioned},
};

struct RecordRow {
    endpoint: EndpointName,
    key: String,
    stored: Versioned,
    row: IndexRow,
}

pub async fn groups(state: &dyn State, query: &WorkflowQuery) -> Result<Vec<GroupCount>, Error> {
    Ok(count(&read_rows(state, query).await?, query).into_values().collect())
}

pub async fn records(state: &dyn State, query: &WorkflowQuery, page: &Page) -> Result<Listing<IndexedRecord>, Error> {
    let bound = query.upper_bound(page)?;
    let rows = read_rows(state, query).await?;
    let ids = query.group_ids(count(&rows, query).into_keys());
    let mut found = BTreeMap::new();
    for RecordRow { endpoint, key, stored, row } in rows {
        let at = if query.due_by.is_some() { row.due_at } else { Some(row.started_at) };
        if let Some(at) = at
            && ids.contains(&row.group_id)
            && query.since_by.is_none_or(|latest| row.since <= latest)
        {
            found.insert(Position { at, key, endpoint }, stored);
        }
    }
    cut_page(page, found.into_iter().rev().filter(|(position, _)| *position < bound))
}

async fn read_rows(state: &dyn State, query: &WorkflowQuery) -> Result<Vec<RecordRow>, Error> {
    let mut rows = Vec::new();
    for endpoint in &query.endpoints {
        for (key, stored) in state.state_scan(endpoint, keys::RECORDS, None, u32::MAX).await? {
            for row in index_rows(endpoint, &key, &stored.value) {
                rows.push(RecordRow { endpoint: endpoint.clone(), key: key.clone(), stored: stored.clone(), row });
            }
        }
    }
    Ok(rows)
}

/// The matching groups, by id.
fn count(rows: &[RecordRow], query: &WorkflowQuery) -> BTreeMap<i64, GroupCount> {
    let scopes = query.scopes();
    let mut groups = BTreeMap::new();
    for RecordRow { row, .. } in rows {
        if let Some(group) = row.group.as_ref().filter(|group| scopes.contains(&group.scope()) && query.matches(group))
        {
            let empty = || GroupCount { group: group.clone(), count: 0, oldest_since: row.since };
            let counted = groups.entry(row.group_id).or_insert_with(empty);
            counted.count += 1;
            counted.oldest_since = counted.oldest_since.min(row.since);
        }
    }
    groups
}

//! Queries of the workflow index. Each reads one snapshot, so it cannot miss a workflow that changes its group.

use std::collections::BTreeMap;

use sprag_core::{ids::EndpointName, run::Version, time::Timestamp};
use sprag_store::{
    Versioned,
    query::{Listing, Page},
    workflows::{GroupCount, IndexedRecord, Position, WorkflowGroup, WorkflowQuery, cut_page},
};
use tokio_postgres::Row;

use crate::{
    connections::{Connection, Values},
    driver::{ReadColumn as _, Text, now},
    fault::Fault,
};

/// With outdated statistics, the planner would otherwise sort a whole group to find its first rows.
const BEGIN: &str =
    "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SET LOCAL enable_sort = off; SET LOCAL enable_bitmapscan = off";

const GROUPS: &str = "SELECT group_id, max(description), sum(count)::bigint FROM sprag_workflow_count \
     WHERE scope = ANY ($1) GROUP BY scope, group_id HAVING sum(count) > 0";

/// An expired record keeps its rows until it is purged.
const OLDEST_AND_EXPIRED: &str = concat!(
    "WITH clock(now) AS (SELECT ",
    now!(),
    ") SELECT g.id, oldest.since, (SELECT count(*) FROM (SELECT FROM sprag_workflow \
     WHERE group_id = g.id AND expires_at <= now ORDER BY expires_at) expired) \
     FROM clock, unnest($1::bigint[]) AS g(id), LATERAL (SELECT since FROM sprag_workflow \
     WHERE group_id = g.id AND scope IS NOT NULL AND coalesce(expires_at > now, true) ORDER BY since LIMIT 1) oldest"
);

/// Merges the first rows of each group. A workflow can be in several of them.
fn page_statement(time: &str) -> String {
    let now = now!(once);
    format!(
        "SELECT p.endpoint, p.key, p.at, s.* FROM (SELECT DISTINCT w.* FROM unnest($1::bigint[]) AS g(id), \
         LATERAL (SELECT {time} AS at, key, endpoint FROM sprag_workflow WHERE group_id = g.id AND {time} >= 0 \
         AND ({time}, key) <= ($2, $3) AND ({time} <> $2 OR key <> $3 OR endpoint < $4) \
         AND since <= $5 AND coalesce(expires_at > {now}, true) ORDER BY {time} DESC, key DESC LIMIT $6) w \
         ORDER BY at DESC, key DESC, endpoint DESC LIMIT $6) p, \
         LATERAL (SELECT value, version, expires_at FROM sprag_state \
         WHERE endpoint = p.endpoint AND key = p.key LIMIT 1) s ORDER BY p.at DESC, p.key DESC, p.endpoint DESC"
    )
}

pub(super) async fn in_snapshot<T>(
    connection: Connection<'_>,
    read: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    connection.batch(BEGIN).await?;
    let result = read.await;
    // Any other fault closes the connection.
    if result.as_ref().err().is_none_or(Fault::leaves_connection_clean) {
        connection.batch("COMMIT").await?;
    }
    result
}

/// The description and the number of rows of each matching group, by id.
async fn find_groups(
    connection: Connection<'_>,
    query: &WorkflowQuery,
) -> Result<BTreeMap<i64, (WorkflowGroup, i64)>, Fault> {
    let mut groups = BTreeMap::new();
    for row in connection.rows(GROUPS, &[&query.scopes()]).await? {
        let group = WorkflowGroup::decode(row.read(1)?)?;
        if query.matches(&group) {
            groups.insert(row.read(0)?, (group, row.read(2)?));
        }
    }
    Ok(groups)
}

pub(super) async fn count_groups(connection: Connection<'_>, query: WorkflowQuery) -> Result<Vec<GroupCount>, Fault> {
    let mut groups = find_groups(connection, &query).await?;
    let mut counts = Vec::new();
    if groups.is_empty() {
        return Ok(counts);
    }
    let ids = Vec::from_iter(groups.keys().copied());
    for row in connection.rows(OLDEST_AND_EXPIRED, &[&ids]).await? {
        if let Some((group, rows)) = groups.remove(&row.read::<i64>(0)?) {
            counts.push(GroupCount {
                group,
                count: rows.abs_diff(row.read(2)?),
                oldest_since: Timestamp(row.read(1)?),
            });
        }
    }
    Ok(counts)
}

pub(super) async fn list_records(
    connection: Connection<'_>,
    query: WorkflowQuery,
    page: Page,
) -> Result<Listing<IndexedRecord>, Fault> {
    let bound = query.upper_bound(&page)?;
    let limit = page.rows_to_read()?;
    let since_by = query.since_by.map_or(i64::MAX, |latest| latest.0);
    let ids = query.group_ids(find_groups(connection, &query).await?.into_keys());
    let sql = page_statement(if query.due_by.is_some() { "due_at" } else { "started_at" });
    let values: Values<'_> = &[&ids, &bound.at.0, &bound.key.as_bytes(), &Text(&bound.endpoint), &since_by, &limit];
    let mut records = Vec::new();
    for row in connection.rows(&sql, values).await? {
        let (endpoint, key) = read_key(&row)?;
        let stored = Versioned {
            value: row.read::<Vec<u8>>(3)?.into(),
            version: Version(row.read(4)?),
            expires_at: row.read::<Option<i64>>(5)?.map(Timestamp),
        };
        records.push((Position { at: Timestamp(row.read(2)?), key, endpoint }, stored));
    }
    Ok(cut_page(&page, records)?)
}

/// From a row's first two columns.
fn read_key(row: &Row) -> Result<(EndpointName, String), Fault> {
    let key =
        String::from_utf8(row.read(1)?).map_err(|error| Fault::Unreadable(format!("a workflow's key: {error}")))?;
    Ok((row.read::<Text<String>>(0)?.0.into(), key))
}

//! Reads failure groups, their events and the number of blocked sessions.
//!
//! A reader combines the stored counts with the changes that await their [`fold`], in one snapshot. Its result is
//! therefore exact, and it neither writes nor waits.

mod changes;
pub(crate) mod fold;

use std::{collections::HashMap, sync::LazyLock};

use sprag_core::{outcome::Outcome, time::Timestamp};
use sprag_sql::common::row::{Position, Row};
use sprag_store::query::{EventFilter, FailureGroup, FailureGroups, GroupPage};

use self::changes::{USE_INDEX_ORDER, blocked_deltas, new_rows, old_rows, read_digest, read_group};
use crate::{
    connections::{Around, Connection, Step, Value},
    driver::{ReadColumn as _, Text, convert},
    fault::Fault,
    listings::{Conditions, EVENT_COLUMNS, names},
};

/// Readers scan the failed events instead if the counts are incomplete, or if so many changes are pending that the
/// counts would save little.
macro_rules! is_behind {
    () => {
        "(EXISTS (SELECT FROM sprag_failure_backfill) \
         OR EXISTS (SELECT FROM sprag_failure_change ORDER BY event OFFSET 2000))"
    };
}

macro_rules! with_changed {
    () => {
        "WITH changed AS (SELECT DISTINCT event FROM sprag_failure_change)"
    };
}

/// The row `f` of `sprag_failure` is up to date.
const IS_CURRENT: &str = "(SELECT 1 FROM sprag_failure_change WHERE event = f.event LIMIT 1) IS NULL";

async fn is_behind(connection: Connection<'_>) -> Result<bool, Fault> {
    Ok(connection.row(concat!("SELECT WHERE ", is_behind!()), &[]).await?.is_some())
}

pub(crate) const BLOCKED: &str = concat!(
    with_changed!(),
    ", old_rows AS (",
    old_rows!(),
    "), new_rows AS (",
    new_rows!(),
    "), behind AS (SELECT ",
    is_behind!(),
    ") SELECT endpoint, sum(sessions)::bigint FROM (SELECT endpoint, sessions FROM sprag_blocked_count UNION ALL ",
    blocked_deltas!(),
    ") c WHERE NOT (TABLE behind) GROUP BY endpoint HAVING sum(sessions) > 0 \
     UNION ALL SELECT endpoint, count(DISTINCT session) FROM sprag_event \
     WHERE (TABLE behind) AND outcome IN ('failed', 'handoff') AND session IS NOT NULL GROUP BY endpoint"
);

/// Returns at least the groups of the page. `None`: the counts cannot answer.
pub(crate) async fn counted_groups(
    connection: Connection<'_>,
    filter: &EventFilter,
    page: &GroupPage,
) -> Result<Option<Vec<FailureGroup>>, Fault> {
    let Some(size) = filter.group_size_sql() else { return Ok(None) };
    if is_behind(connection).await? {
        return Ok(None);
    }
    connection.batch(&format!("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; {USE_INDEX_ORDER}")).await?;
    let groups = read_groups(connection, filter, page, &size).await;
    // Any other error closes the connection.
    if groups.as_ref().err().is_none_or(Fault::leaves_connection_clean) {
        connection.batch("COMMIT").await?;
    }
    groups.map(Some)
}

const REMOVED: &str = concat!(
    with_changed!(),
    " SELECT key, outcome, count(*) FROM (",
    old_rows!(),
    ") r WHERE key IS NOT NULL GROUP BY key, outcome"
);
const ADDED: &str = concat!(with_changed!(), " ", new_rows!(), " AND outcome = ANY ($1::text[])");

async fn read_groups(
    connection: Connection<'_>,
    filter: &EventFilter,
    page: &GroupPage,
    size: &str,
) -> Result<Vec<FailureGroup>, Fault> {
    let outcomes = names(filter.failure_outcomes());
    let steps = [Step { sql: REMOVED, values: Vec::new() }, Step { sql: ADDED, values: vec![Box::new(&outcomes)] }];
    let pending = connection.together(Around::Nothing, &steps).await?;
    let mut removed = HashMap::<(&str, &str), i64>::new();
    for row in &pending[0] {
        removed.insert((row.read(0)?, row.read(1)?), row.read(2)?);
    }
    // A changed group can enter the page or leave it, so each one is read, and so is a group to take its place.
    let mut keys = Vec::from_iter(removed.keys().map(|(key, _)| (*key).to_owned()));
    let mut groups = FailureGroups::default();
    for row in &pending[1] {
        let Some(mut group) = read_group(row)? else { continue };
        group.digests.extend(row.read::<Option<&[u8]>>(6)?.map(read_digest).transpose()?);
        keys.push(group.key.clone());
        groups.add(group);
    }
    keys.sort_unstable();
    keys.dedup();
    let (keys, limit) = match &filter.group {
        Some(key) => (vec![Text(key)], 0),
        None => (keys.iter().map(Text).collect(), i64::from(page.limit) + keys.len() as i64),
    };
    let endpoint = filter.endpoint.clone().map(Text);
    let event_type = filter.event_type.clone().map(Text);
    let (after_size, after_key) = page.start();
    let sql = groups_statement(size);
    let rows = connection
        .rows(&sql, &[&keys, &endpoint, &event_type, &after_size, &Text(after_key), &limit, &outcomes])
        .await?;
    for row in &rows {
        let Some(mut group) = read_group(row)? else { continue };
        let removed = removed.get(&(group.key.as_str(), row.read(2)?)).copied().unwrap_or(0);
        group.count = (row.read::<i64>(6)? - removed).unsigned_abs();
        group.oldest = Timestamp(row.read(7)?);
        group.digests = row.read::<Vec<&[u8]>>(8)?.into_iter().map(read_digest).collect::<Result<_, _>>()?;
        groups.add(group);
    }
    let mut groups = groups.into_sorted();
    groups.retain(|group| {
        filter.endpoint.as_ref().is_none_or(|endpoint| *endpoint == group.endpoint)
            && filter.event_type.as_ref().is_none_or(|event_type| *event_type == group.event_type)
            && filter.group.as_ref().is_none_or(|key| *key == group.key)
    });
    Ok(groups)
}

/// A row per group and outcome, with its newest event, stored count, oldest time and digests. Only the count includes
/// events that have changed. The recursion reads one index entry per digest.
fn groups_statement(size: &str) -> String {
    let members = format!("FROM sprag_failure f WHERE key = g.key AND outcome = o.name AND {IS_CURRENT}");
    format!(
        "SELECT e.*, o.events, (SELECT at {members} ORDER BY at LIMIT 1), \
         ARRAY(WITH RECURSIVE used(digest) AS (SELECT ''::bytea UNION ALL \
         SELECT (SELECT digest {members} AND digest > used.digest ORDER BY digest LIMIT 1) \
         FROM used WHERE digest IS NOT NULL) SELECT digest FROM used WHERE digest <> '') \
         FROM (SELECT k.* FROM unnest($1::text[]) AS q(key), \
         LATERAL (SELECT * FROM sprag_failure_group WHERE key = q.key LIMIT 1) k \
         UNION (SELECT * FROM sprag_failure_group \
         WHERE ($2::text IS NULL OR endpoint = $2) AND ($3::text IS NULL OR event_type = $3) \
         AND {size} BETWEEN 1 AND $4 AND ({size} < $4 OR key > $5) ORDER BY {size} DESC, key LIMIT $6)) g, \
         LATERAL (VALUES ('failed', failed), ('dead-lettered', dead_lettered), ('unsupported', unsupported)) \
         AS o(name, events), LATERAL (SELECT endpoint, event_type, outcome, error_kind, error_text, at \
         FROM sprag_event WHERE hash = (SELECT event {members} ORDER BY at DESC LIMIT 1) LIMIT 1) e \
         WHERE o.events > 0 AND o.name = ANY ($7::text[])"
    )
}

static GROUP_EVENTS: LazyLock<String> = LazyLock::new(|| {
    let page = "at >= $3 AND at <= $4 AND (at < $4 OR event > $5) ORDER BY at DESC, event LIMIT $6";
    format!(
        "{} SELECT {EVENT_COLUMNS} FROM (SELECT m.* FROM unnest($2::text[]) AS o(name), LATERAL (SELECT at, event \
         FROM sprag_failure f WHERE key = $1 AND outcome = o.name AND {IS_CURRENT} AND {page}) m \
         UNION ALL (SELECT at, event FROM ({}) n WHERE outcome = ANY ($2) AND {page}) \
         ORDER BY at DESC, event LIMIT $6) p, LATERAL (SELECT * FROM sprag_event WHERE hash = p.event LIMIT 1) e \
         ORDER BY p.at DESC, p.event",
        with_changed!(),
        new_rows!()
    )
});

/// The newest events of the filter's group, mixed with changed events of any group. `None`: the counts cannot answer.
pub(crate) async fn group_events(
    connection: Connection<'_>,
    filter: &EventFilter,
    after: Option<&Position>,
    limit: i64,
) -> Result<Option<Vec<Row>>, Fault> {
    if is_behind(connection).await? {
        return Ok(None);
    }
    let newest = filter.until.map_or(i64::MAX, |until| until.0.saturating_sub(1));
    let (at, hash) = after.filter(|(at, _)| *at <= newest).cloned().unwrap_or((newest, Vec::new()));
    let values: Vec<Value<'_>> = vec![
        Box::new(filter.group.as_ref().map(Text)),
        Box::new(names(filter.failure_outcomes())),
        Box::new(filter.since.map_or(i64::MIN, |since| since.0)),
        Box::new(at),
        Box::new(hash),
        Box::new(limit),
    ];
    let steps = [Step { sql: USE_INDEX_ORDER, values: Vec::new() }, Step { sql: &GROUP_EVENTS, values }];
    convert(connection.together(Around::BothWithGenericPlans, &steps).await?.remove(1)).map(Some)
}

/// Scans the failed events.
pub(crate) async fn alike(
    connection: Connection<'_>,
    filter: &EventFilter,
    outcomes: &[Outcome],
) -> Result<Vec<Row>, Fault> {
    // Merges equal texts only. The caller forms the groups, which can depend on any line of an error.
    let mut conditions = Conditions::of(filter.conditions());
    conditions.add("e.outcome = ANY(?::text[])", names(outcomes.iter().copied()));
    let sql = format!(
        "SELECT e.endpoint, e.event_type, e.error_kind, coalesce(e.error_text, ''), count(*), min(e.at), \
         max(e.at), e.digest FROM sprag_event e WHERE (e.error_kind IS NOT NULL OR e.outcome = 'unsupported'){} \
         GROUP BY 1, 2, 3, 4, e.digest",
        conditions.text
    );
    conditions.rows(connection, &sql).await
}

//! Reads failure groups, their events and the number of blocked sessions from the counts that [`fold`] maintains.

pub(crate) mod fold;

use rusqlite::{Connection, OptionalExtension as _, params_from_iter};
use sprag_core::{
    ids::{Digest, EndpointName, EventType},
    outcome::Outcome,
    time::Timestamp,
};
use sprag_store::query::{EventFilter, EventRow, FailureGroup, FailureGroups, GroupPage, Listing, Page};

use crate::{
    codes,
    listings::{Conditions, Read, count, each_event, newest_page, parse_cursor},
    tracking,
};

/// Returns at least the groups of the page.
pub(crate) fn failure_groups(
    connection: &Connection,
    filter: &EventFilter,
    page: &GroupPage,
) -> Read<Vec<FailureGroup>> {
    let Some(size) = filter.group_size_sql() else { return scan_groups(connection, filter) };
    let _snapshot = connection.unchecked_transaction()?;
    let of_key = if filter.group.is_some() { "key = ?1" } else { "?1 IS NULL" };
    let mut largest = connection.prepare_cached(&format!(
        "SELECT key, failed, dead_lettered, unsupported FROM sprag_failure_group WHERE {of_key} \
         AND (?2 IS NULL OR endpoint = (SELECT id FROM endpoint WHERE name = ?2)) AND (?3 IS NULL OR event_type = ?3) \
         AND {size} BETWEEN 1 AND ?4 AND ({size} < ?4 OR key > ?5) ORDER BY {size} DESC, key LIMIT ?6"
    ))?;
    let endpoint = filter.endpoint.as_ref().map(EndpointName::as_str);
    let event_type = filter.event_type.as_ref().map(EventType::as_str);
    let (after_size, after_key) = page.start();
    let mut rows = largest.query((&filter.group, endpoint, event_type, after_size, after_key, page.limit))?;
    let outcomes = filter.failure_outcomes();
    let mut groups = FailureGroups::default();
    while let Some(row) = rows.next()? {
        let key: String = row.get(0)?;
        for (column, outcome) in (1..).zip(FailureGroup::OUTCOMES) {
            let count = count(row, column)?;
            if count > 0
                && outcomes.contains(&outcome)
                && let Some(group) = describe(connection, &key, outcome)?
            {
                groups.add(FailureGroup { count, ..group });
            }
        }
    }
    Ok(groups.into_sorted())
}

const NEWEST: &str = "SELECT p.name, e.event_type, e.error_kind, e.error_text, f.at, \
     (SELECT min(at) FROM sprag_failure INDEXED BY sprag_failure_age WHERE key = ?1 AND outcome = ?2) \
     FROM sprag_failure f CROSS JOIN event e ON e.id = f.event CROSS JOIN endpoint p ON p.id = e.endpoint \
     WHERE f.key = ?1 AND f.outcome = ?2 ORDER BY f.at DESC LIMIT 1";

/// Reads one index entry per version.
const DIGESTS: &str = "WITH RECURSIVE used(id) AS (SELECT -1 UNION ALL SELECT (SELECT min(version) FROM sprag_failure \
     WHERE key = ?1 AND outcome = ?2 AND version > used.id) FROM used WHERE id IS NOT NULL) \
     SELECT digest FROM used CROSS JOIN version USING (id) WHERE digest IS NOT NULL";

/// A group's events of one outcome, without their count.
fn describe(connection: &Connection, key: &str, outcome: Outcome) -> rusqlite::Result<Option<FailureGroup>> {
    let values = (key, codes::outcome(outcome));
    let mut digests = connection.prepare_cached(DIGESTS)?;
    let digests = digests.query_map(values, |row| row.get(0).map(Digest))?.collect::<Result<_, _>>()?;
    let group = connection.prepare_cached(NEWEST)?.query_row(values, |row| {
        let endpoint = row.get::<_, String>(0)?.into();
        let event_type = row.get::<_, String>(1)?.into();
        let error = tracking::failure(row, 2)?;
        let cause = error.as_ref().map_or(FailureGroup::UNSUPPORTED, |error| (&error.kind, &error.text));
        let newest = FailureGroup::new(endpoint, event_type, cause, None, Timestamp(row.get(4)?));
        Ok(FailureGroup { oldest: Timestamp(row.get(5)?), digests, ..newest })
    });
    group.optional()
}

fn scan_groups(connection: &Connection, filter: &EventFilter) -> Read<Vec<FailureGroup>> {
    let Some(conditions) = Conditions::of_events(connection, filter)? else { return Ok(Vec::new()) };
    let mut groups = FailureGroups::default();
    for outcome in filter.failure_outcomes() {
        let Conditions { sql, values } = conditions.clone().with_outcome(outcome);
        let query = (&*sql, params_from_iter(values));
        each_event(connection, query, filter, usize::MAX, |row| groups.add_event(&row.endpoint, &row.outcome))?;
    }
    Ok(groups.into_sorted())
}

const MEMBERS: &str = "SELECT at, event FROM sprag_failure INDEXED BY sprag_failure_age \
     WHERE key = ?1 AND outcome = ?2 AND at >= ?3 AND at <= ?4 AND (at < ?4 OR event < ?5) \
     ORDER BY at DESC, event DESC";

/// Lists one group's events, with the order and cursors of any other listing of events.
pub(crate) fn group_events(connection: &Connection, filter: &EventFilter, page: &Page) -> Read<Listing<EventRow>> {
    let limit = page.size()? + 1;
    let since = filter.since.map_or(i64::MIN, |since| since.0);
    let until = filter.until.map_or([i64::MAX; 2], |until| [until.0.saturating_sub(1), i64::MAX]);
    let [at, id] = page.cursor(parse_cursor::<2>)?.map_or(until, |after| after.min(until));
    let _snapshot = connection.unchecked_transaction()?;
    let mut members = connection.prepare_cached(MEMBERS)?;
    let mut found = Vec::new();
    for outcome in filter.failure_outcomes() {
        let enough = found.len() + limit;
        let mut rows = members.query((&filter.group, codes::outcome(outcome), since, at, id))?;
        while found.len() < enough
            && let Some(row) = rows.next()?
        {
            let position: [i64; 2] = [row.get(0)?, row.get(1)?];
            each_event(connection, ("e.id = ?1", [position[1]]), filter, 1, |event| found.push((position, event)))?;
        }
    }
    newest_page(page, found)
}

pub(crate) fn blocked_sessions(connection: &Connection) -> Read<Vec<(EndpointName, u64)>> {
    let mut statement = connection.prepare_cached(
        "SELECT p.name, c.sessions FROM sprag_blocked_count c JOIN endpoint p ON p.id = c.endpoint \
         WHERE c.sessions > 0 ORDER BY p.id",
    )?;
    let rows = statement.query_map([], |row| Ok((row.get::<_, String>(0)?.into(), count(row, 1)?)))?;
    Ok(rows.collect::<Result<_, _>>()?)
}

//! Failure groups and blocked sessions.

use sprag_core::{ids::EndpointName, time::Timestamp};
use sprag_store::query::{EventFilter, EventRow, FailureGroup, FailureGroups, GroupPage, Listing, Page};

use super::{
    link::{Link, sql},
    listings::{self, BATCH, cursor, digest, failure, parse_cursor, read_event},
};
use crate::common::{
    fault::Fault,
    row::{bytes, count, number, text},
};

/// Lists one group's events, with the order and cursors of any other listing of events.
pub(super) async fn group_events(link: &mut Link, filter: EventFilter, page: Page) -> Result<Listing<EventRow>, Fault> {
    let mut after = page.cursor(parse_cursor)?;
    let mut batch = page.rows_to_read()?;
    let mut found = Vec::new();
    loop {
        let Some(rows) = link.group_events(&filter, after.as_ref(), batch).await? else {
            return listings::events(link, filter, page).await;
        };
        for row in &rows {
            let event = read_event(row)?;
            let position = after.insert((event.outcome.at.0, bytes(row, 0)?.to_vec()));
            if filter.takes(&event) {
                found.push((position.clone(), event));
            }
        }
        if found.len() > page.size()? || (rows.len() as i64) < batch {
            return Ok(page.cut(found, cursor)?);
        }
        batch = BATCH.min(4 * batch);
    }
}

/// Returns at least the groups of the page.
pub(super) async fn failure_groups(
    link: &mut Link,
    filter: EventFilter,
    page: &GroupPage,
) -> Result<Vec<FailureGroup>, Fault> {
    let outcomes = filter.failure_outcomes();
    if outcomes.is_empty() {
        return Ok(Vec::new());
    }
    if let Some(groups) = link.counted_groups(&filter, page).await? {
        return Ok(groups);
    }
    let mut groups = FailureGroups::default();
    for row in link.failure_groups(&filter, &outcomes).await? {
        let error = failure(&row, 2)?;
        let version = digest(&row, 7)?;
        let newest = Timestamp(number(&row, 6)?);
        let cause = error.as_ref().map_or(FailureGroup::UNSUPPORTED, |error| (&error.kind, &error.text));
        let group = FailureGroup {
            count: number(&row, 4)?.unsigned_abs(),
            oldest: Timestamp(number(&row, 5)?),
            ..FailureGroup::new(text(&row, 0)?.into(), text(&row, 1)?.into(), cause, version, newest)
        };
        if filter.matches_details(version, Some(cause.1)) && filter.group.as_ref().is_none_or(|key| *key == group.key) {
            groups.add(group);
        }
    }
    Ok(groups.into_sorted())
}

pub(super) async fn blocked_sessions(link: &mut Link) -> Result<Vec<(EndpointName, u64)>, Fault> {
    sql!(link.rows(blocked_sessions))?.iter().map(|row| Ok((text(row, 0)?.into(), count(row, 1)?.into()))).collect()
}

//! Failure groups and blocked sessions.

use sprag_core::{ids::EndpointName, time::Timestamp};
use sprag_store::query::{EventFilter, FailureGroup, FailureGroups};

use super::{
    link::{Link, sql},
    listings::{digest, failure},
};
use crate::common::{
    fault::Fault,
    row::{count, number, text},
};

pub(super) async fn failure_groups(link: &mut Link, filter: EventFilter) -> Result<Vec<FailureGroup>, Fault> {
    let outcomes = filter.failure_outcomes();
    if outcomes.is_empty() {
        return Ok(Vec::new());
    }
    let mut groups = FailureGroups::default();
    for row in link.failure_groups(&filter, &outcomes).await? {
        let (error, version, newest) = (failure(&row, 2)?, digest(&row, 7)?, Timestamp(number(&row, 6)?));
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

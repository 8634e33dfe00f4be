//! Failure groups and blocked sessions.

use rusqlite::{Connection, params_from_iter};
use sprag_core::{ids::EndpointName, outcome::Outcome};
use sprag_store::query::{EventFilter, FailureGroup, FailureGroups};

use crate::{
    codes,
    listings::{Conditions, Read, count, each_event},
};

pub(crate) fn failure_groups(connection: &Connection, filter: &EventFilter) -> Read<Vec<FailureGroup>> {
    let Some(conditions) = Conditions::of_events(connection, filter)? else { return Ok(Vec::new()) };
    let mut groups = FailureGroups::default();
    for outcome in filter.failure_outcomes() {
        let Conditions { sql, values } = conditions.clone().with_outcome(outcome);
        let query = (&*sql, params_from_iter(values));
        each_event(connection, query, filter, usize::MAX, |row| groups.add_event(&row.endpoint, &row.outcome))?;
    }
    Ok(groups.into_sorted())
}

/// Uses `event_outcome`, so the cost depends only on the number of unresolved events.
pub(crate) fn blocked_sessions(connection: &Connection) -> Read<Vec<(EndpointName, u64)>> {
    let mut statement = connection.prepare_cached(
        "SELECT p.name, count(DISTINCT e.session) FROM event e INDEXED BY event_outcome JOIN endpoint p ON p.id = e.endpoint \
         WHERE e.outcome IN (?1, ?2) AND e.session IS NOT NULL GROUP BY p.id",
    )?;
    let rows = statement.query_map([Outcome::Failed, Outcome::Handoff].map(codes::outcome), |row| {
        Ok((row.get::<_, String>(0)?.into(), count(row, 1)?))
    })?;
    Ok(rows.collect::<Result<_, _>>()?)
}

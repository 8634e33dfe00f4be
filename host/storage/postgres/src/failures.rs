//! Failure groups and blocked sessions.

use sprag_core::outcome::Outcome;
use sprag_sql::common::row::Row;
use sprag_store::query::EventFilter;

use crate::{
    connections::Connection,
    fault::Fault,
    listings::{Conditions, names},
};

pub(crate) async fn alike(
    connection: Connection<'_>,
    filter: &EventFilter,
    outcomes: &[Outcome],
) -> Result<Vec<Row>, Fault> {
    // Merges equal texts only. The caller forms the groups, which can depend on any line of an error.
    let mut conditions = Conditions::of(filter.conditions());
    conditions.add("e.outcome = ANY(?::text[])", names(outcomes.iter().copied()));
    let sql = format!(
        "SELECT e.endpoint, e.event_type, e.error_kind, coalesce(e.error_text, ''), count(*), min(e.at), max(e.at), e.digest \
         FROM sprag_event e WHERE (e.error_kind IS NOT NULL OR e.outcome = 'unsupported'){} GROUP BY 1, 2, 3, 4, e.digest",
        conditions.text
    );
    conditions.rows(connection, &sql).await
}

/// Along `sprag_event_outcome`: what costs is how many events are not resolved, not how many there are.
pub(crate) const BLOCKED: &str = "SELECT endpoint, count(DISTINCT session) FROM sprag_event WHERE outcome IN ('failed', 'handoff') AND session IS NOT NULL \
     GROUP BY endpoint";

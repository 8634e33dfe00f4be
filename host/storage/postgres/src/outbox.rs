//! Messages that wait to be sent, and who sends which (P33).

use std::time::Duration;

use sprag_core::ids::EndpointName;
use sprag_sql::common::{row::Row, write::millis};
use sprag_store::{ClaimFilter, Try};

use crate::{
    connections::{Around, Connection, Step},
    driver::{ReadColumn as _, Text, convert, now},
    fault::Fault,
    locks::AdvisoryLock,
};

/// In the order of writing: rows that are due, and in each lane none behind one that is claimed, failing or poison. One that has failed comes behind none.
macro_rules! claim {
    ($tries:literal) => {
        concat!(
            "WITH clock AS (SELECT ",
            now!(),
            " AS now), due AS (SELECT o.id, octet_length(o.header)::bigint + octet_length(o.body) AS size \
             FROM sprag_outbox o CROSS JOIN clock c WHERE o.again_at <= c.now AND o.claimed_until <= c.now \
             AND o.endpoint = ANY($3::text[]) AND ",
            $tries,
            " AND (o.entity = ANY($4::text[])) = $5 \
             AND NOT EXISTS (SELECT 1 FROM sprag_outbox p WHERE o.lane IS NOT NULL AND p.lane = o.lane AND p.id < o.id AND p.endpoint = ANY($3::text[]) \
             AND (p.again_at IS NULL OR p.again_at > c.now OR p.claimed_until > c.now OR p.tries > 0 OR o.tries > 0)) ORDER BY o.id LIMIT $1), \
             sized AS (SELECT id, sum(size) OVER (ORDER BY id) - size AS before FROM due) \
             UPDATE sprag_outbox o SET claimed_until = c.now + $2, claimed_by = (c.now + $2) # $7::bigint \
             FROM sized, clock c WHERE o.id = sized.id AND sized.before < $6::bigint \
             RETURNING o.id",
        )
    };
}
const CLAIM_FIRST: &str = claim!("o.tries = 0");
const CLAIM_AGAIN: &str = claim!("o.tries > 0");
/// Without statistics, the planner would examine the whole backlog and sort it, instead of reading an index in order.
const LOCK_AND_READ_IN_ORDER: &str = "SELECT pg_advisory_xact_lock($1), set_config('enable_sort', 'off', true)";
const LOCK: &str = "SELECT pg_advisory_xact_lock($1)";
/// Runs after the claim has committed: a frozen host must not hold its lock while the server sends the bodies.
const READ: &str = "SELECT id, endpoint, entity, session, header, body, tries, created_at \
     FROM sprag_outbox WHERE id = ANY($1::bigint[])";
pub(crate) const SENT: &str = "DELETE FROM sprag_outbox WHERE id = ANY($1::bigint[])";
pub(crate) const RELEASE: &str = "UPDATE sprag_outbox SET claimed_until = 0 WHERE id = ANY($1::bigint[])";
/// Without a pause there is no time for another try either.
pub(crate) const FAILED: &str = concat!(
    "UPDATE sprag_outbox SET tries = $1, error = $2, again_at = ",
    now!(),
    " + $3, claimed_until = 0 WHERE id = ANY($4::bigint[])"
);
pub(crate) const LET_GO: &str =
    "UPDATE sprag_outbox SET again_at = 0, claimed_until = 0 WHERE id = $1 AND again_at IS NULL";
pub(crate) const DROP: &str = "DELETE FROM sprag_outbox WHERE id = $1 AND again_at IS NULL";

pub(crate) async fn claim(
    connection: Connection<'_>,
    endpoints: &[EndpointName],
    which: Try,
    max: u32,
    lease: Duration,
    filter: &ClaimFilter,
) -> Result<Vec<Row>, Fault> {
    let (lock_sql, claim_sql) = match which {
        Try::First => (LOCK_AND_READ_IN_ORDER, CLAIM_FIRST),
        Try::Again => (LOCK, CLAIM_AGAIN),
    };
    let lock = Step { sql: lock_sql, values: vec![Box::new(AdvisoryLock::OutboxClaim.key())] };
    let endpoints: Vec<_> = endpoints.iter().map(Text).collect();
    let max = i64::from(max);
    let (entities, are_included) = filter.destinations.names();
    let entities: Vec<_> = entities.iter().map(Text).collect();
    let claim = Step {
        sql: claim_sql,
        values: vec![
            Box::new(max),
            Box::new(millis(lease)),
            Box::new(endpoints),
            Box::new(entities),
            Box::new(are_included),
            Box::new(i64::from(filter.bytes)),
            Box::new(connection.host_number()),
        ],
    };
    let claimed = connection.together(Around::Both, &[lock, claim]).await?.remove(1);
    let ids = claimed.iter().map(|row| row.read(0)).collect::<Result<Vec<i64>, _>>()?;
    if ids.is_empty() { Ok(Vec::new()) } else { convert(connection.rows(READ, &[&ids]).await?) }
}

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
    outbox_floor::{Counters, Observation},
};

/// Claims due rows in the order of writing. A row waits for an earlier one of its lane that is claimed, failing, poison
/// or below the floor `$8`. A row that has failed waits for all earlier ones.
///
/// The arrays and the order by lane force the index of lanes. A plan for an empty table would use the primary key, and
/// read all earlier rows for each one.
macro_rules! claim {
    ($tries:literal) => {
        concat!(
            "WITH clock AS (SELECT ",
            now!(),
            " AS now), due AS (SELECT o.id, o.lane, octet_length(o.header)::bigint + octet_length(o.body) AS size \
             FROM sprag_outbox o CROSS JOIN clock c WHERE o.again_at <= c.now AND o.claimed_until <= c.now \
             AND o.endpoint = ANY($3::text[]) AND ",
            $tries,
            " AND (o.entity = ANY($4::text[]) OR left(o.entity, strpos(o.entity, ':')) = ANY($4::text[])) = $5 \
             AND (o.lane IS NULL OR NOT EXISTS (SELECT FROM sprag_outbox p WHERE p.lane = ANY (ARRAY[o.lane]) \
             AND p.id >= (SELECT $8::bigint) AND p.id < o.id AND p.endpoint = ANY($3::text[]) AND (p.again_at IS NULL \
             OR p.again_at > c.now OR p.claimed_until > c.now OR p.tries > 0 OR o.tries > 0) \
             AND p.lane IS NOT NULL ORDER BY p.lane, p.id OFFSET 0)) ORDER BY o.id LIMIT $1), \
             hidden AS (SELECT lane FROM sprag_outbox WHERE lane = ANY (ARRAY(SELECT lane FROM due)) \
             AND lane IS NOT NULL AND id < (SELECT $8) ORDER BY lane, id), \
             sized AS (SELECT id, sum(size) OVER (ORDER BY id) - size AS before FROM due \
             WHERE (lane = ANY (ARRAY(SELECT lane FROM hidden))) IS NOT TRUE) \
             UPDATE sprag_outbox o SET claimed_until = c.now + $2, claimed_by = (c.now + $2) # $7::bigint \
             FROM sized, clock c WHERE o.id = sized.id AND sized.before < $6::bigint \
             RETURNING o.id",
        )
    };
}
const CLAIM_FIRST: &str = claim!("o.tries = 0 AND o.id >= (SELECT $8::bigint)");
/// For [`ClaimFilter::is_ordered`].
const CLAIM_ORDERED: &str = claim!(
    "o.tries = 0 AND o.id >= (SELECT $8::bigint) AND o.entity NOT IN (SELECT q.entity FROM sprag_outbox q \
     WHERE q.id >= (SELECT $8::bigint) AND q.endpoint = ANY($3::text[]) AND q.again_at IS NOT NULL \
     AND (q.tries > 0 OR greatest(q.again_at, q.claimed_until) > (SELECT now FROM clock)))"
);
/// The subquery saves a scan of the primary key while no row has failed.
const CLAIM_AGAIN: &str =
    claim!("o.tries > 0 AND (SELECT tries FROM sprag_outbox WHERE tries > 0 ORDER BY tries LIMIT (SELECT 1)) > 0");
/// Returns an [`Observation`]. It reads the sequence before the next transaction id, which `age` reveals.
///
/// Without statistics, the claim would examine the whole backlog and sort it, instead of reading an index in order.
const OBSERVE_AND_LOCK: &str = "SELECT last_id, pg_snapshot_xmax(s)::text::bigint + age(pg_snapshot_xmax(s)::xid), \
     pg_snapshot_xmin(s)::text::bigint, \
     (SELECT id FROM sprag_outbox WHERE id >= (SELECT $2::bigint) ORDER BY id LIMIT (SELECT 1)), \
     pg_advisory_xact_lock($1), set_config('enable_sort', 'off', true) \
     FROM pg_current_snapshot() AS s, coalesce((SELECT pg_sequence_last_value(name) \
     FROM pg_get_serial_sequence('sprag_outbox', 'id') AS name \
     WHERE has_sequence_privilege(name, 'SELECT, USAGE')), 0) AS last_id";
const LOCK: &str = "SELECT pg_advisory_xact_lock($1)";
/// Runs after the claim has committed: a frozen host must not hold its lock while the server sends the bodies.
const READ: &str = "SELECT id, endpoint, entity, session, header, body, tries, created_at \
     FROM sprag_outbox WHERE id = ANY($1::bigint[])";
pub(crate) const SENT: &str = "DELETE FROM sprag_outbox WHERE id = ANY($1::bigint[])";
/// `claimed_by` remains the host's number XOR `claimed_until`.
pub(crate) const EXTEND: &str = concat!(
    "WITH clock AS (SELECT ",
    now!(),
    " AS now) UPDATE sprag_outbox SET claimed_until = c.now + $1::bigint, \
     claimed_by = claimed_by # claimed_until # (c.now + $1::bigint) \
     FROM clock c WHERE id = ANY($2::bigint[]) AND claimed_until > c.now"
);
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
    let floor = connection.outbox_floor.lock().for_next_claim();
    let key = Box::new(AdvisoryLock::OutboxClaim.key());
    let first_sql = if filter.is_ordered { CLAIM_ORDERED } else { CLAIM_FIRST };
    let (lock, claim_sql) = match which {
        Try::First => (Step { sql: OBSERVE_AND_LOCK, values: vec![key, Box::new(floor.id)] }, first_sql),
        Try::Again => (Step { sql: LOCK, values: vec![key] }, CLAIM_AGAIN),
    };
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
            Box::new(floor.id),
        ],
    };
    let results = connection.together(Around::Both, &[lock, claim]).await?;
    if which == Try::First {
        let row = &results[0][0];
        let observation = Observation {
            counters: Counters { last_id: row.read(0)?, next_transaction: row.read(1)? },
            oldest_open_transaction: row.read(2)?,
            first_id: row.read(3)?,
        };
        *connection.outbox_floor.lock() = floor.advance(&observation);
    }
    let ids = results[1].iter().map(|row| row.read(0)).collect::<Result<Vec<i64>, _>>()?;
    if ids.is_empty() { Ok(Vec::new()) } else { convert(connection.rows(READ, &[&ids]).await?) }
}

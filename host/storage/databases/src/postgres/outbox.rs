//! Messages that wait to be sent, and who sends which (P33).

use std::time::Duration;

use sprag_core::{ids::EndpointName, outcome::clip};
use sprag_store::{OutboxRow, Try, codec};
use tokio_postgres::Row;

use super::{
    check::count,
    connections::Connection,
    fault::Fault,
    leases::millis,
    text::{Text, optional_text, text},
    write::now,
};

/// "sprag" in the database's space of advisory locks: one claim at a time, for who comes second to see what the first has taken. A claim takes
/// milliseconds, and hosts claim as often as they relay.
const CLAIM_LOCK: i64 = 0x73_70_72_61_67_00_00_02;

/// In the order of writing: rows that are due, and in each lane none behind one that is claimed, failing or poison. One that has failed comes behind none.
const CLAIM: &str = concat!(
    "WITH clock AS (SELECT ",
    now!(),
    " AS now), due AS (SELECT o.id FROM sprag_outbox o CROSS JOIN clock c WHERE o.again_at <= c.now AND o.claimed_until <= c.now \
     AND o.endpoint = ANY($3::text[]) AND (o.tries > 0) = $4 \
     AND NOT EXISTS (SELECT 1 FROM sprag_outbox p WHERE o.lane IS NOT NULL AND p.lane = o.lane AND p.id < o.id AND p.endpoint = ANY($3::text[]) \
     AND (p.again_at IS NULL OR p.again_at > c.now OR p.claimed_until > c.now OR p.tries > 0 OR o.tries > 0)) ORDER BY o.id LIMIT $1) \
     UPDATE sprag_outbox o SET claimed_until = c.now + $2 FROM due, clock c WHERE o.id = due.id \
     RETURNING o.id, o.endpoint, o.entity, o.session, o.header, o.body, o.tries",
);
const SENT: &str = "DELETE FROM sprag_outbox WHERE id = ANY($1::bigint[])";
const RELEASE: &str = "UPDATE sprag_outbox SET claimed_until = 0 WHERE id = ANY($1::bigint[])";
/// Without a pause there is no time for another try either.
const FAILED: &str = concat!(
    "UPDATE sprag_outbox SET tries = $2, error = $3, again_at = ",
    now!(),
    " + $4, claimed_until = 0 WHERE id = ANY($1::bigint[])"
);
const LET_GO: &str = "UPDATE sprag_outbox SET again_at = 0, claimed_until = 0 WHERE id = $1 AND again_at IS NULL";
const DROP: &str = "DELETE FROM sprag_outbox WHERE id = $1 AND again_at IS NULL";

pub(crate) async fn claim(
    connection: Connection<'_>,
    endpoints: &[EndpointName],
    which: Try,
    max: u32,
    lease: Duration,
) -> Result<Vec<OutboxRow>, Fault> {
    connection.begin().await?;
    let result = claim_alone(connection, endpoints, which, max, lease).await;
    let rows = connection.end(result).await?;
    let mut claimed = Vec::with_capacity(rows.len());
    for row in rows {
        match read(&row) {
            Ok(row) => claimed.push(row),
            // It cannot be sent, and must not hold up the claims of others: an operator sees it.
            Err(Fault::Unreadable(problem)) => failed(connection, &[row.try_get(0)?], &problem, 1, None).await?,
            Err(other) => return Err(other),
        }
    }
    claimed.sort_unstable_by_key(|row| row.id);
    Ok(claimed)
}

async fn claim_alone(
    connection: Connection<'_>,
    endpoints: &[EndpointName],
    which: Try,
    max: u32,
    lease: Duration,
) -> Result<Vec<Row>, Fault> {
    connection.execute("SELECT pg_advisory_xact_lock($1)", &[&CLAIM_LOCK]).await?;
    let endpoints: Vec<Text<&str>> = endpoints.iter().map(|name| Text(name.as_str())).collect();
    connection.rows(CLAIM, &[&i64::from(max), &millis(lease), &endpoints, &(which == Try::Again)]).await
}

fn read(row: &Row) -> Result<OutboxRow, Fault> {
    let session = optional_text(row, 3)?;
    Ok(OutboxRow {
        id: row.try_get(0)?,
        endpoint: text(row, 1)?.into(),
        entity: text(row, 2)?.into(),
        message: codec::decode(row.try_get(4)?, row.try_get(5)?, session.as_deref())?,
        tries: count(row, 6)?,
    })
}

pub(crate) async fn sent(connection: Connection<'_>, ids: &[i64]) -> Result<(), Fault> {
    connection.execute(SENT, &[&ids]).await.map(drop)
}

pub(crate) async fn release(connection: Connection<'_>, ids: &[i64]) -> Result<(), Fault> {
    connection.execute(RELEASE, &[&ids]).await.map(drop)
}

pub(crate) async fn failed(
    connection: Connection<'_>,
    ids: &[i64],
    error: &str,
    tries: u32,
    again: Option<Duration>,
) -> Result<(), Fault> {
    let (error, again) = (Text(clip(error)), again.map(millis));
    connection.execute(FAILED, &[&ids, &i64::from(tries), &error, &again]).await.map(drop)
}

/// Lets a poison row go on, or drops it. False: there is no such row.
pub(crate) async fn resolve(connection: Connection<'_>, id: i64, drop: bool) -> Result<bool, Fault> {
    let sql = if drop { DROP } else { LET_GO };
    Ok(connection.execute(sql, &[&id]).await? > 0)
}

//! Messages that wait to be sent, and who sends which (P33).

use std::time::Duration;

use sprag_core::{ids::EndpointName, outcome::clip};
use sprag_store::{OutboxRow, Try, codec};
use tiberius::Row;

use super::{
    connections::Connection,
    fault::Fault,
    leases::millis,
    schema::CLAIM_SLOT,
    script::{Script, Value, bytes, count, now, number, optional_text, owned, rows_together, text},
    write::digest_key,
};

/// One claim at a time, for who comes second to see what the first has taken; the gate also holds the time of the claim. In the order of writing: rows
/// that are due, and in each lane none behind one that is claimed, failing or poison. One that has failed comes behind none. The second list of endpoints
/// keeps rows that another relay sends from holding up this one's. Only ids are given back: an answer that a host does not take must not fill the line
/// before the transaction has ended.
fn claim_sql(endpoints: &str, which: Try) -> String {
    let tries = match which {
        Try::First => "o.tries = 0",
        Try::Again => "o.tries > 0",
    };
    let (slot, now) = (CLAIM_SLOT, now!());
    format!(
        "UPDATE #gate SET passed = {now} WHERE slot = {slot}; \
         UPDATE #outbox SET claimed_until = (SELECT passed FROM #gate WHERE slot = {slot}) + ? OUTPUT inserted.id WHERE id IN \
         (SELECT TOP (?) o.id FROM #outbox AS o INNER JOIN #gate AS g ON g.slot = {slot} \
         WHERE o.again_at <= g.passed AND o.claimed_until <= g.passed AND o.endpoint_key IN {endpoints} AND {tries} \
         AND NOT EXISTS (SELECT 1 FROM #outbox AS p WHERE p.lane = o.lane AND p.id < o.id AND p.endpoint_key IN {endpoints} \
         AND (p.again_at IS NULL OR p.again_at > g.passed OR p.claimed_until > g.passed OR p.tries > 0 OR o.tries > 0)) ORDER BY o.id);"
    )
}

const CLAIMED: &str = "SELECT id, endpoint, entity, session_id, header, body, tries FROM #outbox WHERE id IN ";

/// Without a pause there is no time for another try either.
const FAILED: &str =
    concat!("UPDATE #outbox SET tries = ?, error = ?, again_at = ", now!(), " + ?, claimed_until = 0 WHERE id IN ");
const LET_GO: &str = "UPDATE #outbox SET again_at = 0, claimed_until = 0 WHERE id = ? AND again_at IS NULL";
const DROP: &str = "DELETE FROM #outbox WHERE id = ? AND again_at IS NULL";

pub(crate) async fn claim(
    connection: &mut Connection,
    endpoints: &[EndpointName],
    which: Try,
    max: u32,
    lease: Duration,
) -> Result<Vec<OutboxRow>, Fault> {
    if endpoints.is_empty() || max == 0 {
        return Ok(Vec::new());
    }
    if endpoints.len() > rows_together(2) {
        return Err(Fault::Invalid("a relay claims for so many endpoints that no statement can name them".to_owned()));
    }
    let ids = claim_alone(connection, endpoints, which, max, lease).await?;
    let mut claimed = Vec::with_capacity(ids.len());
    for row in rows_of(connection, &ids).await? {
        match read(&row) {
            Ok(row) => claimed.push(row),
            // It cannot be sent, and must not hold up the claims of others: an operator sees it.
            Err(Fault::Unreadable(problem)) => failed(connection, &[number(&row, 0)?], &problem, 1, None).await?,
            Err(other) => return Err(other),
        }
    }
    claimed.sort_unstable_by_key(|row| row.id);
    Ok(claimed)
}

async fn claim_alone(
    connection: &mut Connection,
    endpoints: &[EndpointName],
    which: Try,
    max: u32,
    lease: Duration,
) -> Result<Vec<i64>, Fault> {
    let names = connection.names();
    let mut script = Script::new(&names);
    let endpoints = script.hashes(endpoints.iter().map(|name| digest_key(name.as_str()).into()));
    script.add(&claim_sql(&endpoints, which), vec![millis(lease).into(), i64::from(max).into()]);
    connection.rows(script.in_one_transaction()).await?.iter().map(|row| number(row, 0)).collect()
}

async fn rows_of(connection: &mut Connection, ids: &[i64]) -> Result<Vec<Row>, Fault> {
    let names = connection.names();
    let mut rows = Vec::with_capacity(ids.len());
    for part in ids.chunks(rows_together(1)) {
        let mut script = Script::new(&names);
        let list = script.list(part.iter().map(|id| (*id).into()));
        script.add(&format!("{CLAIMED}{list}"), vec![]);
        rows.extend(connection.rows(script).await?);
    }
    Ok(rows)
}

fn read(row: &Row) -> Result<OutboxRow, Fault> {
    let session = optional_text(row, 3)?;
    Ok(OutboxRow {
        id: number(row, 0)?,
        endpoint: text(row, 1)?.into(),
        entity: text(row, 2)?.into(),
        message: codec::decode(bytes(row, 4)?, bytes(row, 5)?, session.as_deref())?,
        tries: count(row, 6)?,
    })
}

pub(crate) async fn sent(connection: &mut Connection, ids: &[i64]) -> Result<(), Fault> {
    of_rows(connection, "DELETE FROM #outbox WHERE id IN ", &[], ids).await
}

pub(crate) async fn release(connection: &mut Connection, ids: &[i64]) -> Result<(), Fault> {
    of_rows(connection, "UPDATE #outbox SET claimed_until = 0 WHERE id IN ", &[], ids).await
}

async fn of_rows(connection: &mut Connection, sql: &str, values: &[Value<'_>], ids: &[i64]) -> Result<(), Fault> {
    let names = connection.names();
    for part in ids.chunks(rows_together(1)) {
        let mut script = Script::new(&names);
        let list = script.list(part.iter().map(|id| (*id).into()));
        script.add(&format!("{sql}{list}"), values.to_vec());
        connection.execute(script).await?;
    }
    Ok(())
}

pub(crate) async fn failed(
    connection: &mut Connection,
    ids: &[i64],
    error: &str,
    tries: u32,
    again: Option<Duration>,
) -> Result<(), Fault> {
    let values = [i64::from(tries).into(), owned(&clip(error)), again.map(millis).into()];
    of_rows(connection, FAILED, &values, ids).await
}

/// Lets a poison row go on, or drops it. False: there is no such row.
pub(crate) async fn resolve(connection: &mut Connection, id: i64, drop: bool) -> Result<bool, Fault> {
    let names = connection.names();
    let sql = if drop { DROP } else { LET_GO };
    Ok(connection.execute(Script::of(&names, sql, vec![id.into()])).await? > 0)
}

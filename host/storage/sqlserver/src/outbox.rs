//! Messages that wait to be sent, and who sends which (P33).

use std::time::Duration;

use sprag_core::ids::EndpointName;
use sprag_sql::common::{
    row::Row,
    write::{digest_key, millis},
};
use sprag_store::{ClaimFilter, Error, Try};

use super::{
    connections::Connection,
    driver,
    fault::Fault,
    schema::CLAIM_SLOT,
    script::{Script, now, number, rows_together},
};

/// One claim at a time, for who comes second to see what the first has taken; the gate also holds the time of the claim. In the order of writing: rows
/// that are due, and in each lane none behind one that is claimed, failing or poison. One that has failed comes behind none. The second list of endpoints
/// keeps rows that another relay sends from holding up this one's. Only ids are given back: an answer that a host does not take must not fill the line
/// before the transaction has ended.
fn claim_sql(endpoints: &str, entities: &str, which: Try, is_ordered: bool) -> String {
    let tries = match which {
        Try::First if is_ordered => {
            "o.tries = 0 AND NOT EXISTS (SELECT 1 FROM #outbox AS q WHERE q.endpoint_key = o.endpoint_key \
             AND q.entity = o.entity AND q.again_at IS NOT NULL \
             AND (q.tries > 0 OR q.again_at > g.passed OR q.claimed_until > g.passed))"
        }
        Try::First => "o.tries = 0",
        Try::Again => "o.tries > 0",
    };
    let (slot, now) = (CLAIM_SLOT, now!());
    format!(
        "UPDATE #gate SET passed = {now} WHERE slot = {slot}; \
         UPDATE #outbox SET claimed_until = (SELECT passed FROM #gate WHERE slot = {slot}) + ? OUTPUT inserted.id WHERE id IN \
         (SELECT TOP (?) o.id FROM #outbox AS o INNER JOIN #gate AS g ON g.slot = {slot} \
         WHERE o.again_at <= g.passed AND o.claimed_until <= g.passed AND o.endpoint_key IN {endpoints} AND {tries}{entities} \
         AND NOT EXISTS (SELECT 1 FROM #outbox AS p WHERE p.lane = o.lane AND p.id < o.id AND p.endpoint_key IN {endpoints} \
         AND (p.again_at IS NULL OR p.again_at > g.passed OR p.claimed_until > g.passed OR p.tries > 0 OR o.tries > 0)) ORDER BY o.id);"
    )
}

pub(crate) const SENT: &str = "DELETE FROM #outbox WHERE id IN (...)";
pub(crate) const EXTEND: &str =
    concat!("UPDATE #outbox SET claimed_until = ", now!(), " + ? WHERE claimed_until > ", now!(), " AND id IN (...);");
pub(crate) const RELEASE: &str = "UPDATE #outbox SET claimed_until = 0 WHERE id IN (...)";
const SIZES: &str = "SELECT id, CAST(DATALENGTH(header) AS bigint) + DATALENGTH(body) FROM #outbox WHERE id IN (...);";
const CLAIMED: &str =
    "SELECT id, endpoint, entity, session_id, header, body, tries, created_at FROM #outbox WHERE id IN (...);";

/// Without a pause there is no time for another try either.
pub(crate) const FAILED: &str = concat!(
    "UPDATE #outbox SET tries = ?, error = ?, again_at = ",
    now!(),
    " + ?, claimed_until = 0 WHERE id IN (...);"
);
pub(crate) const LET_GO: &str = "UPDATE #outbox SET again_at = 0, claimed_until = 0 WHERE id = ? AND again_at IS NULL";
pub(crate) const DROP: &str = "DELETE FROM #outbox WHERE id = ? AND again_at IS NULL";

pub(crate) async fn claim(
    connection: &mut Connection,
    endpoints: &[EndpointName],
    which: Try,
    max: u32,
    lease: Duration,
    filter: &ClaimFilter,
) -> Result<Vec<Row>, Fault> {
    let (entities, are_included) = filter.destinations.names();
    if endpoints.is_empty() || max == 0 || (are_included && entities.is_empty()) {
        return Ok(Vec::new());
    }
    if endpoints.len() > rows_together(2) {
        return Err(Error::Invalid("a SQL Server store relays for at most 1000 endpoints".to_owned()).into());
    }
    let mut script = Script::default();
    let endpoints = script.hashes(endpoints.iter().map(|name| digest_key(name.as_str()).into()));
    let entities = if entities.is_empty() {
        String::new()
    } else {
        let negation = if are_included { "" } else { "NOT " };
        let names = script.list(entities.iter().map(|name| name.as_str().into()));
        format!(" AND {negation}(o.entity IN {names} OR LEFT(o.entity, CHARINDEX(':', o.entity)) IN {names})")
    };
    let sql = claim_sql(&endpoints, &entities, which, filter.is_ordered);
    script.add(&sql, vec![millis(lease).into(), i64::from(max).into()]);
    let ids = connection.rows(script.in_one_transaction()).await?;
    let ids = ids.iter().map(|row| number(row, 0)).collect::<Result<Vec<_>, _>>()?;
    let ids = if ids.len() > 1 { release_excess(connection, ids, filter.bytes).await? } else { ids };
    driver::rows(connection, CLAIMED, vec![ids.into()]).await
}

/// Returns the rows up to the one that reaches `limit` bytes. The store's subset of T-SQL has no running sum.
async fn release_excess(connection: &mut Connection, ids: Vec<i64>, limit: u32) -> Result<Vec<i64>, Fault> {
    let rows = driver::rows(connection, SIZES, vec![ids.into()]).await?;
    let mut sizes = rows.iter().map(|row| Ok((number(row, 0)?, number(row, 1)?))).collect::<Result<Vec<_>, Fault>>()?;
    sizes.sort_unstable();
    let (mut kept, mut excess, mut total) = (Vec::new(), Vec::new(), 0);
    for (id, size) in sizes {
        let list = if total < i64::from(limit) { &mut kept } else { &mut excess };
        list.push(id);
        total += size;
    }
    if !excess.is_empty() {
        driver::execute(connection, RELEASE, vec![excess.into()]).await?;
    }
    Ok(kept)
}

//! Sending, fetching, confirming, renewing and releasing. Concurrent calls of one kind share a round trip.

use std::{collections::HashMap, sync::Arc, time::SystemTime};

use sprag_macros::async_trait;
use sprag_sql::{
    common::{
        fault::{Fault, TRIES},
        write::QueueChange as _,
    },
    sql_store::calls::{Call, Results},
};
use sprag_transport::Receipt;
use tokio::time::Instant;
use tokio_postgres::Row;

use super::{
    change::{self, Change, LOCK_EXISTING, MessageKey},
    lane::{Lane, select_lane},
    prefetch::delivery_columns,
    routing::{Routed, receipts},
    send_claim,
};
use crate::{
    connections::{Around, Connection, Step, borrowed, column},
    driver::{ReadColumn as _, now},
    pool::{Connections, Lease},
};

/// Changes to leases do not wait for the disk. If the server loses one, a token no longer matches or a lease expires.
pub(super) fn without_flush() -> Step<'static> {
    Step { sql: "SELECT set_config('synchronous_commit', 'off', true)", values: Vec::new() }
}

/// Takes no locks, because the server may have to wait for the host to read the bodies. A lane's messages end with
/// the one that reaches 512 KiB, or before the one that would exceed `max_bytes`.
const FETCH: &str = concat!(
    "SELECT ",
    delivery_columns!(),
    ", q.n FROM unnest((SELECT $1::bytea[]), (SELECT $2::bigint[]), (SELECT $3::bigint[]), (SELECT $4::bigint[])) \
     WITH ORDINALITY AS q(lane, head, most, max_bytes, n), \
     LATERAL (SELECT *, sum(size::int) OVER (ORDER BY seq ROWS UNBOUNDED PRECEDING) - size AS before \
     FROM sprag_message WHERE lane = q.lane AND part = 0 AND seq >= q.head ORDER BY seq LIMIT q.most) m \
     WHERE before < 524288 AND before + size <= q.max_bytes"
);

const FETCH_PARKED: &str = concat!(
    "SELECT ",
    delivery_columns!(),
    ", q.n FROM unnest((SELECT $1::bytea[]), (SELECT $2::bigint[]), (SELECT $3::bigint[])) \
     WITH ORDINALITY AS q(lane, most, max_bytes, n), \
     LATERAL (SELECT *, sum(size::int) OVER (ORDER BY parked_as, seq ROWS UNBOUNDED PRECEDING) AS through \
     FROM sprag_message WHERE lane = q.lane AND part = 2 ORDER BY parked_as, seq LIMIT q.most) m \
     WHERE through <= q.max_bytes"
);

/// The most bytes that [`FETCH`] reads from each lane. With a constant limit, the planner may read and sort the whole
/// lane instead of following the index.
const FETCH_SIZE: &str = "SELECT (SELECT coalesce(sum(size::int), 0) FROM (SELECT size, \
     sum(size::int) OVER (ORDER BY seq ROWS UNBOUNDED PRECEDING) - size AS before FROM sprag_message \
     WHERE lane = q.lane AND part = 0 AND seq >= q.head ORDER BY seq LIMIT (SELECT 1024)) m WHERE before < 524288) \
     FROM unnest((SELECT $1::bytea[]), (SELECT $2::bigint[])) WITH ORDINALITY AS q(lane, head, n) ORDER BY n";

pub(super) const PARKED_SIZE: &str =
    "SELECT coalesce((SELECT size FROM sprag_message WHERE lane = $1 AND part = 2 ORDER BY parked_as, seq LIMIT 1), 0)";

pub(super) struct Fetch {
    pub(super) lane: Lane,
    pub(super) head: i64,
    pub(super) limit: usize,
    pub(super) max_bytes: i64,
}

#[async_trait]
impl Call for Fetch {
    type Pool = Connections;
    type Output = Vec<Row>;

    fn weight(&self) -> usize {
        4
    }

    async fn run(lease: &mut Lease, calls: &[Self]) -> Results<Vec<Row>> {
        let calls = Vec::from_iter(calls);
        let limit = |it: &Self| i64::try_from(it.limit).unwrap_or(i64::MAX);
        let values = [
            column(&calls, |it| &it.lane.0),
            column(&calls, |it| it.head),
            column(&calls, limit),
            column(&calls, |it| it.max_bytes),
        ];
        split_by_call(lease.connection().rows(FETCH, &borrowed(&values)).await?, calls.len())
    }
}

/// Reads a lane's oldest parked messages. After a group's repair, many sessions do that at once.
pub(super) struct FetchParked {
    pub(super) lane: Lane,
    pub(super) limit: usize,
    pub(super) max_bytes: i64,
}

#[async_trait]
impl Call for FetchParked {
    type Pool = Connections;
    type Output = Vec<Row>;

    fn weight(&self) -> usize {
        4
    }

    async fn run(lease: &mut Lease, calls: &[Self]) -> Results<Vec<Row>> {
        let calls = Vec::from_iter(calls);
        let limit = |it: &Self| i64::try_from(it.limit).unwrap_or(i64::MAX);
        let values = [column(&calls, |it| &it.lane.0), column(&calls, limit), column(&calls, |it| it.max_bytes)];
        split_by_call(lease.connection().rows(FETCH_PARKED, &borrowed(&values)).await?, calls.len())
    }
}

fn split_by_call(rows: Vec<Row>, calls: usize) -> Results<Vec<Row>> {
    let mut found: HashMap<i64, Vec<Row>> = HashMap::new();
    for row in rows {
        found.entry(row.read(9)?).or_default().push(row);
    }
    Ok((1..).take(calls).map(|n| Ok(found.remove(&n).unwrap_or_default())).collect())
}

/// Precedes every [`Fetch`] from a source that accepts large messages, as RabbitMQ sources do by default.
pub(super) struct FetchSize {
    pub(super) lane: Lane,
    pub(super) head: i64,
}

#[async_trait]
impl Call for FetchSize {
    type Pool = Connections;
    type Output = u64;

    fn weight(&self) -> usize {
        4
    }

    async fn run(lease: &mut Lease, calls: &[Self]) -> Results<u64> {
        let calls = Vec::from_iter(calls);
        let values = [column(&calls, |it| &it.lane.0), column(&calls, |it| it.head)];
        let rows = lease.connection().rows(FETCH_SIZE, &borrowed(&values)).await?;
        rows.iter().map(|row| Ok(Ok(row.read::<i64>(0)?.unsigned_abs()))).collect()
    }
}

const IS_HELD: &str = concat!(
    "SELECT (",
    select_lane!("token"),
    ") IS NOT DISTINCT FROM q.token \
     AND (SELECT true FROM sprag_message WHERE entity = q.entity AND part = q.part AND seq = q.seq LIMIT 1) IS NOT NULL \
     FROM unnest((SELECT $1::bytea[]), (SELECT $2::bigint[]), (SELECT $3::int[]), (SELECT $4::smallint[]), \
     (SELECT $5::bigint[])) WITH ORDINALITY AS q(lane, token, entity, part, seq, n) ORDER BY n"
);

/// Whether the lane has this token and this message. In a backlog, all running sessions ask at about the same time.
pub(super) struct IsHeld {
    pub(super) lane: Lane,
    pub(super) token: i64,
    pub(super) message: MessageKey,
}

#[async_trait]
impl Call for IsHeld {
    type Pool = Connections;
    type Output = bool;

    async fn run(lease: &mut Lease, calls: &[Self]) -> Results<bool> {
        let calls = Vec::from_iter(calls);
        let values = [
            column(&calls, |it| &it.lane.0),
            column(&calls, |it| it.token),
            column(&calls, |it| it.message.entity),
            column(&calls, |it| it.message.part),
            column(&calls, |it| it.message.seq),
        ];
        let rows = lease.connection().rows(IS_HELD, &borrowed(&values)).await?;
        rows.iter().map(|row| Ok(Ok(row.read(0)?))).collect()
    }
}

/// The parameters of a statement that updates a held lane.
#[derive(Clone)]
pub(super) struct Update {
    pub(super) lane: Lane,
    pub(super) token: i64,
    pub(super) millis: i64,
}

/// The lanes that still have their token. Rows are then found by position, whatever the table's statistics say.
macro_rules! held {
    ($more:literal) => {
        concat!(
            "WITH held AS MATERIALIZED (SELECT l.ctid AS place, q.*, \
             (SELECT seq FROM sprag_message WHERE lane = q.lane AND part = 0 AND seq >= l.head ORDER BY seq LIMIT 1) AS next",
            $more,
            " FROM unnest((SELECT $1::bytea[]), (SELECT $2::bigint[]), (SELECT $3::bigint[])) \
             AS q(lane, token, millis), LATERAL (",
            select_lane!("ctid, token, head, state"),
            ") l WHERE l.token = q.token)"
        )
    };
}

const RENEW: &str = concat!(
    held!(""),
    " UPDATE sprag_lane l SET head = coalesce(h.next, l.head), ready_at = h.millis + ",
    now!(once),
    " FROM held h WHERE l.ctid = h.place RETURNING h.lane, h.token, true"
);

/// A negative delay puts the lane first in line.
const RELEASE: &str = concat!(
    held!(
        ", q.millis > 0 OR l.state IS NOT NULL OR (SELECT seq FROM sprag_message WHERE lane = q.lane AND part = 2 \
         ORDER BY parked_as, seq LIMIT 1) IS NOT NULL AS stays"
    ),
    ", removed AS (DELETE FROM sprag_lane WHERE ctid = ANY (ARRAY(SELECT place FROM held WHERE next IS NULL AND NOT stays))), \
     freed AS (UPDATE sprag_lane l SET token = NULL, head = coalesce(h.next, l.head), \
     ready_at = CASE WHEN h.next IS NULL AND h.millis <= 0 THEN NULL WHEN h.millis < 0 THEN 0 ELSE h.millis + ",
    now!(once),
    " END FROM held h WHERE l.ctid = h.place AND (h.next IS NOT NULL OR h.stays)) \
     SELECT lane, token, next IS NOT NULL FROM held"
);

async fn update(lease: &mut Lease, sql: &'static str, calls: Vec<&Update>) -> Results<bool> {
    let mut lanes: Vec<_> = calls.iter().map(|it| &it.lane.0).collect();
    lanes.sort_unstable();
    let values = vec![column(&calls, |it| &it.lane.0), column(&calls, |it| it.token), column(&calls, |it| it.millis)];
    // The lock is a statement of its own, so that the next one sees what senders committed while it waited.
    let steps = [without_flush(), Step { sql: LOCK_EXISTING, values: vec![Box::new(lanes)] }, Step { sql, values }];
    let rows = lease.connection().together(Around::Both, &steps).await?.remove(2);
    let held = rows.iter().map(|row| Ok(((row.read(0)?, row.read(1)?), row.read(2)?)));
    let held = held.collect::<Result<HashMap<(&[u8], i64), bool>, Fault>>()?;
    Ok(calls
        .iter()
        .map(|it| held.get(&(&it.lane.0[..], it.token)).copied().ok_or(sprag_store::Error::Fenced))
        .collect())
}

pub(super) struct Renew(pub(super) Update);

#[async_trait]
impl Call for Renew {
    type Pool = Connections;
    type Output = bool;
    const CAN_FAIL_ALONE: bool = true;

    async fn run(lease: &mut Lease, calls: &[Self]) -> Results<bool> {
        update(lease, RENEW, calls.iter().map(|it| &it.0).collect()).await
    }
}

/// Returns whether the lane has active messages.
pub(super) struct Release(pub(super) Update);

#[async_trait]
impl Call for Release {
    type Pool = Connections;
    type Output = bool;
    const CAN_FAIL_ALONE: bool = true;

    async fn run(lease: &mut Lease, calls: &[Self]) -> Results<bool> {
        update(lease, RELEASE, calls.iter().map(|it| &it.0).collect()).await
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Durability {
    Flushed,
    /// The sender would notice a crash of the server that started at this time. After a failover, a connection can
    /// still reach another one. See [`super::volatile`].
    Volatile(SystemTime),
}

/// Follows the locks of the lanes, so that none can be claimed before the commit.
const SKIP_FLUSH: &str = concat!(
    "SELECT set_config('synchronous_commit', 'off', true) \
     WHERE pg_postmaster_start_time() = $2 AND NOT EXISTS (SELECT FROM unnest((SELECT $1::bytea[])) AS q(lane) \
     WHERE (",
    select_lane!("token"),
    ") IS NOT NULL)"
);

pub(super) struct Insert {
    pub(super) change: Change,
    pub(super) durability: Durability,
    pub(super) claim: Option<Arc<send_claim::Request>>,
}

#[async_trait]
impl Call for Insert {
    type Pool = Connections;
    type Output = Vec<Receipt>;
    const CAN_FAIL_ALONE: bool = true;

    /// Limits a transaction to about 4 MiB.
    fn weight(&self) -> usize {
        self.change.bytes().div_ceil(8 << 10)
    }

    async fn run(lease: &mut Lease, calls: &[Self]) -> Results<Vec<Receipt>> {
        Self::commit(lease.connection(), &Vec::from_iter(calls)).await
    }
}

impl Insert {
    pub(super) async fn commit(connection: Connection<'_>, calls: &[&Self]) -> Results<Vec<Receipt>> {
        let steps = change::steps(&Vec::from_iter(calls.iter().map(|call| (&call.change, true))));
        Self::read_receipts(calls, &Self::execute(connection, calls, steps, send_claim::CLAIM).await?)
    }

    /// Commits `steps`, the last of which inserts the messages, with the durability that all calls allow.
    /// `claim_sql` follows them if a call claims its lane.
    pub(super) async fn execute<'a>(
        connection: Connection<'_>,
        calls: &[&'a Self],
        mut steps: Vec<Step<'a>>,
        claim_sql: &'static str,
    ) -> Result<Vec<Vec<Row>>, Fault> {
        if let Some(Self { durability: durability @ Durability::Volatile(server), .. }) = calls.first()
            && calls.iter().all(|call| call.durability == *durability)
        {
            let lanes = Vec::from_iter(calls.iter().flat_map(|call| &call.change.sends).flat_map(Routed::lanes));
            let values = vec![column(&lanes, |lane| &lane.0), Box::new(*server)];
            // The receipts are read from the last statement.
            steps.insert(steps.len() - 1, Step { sql: SKIP_FLUSH, values });
        }
        let requests = Vec::from_iter(calls.iter().filter_map(|call| call.claim.as_deref()));
        let (claim, prefetch) = send_claim::steps(claim_sql, &requests).unzip();
        steps.extend(claim);
        let began = Instant::now();
        let mut tries = 1;
        let (mut results, messages) = loop {
            match connection.together_then_prefetch(Around::Both, &steps, prefetch.as_ref()).await {
                Err(fault) if fault.may_be_repeated() && tries < TRIES => tries += 1,
                result => break result?,
            }
        };
        if !requests.is_empty() {
            send_claim::distribute(&requests, results.remove(steps.len() - 1), messages, began);
        }
        Ok(results)
    }

    pub(super) fn read_receipts(calls: &[&Self], results: &[Vec<Row>]) -> Results<Vec<Receipt>> {
        let mut receipts = receipts(calls.iter().flat_map(|call| &call.change.sends), results)?.into_iter();
        Ok(calls.iter().map(|call| Ok(receipts.by_ref().take(call.change.sends.len()).collect())).collect())
    }
}

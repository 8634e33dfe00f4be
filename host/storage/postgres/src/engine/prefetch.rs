//! Reads a lane's message in the round trip of the send, claim or commit that precedes its fetch.
//!
//! The queries follow COMMIT, so they hold no locks and see all that an earlier holder has done. They return a message
//! only if it is small and the lane has no other, because only the worker knows how much it has room for.

use std::collections::HashMap;

use parking_lot::Mutex;
use tokio_postgres::Row;

use super::lane::{Lane, select_lane};
use crate::{
    connections::{Step, column},
    driver::now,
};

macro_rules! delivery_columns {
    () => {
        concat!(
            "seq, deliveries, enqueued_at, parked_as, id_assigned, session, header, body, coalesce(expires_at <= ",
            now!(once),
            ", false)"
        )
    };
}
pub(super) use delivery_columns;

/// With a constant limit, the planner may read and sort the whole lane.
macro_rules! only_message {
    ($lanes:expr, $join:literal) => {
        concat!(
            "SELECT ",
            delivery_columns!(),
            ", q.lane, coalesce(size, 0) FROM ",
            $lanes,
            " AS q(lane, head) ",
            $join,
            " LATERAL (SELECT *, lead(seq) OVER (ORDER BY seq) AS successor FROM sprag_message \
             WHERE lane = q.lane AND part = 0 AND seq >= q.head ORDER BY seq LIMIT (SELECT 1)) m \
             ON true WHERE successor IS NULL AND coalesce(size, 0) <= 16384"
        )
    };
}
const LANE_COLUMN: usize = 9;
pub(super) const SIZE_COLUMN: usize = 10;

/// An empty lane has a row of nulls.
const AFTER_COMMIT: &str = only_message!("unnest((SELECT $1::bytea[]), (SELECT $2::bigint[]))", "LEFT JOIN");

pub(super) const AFTER_SEND: &str = only_message!(
    concat!(
        "(SELECT q.lane, l.head FROM unnest((SELECT $1::bytea[]), (SELECT $2::bigint[])) AS q(lane, token), LATERAL (",
        select_lane!("head, token"),
        ") l WHERE l.token = q.token)"
    ),
    "JOIN"
);

/// Tokens have no index, so the claim leaves the end of its leases in a setting of the connection.
const AFTER_CLAIM: &str = only_message!(
    "(SELECT lane, head FROM sprag_lane WHERE entity = (SELECT $1::int) AND token = (SELECT $2::bigint) \
     AND ready_at = (SELECT nullif(current_setting('sprag.lease_end', true), '')::bigint))",
    "JOIN"
);

/// Asks a commit to read the next message of its lane.
#[derive(Debug)]
pub(crate) struct Request {
    pub(super) lane: Lane,
    pub(super) head: i64,
    pub(super) found: Mutex<Option<Row>>,
}

pub(super) fn after_claim(entity: i32, token: i64) -> Step<'static> {
    Step { sql: AFTER_CLAIM, values: vec![Box::new(entity), Box::new(token)] }
}

pub(crate) fn after_commit<'a>(requests: &[&'a Request]) -> Option<Step<'a>> {
    let values = || vec![column(requests, |it| &it.lane.0), column(requests, |it| it.head)];
    (!requests.is_empty()).then(|| Step { sql: AFTER_COMMIT, values: values() })
}

pub(super) fn has_message(row: &Row) -> bool {
    row.get::<_, Option<i64>>(0).is_some()
}

pub(super) fn by_lane(rows: Vec<Row>) -> HashMap<Lane, Row> {
    rows.into_iter().map(|row| (Lane(row.get(LANE_COLUMN)), row)).collect()
}

pub(crate) fn distribute(requests: &[&Request], rows: Vec<Row>) {
    let mut rows = by_lane(rows);
    for request in requests {
        *request.found.lock() = rows.remove(&request.lane);
    }
}

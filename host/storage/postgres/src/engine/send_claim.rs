//! The statements with which the transaction that sends a call also claims its lane.

use std::collections::HashMap;

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_postgres::Row;

use super::{
    lane::{Lane, select_lane},
    prefetch, routing,
};
use crate::{
    connections::{Step, column},
    driver::now,
};

/// The send has locked the lanes, so their rows cannot move. `coalesce` keeps the planner from searching the index of
/// all ready lanes.
macro_rules! claim {
    ($filter:expr) => {
        concat!(
            "UPDATE sprag_lane SET token = ($2::bigint[])[array_position($1::bytea[], lane)], \
             ready_at = ($3::bigint[])[array_position($1::bytea[], lane)] + ",
            now!(),
            " WHERE ctid = ANY (ARRAY(SELECT (",
            select_lane!("ctid"),
            ") FROM unnest((SELECT $1::bytea[])) AS q(lane)",
            $filter,
            ")) AND coalesce(token IS NULL AND ready_at <= ",
            now!(),
            ", false) RETURNING lane, head, single_until, state"
        )
    };
}
pub(super) const CLAIM: &str = claim!("");
pub(super) const CLAIM_IF_NEW: &str = claim!(routing::if_new!());

pub(super) struct Request {
    pub(super) lane: Lane,
    pub(super) token: i64,
    pub(super) lease_millis: i64,
    /// Stays empty if the lane is held or delayed.
    pub(super) claimed: Mutex<Option<Claimed>>,
}

pub(super) struct Claimed {
    pub(super) lane: Row,
    pub(super) message: Option<Row>,
    pub(super) requested_at: Instant,
}

/// The transaction's last statement, and the query that follows its commit.
pub(super) fn steps<'a>(sql: &'static str, requests: &[&'a Request]) -> Option<(Step<'a>, Step<'a>)> {
    if requests.is_empty() {
        return None;
    }
    let lanes = || column(requests, |it| &it.lane.0);
    let tokens = || column(requests, |it| it.token);
    let claim = Step { sql, values: vec![lanes(), tokens(), column(requests, |it| it.lease_millis)] };
    Some((claim, Step { sql: prefetch::AFTER_SEND, values: vec![lanes(), tokens()] }))
}

/// The first request for a lane gets it, as in [`CLAIM`].
pub(super) fn distribute(requests: &[&Request], lanes: Vec<Row>, messages: Vec<Row>, requested_at: Instant) {
    let mut lanes: HashMap<Lane, Row> = lanes.into_iter().map(|row| (Lane(row.get(0)), row)).collect();
    let mut messages = prefetch::by_lane(messages);
    for request in requests {
        let message = messages.remove(&request.lane);
        *request.claimed.lock() = lanes.remove(&request.lane).map(|lane| Claimed { lane, message, requested_at });
    }
}

//! Changes to queues, as the last statements of a transaction.
//!
//! COMMIT is pipelined behind them, so lanes are never locked while the server waits for the host's next decision. A
//! transaction locks scheduled messages first, then lanes in key order, then the lanes' messages.

use std::{any::Any, collections::BTreeSet, slice, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use sprag_core::outcome::clip;
use sprag_engine::Rejection;
use sprag_sql::common::{
    plan::Plan,
    write::{Key, QueueChange},
};
use sprag_transport::Receipt;
use tokio_postgres::Row;

use super::{
    lane::{Lane, part, select_lane},
    prefetch, read_back,
    routing::{self, Routed},
};
use crate::{
    connections::{Step, column},
    driver::{Text, now},
};

#[derive(Debug, Default)]
pub(crate) struct Change {
    /// The transaction fails with [`sprag_store::Error::Fenced`] unless the lane still has this token.
    pub(super) hold: Option<(Lane, i64)>,
    /// It also fails in that way if this message of the held lane has been erased.
    pub(super) requires: Option<MessageKey>,
    /// The new state of the held lane.
    pub(super) state: Option<Option<Bytes>>,
    pub(super) moves: Vec<Move>,
    /// The id hashes of scheduled messages to delete.
    pub(super) cancels: Vec<Key>,
    /// Decisions that the endpoint left when it had another broker.
    pub(super) decisions: Vec<Key>,
    pub(super) sends: Vec<Routed>,
    /// Sent only if the store write of the same commit is new.
    pub(super) published: Vec<Routed>,
    /// Receives the receipts of the messages after the commit.
    pub(super) receipts: Option<Arc<Mutex<Vec<Receipt>>>>,
    pub(crate) prefetch: Option<Arc<prefetch::Request>>,
    pub(super) read_back: Option<Arc<read_back::Request>>,
    /// The commit stores the record of a call.
    pub(super) has_call_record: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct MessageKey {
    pub(super) entity: i32,
    pub(super) part: i16,
    pub(super) seq: i64,
}

#[derive(Debug)]
pub(super) struct Move {
    pub(super) entity: i32,
    pub(super) part: i16,
    pub(super) seq: i64,
    pub(super) to: Target,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Target {
    Removed,
    /// Stays active, with one more delivery counted.
    Abandoned,
    Parked(u32),
    Dead(Rejection),
}

impl QueueChange for Change {
    fn bytes(&self) -> usize {
        self.sends.iter().chain(&self.published).map(Routed::bytes).sum()
    }
}

/// The changes of a plan, each with whether its store write is new.
pub(crate) fn of<'a>(plan: &Plan<'a>) -> Vec<(&'a Change, bool)> {
    let downcast = |change: &'a dyn Any| change.downcast_ref().expect("only this engine attaches queue changes");
    plan.queues.iter().map(|&(change, is_new)| (downcast(change), is_new)).collect()
}

pub(crate) fn read_backs<'a>(changes: &[(&'a Change, bool)]) -> Vec<&'a read_back::Request> {
    changes.iter().filter_map(|(change, _)| change.read_back.as_deref()).collect()
}

impl Change {
    /// The entities that may have new work after the change. A held lane is announced when it is released.
    pub(super) fn destinations(&self) -> BTreeSet<i32> {
        self.other_lanes().map(Lane::entity).collect()
    }

    /// The lanes that may get an active message.
    pub(super) fn lanes(&self) -> impl Iterator<Item = &Lane> {
        self.sends.iter().chain(&self.published).flat_map(Routed::lanes)
    }

    /// The same without the held lane.
    pub(super) fn other_lanes(&self) -> impl Iterator<Item = &Lane> {
        let held = self.hold.as_ref().map(|(lane, _)| lane);
        self.lanes().filter(move |lane| Some(*lane) != held)
    }
}

const FORGET: &str = "DELETE FROM sprag_decision WHERE hash = ANY ($1::bytea[])";

/// `part + 0` keeps the planner from scanning the index of all scheduled messages.
const CANCEL: &str = "DELETE FROM sprag_message WHERE id_hash = ANY ($1::bytea[]) AND part + 0 = 1";

/// Creates or locks each lane, and makes an idle one ready. A row is locked even where the condition is false.
/// The transaction gets its id before it reads the clock, as the [floors](super::floors) require.
macro_rules! lock {
    ($filter:expr) => {
        concat!(
            "INSERT INTO sprag_lane AS l (lane, entity, ready_at, head) SELECT q.lane, q.entity, (SELECT ",
            now!(),
            " WHERE pg_current_xact_id() IS NOT NULL), (SELECT nextval('sprag_sequence')) \
             FROM unnest((SELECT $1::bytea[]), (SELECT $2::int[])) AS q(lane, entity)",
            $filter,
            " ON CONFLICT (lane) DO UPDATE SET ready_at = EXCLUDED.ready_at WHERE l.ready_at IS NULL"
        )
    };
}
const LOCK: &str = lock!("");
pub(super) const LOCK_IF_NEW: &str = lock!(routing::if_new!());

/// Unlike [`LOCK`], this does not read all versions of a row.
pub(super) const LOCK_EXISTING: &str = concat!(
    "SELECT count(*) FROM unnest((SELECT $1::bytea[])) AS q(lane), LATERAL (",
    select_lane!("1"),
    " FOR UPDATE) l"
);

const FENCE: &str = concat!(
    "SELECT sprag_raise('SP001', 'the lease was lost') \
     FROM unnest((SELECT $1::bytea[]), (SELECT $2::bigint[])) AS q(lane, token) WHERE q.token IS DISTINCT FROM (",
    select_lane!("token"),
    ")"
);

/// Follows [`LOCK`]. An erasure takes the same lock before it deletes a lane's messages.
const REQUIRE: &str = "SELECT sprag_raise('SP001', 'the message was erased') \
     FROM unnest((SELECT $1::int[]), (SELECT $2::smallint[]), (SELECT $3::bigint[])) AS q(entity, part, seq) \
     WHERE (SELECT seq FROM sprag_message WHERE entity = q.entity AND part = q.part AND seq = q.seq LIMIT 1) IS NULL";

const SET_STATE: &str = "UPDATE sprag_lane SET state = ($2::bytea[])[array_position($1::bytea[], lane)] \
     WHERE lane = ANY ($1::bytea[])";

const REMOVE: &str = "DELETE FROM sprag_message WHERE ctid = ANY (ARRAY(SELECT m.ctid \
     FROM unnest((SELECT $1::int[]), (SELECT $2::smallint[]), (SELECT $3::bigint[])) AS q(entity, part, seq), \
     LATERAL (SELECT ctid FROM sprag_message WHERE entity = q.entity AND part = q.part AND seq = q.seq LIMIT 1) m))";

const MOVE: &str = concat!(
    "UPDATE sprag_message SET part = $4::smallint, parked_as = $5, reason = $6, description = $7, \
     deliveries = deliveries + (part = 0 AND $4 <> 2 AND $8)::int, moved_at = CASE WHEN $4 <> 0 THEN ",
    now!(),
    " END WHERE entity = $1 AND part = $2 AND seq = $3"
);

/// Dead-letter reasons of messages that were not being delivered.
pub(super) const EXPIRED: &str = "TTLExpiredException";
pub(super) const EXHAUSTED: &str = "MaxDeliveryCountExceeded";

/// Locks the lanes until the transaction ends, and has them claimed afterwards.
pub(super) fn lock<'a>(lanes: impl IntoIterator<Item = &'a Lane>) -> Option<Step<'a>> {
    let lanes = Vec::from_iter(BTreeSet::from_iter(lanes));
    let values = vec![column(&lanes, |lane| &lane.0), column(&lanes, Lane::entity)];
    (!lanes.is_empty()).then_some(Step { sql: LOCK, values })
}

/// A held lane exists and is not idle, or else [`FENCE`] fails. One statement takes all locks, to keep their order.
fn lock_for_commit<'a>(held: BTreeSet<&'a Lane>, sent: &[&'a Routed]) -> Option<Step<'a>> {
    let destinations = Vec::from_iter(sent.iter().flat_map(|it| it.lanes()));
    if held.is_empty() || destinations.iter().any(|lane| !held.contains(lane)) {
        return lock(held.into_iter().chain(destinations));
    }
    Some(Step { sql: LOCK_EXISTING, values: vec![column(&Vec::from_iter(held), |lane| &lane.0)] })
}

fn sent<'a>(changes: &[(&'a Change, bool)]) -> impl Iterator<Item = &'a Routed> {
    changes.iter().flat_map(|&(it, is_new)| it.published.iter().filter(move |_| is_new).chain(&it.sends))
}

/// Follows the commit of [`steps`], and also fills [`Change::receipts`]. `results` ends with the rows of their
/// last statement.
pub(crate) fn report_unmatched(changes: &[(&Change, bool)], results: &[Vec<Row>]) {
    if !sent(changes).any(Routed::has_unmatched) && changes.iter().all(|(change, _)| change.receipts.is_none()) {
        return;
    }
    let mut receipts = match routing::receipts(sent(changes), results) {
        Ok(receipts) => receipts.into_iter(),
        Err(error) => return tracing::warn!(%error, "cannot read the numbers and routes of stored messages"),
    };
    for entry in changes {
        let own = receipts.by_ref().take(sent(slice::from_ref(entry)).count()).collect();
        if let Some(wanted) = &entry.0.receipts {
            *wanted.lock() = own;
        }
    }
}

/// Each change comes with whether its store write is new. The statements of [`routing::steps`] are the last.
pub(crate) fn steps<'a>(changes: &[(&'a Change, bool)]) -> Vec<Step<'a>> {
    let all = || changes.iter().map(|(change, _)| *change);
    let sent: Vec<&Routed> = sent(changes).collect();
    let holds: Vec<_> = all().flat_map(|it| &it.hold).collect();
    let required: Vec<_> = all().flat_map(|it| &it.requires).collect();
    let states: Vec<_> = all().filter_map(|it| Some((&it.hold.as_ref()?.0, it.state.as_ref()?))).collect();
    let (removed, moved): (Vec<&Move>, _) = all().flat_map(|it| &it.moves).partition(|it| it.to == Target::Removed);

    let by_keys = |sql, keys: Vec<&'a Key>| (!keys.is_empty()).then(|| Step { sql, values: vec![Box::new(keys)] });
    let steps = [
        Step::allow_upload(all().map(Change::bytes).sum()),
        read_back::step(&read_backs(changes)),
        by_keys(FORGET, all().flat_map(|it| &it.decisions).collect()),
        by_keys(CANCEL, all().flat_map(|it| &it.cancels).collect()),
        lock_for_commit(holds.iter().map(|it| &it.0).collect(), &sent),
        (!holds.is_empty())
            .then(|| Step { sql: FENCE, values: vec![column(&holds, |it| &it.0.0), column(&holds, |it| it.1)] }),
        (!required.is_empty()).then(|| Step {
            sql: REQUIRE,
            values: vec![
                column(&required, |it| it.entity),
                column(&required, |it| it.part),
                column(&required, |it| it.seq),
            ],
        }),
        (!states.is_empty()).then(|| Step {
            sql: SET_STATE,
            values: vec![column(&states, |it| &it.0.0), column(&states, |it| it.1.as_deref())],
        }),
        (!removed.is_empty()).then(|| Step {
            sql: REMOVE,
            values: vec![
                column(&removed, |it| it.entity),
                column(&removed, |it| it.part),
                column(&removed, |it| it.seq),
            ],
        }),
    ];
    let sends = if sent.is_empty() { Vec::new() } else { routing::steps(&sent) };
    steps.into_iter().flatten().chain(moved.into_iter().map(move_step)).chain(sends).collect()
}

fn move_step(it: &Move) -> Step<'_> {
    let (to, parked_as, rejection) = match &it.to {
        Target::Parked(number) => (part::PARKED, Some(i64::from(*number)), None),
        Target::Dead(rejection) => (part::DEAD, None, Some(rejection)),
        Target::Abandoned | Target::Removed => (part::ACTIVE, None, None),
    };
    let was_delivered = rejection.is_none_or(|it| ![EXPIRED, EXHAUSTED].contains(&it.reason.as_str()));
    Step {
        sql: MOVE,
        values: vec![
            Box::new(it.entity),
            Box::new(it.part),
            Box::new(it.seq),
            Box::new(to),
            Box::new(parked_as),
            Box::new(rejection.map(|it| Text(&it.reason))),
            Box::new(rejection.map(|it| Text(clip(&it.description)))),
            Box::new(was_delivered),
        ],
    }
}

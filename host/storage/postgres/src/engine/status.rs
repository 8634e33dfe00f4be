//! One query for everything that routing and upkeep need to know about the database.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::RwLock;
use sprag_clock::Instant;
use sprag_core::time::{Skew, Timestamp};
use sprag_macros::async_trait;
use sprag_sql::{
    common::write::Key,
    sql_store::calls::{Call, Results},
};
use tokio::sync::Notify;

use crate::{
    driver::{ReadColumn as _, now},
    pool::{Connections, Lease},
};

/// How often an idle host reads the status.
pub(super) const IDLE_POLL: Duration = Duration::from_millis(250);

/// Avoids `min()`, whose plan reads all rows if it was cached while the table was empty. The upper bounds skip the
/// cancelled timers and completed messages that an open snapshot keeps.
const STATUS: &str = concat!(
    "SELECT ",
    now!(),
    ", (SELECT coalesce(max(version), 0) FROM sprag_entity), \
     (SELECT due_at FROM sprag_message WHERE part = 1 AND due_at <= 1000 + ",
    now!(once),
    " ORDER BY due_at LIMIT (SELECT 1)), \
     (SELECT expires_at FROM sprag_message WHERE part IN (0, 2) AND expires_at <= ",
    now!(once),
    " ORDER BY 1 LIMIT (SELECT 1)), \
     (SELECT id FROM sprag_staged WHERE coalesce(retry_at, 0) <= ",
    now!(once),
    " ORDER BY id LIMIT 1) IS NOT NULL, \
     ARRAY(SELECT q.lane FROM unnest((SELECT $1::bytea[])) AS q(lane), \
     LATERAL (SELECT FROM sprag_outbox WHERE lane = q.lane LIMIT 1) o), \
     coalesce(array_agg(id) FILTER (WHERE forwards AND active > 0), '{}'), \
     coalesce(array_agg(id), '{}'), coalesce(array_agg(bytes), '{}') \
     FROM sprag_entity e, LATERAL (SELECT coalesce(sum(bytes), 0)::bigint AS bytes, \
     sum(messages) FILTER (WHERE part = 0) AS active FROM sprag_depth WHERE entity = e.id) d \
     WHERE id > 0 AND (forwards OR max_size IS NOT NULL)"
);

pub(super) struct Status {
    pub(super) now: Timestamp,
    received: Instant,
    /// The same moment on this machine's wall clock.
    received_at: Timestamp,
    round_trip: Duration,
    pub(super) version: i64,
    /// Looks one second ahead, which is beyond the next poll.
    pub(super) next_due: Option<Timestamp>,
    /// Only a time that has passed.
    pub(super) next_expiry: Option<Timestamp>,
    pub(super) has_staged: bool,
    /// The requested outbox lanes that have rows.
    pub(super) outboxed: HashSet<Key>,
    /// Entities that forward, but hold active messages.
    pub(super) unforwarded: Vec<i32>,
    bytes: HashMap<i32, i64>,
}

/// The latest [`Status`], shared by all versions of the catalog. There is one from the time the engine is open.
#[derive(Default)]
pub(super) struct Observed {
    latest: RwLock<Option<Arc<Status>>>,
    skew: RwLock<Skew>,
    /// This host is scheduling a message that may be due before the next poll.
    pub(super) due_soon: Notify,
}

impl Observed {
    pub(super) fn update(&self, status: &Arc<Status>) {
        let mut latest = self.latest.write();
        if latest.as_ref().is_none_or(|latest| latest.received < status.received) {
            *latest = Some(Arc::clone(status));
            let mut skew = self.skew.write();
            *skew = skew.adjusted(status.now, status.received_at, status.round_trip);
        }
    }

    /// The database's clock. The estimate lags by a reply's latency, so no message becomes active early.
    pub(super) fn now(&self) -> Timestamp {
        self.latest.read().as_ref().map_or(Timestamp(0), |status| status.now.after(status.received.elapsed()))
    }

    pub(super) fn skew(&self) -> Skew {
        *self.skew.read()
    }

    /// The size of an entity with `max_size`.
    pub(super) fn bytes(&self, entity: i32) -> u64 {
        self.latest.read().as_ref().and_then(|status| status.bytes.get(&entity)).map_or(0, |bytes| bytes.unsigned_abs())
    }
}

pub(super) struct ReadStatus(pub(super) Vec<Key>);

#[async_trait]
impl Call for ReadStatus {
    type Pool = Connections;
    type Output = Arc<Status>;

    async fn run(lease: &mut Lease, calls: &[Self]) -> Results<Arc<Status>> {
        let lanes: Vec<&Key> = calls.iter().flat_map(|call| &call.0).collect();
        let began = Instant::now();
        let row = lease.connection().rows(STATUS, &[&lanes]).await?.remove(0);
        let status = Arc::new(Status {
            now: Timestamp(row.read(0)?),
            received: Instant::now(),
            received_at: sprag_clock::now(),
            round_trip: began.elapsed(),
            version: row.read(1)?,
            next_due: row.read::<Option<i64>>(2)?.map(Timestamp),
            next_expiry: row.read::<Option<i64>>(3)?.map(Timestamp),
            has_staged: row.read(4)?,
            outboxed: row.read::<Vec<Key>>(5)?.into_iter().collect(),
            unforwarded: row.read(6)?,
            bytes: row.read::<Vec<i32>>(7)?.into_iter().zip(row.read::<Vec<i64>>(8)?).collect(),
        });
        Ok(vec![Ok(status); calls.len()])
    }
}

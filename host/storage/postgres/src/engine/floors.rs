//! Lower bounds for scans of the lanes' indexes.
//!
//! While a snapshot is open, such as that of `pg_dump`, the server keeps an index entry for every earlier claim. Scans
//! skip these entries by starting at a *floor*: the earliest `ready_at` that the last poll found, or that poll's time.
//!
//! Two kinds of lanes can appear below a floor, and scans cover both. A lane that goes first in line has the time 0.
//! Any other is written by a transaction that was open during the poll, because writers get their transaction id before
//! they read the clock. The poll lists those ids, and a scan that sees one of them as ended starts lower.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use crate::connections::Value;

/// The floor that excludes nothing.
pub(super) const LOWEST: i64 = 1;
/// An early poll follows this many claims, which limits how often a dead index entry is read.
const CLAIMS_PER_POLL: u32 = 16;

/// The two ranges `r` of `ready_at` that can hold lanes, in order. `$ids` and `$times` are
/// [`OpenTransactions::values`].
macro_rules! ranges {
    ($floor:literal, $ids:literal, $times:literal, $until:expr) => {
        concat!(
            "(VALUES (0::bigint, 0::bigint), (least(",
            $floor,
            "::bigint, (SELECT min(since) FROM unnest((SELECT ",
            $ids,
            "::text[]), (SELECT ",
            $times,
            "::bigint[])) AS t(id, since) WHERE pg_visible_in_snapshot(id::xid8, pg_current_snapshot()))), ",
            $until,
            ")) AS r(low, high)"
        )
    };
}
pub(super) use ranges;

/// The transactions that a poll could not see, each with the earliest time that it can have written.
#[derive(Default)]
pub(super) struct OpenTransactions(pub(super) HashMap<String, i64>);

impl OpenTransactions {
    pub(super) fn values(&self) -> [Value<'static>; 2] {
        [Box::new(Vec::from_iter(self.0.keys().cloned())), Box::new(Vec::from_iter(self.0.values().copied()))]
    }
}

#[derive(Clone, Copy)]
pub(super) struct EntityFloors {
    /// Never above `held`, because revoking an expired lease keeps its time.
    pub(super) ready: i64,
    pub(super) held: i64,
    /// The number of the oldest active message. It ignores open transactions, so only the stall check uses it.
    pub(super) message: i64,
    pub(super) has_expired_lease: bool,
    /// When a poll last found no lane to claim.
    pub(super) empty_at: Option<Instant>,
}

impl Default for EntityFloors {
    fn default() -> Self {
        Self { ready: LOWEST, held: LOWEST, message: 0, has_expired_lease: false, empty_at: None }
    }
}

/// The result of one poll. It stays valid, so a later one only makes scans shorter.
#[derive(Clone, Default)]
pub(super) struct PollResult {
    /// A transaction that got its id after the poll writes no earlier time.
    pub(super) time: i64,
    pub(super) open: Arc<OpenTransactions>,
    pub(super) entities: HashMap<i32, EntityFloors>,
}

#[derive(Default)]
pub(super) struct Floors {
    latest: Mutex<PollResult>,
    claims: Mutex<u32>,
    pub(super) poll_early: Notify,
}

impl Floors {
    /// Polls include the entity from now on.
    pub(super) fn watch(&self, entity: i32) -> (EntityFloors, Arc<OpenTransactions>) {
        let mut latest = self.latest.lock();
        let floors = *latest.entities.entry(entity).or_default();
        (floors, Arc::clone(&latest.open))
    }

    pub(super) fn count_claim(&self) {
        let mut claims = self.claims.lock();
        *claims = claims.saturating_add(1);
        if *claims == CLAIMS_PER_POLL {
            self.poll_early.notify_one();
        }
    }

    pub(super) fn latest(&self) -> PollResult {
        self.latest.lock().clone()
    }

    pub(super) fn replace(&self, mut result: PollResult) {
        *self.claims.lock() = 0;
        let mut latest = self.latest.lock();
        for entity in latest.entities.keys() {
            result.entities.entry(*entity).or_default();
        }
        *latest = result;
    }
}

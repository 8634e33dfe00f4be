//! A lower bound for claims of the outbox, so that they skip the sent rows that an open snapshot keeps.
//!
//! The floor passes an id once no row has it, and every transaction that may have drawn it has ended. Order does
//! not depend on the floor, because a claim takes no row whose lane has an earlier one below it.

use std::time::Duration;

use sprag_clock::Instant;

/// A claim without a floor finds the rows that a failover or a reset sequence has put below it.
const FULL_SCAN_EVERY: Duration = Duration::from_secs(10);

/// Writers get their transaction id first, so all ids up to `last_id` belong to transactions below `next_transaction`.
#[derive(Clone, Copy, Default)]
pub(crate) struct Counters {
    pub(crate) last_id: i64,
    pub(crate) next_transaction: i64,
}

/// The result of one statement.
pub(crate) struct Observation {
    pub(crate) counters: Counters,
    pub(crate) oldest_open_transaction: i64,
    pub(crate) first_id: Option<i64>,
}

/// A value stays valid, so concurrent claims may overwrite each other's.
#[derive(Clone, Copy, Default)]
pub(crate) struct OutboxFloor {
    pub(crate) id: i64,
    /// No open transaction has drawn this id or a lower one.
    final_id: i64,
    /// Sets the next `final_id` when its transactions have ended.
    pending: Counters,
    scanned_at: Option<Instant>,
}

impl OutboxFloor {
    pub(crate) fn for_next_claim(self) -> Self {
        if self.scanned_at.is_some_and(|at| at.elapsed() < FULL_SCAN_EVERY) {
            return self;
        }
        Self { id: 0, scanned_at: None, ..self }
    }

    /// The observation must be newer than `self`, and must have searched from its `id`.
    pub(crate) fn advance(mut self, observation: &Observation) -> Self {
        let counters = observation.counters;
        if counters.last_id < self.pending.last_id || counters.next_transaction < self.pending.next_transaction {
            return Self::default();
        }
        if observation.oldest_open_transaction >= self.pending.next_transaction {
            self.final_id = self.pending.last_id;
            self.pending = counters;
        }
        self.id = observation.first_id.unwrap_or(i64::MAX).min(self.final_id + 1);
        self.scanned_at.get_or_insert_with(Instant::now);
        self
    }
}

//! Detects records that have reached the wrong cell.
//!
//! Sprag publishes a session's messages to the partition that Java's client would choose. If another producer chooses
//! differently, two cells each hold a part of that session's state. The record still runs, because it may be the only
//! kind of message that its session gets.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use sprag_core::time::Timestamp;

use crate::partitions::Partition;

/// Long enough for an alert to fire.
const REPORTED_FOR: Duration = Duration::from_secs(600);

/// A record whose session belongs to another cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Misplaced {
    pub(crate) partition: Partition,
    pub(crate) offset: i64,
    /// Where Sprag publishes the session's messages.
    pub(crate) expected: Partition,
    /// When this record, or a later misplaced one, was read.
    pub(crate) seen_at: Timestamp,
}

impl Misplaced {
    pub(crate) fn is_recent(&self, now: Timestamp) -> bool {
        now.since(self.seen_at) < REPORTED_FOR
    }

    /// Keeps the first example while more records follow, so that the problem is logged once.
    pub(crate) fn after(self, earlier: Option<Self>) -> Self {
        let example = earlier.filter(|earlier| earlier.is_recent(self.seen_at)).unwrap_or(self);
        Self { seen_at: self.seen_at, ..example }
    }
}

//! What a turn needs from its delivery in order to commit and continue.

use bytes::Bytes;
use parking_lot::Mutex;
use sprag_core::run::{UnitOfWork, Version};
use sprag_macros::async_trait;

use crate::handlers::RunSummary;

#[async_trait]
pub(crate) trait Saver: Send {
    /// Whether the session may keep its place for further steps. It takes their permit from the endpoint's limits.
    async fn may_continue(&mut self, summary: &RunSummary) -> bool;

    /// Commits `unit` without settling the message, and returns the new version of the workflow's record.
    /// `is_during_try`: a try ahead is waiting for this.
    async fn save(&mut self, unit: UnitOfWork, summary: RunSummary, is_during_try: bool)
    -> Result<Version, SaveFailed>;
}

/// The turn has to end, and its result does not count. The delivery knows the cause.
pub(crate) struct SaveFailed;

/// How far a turn may go beyond its first step.
pub(super) struct Sharing<'a> {
    /// Whether several steps may belong to the delivery.
    pub(super) may_share: bool,
    /// Whether the message can stay in the queue in place of a wake.
    pub(super) can_carry_wake: bool,
    /// Receives each save.
    pub(super) saved: &'a Mutex<Option<SavedRecord>>,
}

/// The workflow's record as of the delivery's last save, from which a repeat of the turn continues.
#[derive(Clone)]
pub(super) struct SavedRecord {
    pub(super) value: Bytes,
    pub(super) version: Version,
}

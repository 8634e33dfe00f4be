//! The input that a session has not processed yet, which a workflow's timer must not overtake.

use sprag_core::time::Timestamp;

/// A message that moves into the queue during the query shows in at least one of the fields.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PendingInput {
    /// A message that was durable by the given time may still be staged, scheduled or in the outbox.
    pub is_upstream: bool,
    /// The session has more active and parked messages than the one that is being processed.
    pub is_queued: bool,
    pub watermark: Watermark,
}

/// How far a connector has read the remote source of a queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Watermark {
    /// No connector has reported yet.
    #[default]
    Unknown,
    /// Every message that the broker had before this time is stored. The time is on the engine's clock.
    At(Timestamp),
}

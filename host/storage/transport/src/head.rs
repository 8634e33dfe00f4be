//! What the stall check samples: the messages that are next in line.

use sprag_core::ids::{EntityName, SequenceNumber, SessionId};

/// The next message of a session, or a message of a source without sessions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Head {
    pub session: Option<SessionId>,
    pub sequence: SequenceNumber,
    /// The session's first parked message. It changes during a drain, while `sequence` does not.
    pub parked: Option<SequenceNumber>,
    pub state: HeadState,
}

impl Head {
    /// The most [`HeadState::Ready`] heads in a sample. They are those that will be claimed first.
    pub const MAX_READY: usize = 32;
    /// The most held heads in a sample, and the most delayed ones.
    pub const MAX_TAKEN: usize = 256;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeadState {
    /// Any receiver may claim it.
    Ready,
    /// A receiver holds it.
    Held,
    /// It was released with a delay that has not passed.
    Delayed,
    /// No receiver holds it, but the open transaction of this database process keeps it from being claimed.
    Locked { process: i32 },
    /// It is active, but the engine does not offer it.
    Stranded,
}

/// The state of an engine's background work.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Upkeep {
    /// The first message from `sprag_send` that has not been routed, with its row id.
    pub staged: Option<(EntityName, i64)>,
    /// The first scheduled message that is due but not yet active, with its sequence number.
    pub overdue: Option<(EntityName, i64)>,
    /// The error of that staged row, or else this host's latest one since its upkeep last moved a message.
    pub error: Option<String>,
    /// That error is from one of the latest rounds.
    pub is_failing: bool,
}

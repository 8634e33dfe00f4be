//! The values that the index exchanges with receivers and with the writer.

use std::sync::Arc;

use bytes::Bytes;
use sprag_clock::Instant;
use sprag_core::ids::SessionId;
use sprag_entities::{Address, EntityIndex, Letters, Topology};

/// A wall time that is never reached.
pub(crate) const NEVER: i64 = i64::MAX;
/// The time under which a scheduled message is listed while the writer activates it.
pub(super) const ACTIVATING: i64 = NEVER - 1;

/// A message in the index: 24 bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Slot {
    pub(crate) seq: i64,
    /// Wall time in milliseconds, or [`NEVER`].
    pub(crate) expires_at: i64,
    pub(crate) deliveries: u32,
    pub(crate) size: u32,
}

/// The subqueue of its entity that a message belongs to, whether or not it is locked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    Active,
    /// Until this wall time.
    Scheduled(i64),
    /// With this parking number.
    Parked(u32),
    /// A client has deferred it, and can receive it only by sequence number.
    Deferred,
    Dead,
    DeadDeferred,
    /// A dead letter that could not be forwarded.
    Transfer,
    TransferDeferred,
}

impl Place {
    pub(crate) fn waiting(part: Letters) -> Self {
        match part {
            Letters::Own => Self::Active,
            Letters::Dead => Self::Dead,
            Letters::Transfer => Self::Transfer,
        }
    }

    pub(crate) fn deferred(part: Letters) -> Self {
        match part {
            Letters::Own => Self::Deferred,
            Letters::Dead => Self::DeadDeferred,
            Letters::Transfer => Self::TransferDeferred,
        }
    }

    pub(crate) fn part(self) -> Letters {
        match self {
            Self::Active | Self::Scheduled(_) | Self::Parked(_) | Self::Deferred => Letters::Own,
            Self::Dead | Self::DeadDeferred => Letters::Dead,
            Self::Transfer | Self::TransferDeferred => Letters::Transfer,
        }
    }

    pub(crate) fn is_parked(self) -> bool {
        matches!(self, Self::Parked(_))
    }
}

/// What a receiver locks messages in: a queue without sessions, or one session.
#[derive(Debug, Clone)]
pub(crate) struct Scope {
    pub(crate) at: Address,
    /// The session and the token of its lock, which also covers its messages.
    pub(crate) session: Option<(SessionId, u64)>,
}

impl Scope {
    pub(crate) fn session_id(&self) -> Option<&SessionId> {
        self.session.as_ref().map(|(id, _)| id)
    }
}

/// A message that has just been locked for a receiver.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Locked {
    pub(crate) lock: u64,
    pub(crate) until: Instant,
    pub(crate) slot: Slot,
    pub(crate) place: Place,
    pub(crate) max_deliveries: u32,
}

/// Keeps a lock from passing to another receiver while a command that relies on it is at the writer.
#[derive(Debug, Clone)]
pub(crate) struct Pin {
    pub(crate) scope: Scope,
    /// The delivery that the command settles. No other command can settle it meanwhile.
    pub(crate) lock: Option<u64>,
}

/// A delivery that is being settled.
#[derive(Debug)]
pub(crate) struct Pinned {
    pub(crate) pin: Pin,
    pub(crate) slot: Slot,
    /// It was parked during this delivery, so settling must leave its row alone.
    pub(crate) is_parked: bool,
}

impl Pinned {
    pub(crate) fn settled(&self, how: Settled) -> Change {
        Change::Settled { pin: self.pin.clone(), how }
    }
}

/// Where a settlement has put a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Settled {
    Gone,
    Dead,
    /// Parked under this number. The delivery still has to be settled.
    Parked(u32),
    ParkedAndCompleted(u32),
    Deferred,
    Abandoned,
}

/// A message that is out of its subqueue, but still counted there, while the writer moves it.
#[derive(Debug, Clone)]
pub(crate) struct Detached {
    pub(crate) entity: EntityIndex,
    pub(crate) session: Option<SessionId>,
    pub(crate) slot: Slot,
    pub(crate) place: Place,
}

/// The effect of a committed command on the index, or the undoing of a failed one.
#[derive(Debug)]
pub(crate) enum Change {
    Insert {
        entity: EntityIndex,
        session: Option<SessionId>,
        slot: Slot,
        place: Place,
    },
    Settled {
        pin: Pin,
        how: Settled,
    },
    State {
        entity: EntityIndex,
        session: SessionId,
        state: Option<Bytes>,
        at: i64,
    },
    /// The message is now a dead letter in `to`, or gone.
    Moved {
        message: Detached,
        to: Option<Place>,
    },
    /// The message could not be moved.
    PutBack {
        message: Detached,
    },
    /// A scheduled message is now `active` under a new number, or it was cancelled or passed on.
    Unscheduled {
        seq: i64,
        active: Option<Slot>,
    },
    /// Scheduled messages could not be activated.
    NotActivated {
        seqs: Vec<i64>,
    },
    Declared {
        topology: Arc<Topology>,
    },
}

/// Work for the writer that no caller has asked for.
#[derive(Debug)]
pub(crate) enum Maintenance {
    /// Stores a delivery count, so that it survives the process.
    Count {
        seq: i64,
        deliveries: u32,
    },
    /// Dead-letters or deletes a message.
    Discard {
        message: Detached,
        dead_letter: bool,
        reason: &'static str,
        description: String,
    },
    Forward {
        message: Detached,
    },
    /// Activates scheduled messages that are due.
    Activate {
        entity: EntityIndex,
        seqs: Vec<i64>,
    },
}

/// A delivery that has not been settled.
#[derive(Debug, Clone, Copy)]
pub(super) struct Unsettled {
    pub(super) lock: u64,
    pub(super) slot: Slot,
    pub(super) place: Place,
    pub(super) is_pinned: bool,
    /// It was parked during this delivery and already waits among the parked messages.
    pub(super) is_parked: bool,
    /// Its session is being erased, so it is deleted instead of being put back.
    pub(super) is_erased: bool,
}

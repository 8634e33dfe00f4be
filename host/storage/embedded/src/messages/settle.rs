//! Settlements, and what they do to a message's row.

use std::sync::Arc;

use sprag_core::message::Value;
use sprag_transport::Settlement;

use super::{route, rows};
use crate::{
    error::Stop,
    index::{Pinned, Settled},
    writer::Tx,
};

/// Application properties to set on a message when it is settled.
pub type Modified = Vec<(Arc<str>, Value)>;

/// What to do with a locked message.
#[derive(Debug, Clone, PartialEq)]
pub enum Settle {
    Complete,
    /// Return it to its position. The delivery counts.
    Abandon {
        modified: Modified,
    },
    /// Return it to its position as if it had not been delivered.
    Release,
    /// Set it aside, to be received only by sequence number. The delivery counts.
    Defer {
        modified: Modified,
    },
    DeadLetter {
        reason: Option<String>,
        description: Option<String>,
        modified: Modified,
    },
}

impl Settle {
    fn modified(&self) -> &[(Arc<str>, Value)] {
        match self {
            Self::Abandon { modified } | Self::Defer { modified } | Self::DeadLetter { modified, .. } => modified,
            Self::Complete | Self::Release => &[],
        }
    }

    /// An estimate, for the size of a group.
    pub(crate) fn bytes(&self) -> usize {
        if *self == Self::Complete { 64 } else { 256 + 64 * self.modified().len() }
    }
}

impl From<Settlement> for Settle {
    fn from(settlement: Settlement) -> Self {
        let modified = Vec::new();
        match settlement {
            Settlement::Complete => Self::Complete,
            Settlement::Abandon => Self::Abandon { modified },
            Settlement::Release => Self::Release,
            Settlement::DeadLetter { reason, description } => {
                Self::DeadLetter { reason: Some(reason), description: Some(description), modified }
            }
        }
    }
}

/// Writes a settlement, and returns where the message is afterwards.
pub(crate) fn settle(tx: &mut Tx<'_>, pinned: &Pinned, how: &Settle) -> Result<Settled, Stop> {
    let (at, slot) = (pinned.pin.scope.at, pinned.slot);
    if pinned.is_parked {
        return Ok(Settled::Gone);
    }
    rows::modify(tx, slot.seq, how.modified())?;
    match how {
        Settle::Complete => rows::end(tx, slot.seq, slot.size).map(|()| Settled::Gone),
        Settle::Abandon { .. } | Settle::Release => Ok(Settled::Abandoned),
        Settle::Defer { .. } => rows::defer(tx, slot.seq, slot.deliveries, at.part).map(|()| Settled::Deferred),
        Settle::DeadLetter { reason, description, .. } => {
            route::to_dead_letters(tx, at, slot, reason.as_deref(), description.as_deref())
        }
    }
}

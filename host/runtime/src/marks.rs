//! Undoes a run's messages and state writes when a database driver rolls back a transaction or a savepoint.

mod operations;

use std::{collections::HashSet, time::Duration};

use bytes::Bytes;
use sprag_core::run::Outgoing;

/// The open marks, and how to undo the changes since the oldest.
#[derive(Debug, Default)]
pub(crate) struct Marks {
    last_id: u32,
    open: Vec<Mark>,
    changes: Vec<Change>,
    /// The keys whose earlier value is in `changes` after the newest mark.
    saved_keys: HashSet<String>,
    /// The size of the earlier values and messages in `changes`.
    saved_bytes: usize,
}

#[derive(Debug, Clone, Copy)]
struct Mark {
    id: u32,
    changes: usize,
    /// `Work::bytes` at the time.
    bytes: usize,
}

#[derive(Debug)]
pub(crate) enum Change {
    Published {
        event_type: String,
    },
    /// A timer's message has left the list at this index.
    Replaced(usize, Box<Outgoing>),
    /// `earlier` is `None` if the run had not written the key.
    Written {
        key: String,
        earlier: Option<StagedWrite>,
    },
}

#[derive(Debug)]
pub(crate) struct StagedWrite {
    pub(crate) value: Option<Bytes>,
    pub(crate) ttl: Option<Duration>,
}

impl Change {
    fn bytes(&self) -> usize {
        let own = match self {
            Self::Published { event_type } => event_type.len(),
            Self::Replaced(_, outgoing) => outgoing.message.body.len(),
            Self::Written { key, earlier } => {
                key.len() + earlier.as_ref().and_then(|write| write.value.as_ref()).map_or(0, Bytes::len)
            }
        };
        own + size_of::<Self>()
    }
}

impl Marks {
    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Call it only if there is a mark.
    pub(crate) fn record(&mut self, change: Change) {
        if let Change::Written { key, .. } = &change
            && !self.saved_keys.insert(key.clone())
        {
            return;
        }
        self.saved_bytes += change.bytes();
        self.changes.push(change);
    }
}

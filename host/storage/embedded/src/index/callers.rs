//! The work for which callers wait, and its share of the claims.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use sprag_core::ids::SessionId;
use tokio::sync::Notify;

/// After this many consecutive claims for callers, the oldest work gets one.
const MAX_STREAK: u32 = 3;

/// Which work a receiver takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Selection {
    Any,
    Awaited,
}

/// One entity's awaited work. It is also in the ordinary lists, so an entry in either may have been taken already.
#[derive(Debug, Default)]
pub(super) struct AwaitedWork {
    pub(super) sessions: VecDeque<SessionId>,
    /// The sequence numbers of messages without sessions.
    pub(super) messages: BTreeSet<i64>,
    pub(super) wake: Arc<Notify>,
    streak: u32,
}

impl AwaitedWork {
    /// Counts a claim, and returns whether awaited work comes first in it.
    pub(super) fn take_turn(&mut self, selection: Selection) -> bool {
        if selection == Selection::Awaited {
            return true;
        }
        let has_turn = self.streak < MAX_STREAK && !(self.sessions.is_empty() && self.messages.is_empty());
        self.streak = if has_turn { self.streak + 1 } else { 0 };
        has_turn
    }
}

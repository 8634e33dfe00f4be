//! When several messages of a session may share one commit.
//!
//! Only the ordinary case is batched: new events that succeed in a session with nothing blocked or parked. Such a
//! decision changes nothing that the next decision depends on, except handler state.

use super::Arrival;
use crate::{
    effect::{Commit, Effect},
    message::MessageType,
    session_state::SessionState,
};

/// Whether a message may run before its predecessors have committed, provided that the store knows nothing of it.
/// A redelivered message may be the one that crashed a host, so it runs and commits alone.
pub fn may_run_ahead(arrival: &Arrival, state: &SessionState) -> bool {
    arrival.kind == MessageType::Event && !arrival.was_seen() && state.block.is_none() && state.parked == 0
}

/// Whether a commit may wait for the next message and share its transaction.
pub fn may_share_commit(commit: &Commit) -> bool {
    let [Effect::Store(write), Effect::Complete] = &commit.effects[..] else { return false };
    write.unit.transaction.is_none() && write.lease.is_none() && write.action.is_none()
}

//! When several messages of a session may share one commit.
//!
//! Only ordinary successes are batched: those of new events in a session with nothing blocked or parked, and those of
//! parked events that have never run. Such a decision changes nothing that the next decision depends on, except handler
//! state and the count of parked messages.

use super::{Answer, Arrival, Ownership, StoredOutcome, call_id};
use crate::{
    effect::{Commit, Effect},
    message::{MessageType, Origin},
    outcome::Outcome,
    session_state::SessionState,
};

/// Whether a message may run before its predecessors have committed, provided that the store knows nothing of it.
/// A redelivered message may be the one that crashed a host, so it runs and commits alone.
pub fn may_run_ahead(arrival: &Arrival, state: &SessionState) -> bool {
    arrival.kind == MessageType::Event && !arrival.was_seen() && state.block.is_none() && state.parked == 0
}

/// Whether a parked message may run before its predecessors have committed, provided that it [`has_only_waited`].
/// A call commits alone, because parking has already written its record.
pub fn may_drain_ahead(arrival: &Arrival, state: &SessionState) -> bool {
    let is_plain_event = arrival.kind == MessageType::Event
        && arrival.reuse.is_none()
        && arrival.action.is_none()
        && call_id(arrival, state).is_none();
    let is_draining = state.block.is_none() && state.backoff.is_none() && state.skip_parked.is_none();
    arrival.origin == Origin::Parked && !arrival.on_nimbus_topology && is_plain_event && is_draining
}

/// Whether all that the store knows of a message is that it was parked.
pub fn has_only_waited(arrival: &Arrival, answer: &Answer) -> bool {
    answer.outcome == Some(StoredOutcome { outcome: Outcome::Deferred, attempts: 0 })
        && !answer.is_done()
        && answer.decision.is_none()
        && arrival.ownership(answer) == Ownership::Own
}

/// Whether a commit may wait for the next message and share its transaction.
pub fn may_share_commit(commit: &Commit) -> bool {
    let [Effect::Store(write), Effect::Complete] = &commit.effects[..] else { return false };
    write.unit.transaction.is_none() && write.lease.is_none() && write.action.is_none()
}

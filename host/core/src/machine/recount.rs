//! Corrects a session state that another program has reset or rewritten (P42).

use std::time::Duration;

use super::Arrival;
use crate::{
    call::Ticket,
    effect::{Effect, OutcomeWrite},
    format::nimbus,
    ids::{EventId, MessageId, SessionId},
    message::{Message, MessageType, Origin, Value, property},
    outcome::Outcome,
    session_state::{Backoff, Block, BlockKind, SessionState},
    time::Timestamp,
};

/// Ends the wait for NimBus's replays if its drain trigger has been removed from the subscription.
const MAX_REPLAY_WAIT: Duration = Duration::from_secs(86_400);

/// What is known about a session's state without reading its parked messages.
#[derive(Debug, Clone, Copy, Default)]
pub struct StateEvidence {
    /// The stored bytes are not those that Sprag writes for this state.
    pub is_foreign: bool,
    /// The store or the broker knows of at least this many parked messages.
    pub expected: u32,
}

/// The parked messages that a recount has found.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ParkedCopies {
    pub count: u32,
    /// Above all their parking numbers.
    pub next_sequence: u32,
}

impl ParkedCopies {
    pub fn add(&mut self, parking_number: Option<u32>) {
        self.count = self.count.saturating_add(1);
        self.next_sequence = self.next_sequence.max(parking_number.map_or(0, |number| number.saturating_add(1)));
    }
}

/// Whether the parked messages must be counted before the session's next message is decided.
pub fn needs_recount(state: &SessionState, evidence: StateEvidence) -> bool {
    // A repair counts one message more than it has found.
    let reuses_numbers = state.parked > state.next_sequence.saturating_add(1);
    evidence.expected > state.parked || state.parked > 0 && evidence.is_foreign || reuses_numbers
}

/// Whether an operator or another program has asked for a recount with this delivery.
pub fn requests_recount(arrival: &Arrival) -> bool {
    let message = &arrival.message;
    let is_request = match arrival.kind {
        MessageType::MendSession => true,
        MessageType::DrainTrigger => {
            message.property(nimbus::TO).is_some() || message.property(property::SIGNATURE).is_none()
        }
        _ => false,
    };
    is_request && arrival.origin == Origin::Main
}

/// A cleared block stays cleared: that is how NimBus's operators let a session continue. Sprag's own count is never
/// lowered, because a peek can miss messages.
pub fn after_recount(state: &SessionState, evidence: StateEvidence, found: ParkedCopies) -> SessionState {
    let parked = if evidence.is_foreign { found.count } else { found.count.max(state.parked) };
    let next_sequence = state.next_sequence.max(found.next_sequence).max(parked.saturating_sub(1));
    let backoff = state.backoff.clone().filter(|_| parked > 0 || state.block.is_some());
    SessionState { parked, next_sequence, backoff, ..state.clone() }
}

/// Postpones the drain until `trigger` arrives, which is queued behind NimBus's replays. Meanwhile the replays run, and
/// the new messages between them are parked.
pub fn await_replays(state: SessionState, replay: EventId, trigger: MessageId, now: Timestamp) -> SessionState {
    let until = now.after(MAX_REPLAY_WAIT);
    let backoff = Backoff { event_id: replay, failures: 0, until, ended_by: trigger, awaits_replays: true };
    SessionState { backoff: Some(Box::new(backoff)), ..state }
}

/// The blocks that resets have cleared, from the session's events. Such an event still awaits its job, its retry or an
/// operator. It is deferred while its retry is parked.
pub fn former_blockers<'a>(state: &SessionState, events: impl IntoIterator<Item = &'a OutcomeWrite>) -> Vec<Block> {
    let has_blocked = |event: &&OutcomeWrite| match event.outcome {
        Outcome::Failed | Outcome::Handoff => true,
        Outcome::Deferred => event.attempts > 0,
        _ => false,
    };
    let blockers = events.into_iter().filter(has_blocked);
    blockers.filter(|event| !state.is_blocked_by(&event.event_id)).map(Block::from).collect()
}

/// Whether the message would run a former blocker as a second event. A handoff leaves no inbox record, so the two
/// events could each start the job.
pub fn copies_former_blocker(arrival: &Arrival, blockers: &[Block]) -> bool {
    blockers.iter().any(|block| !block.is_of(&arrival.event_id) && arrival.is_copy_of(block))
        // A repeated call is recognised by its record.
        && Ticket::of(&arrival.message).is_none()
}

impl From<&OutcomeWrite> for Block {
    fn from(event: &OutcomeWrite) -> Self {
        Self {
            event_id: event.event_id.clone(),
            source_id: event.source_id.clone(),
            kind: if event.outcome == Outcome::Handoff { BlockKind::Handoff } else { BlockKind::Failure },
            attempt: event.attempts,
            since_attempt: 0,
            since: event.at,
        }
    }
}

/// After a reset, a stored decision can write its block again. It must not forget the messages parked since.
pub(super) fn with_current_counts(effects: &[Effect], current: &SessionState) -> Vec<Effect> {
    let mut effects = effects.to_vec();
    for effect in &mut effects {
        if let Effect::SetState(state) = effect
            && current.parked > 0
            && state.next_sequence < current.next_sequence
        {
            state.parked = current.parked;
            state.next_sequence = current.next_sequence;
        }
    }
    effects
}

/// A drain trigger that is not signed yet.
pub fn drain_trigger(session: Option<SessionId>, id: MessageId) -> Message {
    let mut message = Message { message_id: Some(id), session_id: session, ..Message::default() };
    message.set_property(property::MESSAGE_TYPE, Value::string(MessageType::DrainTrigger.name()));
    message
}

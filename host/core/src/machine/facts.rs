//! The inputs and results of the machine's decisions. P and A numbers refer to `protocol.md` and `cases.md` in
//! `docs/internals`.
//!
//! The paths by kind of message share these rules: `ownership` (colliding event ids), `transient` (backoff), `guards`
//! (limits on hops, conflicts and crashes), `batch` (shared commits), `passing` (unknown types and unreadable messages)
//! and `recount` (session state that was reset).

use std::time::Duration;

use super::Arrival;
use crate::{
    action::{Action, ActionState},
    call::{Reply, StoredCall},
    effect::{Commit, Decision, ExpectedEvent, OutcomeWrite, StoreWrite},
    ids::{Digest, EndpointName, EventType, HandlerName, LeaseOwner, MessageId, SessionId},
    message::Origin,
    outcome::Outcome,
    retry::RetryPolicy,
    run::{End, UnitOfWork},
    seal::Seal,
    session_state::{Backoff, Block, SessionState},
    time::Timestamp,
    workflow::StoredWorkflow,
};

/// An endpoint's settings for its deliveries.
#[derive(Debug, Clone)]
pub struct Rules {
    pub endpoint: EndpointName,
    /// The source has sessions.
    pub sessions: bool,
    /// The inbox is on.
    pub inbox: bool,
    pub pass_rule: PassRule,
    pub retry: Option<RetryPolicy>,
    /// The delay after a first transient result. It doubles with each further one.
    pub backoff: Duration,
    /// The source's delivery limit, which also bounds the transient results that the host counts itself.
    pub max_deliveries: u32,
    /// How many runs a host crash may interrupt before the event fails as `host-ended` (P23).
    pub host_ended_limit: u32,
    /// Messages of completed events are kept, too (P38).
    pub keep_bodies: bool,
    pub seal: Seal,
}

/// Which messages a session passes although no handler could process them. It follows from the endpoint's source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PassRule {
    /// Every message of the source was addressed to this endpoint.
    Nothing,
    /// The source also carries other subscribers' types.
    UnknownTypes,
    /// Unreadable messages too, as NimBus does.
    Everything,
}

/// The store's records of a delivery.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Answer {
    /// The delivery's own id is recorded in the inbox.
    pub own_recorded: bool,
    /// The source id is recorded in the inbox.
    pub source_recorded: bool,
    /// The delivery's own id or its source id is final (P2).
    pub is_final: bool,
    /// An earlier decision on this delivery, whose effects may be only partly applied (P1).
    pub decision: Option<Decision>,
    /// Filled only if the query requests it.
    pub outcome: Option<StoredOutcome>,
    /// The message that the event's row describes, also while the event is pending. Requested with the outcome.
    pub owner: Option<EventOwner>,
}

impl Answer {
    /// The inbox has the message.
    pub(super) fn is_recorded(&self) -> bool {
        self.own_recorded || self.source_recorded
    }

    /// The event was skipped, settled or dead-lettered, and no resubmission has reopened it. Its ids stay final either
    /// way, so that a late copy of its first message does not run.
    pub(super) fn has_ended(&self) -> bool {
        self.is_final && self.outcome.as_ref().is_none_or(|stored| stored.outcome.is_final())
    }

    /// The event has been tried, and nothing is decided.
    pub fn is_pending(&self) -> bool {
        self.outcome.is_none() && self.owner.is_some()
    }

    /// The condition of a write that was decided on this answer.
    pub(super) fn expected(&self) -> ExpectedEvent {
        match self.outcome {
            Some(StoredOutcome { outcome, attempts }) => ExpectedEvent::Decided { outcome, attempts },
            None => ExpectedEvent::Undecided,
        }
    }
}

/// The message that an event id belongs to. Producers choose event ids, so different messages can claim the same one.
#[derive(Debug, Clone, PartialEq)]
pub struct EventOwner {
    pub source_id: Option<MessageId>,
    pub session: Option<SessionId>,
    pub event_type: EventType,
    /// See [`OutcomeWrite::payload_digest`].
    pub payload_digest: Option<i64>,
}

impl From<&OutcomeWrite> for EventOwner {
    fn from(event: &OutcomeWrite) -> Self {
        Self {
            source_id: event.source_id.clone(),
            session: event.session.clone(),
            event_type: event.event_type.clone(),
            payload_digest: event.payload_digest,
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct StoredOutcome {
    pub outcome: Outcome,
    pub attempts: u32,
}

/// Whether a handler claims the event's type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Claim {
    Handler,
    /// No configured handler claims the type (P27).
    Nobody,
    /// No handler gets the message because it is malformed, and its type is a workflow's signal.
    UnreadableSignal,
    /// A handler that the endpoint needs is not loaded: nothing runs, nothing is decided.
    NotReady,
}

/// The inputs of a decision, apart from the delivery itself.
#[derive(Debug, Clone)]
pub struct Known<'a> {
    pub now: Timestamp,
    pub state: &'a SessionState,
    /// The state differs from what the transport holds: the next commit writes it.
    pub state_changed: bool,
    /// The session's [`former_blockers`](super::former_blockers) when it was claimed.
    pub former_blockers: &'a [Block],
    pub answer: &'a Answer,
    /// The operator's action that the delivery carries.
    pub action: Option<&'a Action>,
    /// What is stored under the delivery's [`call_id`](super::call_id), read before `answer`.
    /// `None` if it has no such id.
    pub call: Option<&'a StoredCall>,
    /// What is stored in the delivery's [`workflow_slot`](super::workflow_slot). `None` if it has none.
    pub workflow: Option<&'a StoredWorkflow>,
    pub claim: Claim,
    /// Runs of this delivery that a host crash interrupted.
    pub host_ended: u32,
    pub lease: Lease,
    /// Why the source refused a copy of this message. It can then be neither parked by copying nor retried (A42).
    pub too_large: Option<&'a str>,
}

/// The state of the lease on a delivery's event.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Lease {
    /// The endpoint uses no leases, or the delivery has no id to lease.
    #[default]
    Off,
    /// The delivery leads to no run: it is a settlement, a deadline or a skip.
    NotTaken,
    Held(LeaseOwner),
    /// The event was handed off and is not settled, so it must not run again (P26).
    HandedOff,
}

/// What to do next with a delivery.
#[derive(Debug, Clone, PartialEq)]
pub enum Next {
    Commit(Commit),
    /// Process the parked messages first, then decide again with the resulting state.
    Drain,
    /// Run the handler.
    Run {
        attempt: u32,
    },
    /// Release the delivery undecided, because the endpoint is not ready.
    PutBack,
}

/// A finished run.
#[derive(Debug, Clone)]
pub struct Ended<'a> {
    pub end: End,
    pub unit: UnitOfWork,
    /// The reply to the caller, which is not among the unit's outgoing messages.
    pub reply: Option<Reply>,
    pub attempt: u32,
    pub handler: &'a HandlerName,
    pub digest: Digest,
    pub started_at: Timestamp,
    pub took: Duration,
    /// Uniform in 0..1, for the retry policy's jitter.
    pub random: f64,
    /// After a transient result, the message is parked even for a short delay, so that what is queued behind it
    /// gets its turn.
    pub must_park: bool,
    /// The transient result says that a service cannot run the job yet. It uses no delivery.
    pub is_outage: bool,
    /// The result is not the own answer of a service's job, which may have taken effect.
    pub is_in_doubt: bool,
}

/// The decision after a run.
#[derive(Debug, Clone, PartialEq)]
pub enum Concluded {
    Commit(Commit),
    /// Nothing is decided, and the message is redelivered. `note` records the attempt, and is written best effort.
    PutBack {
        delay: Duration,
        note: Box<StoreWrite>,
        /// Lets the message wait outside its session's queue. None: the delivery is abandoned. A parked copy is
        /// released either way.
        postpone: Option<Commit>,
    },
}

/// The session is not blocked and has parked messages, which precede all others (A04).
pub(super) fn is_drainable(arrival: &Arrival, known: &Known<'_>) -> bool {
    known.state.block.is_none() && known.state.parked > 0 && !is_backing_off(arrival, known)
}

/// The first parked message waits for its next try, and this delivery does not end the wait.
pub(super) fn is_backing_off(arrival: &Arrival, known: &Known<'_>) -> bool {
    let waits = |backoff: &Backoff| known.now < backoff.until && arrival.message_id.as_ref() != Some(&backoff.ended_by);
    arrival.origin == Origin::Main && known.state.backoff.as_deref().is_some_and(waits)
}

/// The action of a control message, if it has not been applied yet.
pub(super) fn open_action<'a>(known: &Known<'a>) -> Option<&'a Action> {
    known.action.filter(|action| action.state == ActionState::Open)
}

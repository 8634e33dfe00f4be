//! What a decision asks for: an ordered list of effects, ending one delivery.
//!
//! On the embedded engine a commit is one transaction. On a remote transport its effects are carried out in the order listed,
//! which the machine chose so that a crash between any two of them is safe (spec 3, `docs/internals/protocol.md`).

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    ids::{
        ActionId, Digest, EndpointName, EntityName, EventId, EventType, HandlerName, LeaseOwner, MessageId, SessionId,
    },
    message::Message,
    named_enum::named_enum,
    outcome::{Failure, Outcome, kind},
    reason::ReasonKind,
    run::UnitOfWork,
    session_state::SessionState,
    time::Timestamp,
    timer::Timer,
};

/// All that one decision changes.
#[derive(Debug, Clone, PartialEq)]
pub struct Commit {
    pub endpoint: EndpointName,
    pub effects: Vec<Effect>,
}

impl Commit {
    /// The store's transaction, if there is one.
    pub fn write(&self) -> Option<&StoreWrite> {
        self.effects.iter().find_map(|effect| if let Effect::Store(write) = effect { Some(&**write) } else { None })
    }
}

/// One step of a commit.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// The database transaction: all of it or nothing.
    Store(Box<StoreWrite>),
    /// Puts a message of the host's own onto the endpoint's source: a retry, a handoff's deadline, a drain trigger.
    /// Sending one whose id is already there is no error and adds nothing.
    Enqueue(Box<Message>),
    /// Takes a scheduled message of the host's own back, by message id. Best effort.
    CancelScheduled(MessageId),
    /// Writes the session's state; an idle one is cleared to null (P32).
    SetState(SessionState),
    /// Puts the delivery aside behind the session's block. On a transport that parks by copying this sends the copy, which says whose it is under
    /// the hosts' seal (P31); the delivery itself is settled by the [`Effect::Complete`] that follows. Where parking is a change of place, both
    /// are one and the copy is not needed.
    Park { sequence: u32, copy: Box<Message> },
    /// Settles the delivery: done with it.
    Complete,
    /// Moves the delivery to the dead-letter queue.
    DeadLetter { reason: String, description: String },
}

/// What the database transaction of one decision writes. Everything is optional but the endpoint.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct StoreWrite {
    /// Inbox records, in this order: source id first (seed 000). Empty when the inbox is off or the id unusable.
    pub record: Vec<MessageId>,
    /// Ids that are final from now on: never run again but by a resubmission (P2).
    pub finals: Vec<MessageId>,
    /// The decision on this delivery (P1). First one wins; where one is there already, `unit` is dropped.
    pub decision: Option<Decision>,
    /// The event's current outcome.
    pub outcome: Option<OutcomeWrite>,
    /// The event id was free when the store was asked. If the event's row has a source id by now, and that, its session
    /// or its payload digest differs from the outcome's, another message has taken the id: nothing is written.
    pub claims_event: bool,
    /// What `outcome` was decided on. If the event's row says otherwise by now, nothing is written.
    pub expects: Option<ExpectedEvent>,
    /// One more line of the event's history.
    pub history: Option<HistoryLine>,
    /// State writes and outgoing messages of a run that succeeded.
    pub unit: UnitOfWork,
    /// An operator's action that this decision carries out or refuses.
    pub action: Option<ActionWrite>,
    /// What becomes of the lease under which the delivery was decided, or of the one that a handoff left (mode `lease`, spec 4).
    pub lease: Option<LeaseEnd>,
    /// Nothing is written unless this is still the session's newest token.
    pub fence: Option<Fence>,
    /// The inputs of the run, for replay. Stored and deleted with the outcome's kept message.
    pub recording: Option<Bytes>,
}

/// The decision that gives a call its answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnswerCause {
    pub event_id: EventId,
    pub attempts: u32,
    pub at: Timestamp,
}

impl StoreWrite {
    /// `None` for a write that has no history entry, and so decides nothing.
    pub(crate) fn answer_cause(&self) -> Option<AnswerCause> {
        let line = self.history.as_ref()?;
        let attempts = self.outcome.as_ref().map_or(line.attempt, |event| event.attempts);
        Some(AnswerCause { event_id: line.event_id.clone(), attempts, at: line.at })
    }
}

/// The state of an event's row that a decision depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpectedEvent {
    /// The event has no row, or is pending.
    Undecided,
    Decided {
        outcome: Outcome,
        attempts: u32,
    },
}

/// A fencing token, issued by the store each time a host claims the session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fence {
    pub session: SessionId,
    pub token: i64,
}

/// The end of a lease, in the transaction of the decision that ends it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseEnd {
    /// What was leased: the event's source id.
    pub id: MessageId,
    /// The acquisition that has to hold it still; where it does not, nothing of the write is written. None: the lease of a handoff, which nobody
    /// holds; no error when there is none.
    pub owner: Option<LeaseOwner>,
    pub how: LeaseEnding,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum LeaseEnding {
    /// The lease goes. Whether the event is done is told by the records and final ids of the same write.
    Over,
    /// The lease stays, without an expiry, until the handoff is settled (P26).
    HandedOff,
}

/// A decision, kept until its effects are known to be done (P1).
#[derive(Debug, Clone, PartialEq)]
pub struct Decision {
    pub message_id: MessageId,
    pub outcome: Outcome,
    /// The attempt that it decides.
    pub attempt: u32,
    /// What followed the store's transaction; a redelivery carries it out again, each step being repeatable.
    pub rest: Vec<Effect>,
}

/// When an outcome may replace the one that is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum OutcomeGuard {
    /// Unless the stored one is final or knows of more attempts: a stale write changes nothing.
    #[default]
    Newer,
    /// Only where none is stored (P8); a pending event has none.
    IfAbsent,
    /// Over a final one too: a resubmission's.
    Resubmitted,
}

/// The row of one event at one endpoint, as it is to be. What is none, empty or zero here and is not about the end itself (ids, session, event type,
/// correlation id, handler, digest, `enqueued_at`, `keep`) leaves what is stored; `outcome`, `reason`, `error`, `attempts` and `at` are always written.
#[derive(Debug, Clone, PartialEq)]
pub struct OutcomeWrite {
    pub event_id: EventId,
    /// The message id of the delivery that this outcome is about.
    pub message_id: Option<MessageId>,
    /// The id under which the transport first delivered the event.
    pub source_id: Option<MessageId>,
    pub session: Option<SessionId>,
    pub event_type: EventType,
    /// In the form of [`stored_correlation_id`](crate::identity::stored_correlation_id).
    pub correlation_id: Option<String>,
    /// Identifies the message's type and payload as they first arrived. `None` keeps the stored digest.
    pub payload_digest: Option<i64>,
    pub outcome: Outcome,
    pub guard: OutcomeGuard,
    pub reason: Option<String>,
    pub reason_kind: Option<ReasonKind>,
    pub error: Option<Failure>,
    /// Runs so far.
    pub attempts: u32,
    pub handler: Option<HandlerName>,
    pub digest: Option<Digest>,
    pub enqueued_at: Timestamp,
    pub at: Timestamp,
    /// The message, kept while the event is unresolved so that it can be resubmitted (P38). None: keep what is there;
    /// a final outcome lets the store drop it after its time.
    pub keep: Option<Box<Message>>,
}

impl OutcomeWrite {
    pub fn is_left_by_nimbus(&self) -> bool {
        self.error.as_ref().is_some_and(|error| error.kind == kind::LEFT_BY_NIMBUS)
    }

    /// An event of which no more is known than that it was there: a store takes this only where it has no outcome (P8).
    pub fn pending(event_id: EventId, at: Timestamp) -> Self {
        Self {
            event_id,
            message_id: None,
            source_id: None,
            session: None,
            event_type: "".into(),
            correlation_id: None,
            payload_digest: None,
            outcome: Outcome::Pending,
            guard: OutcomeGuard::IfAbsent,
            reason: None,
            reason_kind: None,
            error: None,
            attempts: 0,
            handler: None,
            digest: None,
            enqueued_at: Timestamp::default(),
            at,
            keep: None,
        }
    }
}

named_enum! {
    /// What a line of an event's history tells.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
    pub enum HistoryKind {
        /// A run that ended, however.
        Run = "run",
        Parked = "parked",
        Duplicate = "duplicate",
        /// A decision without a run: no handler, limit of runs that ended with the process, deadline, skip.
        Decided = "decided",
        /// An operator's action.
        Action = "action",
        /// A run that ended without a decision, so the message is redelivered.
        Transient = "transient",
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct HistoryLine {
    pub event_id: EventId,
    pub kind: HistoryKind,
    pub at: Timestamp,
    pub message_id: Option<MessageId>,
    pub outcome: Option<Outcome>,
    pub attempt: u32,
    pub started_at: Option<Timestamp>,
    /// How long the run took.
    pub took: Option<Duration>,
    pub handler: Option<HandlerName>,
    pub digest: Option<Digest>,
    pub reason: Option<String>,
    pub reason_kind: Option<ReasonKind>,
    pub error: Option<Failure>,
    /// The operator, for an action.
    pub by: Option<String>,
    /// How long the delivery had waited to be taken when its run began.
    pub queued: Option<Duration>,
    /// The message that the event came from: its sender's word.
    pub cause: Option<MessageId>,
    /// What left with it.
    pub published: Option<Box<Published>>,
    /// When the event runs again by itself, for a failure that has a retry.
    pub retry_at: Option<Timestamp>,
}

impl HistoryLine {
    /// A line that says nothing more yet.
    pub fn new(event_id: EventId, kind: HistoryKind, at: Timestamp) -> Self {
        Self {
            event_id,
            kind,
            at,
            message_id: None,
            outcome: None,
            attempt: 0,
            started_at: None,
            took: None,
            handler: None,
            digest: None,
            reason: None,
            reason_kind: None,
            error: None,
            by: None,
            queued: None,
            cause: None,
            published: None,
            retry_at: None,
        }
    }
}

/// Messages that left with a run, or that an operator made of the event: what leads from an event to its effects.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Published {
    /// All of them, also those that are not listed.
    pub count: u32,
    /// At most [`Published::MOST`].
    pub first: Vec<PublishedMessage>,
    /// The log tail of a failed run. It shares this JSON column so that stores need no migration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PublishedMessage {
    pub entity: EntityName,
    pub message_id: Option<MessageId>,
    pub event_type: EventType,
    pub session: Option<SessionId>,
    /// When it becomes visible, for one that was scheduled.
    pub due: Option<i64>,
    /// The name of the timer, if the message is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timer: Option<String>,
    /// It went to the handled message's reply-to address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_reply: bool,
}

impl Published {
    /// How many are listed: a run may publish thousands, and its history is read as a whole.
    pub const MOST: usize = 100;

    /// None where nothing left.
    pub fn of<'m>(messages: impl ExactSizeIterator<Item = (&'m EntityName, &'m Message)>) -> Option<Box<Self>> {
        let count = u32::try_from(messages.len()).unwrap_or(u32::MAX);
        let line = |(entity, message): (&EntityName, &Message)| PublishedMessage {
            entity: entity.clone(),
            message_id: message.message_id.clone(),
            event_type: message.event_type(),
            session: message.session_id.clone(),
            due: message.scheduled_for.map(|at| at.0),
            timer: Timer::of(message).map(|timer| timer.name.to_owned()),
            is_reply: false,
        };
        (count > 0).then(|| Box::new(Self { count, first: messages.take(Self::MOST).map(line).collect(), log: None }))
    }

    /// As stores keep it.
    pub fn to_text(&self) -> String {
        serde_json::to_string(self).expect("texts and numbers are JSON")
    }

    /// None when it is not what [`Published::to_text`] wrote.
    pub fn from_text(text: &str) -> Option<Box<Self>> {
        serde_json::from_str(text).ok()
    }
}

/// How an operator's action ended.
#[derive(Debug, Clone, PartialEq)]
pub struct ActionWrite {
    pub id: ActionId,
    pub result: ActionResult,
    pub at: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ActionResult {
    Applied {
        text: String,
    },
    /// Something else had already taken effect; the text names it.
    Conflict {
        text: String,
    },
}

//! Where messages come from and go to.
//!
//! Start reading at [`Transport`], then [`Session`]. The test kit's `MemoryTransport` is the small implementation; the embedded
//! broker in `host/storage/embedded` is the durable one; both pass `sprag_testkit::transport`.
//!
//! The worker and operators get a [`Transport`], which sends and inspects. Only the split engine gets a
//! [`ReceivingTransport`]. `calls` wakes waiting callers, and `steps` serves a workflow's running steps.
//!
//! *Invariant:* this crate knows no runtime and no loop, and decides nothing: it only carries out.

mod calls;
mod cancellation;
mod deferred_processor;
mod error;
mod head;
mod pending_input;
mod receipt;
mod steps;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
pub use calls::{Awaited, CallSupport, Callers, Destination, Priority, SentCall, Subscription, VolatileCall};
pub use cancellation::{CancelOnDrop, Cancellation};
pub use deferred_processor::DeferredProcessor;
pub use error::Error;
pub use head::{Head, HeadState, Upkeep};
pub use pending_input::{PendingInput, Watermark};
pub use receipt::Receipt;
use sprag_core::{
    ids::{EntityName, MessageId, SequenceNumber, SessionId},
    message::{Delivery, LockToken, Message, Origin},
    time::{Skew, Timestamp},
};
use sprag_macros::async_trait;
pub use steps::{ListedStep, LocalSteps, SessionKey, StepSupport, live_query_key};

/// What to do with a delivery whose lock is held.
#[derive(Debug, Clone, PartialEq)]
pub enum Settlement {
    Complete,
    /// Back into its place; the delivery counts.
    Abandon,
    /// Back into its place as if it had not been handed over: the delivery does not count.
    Release,
    DeadLetter {
        reason: String,
        description: String,
    },
}

/// What a look at a session's parked messages found.
#[derive(Debug, Clone)]
pub enum Parked {
    /// The oldest one, locked.
    Copy(Delivery),
    /// None. `certain` where the transport cannot be wrong about it; else one look is not proof (P17).
    Empty { certain: bool },
    /// Another receiver holds the parked messages: not the same as empty.
    Busy,
}

/// A part of an entity that can be looked at.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Part {
    Active,
    Scheduled,
    Parked,
    DeadLetters,
}

/// A place in which messages of an endpoint can be, as [`MessageBrowser::peek`] takes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    pub entity: EntityName,
    pub part: Part,
    /// Not every endpoint has it. Where it is not there, nothing is in it.
    pub is_optional: bool,
    /// No host puts anything there: what is in it the transport has given up by itself.
    pub is_transports: bool,
}

impl Place {
    pub fn new(entity: impl Into<EntityName>, part: Part) -> Self {
        Self { entity: entity.into(), part, is_optional: false, is_transports: false }
    }
}

/// A message that was looked at without locking it.
#[derive(Debug, Clone, PartialEq)]
pub struct Peeked {
    pub sequence: SequenceNumber,
    pub part: Part,
    pub enqueued_at: Timestamp,
    pub delivery_count: u32,
    /// The parking number, for a parked message.
    pub parked_as: Option<u32>,
    /// Since when it is parked or dead. None where the broker does not tell.
    pub moved_at: Option<Timestamp>,
    pub dead_letter_reason: Option<String>,
    pub dead_letter_description: Option<String>,
    /// The sender gave no message id, and the broker made one up.
    pub id_assigned: bool,
    pub message: Message,
}

/// Settings and counts of an entity.
#[derive(Debug, Clone, PartialEq)]
pub struct EntityInfo {
    pub name: EntityName,
    pub requires_session: bool,
    pub lock_duration: Duration,
    pub max_delivery_count: u32,
    pub active: u64,
    pub scheduled: u64,
    pub parked: u64,
    pub dead_letters: u64,
}

/// The settings of an entity that a host needs to serve it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntitySettings {
    pub requires_session: bool,
    pub lock_duration: Duration,
    pub max_delivery_count: u32,
}

/// A session as an operator sees it: one that has messages, state or a holder.
#[derive(Debug, Clone, PartialEq)]
pub struct SessionInfo {
    pub session: SessionId,
    pub state: Option<Bytes>,
    /// False: somebody holds the session, and the broker tells its state to nobody else.
    pub is_state_known: bool,
    pub active: u64,
    pub parked: u64,
    pub oldest_parked_at: Option<Timestamp>,
    pub locked: bool,
}

/// The counts of an entity, for monitoring.
#[derive(Debug, Clone, PartialEq)]
pub struct Depth {
    pub info: EntityInfo,
    pub oldest_parked_at: Option<Timestamp>,
    /// Set if a count is only a lower bound, and explains why.
    pub caveat: Option<String>,
}

/// The size at which Sprag's own engines end a page of peeked or received messages.
pub const PAGE_BYTES: usize = 4 << 20;

/// The result of [`Metered::scan`].
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Scan {
    pub messages: Vec<Peeked>,
    /// Where to continue, if the scan reached [`SCAN_LIMIT`] before it had enough matches.
    pub resume_at: Option<SequenceNumber>,
    /// How many messages were peeked, including those that did not match.
    pub examined: usize,
}

/// What [`Metered::take_dead_letters`] does with each dead letter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeadLetterAction {
    Replay,
    Remove,
}

/// The result of [`Metered::take_dead_letters`]. The counted dead letters are gone, also if there is an error.
#[derive(Debug, Default)]
pub struct Taken {
    pub count: u64,
    /// Why the others remain.
    pub error: Option<Error>,
}

impl Taken {
    pub fn into_result(self) -> Result<u64, Error> {
        self.error.map_or(Ok(self.count), Err)
    }
}

/// The result of [`Metered::session_page`].
#[derive(Debug, Clone, Default, PartialEq)]
pub struct SessionPage {
    pub sessions: Vec<SessionInfo>,
    pub next: Option<String>,
}

/// The most messages of one queue that one page of a listing examines on a [`Metered`] broker.
pub const SCAN_LIMIT: usize = 1_000;
/// The most messages that a search without pages examines on a [`Metered`] broker.
pub const SEARCH_LIMIT: usize = 10_000;

/// Queries whose cost does not grow with the backlog, for a broker that bills and throttles every peeked message.
#[async_trait]
pub trait Metered: Send + Sync {
    /// Like [`MessageBrowser::peek`], but examines at most [`SCAN_LIMIT`] messages of each queue.
    async fn scan(
        &self,
        entity: &EntityName,
        part: Part,
        session: Option<&SessionId>,
        from: SequenceNumber,
        max: usize,
    ) -> Result<Scan, Error>;

    /// One request for up to `max` messages in any state, locked ones included. A message that a receiver has deferred
    /// is listed as parked. Only an empty page marks the end.
    async fn peek_page(&self, entity: &EntityName, from: SequenceNumber, max: usize) -> Result<Vec<Peeked>, Error>;

    /// Lists up to `max` sessions in the broker's order. `with_state` omits those without state or parked messages.
    async fn session_page(
        &self,
        entity: &EntityName,
        cursor: Option<&str>,
        with_state: bool,
        max: usize,
    ) -> Result<SessionPage, Error>;

    /// Replays or removes dead letters. A remote broker delivers them only in order, so this locks those in front, at
    /// most [`SEARCH_LIMIT`], and releases them afterwards. A cancellation, or dropping the future, stops it between two
    /// dead letters.
    async fn take_dead_letters(
        &self,
        entity: &EntityName,
        sequences: &[SequenceNumber],
        action: DeadLetterAction,
        cancellation: &Cancellation,
    ) -> Taken;

    /// The cached size of one of the [`MessageBrowser::dead_letter_places`], if the broker reports it.
    async fn dead_letter_count(&self, place: &Place) -> Option<u64>;

    /// How often to poll for new dead letters.
    fn poll_interval(&self) -> Duration;

    /// `None` unless the source is on NimBus's topology.
    fn deferred_processor(&self, _source: &EntityName) -> Option<Box<dyn DeferredProcessor>> {
        None
    }
}

/// A broker as the worker and operators see it: they send and inspect, but cannot receive.
///
/// `sprag_testkit::transport` checks every implementation against the rules that the traits state.
pub trait Transport: MessageSender + MessageBrowser + EntityMonitor {}

impl<T: MessageSender + MessageBrowser + EntityMonitor> Transport for T {}

/// A broker as the split engine sees it.
pub trait ReceivingTransport: Transport + MessageReceiver {}

impl<T: Transport + MessageReceiver> ReceivingTransport for T {}

/// Locks and settles messages. Only an engine receives.
///
/// - A message is locked by one receiver at a time. So is a session, whose messages arrive in sequence order.
///   [`Session::receive`] returns the next one only after the previous one was settled or released.
/// - A released message keeps its position: no message of its session overtakes it.
/// - Locks run on monotonic time. After a lock expires, settlements fail with [`Error::LockLost`] and change nothing.
/// - A delivery past the entity's delivery limit is dead-lettered with reason `MaxDeliveryCountExceeded`, except after
///   [`MessageReceiver::keep_exhausted`].
#[async_trait]
pub trait MessageReceiver: Send + Sync + 'static {
    /// Asks the broker to keep delivering the source's messages past their delivery limit, because the caller enforces
    /// it. Dead-lettering one would let its session continue without it. A remote broker ignores this.
    fn keep_exhausted(&self, _source: &EntityName) {}

    /// The next session with something to do that nobody holds. None after `wait`.
    async fn accept_next(&self, source: &EntityName, wait: Duration) -> Result<Option<Arc<dyn Session>>, Error>;

    /// The named session, whether or not it has messages. [`Error::SessionHeld`] when somebody still holds it after `wait`.
    async fn accept(&self, source: &EntityName, session: &SessionId, wait: Duration)
    -> Result<Arc<dyn Session>, Error>;

    /// Up to `max` messages of an entity without sessions, at least one unless `wait` passes.
    async fn receive(&self, source: &EntityName, max: usize, wait: Duration) -> Result<Vec<Delivery>, Error>;

    /// Extends a delivery's lock (entities without sessions). Answers for how long it holds from now.
    async fn renew(&self, source: &EntityName, lock: LockToken) -> Result<Duration, Error>;

    /// Like [`SessionChecks::confirm`], for an entity without sessions.
    async fn confirm(&self, _source: &EntityName, _lock: LockToken) -> Result<(), Error> {
        Ok(())
    }

    /// Settles a delivery of an entity without sessions.
    async fn settle(&self, source: &EntityName, lock: LockToken, settlement: Settlement) -> Result<(), Error>;
}

/// Adds messages to entities and withdraws them. A send returns once the messages are as durable as the broker makes
/// them, and a refused send stores nothing.
#[async_trait]
pub trait MessageSender: Send + Sync + 'static {
    /// Sends all or none. A message with `scheduled_for` becomes visible then. Answers the numbers, in order; none at all where the broker does not
    /// tell them (AMQP tells those of scheduled messages only). May refuse properties that are of no simple AMQP type.
    async fn send(&self, entity: &EntityName, messages: Vec<Message>) -> Result<Vec<SequenceNumber>, Error>;

    /// Like [`MessageSender::send`], with what the broker knows about routing. A remote broker reports nothing unmatched.
    async fn send_with_receipts(&self, entity: &EntityName, messages: Vec<Message>) -> Result<Vec<Receipt>, Error> {
        let numbers = self.send(entity, messages).await?;
        Ok(numbers.into_iter().map(|sequence| Receipt { sequence, is_unmatched: false, is_duplicate: false }).collect())
    }

    /// Sends one of the host's own messages to the source itself, bypassing duplicate detection. A remote broker may
    /// then hold the same id twice; the second copy is recognised on delivery.
    async fn enqueue(&self, source: &EntityName, message: Message) -> Result<(), Error>;

    /// Takes a scheduled message back.
    async fn cancel_scheduled(&self, entity: &EntityName, sequence: SequenceNumber) -> Result<(), Error>;

    /// Takes a scheduled message of the host's own back, by its id. False if none was found; a remote transport
    /// searches only briefly.
    async fn cancel_scheduled_id(&self, source: &EntityName, id: &MessageId) -> Result<bool, Error>;

    /// The entity's limit on the stored size of a message, if this transport enforces one itself.
    fn max_message_size(&self, _entity: &EntityName) -> Option<u64> {
        None
    }

    /// Where copies of parked messages are sent. None: parking is a change of place, and makes no copy.
    fn parks_in(&self, _source: &EntityName) -> Option<EntityName> {
        None
    }

    /// Puts dead letters back onto their entity as they were, without the dead-letter properties. Answers how many.
    async fn replay_dead_letters(&self, entity: &EntityName, sequences: &[SequenceNumber]) -> Result<u64, Error>;

    /// Ends dead letters, for who has their messages already. Answers how many.
    async fn remove_dead_letters(&self, entity: &EntityName, sequences: &[SequenceNumber]) -> Result<u64, Error>;

    /// `None` for a remote broker, which cannot wake a caller on another host.
    fn call_support(&self) -> Option<&dyn CallSupport> {
        None
    }

    /// The skew of the clock that decides when scheduled messages are due. Compute due times with it. Zero if unknown.
    fn clock_skew(&self) -> Skew {
        Skew::default()
    }
}

/// Reads messages and sessions without locking them.
#[async_trait]
pub trait MessageBrowser: Send + Sync + 'static {
    /// Looks without locking, from a sequence number on, in sequence order (parked: in parking order). Empty when there is nothing.
    ///
    /// Only an empty page marks the end: Sprag's own engines end a page with the message that reaches [`PAGE_BYTES`].
    /// Such a page has the lowest sequence numbers, so the next one starts after its highest. A remote broker ends a
    /// page after examining [`SEARCH_LIMIT`] messages, and fails with [`Error::ScanLimit`] if none of them matched.
    async fn peek(
        &self,
        entity: &EntityName,
        part: Part,
        session: Option<&SessionId>,
        from: SequenceNumber,
        max: usize,
    ) -> Result<Vec<Peeked>, Error>;

    /// Every place in which a message that comes from `source` can be: the entity itself, what waits for its time, what is parked, and the dead letters and
    /// transfer dead letters of all of these.
    fn places(&self, source: &EntityName) -> Vec<Place> {
        [Part::Active, Part::Scheduled, Part::Parked, Part::DeadLetters]
            .map(|part| Place::new(source.clone(), part))
            .to_vec()
    }

    /// Where a message that comes from `source` can be after the transport has given it up, by itself or for a host.
    fn dead_letter_places(&self, source: &EntityName) -> Vec<Place> {
        let is_dead = |place: &Place| place.part == Part::DeadLetters;
        self.places(source).into_iter().filter(is_dead).collect()
    }

    /// Where messages of the entity stay that it could not forward, as [`MessageBrowser::peek`] takes it. None: it forwards none.
    fn transfer_dead_letters(&self, _entity: &EntityName) -> Option<EntityName> {
        None
    }

    /// [`Metered::scan`] on a remote broker, else [`MessageBrowser::peek`].
    async fn peek_bounded(
        &self,
        entity: &EntityName,
        part: Part,
        session: Option<&SessionId>,
        from: SequenceNumber,
        max: usize,
    ) -> Result<Scan, Error> {
        match self.metered() {
            Some(metered) => metered.scan(entity, part, session, from, max).await,
            None => {
                let messages = self.peek(entity, part, session, from, max).await?;
                Ok(Scan { examined: messages.len(), messages, resume_at: None })
            }
        }
    }

    /// The number of a session's parked messages, if it is known without I/O.
    fn parked_count(&self, _source: &EntityName, _session: &SessionId) -> Option<usize> {
        None
    }

    /// The bounded queries of a remote broker. `None` if peeking is free.
    fn metered(&self) -> Option<&dyn Metered> {
        None
    }

    /// A bounded sample of the messages that are next in line. `None` if the broker cannot provide one.
    async fn heads(&self, _source: &EntityName) -> Result<Option<Vec<Head>>, Error> {
        Ok(None)
    }

    /// Sessions of an entity in order of their ids, after `after`, at most `max`. A broker that is not near does not list one that is held and
    /// has neither messages nor state, and may not tell the state of one that is held.
    async fn sessions(
        &self,
        entity: &EntityName,
        after: Option<&SessionId>,
        max: usize,
    ) -> Result<Vec<SessionInfo>, Error>;

    /// One session. None: it has neither messages nor state, and nobody holds it.
    async fn session(&self, entity: &EntityName, session: &SessionId) -> Result<Option<SessionInfo>, Error>;
}

/// The settings, counts and health of entities.
#[async_trait]
pub trait EntityMonitor: MessageBrowser {
    /// For each topic that this process routes, how many messages have matched no subscription.
    fn unmatched(&self) -> Vec<(EntityName, u64)> {
        Vec::new()
    }

    /// Whether the entity is there, and what serving it needs. Cheap, unlike [`EntityMonitor::describe`], which counts: for whoever only wants to
    /// know that.
    async fn settings(&self, entity: &EntityName) -> Result<EntitySettings, Error> {
        let EntityInfo { requires_session, lock_duration, max_delivery_count, .. } = self.describe(entity).await?;
        Ok(EntitySettings { requires_session, lock_duration, max_delivery_count })
    }

    /// Fails with [`Error::Unavailable`] if the broker does not respond. Any reply, also a refusal, shows that it does.
    async fn probe(&self, source: &EntityName) -> Result<(), Error> {
        // Peeking past the last message transfers none.
        self.peek(source, Part::Active, None, SequenceNumber(i64::MAX), 1).await.map(drop)
    }

    /// Why an endpoint cannot serve `source`, if an administrator has disabled it in a remote broker.
    async fn disabled(&self, _source: &EntityName) -> Result<Option<String>, Error> {
        Ok(None)
    }

    /// `None` unless hosts do the broker's background work.
    async fn upkeep(&self) -> Result<Option<Upkeep>, Error> {
        Ok(None)
    }

    /// Looks for a held session's other input that was durable by `until`. The cost does not depend on any backlog.
    /// `None` for a remote broker.
    async fn pending_input(
        &self,
        _source: &EntityName,
        _session: &SessionId,
        _until: Timestamp,
    ) -> Result<Option<PendingInput>, Error> {
        Ok(None)
    }

    /// `None` for a remote broker.
    fn step_support(&self) -> Option<&dyn StepSupport> {
        None
    }

    /// How many operations the broker has throttled.
    fn throttled(&self) -> u64 {
        0
    }

    /// Counts for monitoring. A remote transport caches them.
    async fn depth(&self, entity: &EntityName) -> Result<Depth, Error> {
        let info = self.describe(entity).await?;
        let oldest = match info.parked {
            0 => None,
            _ => self.peek(entity, Part::Parked, None, SequenceNumber(0), 1).await?.pop(),
        };
        Ok(Depth { info, oldest_parked_at: oldest.map(|it| it.moved_at.unwrap_or(it.enqueued_at)), caveat: None })
    }

    /// Settings and current counts. A remote transport may cap the counts; see [`Depth::caveat`].
    async fn describe(&self, entity: &EntityName) -> Result<EntityInfo, Error>;

    async fn entities(&self) -> Result<Vec<EntityInfo>, Error>;

    /// The entities by name only. Cheap, unlike [`EntityMonitor::entities`], which counts.
    async fn names(&self) -> Result<Vec<EntityName>, Error> {
        Ok(self.entities().await?.into_iter().map(|info| info.name).collect())
    }
}

/// The checks that only Sprag's own engines can make for a held session. A remote broker keeps the defaults.
#[async_trait]
pub trait SessionChecks: Send + Sync {
    /// Fails with [`Error::LockLost`] if an unsettled message has been erased or its lock is lost.
    async fn confirm(&self, _lock: LockToken) -> Result<(), Error> {
        Ok(())
    }

    /// The size of the next receive, which it also bounds: see `Claim::next_fetch_size`. 0 if it is unknown.
    async fn next_fetch_size(&self, _origin: Origin) -> Result<u64, Error> {
        Ok(0)
    }

    /// Up to `max` of the first messages as a receive would return them, but without locking them or counting a
    /// delivery. Empty if there is none, or if the transport cannot tell.
    async fn preview(&self, _max: usize) -> Result<Vec<Delivery>, Error> {
        Ok(Vec::new())
    }
}

/// A session that this host holds. Dropping it without [`Session::release`] gives it back when its lock lapses at the latest.
///
/// If a remote broker's link ends, the lock ends with it. Calls then fail with [`Error::LockLost`], and the transport
/// logs the cause.
#[async_trait]
pub trait Session: SessionChecks {
    fn id(&self) -> &SessionId;

    /// For how long the lock holds from now, without asking the broker: counted on monotonic time from the last renewal.
    fn remaining(&self) -> Duration;

    async fn renew(&self) -> Result<Duration, Error>;

    /// None and empty are the same: an idle session.
    async fn state(&self) -> Result<Option<Bytes>, Error>;
    async fn set_state(&self, state: Option<Bytes>) -> Result<(), Error>;

    /// The next message of the session. None after `wait`.
    async fn receive(&self, wait: Duration) -> Result<Option<Delivery>, Error>;

    /// Up to `limit` waiting messages, in order, without waiting for more. They may be settled concurrently.
    async fn receive_many(&self, _limit: usize) -> Result<Vec<Delivery>, Error> {
        Ok(self.receive(Duration::ZERO).await?.into_iter().collect())
    }

    /// Requests the next `count` messages for a later [`Session::receive_many`]. Returns whether that call may be made
    /// while earlier messages are still unsettled.
    fn prefetch(&self, _count: usize) -> bool {
        false
    }

    /// The oldest parked message of the session.
    async fn receive_parked(&self) -> Result<Parked, Error>;

    /// Puts a delivery aside as number `sequence`, and leaves it to be settled. Where parked is not a place, `copy` is sent as it stands: its words
    /// are under the hosts' seal (P31).
    async fn park(&self, delivery: &Delivery, sequence: u32, copy: &Message) -> Result<(), Error>;

    /// Settles a delivery of this session, parked ones too.
    async fn settle(&self, lock: LockToken, settlement: Settlement) -> Result<(), Error>;

    /// Gives the session back. Nobody is offered it before `pause` has passed, so that a delivery given back comes again after a back-off;
    /// where the transport cannot do that, it is held for as long. Unsettled messages return without counting a delivery.
    async fn release(&self, pause: Duration) -> Result<(), Error>;
}

/// Why a commit did not happen, or not whole.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CommitError {
    /// Before the first effect: nothing was changed, the delivery comes again (P5).
    #[error("the lock was lost before the commit")]
    LockLost,
    /// Nothing was changed; the run is to be repeated under the same lock (P4).
    #[error("state that the handler read was modified concurrently")]
    StateConflict,
    /// Nothing was changed: another message has changed the event, so this one has to be decided again.
    #[error("another message has changed the event")]
    EventChanged,
    /// Nothing was changed: somebody has taken over the lease under which it was decided; the delivery comes again (P5).
    #[error("the lease on the message was lost before the commit")]
    LeaseLost,
    /// Nothing was changed, or it is not known; the delivery comes again and finds out (P1, P5).
    #[error("{0}")]
    Unavailable(String),
    /// A request to the broker failed, and the store was not written. The message is redelivered.
    #[error("{0}")]
    Broker(String),
    /// The first effect took place and a later one did not; the redelivery carries out the rest (P1).
    #[error("partially applied: {0}")]
    Partial(String),
    /// The source takes no copy of the message, which is to be parked or to come again: it would be too large (A42). What came before that effect took
    /// place; what is left is to be decided with this in mind.
    #[error("{0}")]
    TooLarge(String),
    /// A message of the run cannot be sent: no such entity. The run counts as failed (`component-error`); nothing was changed.
    #[error("{0}")]
    Refused(String),
}

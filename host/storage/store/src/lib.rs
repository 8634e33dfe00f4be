//! Where a host remembers: inbox, tracking, handler state, outbox and operator actions behind four traits.
//!
//! Start reading at [`Store`]. [`memory::MemoryStore`] is the small implementation; the embedded engine in `host/storage/embedded` is the
//! durable one; both pass `sprag_testkit::store`. An inbox in another place than the rest is an [`inbox::Inbox`].
//!
//! *Invariant:* this crate knows no transport, no runtime and no loop.

mod claim;
pub mod codec;
pub mod decision;
pub mod inbox;
pub mod lease;
pub mod memory;
pub mod migrations;
pub mod query;
pub mod race;
pub mod rules;
pub mod snapshot;
pub mod sql;

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::try_join_all;
pub use sprag_core::machine::{Answer, EventOwner, StoredOutcome};
use sprag_core::{
    action::{Action, ActionKind},
    effect::{HistoryLine, OutcomeWrite, StoreWrite},
    ids::{ActionId, EndpointName, EntityName, EventId, MessageId, SessionId},
    message::Message,
    outcome::Outcome,
    run::Version,
    time::Timestamp,
};

pub use claim::{ClaimFilter, Destinations};
pub use sql::Sql;

/// A store's failure is never an answer: it says nothing about whether something is recorded.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// It may work again later. The text carries no credentials and no statement; those are in the debug log.
    #[error("the store is not available: {0}")]
    Unavailable(String),
    /// What the run read has changed since (P4). Nothing was written.
    #[error("state that the handler read was modified concurrently")]
    StateConflict,
    /// The lease under which the write was decided is no longer its owner's. Nothing was written.
    #[error("the lease on the message was lost")]
    LeaseLost,
    /// The write's fencing token is no longer the session's. Nothing was written.
    #[error("the session was claimed again after this host claimed it")]
    Fenced,
    /// The write claims an event id that another message has taken since the check. Nothing was written.
    #[error("another message has taken the event id")]
    EventTaken,
    /// The store has stopped writing until it is opened again (a failed fsync, a full disk).
    #[error("the store rejects writes until the host is restarted: {0}")]
    Closed(String),
    /// The request itself is wrong.
    #[error("{0}")]
    Invalid(String),
    /// The unit of work cannot be committed, however often it is tried: its transaction took too long and is over, or breaks a rule of the
    /// database that is looked at when it commits. Nothing was written.
    #[error("{0}")]
    Refused(String),
}

/// What is asked about a delivery before it may run.
#[derive(Debug, Clone)]
pub struct Question<'a> {
    pub endpoint: &'a EndpointName,
    /// The delivery's own id, when usable.
    pub message_id: Option<&'a MessageId>,
    /// `InboxMessageId`, when usable and another one.
    pub source_id: Option<&'a MessageId>,
    pub event_id: &'a EventId,
    /// Whether the endpoint's inbox is on.
    pub inbox: bool,
    /// The event's stored outcome is wanted too: for stand-ins and repeated deliveries.
    pub outcome: bool,
}

/// What became of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Written {
    Done,
    /// The delivery was decided or recorded before, and the unit of work was dropped. Decided before: only the history line and the end of the
    /// action were written, so that a late success cannot record what the first decision left failed. Recorded before: all the rest was written.
    AlreadyDecided,
}

/// An operator's wish, before it is accepted.
#[derive(Debug, Clone)]
pub struct NewAction {
    pub kind: ActionKind,
    pub endpoint: EndpointName,
    pub event_id: Option<EventId>,
    pub session: Option<SessionId>,
    pub reason: Option<String>,
    pub by: String,
    /// For a retried request: the same key answers with the first request's action.
    pub idempotency_key: Option<String>,
    /// A resubmission whose message the operator has changed: the one that is kept now stays beside whatever is kept after it.
    pub is_edit: bool,
    /// [`race::ActionSnapshot::newest`] from before the request read the event or session.
    pub newest_seen: ActionId,
    /// The message that carries the action through the session's loop.
    pub control: Message,
    /// The endpoint's source: `control` is on its way there, with its `SpragActionId`, in the transaction that accepts the action.
    pub source: EntityName,
}

/// Why an action was not accepted.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum ActionRefused {
    /// Another action on the event is open (P15): it is the one winner.
    #[error("action {id} ({kind}) by {by} is already open for this event", kind = kind.name())]
    Open { id: ActionId, kind: ActionKind, by: String },
    /// A competing action was accepted after [`NewAction::newest_seen`]. It may have ended already.
    #[error("action {id} ({kind}) by {by} was accepted first", kind = kind.name())]
    Superseded { id: ActionId, kind: ActionKind, by: String },
    #[error("no such event")]
    NoSuchEvent,
}

/// A row of the outbox that a relay has claimed.
#[derive(Debug, Clone, PartialEq)]
pub struct OutboxRow {
    pub id: i64,
    pub endpoint: EndpointName,
    pub entity: EntityName,
    pub message: Message,
    /// Failed tries so far, as [`Outbox::outbox_failed`] was told.
    pub tries: u32,
}

/// Which rows of the outbox are claimed. They are claimed apart, so that those that fail keep none waiting that was never tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Try {
    First,
    /// Of rows that have failed.
    Again,
}

/// The result of [`Records::open_claim`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenedClaim {
    pub token: i64,
    /// Earlier claims on the session that have not been closed.
    pub unclosed: u32,
}

/// A value with its version.
#[derive(Debug, Clone, PartialEq)]
pub struct Versioned {
    pub value: Bytes,
    pub version: Version,
    /// On the store's clock. From then on the key reads as absent.
    pub expires_at: Option<Timestamp>,
}

/// Everything durable that is not a message in a queue.
pub trait Store: Records + Outbox + Queries + Purge {}

impl<T: Records + Outbox + Queries + Purge> Store for T {}

/// The reads and writes of message processing.
///
/// Rules for every implementation, checked by `sprag_testkit::store`:
///
/// - Ids compare by bytes; (endpoint, id) of one endpoint never meets another's (spec 4).
/// - [`Records::write`] is one transaction. Recording an id again is no error; its first time stays.
/// - Inside that transaction, the functions in [`rules`] decide whether the write is refused and which parts take effect.
/// - An expired lease that nobody has taken over is still held. The lease of a write that was decided before is over,
///   however it was to end.
/// - An event with a history and no outcome is pending. It is listed and found as such; to every other question it has no outcome, and any outcome replaces it.
/// - A call that has begun runs to its end even if the caller stops waiting.
/// - A write whose `unit.transaction` is set commits that transaction with all else that it writes, or ends it without effect: where the unit is dropped,
///   and with every error.
#[async_trait]
pub trait Records: Send + Sync + 'static {
    /// For the `sql` import. None: this store has none.
    fn sql(&self) -> Option<&dyn Sql> {
        None
    }

    /// Inbox records are written after the transaction, so a write needs a decision to make that step recoverable.
    fn has_separate_inbox(&self) -> bool {
        false
    }

    /// The time by the clock that dates records, claims and leases. How old they are counts from this, and never from the clock of a host.
    async fn now(&self) -> Result<Timestamp, Error>;

    async fn check(&self, question: Question<'_>) -> Result<Answer, Error>;

    /// One answer per question, in order.
    async fn check_all(&self, questions: Vec<Question<'_>>) -> Result<Vec<Answer>, Error> {
        try_join_all(questions.into_iter().map(|question| self.check(question))).await
    }

    /// Issues the session a token that is higher than all its earlier ones. Once this returns, a write with an earlier
    /// token has either committed or will fail with [`Error::Fenced`]. See also [`rules::FENCE_RETENTION`].
    async fn fence(&self, endpoint: &EndpointName, session: &SessionId) -> Result<i64, Error>;

    /// [`Records::fence`], which also counts the claim until [`Records::close_claim`]. A claim that stays open is
    /// evidence of a crash. A store in the data directory need not count, because the flight recorder is there too.
    async fn open_claim(&self, endpoint: &EndpointName, session: &SessionId) -> Result<OpenedClaim, Error> {
        Ok(OpenedClaim { token: self.fence(endpoint, session).await?, unclosed: 0 })
    }

    /// Subtracts one from the session's open claims, if it has any. Its newest token stays valid.
    async fn close_claim(&self, _endpoint: &EndpointName, _session: &SessionId) -> Result<(), Error> {
        Ok(())
    }

    async fn write(&self, endpoint: &EndpointName, write: StoreWrite) -> Result<Written, Error>;

    /// Writes all or none, in one transaction: see [`rules::admit_to_batch`]. The writes have distinct ids and no SQL
    /// transaction, lease or action. Only the first has state reads and writes. A fence on any of them guards all.
    async fn write_all(&self, endpoint: &EndpointName, writes: Vec<StoreWrite>) -> Result<(), Error>;

    /// Forgets decisions whose effects are done, so that a later message with the same id is a new one. Unknown ids are
    /// ignored.
    async fn decisions_done(&self, endpoint: &EndpointName, message_ids: &[MessageId]) -> Result<(), Error>;

    async fn decision_done(&self, endpoint: &EndpointName, message_id: &MessageId) -> Result<(), Error> {
        self.decisions_done(endpoint, std::slice::from_ref(message_id)).await
    }

    async fn state_get(&self, endpoint: &EndpointName, key: &str) -> Result<Option<Versioned>, Error>;

    /// Entries whose key starts with `prefix`, in byte order, after `after`, at most `limit`.
    async fn state_scan(
        &self,
        endpoint: &EndpointName,
        prefix: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<Vec<(String, Versioned)>, Error>;

    /// Opens a read-only view for a query. `None`: too many others stayed open until `deadline`.
    async fn snapshot(
        &self,
        _endpoint: &EndpointName,
        _deadline: std::time::Instant,
    ) -> Result<Option<Box<dyn snapshot::Snapshot>>, Error> {
        Err(snapshot::unsupported())
    }

    /// Leases, where the store has them: without, an endpoint cannot have the mode `lease`.
    fn leases(&self) -> Option<&dyn lease::Leases> {
        None
    }
}

/// Retention.
#[async_trait]
pub trait Purge: Send + Sync + 'static {
    /// Deletes at most `limit` inbox rows of the endpoint recorded before `before`, oldest first, and leases that lapsed before it. Answers how many.
    async fn purge_inbox(&self, endpoint: &EndpointName, before: Timestamp, limit: u32) -> Result<u32, Error>;

    /// About how many ids the endpoint's inbox has recorded, at a price that stays small with millions of them: where the exact number would have to be
    /// looked for, a small inbox is counted and a large one estimated.
    async fn inbox_size(&self, endpoint: &EndpointName) -> Result<u64, Error>;

    /// Deletes at most `limit` rows of tracking that are past their time (P38): bodies, outcomes with history, audit,
    /// expired state keys and old fences. Answers how many.
    async fn purge_tracking(&self, keep: &Retention, limit: u32) -> Result<u32, Error>;

    /// Purges at most `limit` events ahead of their retention and returns how many. Inbox records, final ids and
    /// decisions stay, so duplicates are still recognised.
    async fn purge_events(&self, request: &EventPurge, limit: u32) -> Result<u32, Error>;
}

/// Messages that are committed and not yet sent.
#[async_trait]
pub trait Outbox: Send + Sync + 'static {
    /// Claims rows of these endpoints that are due for one relay; a claim lapses after `lease` (P33). Per (entity, session) they come in the order of
    /// writing, none behind one that is claimed, failing or poison, and one that has failed only as the oldest. Rows of other endpoints are another
    /// relay's: a store may be shared by hosts that serve different ones.
    async fn outbox_claim(
        &self,
        endpoints: &[EndpointName],
        which: Try,
        max: u32,
        lease: Duration,
    ) -> Result<Vec<OutboxRow>, Error> {
        self.outbox_claim_filtered(endpoints, which, max, lease, &ClaimFilter::ALL).await
    }
    /// Like [`Self::outbox_claim`], for some destinations and up to a size.
    async fn outbox_claim_filtered(
        &self,
        endpoints: &[EndpointName],
        which: Try,
        max: u32,
        lease: Duration,
        filter: &ClaimFilter,
    ) -> Result<Vec<OutboxRow>, Error>;
    async fn outbox_sent(&self, ids: &[i64]) -> Result<(), Error>;
    /// Ends claims of a relay that will not send these rows now. Only while the claims last: after that they may be another relay's.
    async fn outbox_release(&self, ids: &[i64]) -> Result<(), Error>;
    /// Ends claims of rows that could not be sent and have `tries` failed tries now. They are due again when `again` has passed by the store's clock;
    /// none: they are poison and wait for an operator.
    async fn outbox_failed(&self, ids: &[i64], error: &str, tries: u32, again: Option<Duration>) -> Result<(), Error>;
    /// An operator lets a poison row go on, or drops it. False when there is no such row.
    async fn outbox_resolve(&self, id: i64, drop: bool) -> Result<bool, Error>;
    /// What is in the outbox, by endpoints; one without any row is left out. The price stays small with millions of rows: [`query::OUTBOX_COUNTED`] of
    /// them are counted at least, and of more perhaps no others.
    async fn outbox_size(&self) -> Result<Vec<(EndpointName, query::OutboxSize)>, Error>;
}

/// Operators' queries and actions.
#[async_trait]
pub trait Queries: Send + Sync + 'static {
    /// Accepts all of the actions in one transaction, each on its own merits: one open action per event, or per session for a whole
    /// session. Writes `audit` as one entry that names the accepted actions. A key seen before answers with its first action, and sends nothing.
    /// An action that has lost a [`race`] is refused. Answers in the order given.
    async fn create_actions(
        &self,
        actions: Vec<NewAction>,
        audit: query::AuditEntry,
    ) -> Result<Vec<Result<ActionId, ActionRefused>>, Error>;
    async fn action_snapshot(&self) -> Result<race::ActionSnapshot, Error>;
    /// The open actions on a session and its events.
    async fn open_actions(&self, endpoint: &EndpointName, session: &SessionId) -> Result<Vec<Action>, Error>;
    async fn action(&self, id: ActionId) -> Result<Option<Action>, Error>;
    /// The action that a request with this key was answered with, open or ended.
    async fn action_of_key(&self, key: &str) -> Result<Option<ActionId>, Error>;

    /// Sets a deferred event to skipped, in tracking alone, and adds `line`, whose time and reason the outcome gets. Only while the event's row is as
    /// `seen`: deferred, with its time and attempts. False: somebody has written it since, and nothing was changed.
    async fn skip_record(&self, endpoint: &EndpointName, seen: &OutcomeWrite, line: HistoryLine)
    -> Result<bool, Error>;

    /// Newest change first. A part that had to pass over [`query::EVENTS_READ`] events may be short, or empty, and have a `next` all the same.
    async fn events(
        &self,
        filter: &query::EventFilter,
        page: &query::Page,
    ) -> Result<query::Listing<query::EventRow>, Error>;
    /// Every endpoint's row with this event id, or with this message or source id.
    async fn find_events(&self, id: &str) -> Result<Vec<query::EventRow>, Error>;
    async fn history(&self, endpoint: &EndpointName, event_id: &EventId) -> Result<Vec<HistoryLine>, Error>;
    /// The message that ran last, as kept for a resubmission.
    async fn kept_message(&self, endpoint: &EndpointName, event_id: &EventId) -> Result<Option<Message>, Error>;
    /// What was kept when an operator first changed the event's message ([`NewAction::is_edit`]); it goes when the kept one does.
    async fn original_message(&self, endpoint: &EndpointName, event_id: &EventId) -> Result<Option<Message>, Error>;
    /// The last recording that was stored with the kept message. It is deleted with that message.
    async fn recording(&self, endpoint: &EndpointName, event_id: &EventId) -> Result<Option<Bytes>, Error>;
    async fn failure_groups(&self, filter: &query::EventFilter) -> Result<Vec<query::FailureGroup>, Error>;
    /// How many sessions of each endpoint have an event that failed or was handed off and is not resolved: what blocks a session, where there are
    /// sessions. An endpoint without any is left out.
    async fn blocked_sessions(&self) -> Result<Vec<(EndpointName, u64)>, Error>;
    async fn inbox(
        &self,
        filter: &query::InboxFilter,
        page: &query::Page,
    ) -> Result<query::Listing<query::InboxRow>, Error>;
    /// Newest first.
    async fn audit(
        &self,
        filter: &query::AuditFilter,
        page: &query::Page,
    ) -> Result<query::Listing<query::AuditRow>, Error>;
    async fn add_audit(&self, entry: query::AuditEntry) -> Result<(), Error>;
    /// Oldest first. What follows a row is asked for with its id, also where it was not the last of its part.
    async fn outbox(&self, page: &query::Page) -> Result<query::Listing<query::OutboxListRow>, Error>;
}

/// How long tracking is kept (P38).
#[derive(Debug, Clone)]
pub struct Retention {
    /// As [`Records::now`] says.
    pub now: Timestamp,
    /// A resolved event's body. Default 7 d.
    pub bodies: Duration,
    /// Outcomes and history of resolved events; an unsupported event is not resolved. Default 30 d.
    pub outcomes: Duration,
    /// Audit. Default 365 d.
    pub audit: Duration,
}

/// Selects the events for [`Purge::purge_events`].
#[derive(Debug, Clone)]
pub struct EventPurge {
    pub endpoint: EndpointName,
    pub outcome: Outcome,
    /// Only events that last changed before this time.
    pub before: Timestamp,
    /// Delete each event with its history, not only its stored message.
    pub history: bool,
}

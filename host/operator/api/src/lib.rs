//! The operator interface, shared by the HTTP API, the command line and the web console.
//!
//! Start at [`Operations`]. Its results are also the JSON of the API and of `--json`, so their fields stay compatible.
//! An action on an event is only accepted here; the worker applies it under the session's lock.

pub mod call;
pub mod destinations;
pub mod entities;
pub mod exchange;
pub mod mask;
pub mod query;
pub mod record;
pub mod replay;
pub mod shared;
pub mod state;
pub mod time;
pub mod view;

use std::{collections::BTreeMap, fs::File, time::Duration};

use async_trait::async_trait;

use entities::{Entity, EntityDeletion};
use exchange::{ExportedEvent, Import, Imported};
use record::{RecordCheck, RecordSkipped};
use replay::{EventReplay, ReplayRequest};
use sprag_core::{
    action::ActionKind,
    ids::{ActionId, EndpointName, EntityName, EventType, HandlerName, SequenceNumber, SessionId},
    message::{Body, Message, Trace, Value},
    time::Timestamp,
};
pub use sprag_store::query::{AuditFilter, EventFilter, InboxFilter};
use state::{StateEntry, StateFilter, StateKey, StateUpdate, StateValue};
use view::{
    Action, AllSent, AuditLine, BackupDone, Copied, DeadLetter, Done, Endpoint, EndpointTurned, Event, EventDetail,
    Group, GroupResult, Handler, Health, InboxLine, Listing, LiveEvent, OutboxLine, Overview, ParkedMessage,
    PeekedMessage, Replayed, ScheduledMessage, SessionLine, SessionSkip,
};

/// Why an operation was not done.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    NotFound(String),
    /// An id names several events (P29): the caller has to say which endpoint's.
    #[error("{id:?} is not unique; name one of these endpoints: {}", choices.join(", "))]
    Ambiguous { id: String, choices: Vec<String> },
    /// It does not go together with what is there now; the text says what that is.
    #[error("{0}")]
    Conflict(String),
    #[error("{0}")]
    Invalid(String),
    /// It may work again later.
    #[error("{0}")]
    Unavailable(String),
    /// No room, or no more writes until the engine is opened again. Nothing was accepted.
    #[error("{0}")]
    Full(String),
}

impl Error {
    /// The code that `sprag explain` has a page for.
    pub fn code(&self) -> &'static str {
        match self {
            Self::NotFound(_) => "SPR0201",
            Self::Ambiguous { .. } => "SPR0202",
            Self::Conflict(_) => "SPR0203",
            Self::Invalid(_) => "SPR0204",
            Self::Unavailable(_) => "SPR0205",
            Self::Full(_) => "SPR0206",
        }
    }
}

impl From<sprag_store::Error> for Error {
    fn from(error: sprag_store::Error) -> Self {
        use sprag_store::Error::{Closed, Invalid, Refused};
        match error {
            Invalid(text) | Refused(text) => Self::Invalid(text),
            Closed(_) => Self::Full(error.to_string()),
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<sprag_transport::Error> for Error {
    fn from(error: sprag_transport::Error) -> Self {
        use sprag_transport::Error::{Full, NoSuchEntity, NoSuchScheduled, Refused, TooLarge};
        match error {
            NoSuchEntity(_) | NoSuchScheduled(..) => Self::NotFound(error.to_string()),
            Refused(text) | TooLarge(text) => Self::Invalid(text),
            Full(text) => Self::Full(text),
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

pub type Result<T> = std::result::Result<T, Error>;

/// Who asks, as authenticated (spec 3: operators are authenticated, not believed).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    pub name: String,
    /// Why, for the audit, where the wish itself has no reason.
    pub reason: Option<String>,
    /// A repeated request with the same key has the answer of the first.
    pub idempotency_key: Option<String>,
}

/// A backup that is no file of the host's machine.
#[derive(Debug)]
pub struct TakenBackup {
    /// It has no name, and is gone when it is closed.
    pub file: File,
    /// Why the audit entry could not be written; null on success. The action took effect in either case.
    pub audit_error: Option<String>,
}

/// One page of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    pub after: Option<String>,
    /// 1 to [`Page::MAX`].
    pub limit: u32,
}

impl Page {
    pub const MAX: u32 = 1_000;
}

impl Default for Page {
    fn default() -> Self {
        Self { after: None, limit: 100 }
    }
}

/// Which parked, scheduled or dead messages.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PlaceFilter {
    pub endpoint: Option<EndpointName>,
    pub entity: Option<EntityName>,
    pub session: Option<SessionId>,
    pub event_type: Option<EventType>,
    /// In its place since then or later: parked, dead; for a scheduled one, due. Where the broker does not tell, when it was enqueued.
    pub since: Option<Timestamp>,
    /// Before this time.
    pub until: Option<Timestamp>,
}

/// Which sessions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SessionFilter {
    pub endpoint: Option<EndpointName>,
    pub entity: Option<EntityName>,
    pub session: Option<SessionId>,
    /// Those that wait for an event, or to be mended.
    pub blocked: bool,
}

/// Which messages of the outbox.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OutboxFilter {
    pub endpoint: Option<EndpointName>,
    pub session: Option<SessionId>,
    /// Published at this time or later.
    pub since: Option<Timestamp>,
    /// Published before this time.
    pub until: Option<Timestamp>,
    /// Those that wait for an operator.
    pub poison: bool,
}

/// A wish about one event.
#[derive(Debug, Clone, PartialEq)]
pub struct EventAction {
    /// Any that is about one event.
    pub kind: ActionKind,
    /// An event id, or the id of a message that carried it.
    pub event: String,
    pub endpoint: Option<EndpointName>,
    pub reason: Option<String>,
    /// A resubmission with another body.
    pub body: Option<Body>,
    /// Headers that a resubmission adds or changes; none of the reserved ones (P31).
    pub headers: BTreeMap<String, Value>,
    /// A resubmission of the message as it was before an operator first changed it.
    pub original: bool,
    /// A resubmission of an event that is completed or skipped: it counts as a new one (P13).
    pub again: bool,
    /// The event's attempts when the caller read it. The request is refused if another action has run the event since.
    pub seen_attempts: Option<u32>,
}

impl EventAction {
    /// An action that leaves the message unchanged.
    pub fn new(kind: ActionKind, event: &str, endpoint: &EndpointName) -> Self {
        let (event, endpoint, headers) = (event.to_owned(), Some(endpoint.clone()), BTreeMap::new());
        Self {
            kind,
            event,
            endpoint,
            reason: None,
            body: None,
            headers,
            original: false,
            again: false,
            seen_attempts: None,
        }
    }
}

/// A wish about every event of a group of failures.
#[derive(Debug, Clone, PartialEq)]
pub struct GroupAction {
    /// [`ActionKind::Resubmit`] or [`ActionKind::Skip`].
    pub kind: ActionKind,
    /// A group key, or several keys of one endpoint separated by commas.
    pub group: String,
    /// Only failures of this session.
    pub session: Option<SessionId>,
    /// Only failures of the version of the component whose digest starts like this.
    pub digest: Option<String>,
    /// Only failures at this time or later.
    pub since: Option<Timestamp>,
    /// Failures after this time are not touched. None: now.
    pub until: Option<Timestamp>,
    pub reason: Option<String>,
    pub dry_run: bool,
}

/// A wish about everything that waits in a session.
#[derive(Debug, Clone, PartialEq)]
pub struct SkipSession {
    pub session: SessionId,
    /// Needed when several endpoints have such a session.
    pub endpoint: Option<EndpointName>,
    pub reason: String,
    pub dry_run: bool,
}

/// A request to free storage by purging completed and skipped events ahead of their retention.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct PurgeEvents {
    /// `None`: every endpoint of this host.
    pub endpoint: Option<EndpointName>,
    /// Only events that last changed before this time. `None`: up to now.
    pub before: Option<Timestamp>,
    /// Delete the events with their history, not only their stored messages.
    pub history: bool,
    /// Also delete the stored messages of dead-lettered events.
    pub dead_lettered: bool,
}

/// A subqueue of an entity.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, Default, serde::Serialize, serde::Deserialize, schemars::JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum Part {
    #[default]
    Active,
    Scheduled,
    Parked,
    DeadLetters,
}

/// What to do with a poison row of the outbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum OutboxResolution {
    Retry,
    Drop,
}

/// What happens, as it happens.
#[async_trait]
pub trait Live: Send {
    /// The next one; None when the host has stopped. Safe to drop and to call again.
    async fn next(&mut self) -> Option<LiveEvent>;
}

/// Everything an operator can see and do.
#[async_trait]
pub trait Operations: call::Calls + destinations::Destinations + query::Queries + Send + Sync + 'static {
    /// Newest change first.
    async fn events(&self, filter: EventFilter, page: Page) -> Result<Listing<Event>>;
    /// One event with its history, by event id or message id.
    async fn event(&self, id: &str, endpoint: Option<&EndpointName>) -> Result<EventDetail>;
    /// Failures with the same cause.
    async fn groups(&self, filter: EventFilter, page: Page) -> Result<Listing<Group>>;
    async fn sessions(&self, filter: SessionFilter, page: Page) -> Result<Listing<SessionLine>>;
    async fn parked(&self, filter: PlaceFilter, page: Page) -> Result<Listing<ParkedMessage>>;
    async fn scheduled(&self, filter: PlaceFilter, page: Page) -> Result<Listing<ScheduledMessage>>;
    async fn dead_letters(&self, filter: PlaceFilter, page: Page) -> Result<Listing<DeadLetter>>;
    async fn inbox(&self, filter: InboxFilter, page: Page) -> Result<Listing<InboxLine>>;
    /// Newest first.
    async fn audit(&self, filter: AuditFilter, page: Page) -> Result<Listing<AuditLine>>;
    async fn outbox(&self, filter: OutboxFilter, page: Page) -> Result<Listing<OutboxLine>>;
    async fn handlers(&self) -> Result<Listing<Handler>>;
    async fn endpoints(&self) -> Result<Listing<Endpoint>>;
    /// How many sessions wait for an event that failed or was handed off, or to be mended, of each endpoint that has sessions. None: nobody can tell now.
    async fn blocked_sessions(&self) -> Vec<(EndpointName, Option<u64>)>;
    /// Looks at an entity's messages without taking them. Empty is an answer, not an error.
    async fn peek(
        &self,
        entity: &EntityName,
        part: Part,
        session: Option<&SessionId>,
        page: Page,
    ) -> Result<Listing<PeekedMessage>>;

    /// Accepts all of the messages or none. `within`: the trace context of who sends them, for those that carry none.
    async fn send(
        &self,
        entity: &EntityName,
        messages: Vec<Message>,
        within: Option<&Trace>,
        caller: &Caller,
    ) -> Result<AllSent>;

    /// Accepts an action on one event; it is open until the session's loop has applied it.
    async fn act(&self, action: EventAction, caller: &Caller) -> Result<Action>;
    async fn act_on_group(&self, action: GroupAction, caller: &Caller) -> Result<GroupResult>;
    async fn skip_session(&self, action: SkipSession, caller: &Caller) -> Result<SessionSkip>;
    /// Has the state of a session made anew that cannot be read, from what is recorded. What is parked in it stays, in its order.
    async fn mend_session(
        &self,
        session: &SessionId,
        endpoint: Option<&EndpointName>,
        reason: &str,
        caller: &Caller,
    ) -> Result<Action>;
    /// Hands a copy of an event's message to another endpoint; the event itself stays as it is.
    async fn copy_to(
        &self,
        event: &str,
        endpoint: Option<&EndpointName>,
        to: &EndpointName,
        caller: &Caller,
    ) -> Result<Copied>;
    /// What is recorded of a deferred event, and whether the broker has its message. Only looks.
    async fn check_record(&self, event: &str, endpoint: Option<&EndpointName>) -> Result<RecordCheck>;
    /// Sets a deferred event whose message is nowhere to skipped, in tracking alone. Looks again before, and gives way to whoever else writes the record.
    async fn skip_record(
        &self,
        event: &str,
        endpoint: Option<&EndpointName>,
        reason: &str,
        caller: &Caller,
    ) -> Result<RecordSkipped>;
    /// An event's message for a file. `unmasked`: with what is configured to be hidden; the audit says so.
    async fn export(
        &self,
        event: &str,
        endpoint: Option<&EndpointName>,
        unmasked: bool,
        caller: &Caller,
    ) -> Result<ExportedEvent>;
    /// Sends an exported message to an endpoint's source.
    async fn import(&self, import: Import, caller: &Caller) -> Result<Imported>;
    /// How an action stands. Waits up to `wait` for its end.
    async fn action(&self, id: ActionId, wait: Duration) -> Result<Action>;

    async fn cancel_scheduled(&self, entity: &EntityName, sequence: SequenceNumber, caller: &Caller) -> Result<Done>;
    /// An empty list of sequences means all that are there now. A conflict when every one of them stays.
    async fn replay_dead_letters(
        &self,
        entity: &EntityName,
        sequences: &[SequenceNumber],
        caller: &Caller,
    ) -> Result<Replayed>;
    /// Deletes dead letters: what they carried is gone. The caller says why. An empty list of sequences means all that are there now.
    async fn drop_dead_letters(
        &self,
        entity: &EntityName,
        sequences: &[SequenceNumber],
        caller: &Caller,
    ) -> Result<Done>;
    async fn resolve_outbox(&self, id: i64, resolution: OutboxResolution, caller: &Caller) -> Result<Done>;
    /// Deletes an endpoint's inbox rows recorded before a time.
    async fn purge_inbox(&self, endpoint: &EndpointName, before: Timestamp, caller: &Caller) -> Result<Done>;
    /// Counts the events that were purged. Unresolved events are never touched.
    async fn purge_events(&self, request: PurgeEvents, caller: &Caller) -> Result<Done>;
    /// Writes a line into the audit trail for something that was done elsewhere, such as a token that was made.
    async fn note(&self, verb: &str, target: &str, caller: &Caller) -> Result<()>;

    /// Writes a copy of the host's embedded engine to a file on the host's machine that is not there yet, while everything goes on.
    async fn backup(&self, file: &str, caller: &Caller) -> Result<BackupDone>;
    /// The same copy for a caller who is elsewhere.
    async fn take_backup(&self, caller: &Caller) -> Result<TakenBackup>;

    /// What happens from now on.
    fn live(&self) -> Box<dyn Live>;
    /// Statistics for the last hour.
    async fn overview(&self, endpoint: Option<&EndpointName>) -> Result<Overview>;

    /// The endpoint takes no messages until it is resumed, whatever happens to the host; what runs ends. Once more: another caller and reason.
    async fn pause_endpoint(&self, endpoint: &EndpointName, reason: &str, caller: &Caller) -> Result<EndpointTurned>;
    /// Ends a pause and closes the endpoint's circuit. No error when neither is there.
    async fn resume_endpoint(
        &self,
        endpoint: &EndpointName,
        reason: Option<&str>,
        caller: &Caller,
    ) -> Result<EndpointTurned>;

    /// Retires a handler on this host, or restores a retired one.
    async fn set_handler_retired(&self, name: &HandlerName, retired: bool, caller: &Caller) -> Result<Done>;

    /// The queues, topics and subscriptions of the host's engine.
    async fn entities(&self) -> Result<Listing<Entity>>;
    /// Deletes an entity that no running host declares, with its messages; a topic also with its subscriptions.
    async fn delete_entity(&self, name: &EntityName, dry_run: bool, caller: &Caller) -> Result<EntityDeletion>;

    /// By endpoint, then by key.
    async fn list_state(&self, filter: StateFilter, page: Page) -> Result<Listing<StateEntry>>;
    /// An unmasked read is audited.
    async fn get_state(&self, key: StateKey, unmasked: bool, caller: &Caller) -> Result<StateValue>;
    async fn update_state(&self, update: StateUpdate, caller: &Caller) -> Result<Done>;

    /// Newest change first. An uploaded component is audited.
    async fn replay(&self, request: ReplayRequest, caller: &Caller) -> Result<Listing<EventReplay>>;

    /// The skew of the clock that decides when the entity's scheduled messages are due.
    async fn clock_skew(&self, _entity: &EntityName) -> sprag_core::time::Skew {
        Default::default()
    }

    /// The results of the health checks.
    async fn health(&self) -> Health;
}

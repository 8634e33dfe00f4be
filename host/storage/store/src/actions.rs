//! Operators' actions and the audit log.

use sprag_core::{
    action::{Action, ActionKind},
    ids::{ActionId, EndpointName, EntityName, EventId, SessionId},
    message::{Message, Value, property},
    time::Timestamp,
};
use sprag_macros::async_trait;

use crate::{
    error::Error,
    events::EventRow,
    paging::{Condition, Listing, Page},
};

/// An operator's request, before the store accepts it.
#[derive(Debug, Clone)]
pub struct NewAction {
    pub kind: ActionKind,
    pub endpoint: EndpointName,
    pub event_id: Option<EventId>,
    pub session: Option<SessionId>,
    pub reason: Option<String>,
    pub by: String,
    /// A repeated request with the same key gets the first request's action.
    pub idempotency_key: Option<String>,
    /// A resubmission with an edited message. The store preserves the kept message as the original.
    pub is_edit: bool,
    /// [`ActionSnapshot::newest`] from before the request read the event or session.
    pub newest_seen: ActionId,
    /// The message that carries the action through the session's loop.
    pub control: Message,
    /// The endpoint's source. The transaction that accepts the action also sends `control` there.
    pub source: EntityName,
}

impl NewAction {
    /// The control message of the accepted action.
    pub fn control_message(&self, id: ActionId) -> Message {
        let mut message = self.control.clone();
        message.set_property(property::ACTION_ID, Value::Long(id.0));
        message
    }
}

/// Why an action was not accepted.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum ActionRefused {
    /// Another action on the event is open (P15).
    #[error("action {id} ({kind}) by {by} is already open for this event", kind = kind.name())]
    Open { id: ActionId, kind: ActionKind, by: String },
    /// A competing action was accepted after [`NewAction::newest_seen`]. It may have ended already.
    #[error("action {id} ({kind}) by {by} was accepted first", kind = kind.name())]
    Superseded { id: ActionId, kind: ActionKind, by: String },
    #[error("no such event")]
    NoSuchEvent,
}

/// A store's actions at the start of a request. See [`crate::race`].
#[derive(Debug, Clone, PartialEq)]
pub struct ActionSnapshot {
    /// The highest action id, or 0. Read first, so that no action falls between the two fields.
    pub newest: ActionId,
    /// The open actions that apply to a whole session, and those among the newest [`crate::race::SNAPSHOT_IDS`] ids.
    pub open: Vec<Action>,
}

/// What an operator did, when and why.
#[derive(Debug, Clone, PartialEq)]
pub struct AuditEntry {
    pub at: Timestamp,
    pub by: String,
    /// The command, such as `resubmit` or `skip-session`.
    pub verb: String,
    pub endpoint: Option<EndpointName>,
    /// An event id, a session id, a group key, an entity or the name of a token.
    pub target: String,
    pub reason: Option<String>,
    /// How many events it affected.
    pub count: u64,
}

#[derive(Debug, Clone, PartialEq)]
pub struct AuditRow {
    pub id: i64,
    pub entry: AuditEntry,
    /// The actions that were accepted with the entry, in their current state.
    pub actions: Vec<Action>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuditFilter {
    pub endpoint: Option<EndpointName>,
    pub by: Option<String>,
    pub verb: Option<String>,
    /// A prefix of the target.
    pub target: Option<String>,
    /// At this time or later.
    pub since: Option<Timestamp>,
    /// Before this time.
    pub until: Option<Timestamp>,
}

impl AuditFilter {
    pub fn conditions(&self) -> impl Iterator<Item = Condition<'_>> {
        let conditions = [
            self.endpoint.as_ref().map(|endpoint| Condition::Equals("endpoint", endpoint.as_str())),
            self.by.as_deref().map(|by| Condition::Equals("by_whom", by)),
            self.verb.as_deref().map(|verb| Condition::Equals("verb", verb)),
            self.target.as_deref().map(|prefix| Condition::StartsWith("target", prefix)),
            self.since.map(Condition::Since),
            self.until.map(Condition::Before),
        ];
        conditions.into_iter().flatten()
    }
}

/// An event that an action is about to be drafted for.
#[derive(Debug, Clone, PartialEq)]
pub struct ActionTarget {
    pub row: EventRow,
    /// The kept message, if the store has read it too. SQL servers do that for bodies up to 64 KiB.
    pub message: Option<Message>,
}

/// The action that has an idempotency key, and the id of its audit entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyedAction {
    pub id: ActionId,
    pub audit: i64,
}

#[derive(Debug, Clone, PartialEq)]
pub struct AcceptedBatch {
    pub audit: i64,
    pub results: Vec<Result<ActionId, ActionRefused>>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ActionCounts {
    pub open: u64,
    pub applied: u64,
    pub conflict: u64,
}

#[async_trait]
pub trait Actions: Send + Sync + 'static {
    /// Accepts or refuses each request on its own, in one transaction, and returns the results in order. `audit`
    /// becomes one entry that names the accepted actions.
    ///
    /// An event or a whole session has at most one open action, and a request that lost a [`crate::race`] is refused.
    /// A known idempotency key returns its first action and sends nothing.
    async fn create_actions(
        &self,
        requests: Vec<NewAction>,
        audit: AuditEntry,
    ) -> Result<Vec<Result<ActionId, ActionRefused>>, Error>;

    /// Like [`Self::create_actions`], for one of several batches that share an audit entry.
    ///
    /// The batch joins the entry `audit`, or without one that of its first known idempotency key. If that entry is
    /// missing or has another verb or target, `entry` is added instead. Its count must cover all batches.
    async fn append_actions(
        &self,
        requests: Vec<NewAction>,
        entry: AuditEntry,
        audit: Option<i64>,
    ) -> Result<AcceptedBatch, Error>;

    /// Those of the events that exist, in any order.
    async fn action_targets(&self, endpoint: &EndpointName, ids: &[EventId]) -> Result<Vec<ActionTarget>, Error>;

    /// One result per idempotency key, in order.
    async fn actions_of_keys(&self, keys: &[String]) -> Result<Vec<Option<KeyedAction>>, Error>;

    /// Counts the actions of an audit entry.
    async fn action_counts(&self, audit: i64) -> Result<ActionCounts, Error>;

    async fn action_snapshot(&self) -> Result<ActionSnapshot, Error>;

    /// The open actions on a session and its events.
    async fn open_actions(&self, endpoint: &EndpointName, session: &SessionId) -> Result<Vec<Action>, Error>;

    async fn action(&self, id: ActionId) -> Result<Option<Action>, Error>;

    /// The action with this idempotency key, open or ended.
    async fn action_of_key(&self, key: &str) -> Result<Option<ActionId>, Error>;

    /// Newest first.
    async fn audit(&self, filter: &AuditFilter, page: &Page) -> Result<Listing<AuditRow>, Error>;

    async fn add_audit(&self, entry: AuditEntry) -> Result<(), Error>;
}

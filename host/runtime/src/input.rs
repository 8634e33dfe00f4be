//! What a run is given and what it leaves behind.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use sprag_core::{
    format::{Decoded, PublishFormat},
    ids::{EndpointName, EntityName, EventId, EventType, MessageId, SessionId},
    limits::Violation,
    message::Message,
    outcome::clip,
    run::{End, StateRead, UnitOfWork, Version},
    sql::{Rows, Statement, StatementError},
    time::{Skew, Timestamp},
    workflow::{Document, OperationId, RunningStep},
};
use sprag_macros::async_trait;

pub use sprag_core::message::Trace;

use crate::{environment::Environment, http::RequestGate, memo::RunMemos};

/// One run of one event.
#[derive(Clone)]
pub struct RunInput {
    pub endpoint: EndpointName,
    pub message: Arc<Message>,
    /// What the endpoint's format makes of the message.
    pub decoded: Arc<Decoded>,
    /// The delivery's id as its sender gave it; none when the broker made one up (P29).
    pub message_id: Option<MessageId>,
    pub event_id: EventId,
    pub event_type: EventType,
    pub session: Option<SessionId>,
    /// False on a source without sessions, where messages with one session id can run concurrently.
    pub is_ordered: bool,
    pub enqueued_at: Timestamp,
    /// Which run of this event this is, from 1.
    pub attempt: u32,
    /// Deliveries of this message in a row, from 1.
    pub delivery_count: u32,
    /// The id of the event's first message, which its retries and resubmissions share.
    pub source: String,
    /// Replaces `source` in the ids of outgoing messages. `None` where no sender could use such an id first.
    pub id_seed: Option<String>,
    /// Precedes the time of every later run in the session, also on a host that has taken the session over.
    pub dispatched_at: Timestamp,
    /// Where this endpoint's handlers may send.
    pub destinations: Arc<dyn Destinations>,
    /// The endpoint's key-value state.
    pub state: Arc<dyn StateReader>,
    /// The run's transaction in the endpoint's store. None: the endpoint has none.
    pub sql: Option<Arc<dyn RunSql>>,
    /// The largest body the transport takes. `limits.body` may be less.
    pub max_body: usize,
    /// None: what the message itself carries.
    pub trace: Option<Trace>,
    /// The queue or subscription that the endpoint reads.
    pub source_entity: EntityName,
    pub mode: RunMode,
    /// Also record a run that succeeds.
    pub record_success: bool,
    /// Moves the handler's wall clock to the clock that decides when its scheduled messages are due.
    pub clock_skew: Skew,
    /// Replaces the clock, randomness, network and log. `None` in production.
    pub environment: Option<Arc<dyn Environment>>,
    /// No HTTP request is sent before this is open.
    pub request_gate: Option<Arc<RequestGate>>,
    /// Keeps a run that is repeated after a conflict from sending its requests again.
    pub memos: Option<Arc<RunMemos>>,
    /// `None`: a step's reports reach no query.
    pub running_steps: Option<Arc<dyn RunningSteps>>,
}

#[derive(Clone)]
pub enum RunMode {
    Message,
    /// Earlier messages of the session are uncommitted, so the run is aborted before its first external call.
    Speculative,
    /// The run shares no instance with messages, and fails at its first write. SQL is the caller's to restrict.
    Query,
    /// A try of a workflow's step.
    Step(Arc<StepInput>),
}

/// Replaces a try's progress.
pub type ProgressReporter = Box<dyn FnMut(Document) + Send + Sync>;

/// The tries that are running in the run's session, on any host.
#[async_trait]
pub trait RunningSteps: Send + Sync + 'static {
    /// Lists a try until the result is dropped.
    fn add(&self, step: RunningStep) -> ProgressReporter;

    async fn list(&self) -> Result<Vec<RunningStep>, Unavailable>;
}

pub struct StepInput {
    pub id: OperationId,
    /// As the function has given it.
    pub name: String,
    /// `None`: the default.
    pub timeout: Option<Duration>,
    /// Set for an undo: the result of the operation that it undoes.
    pub undone_result: Option<Option<Document>>,
}

impl RunInput {
    pub fn is_speculative(&self) -> bool {
        matches!(self.mode, RunMode::Speculative)
    }

    pub fn is_query(&self) -> bool {
        matches!(self.mode, RunMode::Query)
    }

    pub fn step(&self) -> Option<&StepInput> {
        if let RunMode::Step(step) = &self.mode { Some(step) } else { None }
    }

    /// Lets the memo of this try outlive the delivery that launches it.
    pub fn detach_memo(&mut self) {
        if let Some(shared) = self.memos.take() {
            shared.move_to(self.memos.insert(Arc::default()), (self.id_seed.clone(), self.attempt));
        }
    }

    /// Takes over the memo of a try that another delivery has launched, so that this one can repeat the try.
    pub fn adopt_memo(&self, step: &Self) {
        if let (Some(own), Some(other)) = (&self.memos, &step.memos) {
            other.move_to(own, (step.id_seed.clone(), step.attempt));
        }
    }
}

/// A run that is about to send an HTTP request.
pub struct PendingRequest<'a> {
    pub input: &'a RunInput,
    /// The run's reads of state so far.
    pub reads: &'a [StateRead],
    /// Whether the run can be repeated without sending an earlier request again.
    pub is_repeatable: bool,
}

impl Default for RunInput {
    /// An empty message, without state or destinations, as for `describe`.
    fn default() -> Self {
        struct Nowhere;
        impl Destinations for Nowhere {
            fn check(&self, _: &EntityName) -> Result<(), String> {
                Err("`describe` cannot send".into())
            }
        }
        Self {
            endpoint: EndpointName::from(""),
            decoded: Arc::default(),
            message: Arc::new(Message::default()),
            message_id: None,
            event_id: EventId::from(""),
            event_type: EventType::from(""),
            session: None,
            is_ordered: true,
            enqueued_at: Timestamp::default(),
            attempt: 0,
            delivery_count: 1,
            source: String::new(),
            id_seed: None,
            dispatched_at: Timestamp::default(),
            destinations: Arc::new(Nowhere),
            state: Arc::new(NoState),
            sql: None,
            max_body: 0,
            trace: None,
            source_entity: "".into(),
            mode: RunMode::Message,
            request_gate: None,
            memos: None,
            running_steps: None,
            record_success: false,
            clock_skew: Default::default(),
            environment: None,
        }
    }
}

pub(crate) const NO_MEMORY: &str = "the host is short of memory, so the run has to be repeated";

/// What a run leaves behind. Nothing of it has taken effect.
#[derive(Debug, Clone)]
pub struct RunOutput {
    pub end: End,
    /// Empty unless the run ended as done or as a handoff (P3).
    pub unit: UnitOfWork,
    pub took: Duration,
    pub interruption: Option<Interruption>,
    /// The end is not the own answer of a service's job, which may have taken effect.
    pub is_in_doubt: bool,
    /// A service's `once` has returned the result of an earlier run.
    pub is_repeat: bool,
    /// Log lines that were over the limit.
    pub log_dropped: u64,
    /// The run used HTTP or SQL, or had access to files.
    pub external: bool,
}

/// The cause of a transient end that says nothing about the message or its handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Interruption {
    /// The store did not answer during the run.
    Store,
    /// The host had no memory for the run.
    Memory,
    /// A service cannot run the job yet.
    Outage,
    /// A speculative run was aborted, and must be repeated after its batch has committed.
    Batch,
}

impl RunOutput {
    /// An output without effects.
    pub fn empty(end: End, took: Duration, external: bool) -> Self {
        let unit = UnitOfWork::default();
        Self { end, unit, took, interruption: None, is_in_doubt: false, is_repeat: false, log_dropped: 0, external }
    }

    /// The output of a message that has to wait for its service.
    pub fn waiting(reason: &str, took: Duration) -> Self {
        Self { interruption: Some(Interruption::Outage), ..Self::empty(End::transient(clip(reason)), took, true) }
    }

    pub fn without_memory(took: Duration, external: bool) -> Self {
        Self { interruption: Some(Interruption::Memory), ..Self::empty(End::transient(NO_MEMORY), took, external) }
    }

    pub(crate) fn aborted(took: Duration) -> Self {
        let end = End::transient("the run must wait until earlier messages are committed");
        Self { interruption: Some(Interruption::Batch), ..Self::empty(end, took, false) }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvedDestination {
    /// Such as `prod:`. `None` for the endpoint's own transport, RabbitMQ and Kafka.
    pub prefix: Option<EntityName>,
    /// The name on its broker.
    pub entity: EntityName,
}

impl ResolvedDestination {
    /// The name in commits and in the outbox. Order holds per name, so a destination has only one.
    pub fn stored_name(&self) -> EntityName {
        self.prefix.as_ref().map_or_else(|| self.entity.clone(), |prefix| format!("{prefix}{}", self.entity).into())
    }
}

/// Which entities an endpoint may send to.
pub trait Destinations: Send + Sync + 'static {
    /// Why not, in one line.
    fn check(&self, entity: &EntityName) -> Result<(), String>;

    /// The entities that the endpoint's `publish` setting names.
    fn listed(&self) -> &[EntityName] {
        &[]
    }

    /// Like [`Self::check`] for a workflow's call, which can only go to the engine.
    fn check_call(&self, entity: &EntityName) -> Result<(), String> {
        self.check(entity)
    }

    /// The destination that reaches a requester's queue, if the endpoint's `reply_queues` allows that queue. It is
    /// valid for [`Self::resolve`] and [`Self::check_message`], whatever [`Self::check`] returns.
    fn reply_queue(&self, queue: &str) -> Result<EntityName, String> {
        Err(format!("{queue:?} is not in the endpoint's `reply_queues`"))
    }

    /// Finds the destination that a handler means by `name`, whether or not it may publish there.
    fn resolve(&self, name: &EntityName) -> Result<ResolvedDestination, String> {
        Ok(ResolvedDestination { prefix: None, entity: name.clone() })
    }

    /// The format in which the endpoint publishes.
    fn publish_format(&self) -> PublishFormat {
        PublishFormat::Plain
    }

    /// Checks the limits of the destination's broker.
    fn check_message(&self, _: &EntityName, _: &Message) -> Result<(), Violation> {
        Ok(())
    }
}

/// Every entity: for tests and tools that commit nothing.
pub struct Anywhere;

impl Destinations for Anywhere {
    fn check(&self, _: &EntityName) -> Result<(), String> {
        Ok(())
    }
}

/// The store could not answer. It says nothing about what is in it.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct Unavailable(pub String);

/// Reads an endpoint's key-value state, as committed.
#[async_trait]
pub trait StateReader: Send + Sync + 'static {
    async fn get(&self, endpoint: &EndpointName, key: &str) -> Result<Option<(Bytes, Version)>, Unavailable>;

    /// Entries whose key starts with `prefix`, in byte order, after `after`, at most `limit`.
    async fn scan(
        &self,
        endpoint: &EndpointName,
        prefix: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<Vec<(String, Bytes, Version)>, Unavailable>;

    /// Precedes each read of state and each SQL statement, for which overlapping steps take turns.
    async fn wait_for_turn(&self) {}

    /// False ends the run as a conflict, because another run is changing what it has read. It waits for the store
    /// only briefly, and the run's clock is stopped meanwhile.
    async fn may_send_request(&self, _request: &PendingRequest<'_>) -> bool {
        true
    }

    /// Waits for a limited time until the store responds again. Returns whether a failed read is worth repeating.
    async fn wait_for_recovery(&self) -> bool {
        false
    }
}

/// SQL of one run, in a transaction that begins with its first statement. Whoever makes it ends it, once the run has ended.
#[async_trait]
pub trait RunSql: Send + Sync + 'static {
    /// The name under which the configuration grants the database.
    fn database(&self) -> &str;

    async fn statement(&self, statement: Statement) -> Result<Rows, StatementError>;

    /// Lets other runs use the connection while this one waits for a response, if it has only read.
    fn suspend(&self) {}

    /// Undoes the statements so far, for a workflow's step that has failed. The run can still commit without them.
    async fn roll_back(&self) {}
}

/// No state at all: for runs that have none to read.
pub struct NoState;

#[async_trait]
impl StateReader for NoState {
    async fn get(&self, _: &EndpointName, _: &str) -> Result<Option<(Bytes, Version)>, Unavailable> {
        Ok(None)
    }

    async fn scan(
        &self,
        _: &EndpointName,
        _: &str,
        _: Option<&str>,
        _: u32,
    ) -> Result<Vec<(String, Bytes, Version)>, Unavailable> {
        Ok(Vec::new())
    }
}

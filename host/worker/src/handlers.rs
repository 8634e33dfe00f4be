//! Who handles what: the seam to the runtime's registry, and to plain functions in tests.

use std::{borrow::Cow, sync::Arc, time::Duration};

use sprag_core::{
    format::FormatConfig,
    ids::{Digest, EndpointName, EventId, EventType, HandlerName},
    machine::{Arrival, Claim, Concluded},
    outcome::Outcome,
    run::End,
    workflow::Definition,
};
use sprag_macros::async_trait;
use sprag_runtime::{RunInput, RunOutput, Service, workflow::WorkflowFunction};
use tokio::{sync::watch, time::Instant};

/// One version of a handler.
#[async_trait]
pub trait Handler: Send + Sync + 'static {
    fn name(&self) -> &HandlerName;
    fn digest(&self) -> Digest;
    /// Whether it honours [`sprag_runtime::RunMode::Speculative`].
    fn can_run_ahead(&self) -> bool {
        false
    }
    async fn run(&self, input: RunInput) -> RunOutput;
    /// Set for a service. At an endpoint with a hub, its messages are not passed to [`Self::run`].
    fn service(&self) -> Option<&Service> {
        None
    }
    /// Receives each result that is about to be committed, including a failure that the host imposed after the run.
    fn note_result(&self, _event: &EventId, _end: &End) {}
    /// The workflows that it declares. Their messages are not passed to [`Self::run`].
    fn workflows(&self) -> &[Definition] {
        &[]
    }
    /// A new instance for one of its workflows.
    fn workflow_function(&self) -> Option<Box<dyn WorkflowFunction>> {
        None
    }
}

/// What a run returns besides its result.
pub struct RunSummary {
    pub handler: HandlerName,
    pub digest: Digest,
    /// `None` if no code has run.
    pub(crate) version: Option<Arc<dyn Handler>>,
    /// Those that a workflow's turn has tried. Only the last can have failed.
    pub steps: Vec<TriedStep>,
    pub(crate) kind: RunKind,
}

pub(crate) enum RunKind {
    Handler,
    Start,
    /// Any other turn. `retried` is the error of a try that may be repeated.
    Turn {
        retried: Option<String>,
        /// It has begun a try under its delivery's permit. Further overlapping tries wait for the rates themselves.
        uses_permit: bool,
    },
}

impl RunSummary {
    /// What `end` says about the services that the code uses. In a turn, only a try says something: a failed one
    /// commits, and a turn without one succeeds whatever the services do.
    pub(crate) fn observed_end<'a>(&self, end: &'a End) -> Option<Cow<'a, End>> {
        self.version.as_ref()?;
        match (&self.kind, end) {
            (RunKind::Turn { retried: Some(error), .. }, End::Done) => Some(Cow::Owned(End::transient(error))),
            (RunKind::Turn { .. } | RunKind::Start, End::Done) if self.steps.is_empty() => None,
            _ if self.has_committed_failure(end) => None,
            _ => Some(Cow::Borrowed(end)),
        }
    }

    /// Whether a step's final failure has been stored. It is no success, and the next wake fails unless it is handled.
    fn has_committed_failure(&self, end: &End) -> bool {
        let is_retried = matches!(self.kind, RunKind::Turn { retried: Some(_), .. });
        *end == End::Done && !is_retried && self.steps.last().is_some_and(|step| step.error.is_some())
    }

    /// Rate limits count a workflow's start and its steps.
    pub(crate) fn counts_for_limits(&self) -> bool {
        !matches!(self.kind, RunKind::Turn { uses_permit: false, .. })
    }

    /// Takes what a save commits. `is_during_try`: the rest has a try that has begun.
    pub(crate) fn split_off(&mut self, is_during_try: bool) -> Self {
        let kind = std::mem::replace(&mut self.kind, RunKind::Turn { retried: None, uses_permit: is_during_try });
        let steps = std::mem::take(&mut self.steps);
        Self { handler: self.handler.clone(), digest: self.digest, version: self.version.clone(), steps, kind }
    }

    pub(crate) fn use_permit(&mut self) {
        if let RunKind::Turn { uses_permit, .. } = &mut self.kind {
            *uses_permit = true;
        }
    }

    pub(crate) fn note_result(&self, event: &EventId, end: &End) {
        if let Some(version) = self.version.as_ref().filter(|_| !self.has_committed_failure(end)) {
            version.note_result(event, self.observed_end(end).as_deref().unwrap_or(end));
        }
    }
}

/// One try of a workflow's step.
#[derive(Debug, Clone)]
pub struct TriedStep {
    pub workflow: EventType,
    /// Such as `step pay`.
    pub name: String,
    /// From 1.
    pub number: u32,
    pub took: Duration,
    pub ended: Instant,
    /// It began before the start or an earlier step had committed.
    pub is_ahead: bool,
    pub error: Option<String>,
    /// Set if the step will be tried again.
    pub retry_in: Option<Duration>,
}

/// Why a stored version cannot run.
#[derive(Debug, Clone, thiserror::Error)]
pub enum VersionError {
    /// The store that has it is unavailable.
    #[error("{0}")]
    Store(String),
    #[error("{0}")]
    Unloadable(String),
}

/// Who takes an event type at an endpoint.
#[derive(Clone)]
pub enum Resolved {
    Handler(Arc<dyn Handler>),
    /// No configured handler claims the type.
    Nobody,
    /// A handler that the endpoint names is not loaded (P27).
    NotReady,
}

impl Resolved {
    pub(crate) fn claim(&self) -> Claim {
        match self {
            Self::Handler(_) => Claim::Handler,
            Self::Nobody => Claim::Nobody,
            Self::NotReady => Claim::NotReady,
        }
    }
}

/// The message or query for which a version is chosen.
#[derive(Clone, Copy)]
pub struct Subject<'a> {
    /// Its session, or else its event id.
    pub key: &'a str,
    /// The names of its type. They are rarely needed.
    pub types: &'a dyn Fn() -> Vec<EventType>,
}

#[async_trait]
pub trait Handlers: Send + Sync + 'static {
    /// The handler of the first name that one claims, else the handler of `*`.
    fn resolve(&self, endpoint: &EndpointName, names: &[EventType]) -> Resolved;

    /// Chooses among the versions of a message's handler, as a canary does.
    fn select_version(&self, _endpoint: &EndpointName, resolved: Resolved, _subject: Subject<'_>) -> Resolved {
        resolved
    }

    /// Receives each message that was committed as unsupported, dead-lettered, or failed without a retry.
    fn note_stranded(&self, _endpoint: &EndpointName, _arrival: &Arrival) {}

    /// Whether every handler that the endpoint names is loaded; with none named, at least one (P27).
    fn is_ready(&self, endpoint: &EndpointName) -> bool;

    /// Rises whenever a handler was loaded, replaced or removed.
    fn changes(&self) -> watch::Receiver<u64>;

    /// The claimed types that other hosts should leave to this one, including `*`.
    fn event_types(&self, _endpoint: &EndpointName) -> Vec<EventType> {
        Vec::new()
    }

    /// The workflows of all stored versions of the endpoint's handlers. `None` if there are none. Every message asks.
    fn stored_workflows(&self, _endpoint: &EndpointName) -> Option<Arc<[Definition]>> {
        None
    }

    /// Whether [`Self::stored_version`] will find this version once another serves.
    fn is_stored(&self, _name: &HandlerName, _digest: Digest) -> bool {
        true
    }

    /// A version that a workflow still needs.
    async fn stored_version(&self, _name: &HandlerName, _digest: &str) -> Result<Arc<dyn Handler>, VersionError> {
        Err(VersionError::Unloadable("this host keeps no earlier versions".to_owned()))
    }

    /// Lets a scenario observe a workflow's turn as it does a handler's run. It may change the input.
    async fn observe_turn(&self, _handler: &HandlerName, _input: &mut RunInput) -> Option<Box<dyn RunObserver>> {
        None
    }
}

#[async_trait]
pub trait RunObserver: Send {
    /// Called before the result is committed.
    async fn finish(self: Box<Self>, end: &End);
}

/// The type names under which [`route`] looks for the handler of a well-formed message.
pub fn names(formats: &FormatConfig, arrival: &Arrival) -> Vec<EventType> {
    let mut names = arrival.decoded.event_types.to_vec();
    if names.is_empty() || formats.format.is_none() && formats.type_from.is_none() {
        names.push(arrival.message.event_type());
    }
    names
}

/// The same names in the order in which [`route`] tries them, each once.
pub(crate) fn aliases(formats: &FormatConfig, arrival: &Arrival) -> Vec<EventType> {
    let mut names = names(formats, arrival);
    // The subject or `EventTypeId`, if `names` has added it.
    if names.len() > arrival.decoded.event_types.len() {
        names.rotate_right(1);
    }
    let mut aliases = Vec::with_capacity(names.len());
    for name in names {
        if !name.as_str().is_empty() && !aliases.contains(&name) {
            aliases.push(name);
        }
    }
    aliases
}

/// Finds a delivery's handler. Unless the endpoint says where the type is, a handler that claims the `EventTypeId` or
/// the subject comes first, so that detecting a format never takes a message away from it.
pub fn route(handlers: &dyn Handlers, endpoint: &EndpointName, formats: &FormatConfig, arrival: &Arrival) -> Resolved {
    let undecoded = [arrival.message.event_type()];
    if arrival.decoded.malformed.is_some() {
        return match handlers.resolve(endpoint, &undecoded) {
            Resolved::Handler(_) => Resolved::Nobody,
            other => other,
        };
    }
    let is_configured = formats.format.is_some() || formats.type_from.is_some();
    let decoded = arrival.decoded.event_types.as_slice();
    match decoded {
        [] => handlers.resolve(endpoint, &undecoded),
        _ if is_configured || decoded == undecoded || undecoded[0].as_str().is_empty() => {
            handlers.resolve(endpoint, decoded)
        }
        _ => handlers.resolve(endpoint, &[&undecoded, decoded].concat()),
    }
}

/// Finds a delivery's handler, and the version of it that runs.
pub(crate) fn select(
    handlers: &dyn Handlers,
    endpoint: &EndpointName,
    formats: &FormatConfig,
    arrival: &Arrival,
) -> Resolved {
    let resolved = route(handlers, endpoint, formats, arrival);
    if arrival.decoded.malformed.is_some() && matches!(resolved, Resolved::Nobody) {
        return resolved;
    }
    let key = arrival.session.as_ref().map_or(arrival.producer_id.as_str(), |session| session.as_str());
    handlers.select_version(endpoint, resolved, Subject { key, types: &|| names(formats, arrival) })
}

/// Whether the decision leaves its event to an operator. See [`Handlers::note_stranded`].
pub(crate) fn strands(concluded: &Concluded) -> bool {
    let Concluded::Commit(commit) = concluded else { return false };
    let Some(write) = commit.write() else { return false };
    match write.outcome.as_ref().map(|event| event.outcome) {
        Some(Outcome::Unsupported | Outcome::DeadLettered) => true,
        Some(Outcome::Failed) => write.history.as_ref().is_none_or(|line| line.retry_at.is_none()),
        _ => false,
    }
}

/// The runtime's registry as the loops see it.
pub struct Registered(pub Arc<sprag_runtime::Registry>);

#[async_trait]
impl Handler for sprag_runtime::Handler {
    fn name(&self) -> &HandlerName {
        sprag_runtime::Handler::name(self)
    }

    fn digest(&self) -> Digest {
        sprag_runtime::Handler::digest(self)
    }

    fn can_run_ahead(&self) -> bool {
        sprag_runtime::Handler::can_run_ahead(self)
    }

    async fn run(&self, input: RunInput) -> RunOutput {
        sprag_runtime::Handler::run(self, input).await
    }

    fn service(&self) -> Option<&Service> {
        sprag_runtime::Handler::service(self).map(Arc::as_ref)
    }

    fn workflows(&self) -> &[Definition] {
        &self.info().workflows
    }

    fn workflow_function(&self) -> Option<Box<dyn WorkflowFunction>> {
        Some(sprag_runtime::Handler::workflow_function(self))
    }
}

impl Handlers for Registered {
    fn resolve(&self, endpoint: &EndpointName, names: &[EventType]) -> Resolved {
        match self.0.resolve_first(endpoint, names) {
            sprag_runtime::Resolution::Handler(handler) => Resolved::Handler(handler),
            sprag_runtime::Resolution::Unclaimed => Resolved::Nobody,
            sprag_runtime::Resolution::NotReady(_) => Resolved::NotReady,
        }
    }

    fn is_ready(&self, endpoint: &EndpointName) -> bool {
        self.0.ready(endpoint).is_ok()
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.0.changes()
    }

    fn event_types(&self, endpoint: &EndpointName) -> Vec<EventType> {
        self.0.event_types(endpoint)
    }
}

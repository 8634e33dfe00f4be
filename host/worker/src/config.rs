//! What an endpoint is, with its parts already built.

use std::{fmt, ops::Deref, sync::Arc, time::Duration};

use sprag_core::{
    format::FormatConfig,
    ids::{EndpointName, EntityName, EventType, SessionId},
    machine::PassRule,
    retry::RetryPolicy,
};
use sprag_engine::Engine;
use sprag_runtime::Destinations;
use sprag_store::{Store, calls::CallRecords, inbox::Inbox};
use sprag_transport::Transport;
use tokio::sync::{Semaphore, watch};

use crate::{
    admission::capacity::Growth, intake::Intake, limits::Limiter, nimbus::routing_keys::RoutingKeys, readers::Readers,
    services::Hub, session_changes::SessionChanges, unreadable::Unreadable,
};

/// A store or an inbox under the name that configuration has for the place. Two of one name are one: endpoints that have it in common share its rows.
pub struct Named<T: ?Sized> {
    pub name: Arc<str>,
    pub it: Arc<T>,
}

impl<T: ?Sized> Named<T> {
    pub fn new(name: &str, it: Arc<T>) -> Self {
        Self { name: name.into(), it }
    }
}

impl<T: ?Sized> Clone for Named<T> {
    fn clone(&self) -> Self {
        Self { name: Arc::clone(&self.name), it: Arc::clone(&self.it) }
    }
}

impl<T: ?Sized> Deref for Named<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.it
    }
}

impl<T: ?Sized> fmt::Debug for Named<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Named").field(&self.name).finish()
    }
}

/// Each of them once, in the order of their first.
pub fn once<'a, T: ?Sized + 'a>(all: impl IntoIterator<Item = &'a Named<T>>) -> Vec<Named<T>> {
    let mut found: Vec<Named<T>> = Vec::new();
    for named in all {
        if !found.iter().any(|other| other.name == named.name) {
            found.push(named.clone());
        }
    }
    found
}

/// The `concurrency` of a service's endpoint that only its workers limit.
pub const UNLIMITED_CONCURRENCY: usize = 1 << 16;

/// One endpoint: its source, its store, and how its decisions are carried out.
#[derive(Clone)]
pub struct EndpointConfig {
    pub name: EndpointName,
    pub source: EntityName,
    /// A connector fills the source from a remote broker.
    pub has_connector: bool,
    pub pass_rule: PassRule,
    pub mode_token: ModeToken,
    /// Claims, fetches and commits its messages.
    pub engine: Arc<dyn Engine>,
    /// For the outbox relay, dead letters and operators.
    pub transport: Arc<dyn Transport>,
    /// What its loops ask and write: its records, and its inbox where that is in another place.
    pub store: Arc<dyn Store>,
    /// Where everything is but its inbox: what operators see, the outbox, what is purged by time.
    pub records: Named<dyn Store>,
    /// Where its inbox is.
    pub inbox_at: Named<dyn Inbox>,
    /// Sessions, or messages of an entity without sessions, side by side.
    pub concurrency: usize,
    /// `None` makes `concurrency` a fixed limit.
    pub growth: Option<Growth>,
    /// Set at a service's endpoint, whose `concurrency` is further limited by the room of this host's workers.
    pub service: Option<Arc<Hub>>,
    /// `None` for an endpoint without rate or per-key limits.
    pub limiter: Option<Arc<Limiter>>,
    /// The most messages of one session that are fetched and committed together.
    pub max_batch: usize,
    /// None: the inbox is off.
    pub inbox: Option<InboxConfig>,
    /// The name under which handlers are granted SQL in the endpoint's store. None: it has none (its inbox is not of mode `transaction`).
    pub sql: Option<Arc<str>>,
    pub retry: Option<RetryPolicy>,
    pub formats: FormatConfig,
    /// Default 3 (P23).
    pub host_ended_limit: u32,
    pub queries: Arc<QueryConfig>,
    /// Messages of completed events are kept, too (P38).
    pub keep_bodies: bool,
    /// Who is told of outcomes: an entity of its transport.
    pub resolver: Option<EntityName>,
    pub nimbus: NimbusConfig,
    /// Where its handlers may send.
    pub destinations: Arc<dyn Destinations>,
    /// Which of those a sender's reply-to address may name. `None` allows all.
    pub reply_scope: Option<Arc<dyn Destinations>>,
    /// Checks the destinations of its workflows' calls. `None` accepts every entity of the engine.
    pub readers: Option<Arc<dyn Readers>>,
    /// The largest body its transport takes.
    pub max_body: usize,
    /// First pause before a delivery that ended transiently comes again; doubles with each, up to 30 s.
    pub back_off: Duration,
    /// Whether it takes messages: shared by its loops and its operators.
    pub intake: Arc<Intake>,
    /// Sessions that stand still because their state cannot be read: met by its loops, shown to its operators.
    pub unreadable: Arc<Unreadable>,
    /// Told when something is left in an outbox. One for all endpoints of a host, and for its operators.
    pub outbox: watch::Sender<()>,
}

/// The version of [`sprag_store::ENDPOINT_FENCE_KEY`] at the host's start. Unset if no other host can change the mode.
pub type ModeToken = Arc<std::sync::OnceLock<sprag_core::run::Version>>;

impl EndpointConfig {
    /// Whether its source and its store are the host's own engine, which changes both in one transaction.
    pub fn is_atomic(&self) -> bool {
        self.engine.is_atomic() && self.transport.call_support().is_some()
    }

    /// Wakes the live queries of a session whose data may have changed.
    pub fn notify_change(&self, session: Option<&SessionId>) {
        if let (Some(changes), Some(session)) = (&self.queries.changes, session) {
            changes.notify(session);
        }
    }

    /// Answers are kept as long as the inbox's records.
    pub fn call_records(&self) -> CallRecords<'_> {
        let retention = self.inbox.as_ref().map_or(InboxConfig::default().retention, |inbox| inbox.retention);
        CallRecords { store: &*self.store, endpoint: &self.name, retention }
    }
}

/// How many of an endpoint's queries may wait for a slot.
pub(crate) const MAX_WAITING: usize = 1_000;

/// The types that an endpoint accepts as queries, and its slots for running them.
pub struct QueryConfig {
    pub(crate) types: Vec<EventType>,
    pub(crate) running: Semaphore,
    pub(crate) waiting: Semaphore,
    /// Live queries take turns for half of the slots, so that thousands which wake at once leave room for the others.
    pub live_turns: Semaphore,
    /// Set at every endpoint of a host that has queries, because one endpoint's SQL can change another's replies.
    pub changes: Option<SessionChanges>,
}

impl QueryConfig {
    pub fn new(types: Vec<EventType>, concurrency: usize, changes: Option<SessionChanges>) -> Self {
        Self {
            types,
            running: Semaphore::new(concurrency),
            waiting: Semaphore::new(MAX_WAITING),
            live_turns: Semaphore::new(concurrency.div_ceil(2).max(1)),
            changes,
        }
    }
}

impl Default for QueryConfig {
    /// Accepts no queries.
    fn default() -> Self {
        Self::new(Vec::new(), 0, None)
    }
}

/// An endpoint's part in a NimBus system.
#[derive(Debug, Clone, Default)]
pub struct NimbusConfig {
    /// The source is on NimBus's topology.
    pub has_topology: bool,
    /// Apply the Manager's unsigned commands.
    pub commands: bool,
    /// Events published to this topic are made readable for NimBus.
    pub topic: Option<EntityName>,
    /// `None` outside NimBus's topology.
    pub routing_keys: Option<RoutingKeys>,
}

/// How long what is known of events is kept (P38).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keep {
    /// Messages of resolved events.
    pub bodies: Duration,
    /// Outcomes and histories of events that have ended.
    pub history: Duration,
    pub audit: Duration,
}

impl Default for Keep {
    fn default() -> Self {
        const DAY: Duration = Duration::from_secs(86_400);
        Self { bodies: 7 * DAY, history: 30 * DAY, audit: 365 * DAY }
    }
}

#[derive(Debug, Clone)]
pub struct InboxConfig {
    /// How long a record is kept. Default 7 d.
    pub retention: Duration,
    /// How often records past it are deleted. Default 1 h.
    pub cleanup_interval: Duration,
    /// Mode `lease`: how long the lease on a message in hand lasts unless it is renewed, above zero. For sources without sessions and stores with leases.
    /// None: mode `record`.
    pub lease: Option<Duration>,
    /// A message's `first_stored_at` is its arrival at the connector's broker. On Kafka and RabbitMQ it is not, because
    /// the producer sets that time.
    pub has_broker_times: bool,
}

impl Default for InboxConfig {
    fn default() -> Self {
        Self {
            retention: Duration::from_secs(7 * 86_400),
            cleanup_interval: Duration::from_secs(3_600),
            lease: None,
            has_broker_times: false,
        }
    }
}

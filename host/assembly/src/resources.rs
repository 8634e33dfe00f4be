//! The stores, transports and WebAssembly runtime that endpoints are built from.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use sprag_config::{self as config, Config, Destination, DestinationNames, ENGINE, StoreRef};
use sprag_core::{
    format::FormatConfig,
    format::{PublishFormat, nimbus},
    ids::{EndpointName, EntityName},
    limits,
};
use sprag_embedded::Tier;
use sprag_kafka::Monitor;
use sprag_runtime::{Runtime, RuntimeConfig, registry::EndpointHandlers};
use sprag_servicebus::{administration, topology::Severity};
use sprag_split::{EndpointFence, SplitEngine};
use sprag_store::{
    Store,
    inbox::{Inbox, InboxBeside, InboxOf},
    membership::Membership,
    memory::MemoryStore,
    shared::SharedState,
};
use sprag_transport::{EntitySettings, ReceivingTransport, Transport};
use sprag_worker::{
    Broker, Brokers, EndpointConfig, InboxConfig, Intake, Named, NimbusConfig, admission::capacity::Growth,
    outbox::HostOutbox, session_changes::SessionChanges,
};
use tokio::sync::watch;
use tracing::{info, warn};

pub use crate::destinations::PublishList;
use crate::{
    databases::{self, Opened},
    destinations::{
        EndpointDestinations, ReplyScope,
        lookup::{self, Locations},
    },
    engine::HostEngine,
    failure::{Exit, Failure},
    git_ignore,
    host_group::HostGroup,
    namespaces,
    readers::HostReaders,
};

/// First pause before a delivery that ended transiently comes again.
const BACK_OFF: Duration = Duration::from_millis(500);
/// How often a live query runs again if other hosts can change its data without a notification.
const LIVE_QUERY_POLL: Duration = Duration::from_secs(2);
/// The same where only a crash loses a notification.
const LIVE_QUERY_RECHECK: Duration = Duration::from_secs(30);
/// On Service Bus, each session takes a link, and each renewal counts against the quota of the whole namespace.
const MAX_REMOTE_LOCKS: usize = 256;

/// What endpoints are put together from: transports and stores, each once.
pub struct Resources {
    pub(crate) engine: HostEngine,
    membership: Membership,
    /// The engine's transport. Listings and relays recognise a shared transport by its pointer.
    local: Arc<dyn ReceivingTransport>,
    remote: BTreeMap<String, Arc<dyn ReceivingTransport>>,
    /// Omits the endpoints whose store is in memory.
    fences: BTreeMap<EndpointName, EndpointFence>,
    memory: Arc<dyn Store>,
    databases: BTreeMap<String, Opened>,
    kafka_monitors: Vec<Arc<Monitor>>,
    locations: BTreeMap<EndpointName, Locations>,
    /// Told by every endpoint and every operator who leaves something in an outbox.
    outbox: watch::Sender<()>,
}

impl Resources {
    /// Opens what endpoints use. A namespace that cannot be reached is no error: it is tried again. A database has to answer once, because
    /// nothing is known of its tables before.
    pub async fn build(engine: &HostEngine, membership: Membership, config: &Config) -> Result<Self, Failure> {
        Self::with_databases(engine, membership, config, databases::open_all(config, engine.store()).await?)
    }

    pub(crate) fn with_databases(
        engine: &HostEngine,
        membership: Membership,
        config: &Config,
        databases: databases::OpenedDatabases,
    ) -> Result<Self, Failure> {
        let mut remote: BTreeMap<String, Arc<dyn ReceivingTransport>> = BTreeMap::new();
        for (name, namespace) in &config.servicebus {
            remote.insert(name.clone(), namespaces::transport(config, name, namespace)?);
        }
        let durable = config.endpoints.iter().filter(|endpoint| !matches!(endpoint.store, StoreRef::Memory(_)));
        Ok(Self {
            local: engine.transport(),
            memory: Arc::new(MemoryStore::new()),
            engine: engine.clone(),
            membership,
            remote,
            fences: durable.map(|endpoint| (endpoint.name.clone(), EndpointFence::default())).collect(),
            databases,
            kafka_monitors: Vec::new(),
            locations: BTreeMap::new(),
            outbox: watch::Sender::default(),
        })
    }

    /// Lets workflows recognise the sessions of other Kafka cells.
    pub(crate) fn with_kafka(self, kafka_monitors: Vec<Arc<Monitor>>) -> Self {
        Self { kafka_monitors, ..self }
    }

    /// Reuses the in-memory store of an earlier start, or leaves this one in `kept` for the next.
    pub(crate) fn keep_memory(mut self, kept: &mut Option<Arc<dyn Store>>) -> Self {
        self.memory = Arc::clone(kept.get_or_insert(self.memory));
        self
    }

    /// The host's engine first: it is asked first where an entity is.
    pub(crate) fn transports(&self) -> Vec<Arc<dyn Transport>> {
        std::iter::once(&self.local).chain(self.remote.values()).map(|it| Arc::clone(it) as _).collect()
    }

    /// By the NAME of a [servicebus.NAME]; none is the host's engine. The reader of the configuration has refused other names.
    pub(crate) fn transport(&self, name: Option<&str>) -> Arc<dyn ReceivingTransport> {
        Arc::clone(name.map_or(&self.local, |name| &self.remote[name]))
    }

    pub(crate) fn fence(&self, endpoint: &EndpointName) -> EndpointFence {
        self.fences.get(endpoint).cloned().unwrap_or_default()
    }

    pub fn endpoint(&self, endpoint: &config::Endpoint, config: &Config) -> EndpointConfig {
        let transport = self.transport(endpoint.transport());
        let records = Named::new(endpoint.store.place(), self.store(&endpoint.store));
        let beside = endpoint.inbox_beside();
        let inbox_at = beside.unwrap_or(&endpoint.store);
        let inbox_at = Named::new(inbox_at.place(), self.inbox(inbox_at));
        let store: Arc<dyn Store> = match beside {
            None => Arc::clone(&records.it),
            Some(_) => Arc::new(InboxBeside::new(Arc::clone(&records.it), Arc::clone(&inbox_at.it))),
        };
        let is_shared = (endpoint.remote.is_some() || config.host.engine.is_some()) && !endpoint.single_host;
        let engine = match is_atomic(endpoint, config) {
            true => self.engine.endpoint(endpoint),
            false => Arc::new(SplitEngine::new(sprag_split::Parts {
                endpoint: endpoint.name.clone(),
                source: endpoint.source.clone(),
                transport: Arc::clone(&transport),
                store: Arc::clone(&store),
                expected: endpoint.remote.as_ref().map(|remote| EntitySettings {
                    requires_session: remote.requires_session,
                    lock_duration: remote.lock_duration,
                    max_delivery_count: remote.max_delivery_count,
                }),
                is_shared,
                external: external_destinations(config),
                endpoint_fence: self.fence(&endpoint.name),
            })),
        };
        let destinations = self.destinations(endpoint, config);
        EndpointConfig {
            name: endpoint.name.clone(),
            source: endpoint.source.clone(),
            has_connector: endpoint.has_connector(),
            pass_rule: crate::pass_rule(config, endpoint),
            limiter: sprag_worker::limits::Limiter::new(
                &endpoint.name,
                &endpoint.limits,
                &records.it,
                is_shared.then_some(&self.membership),
            ),
            engine,
            transport,
            store,
            records,
            inbox_at,
            max_batch: endpoint.max_batch as usize,
            concurrency: endpoint.base_concurrency() as usize,
            growth: (!matches!(endpoint.concurrency, Some(config::Concurrency::Fixed(_)))).then_some(Growth {
                includes_handlers: endpoint.concurrency == Some(config::Concurrency::Auto),
                max: if endpoint.remote.is_some() { MAX_REMOTE_LOCKS } else { usize::MAX },
                headroom: sprag_runtime::Headroom::measure,
            }),
            service: None,
            inbox: endpoint.inbox.as_ref().map(|inbox| InboxConfig {
                retention: inbox.retention,
                cleanup_interval: inbox.cleanup_interval,
                lease: (inbox.mode == config::Mode::Lease).then_some(inbox.lease),
                has_broker_times: endpoint.servicebus.is_some(),
            }),
            sql: endpoint.has_sql().then(|| endpoint.store.name().into()),
            retry: endpoint.retry.clone(),
            formats: FormatConfig {
                reserved_ids: crate::reserved_ids::at(config, &endpoint.source),
                ..endpoint.formats.clone()
            },
            host_ended_limit: endpoint.host_ended_limit,
            queries: Arc::new(sprag_worker::query::QueryConfig::new(
                endpoint.queries.clone(),
                endpoint.query_concurrency as usize,
                config.endpoints.iter().any(|endpoint| !endpoint.queries.is_empty()).then(|| SessionChanges {
                    engine: Arc::clone(&self.local) as _,
                    poll_interval: if is_shared && config.host.engine.is_none() {
                        LIVE_QUERY_POLL
                    } else {
                        LIVE_QUERY_RECHECK
                    },
                }),
            )),
            keep_bodies: endpoint.keep_bodies,
            resolver: resolver(endpoint),
            nimbus: NimbusConfig {
                has_topology: nimbus_topic(endpoint).is_some(),
                commands: endpoint.nimbus_commands,
                // `sprag test` moves the source to the embedded engine, and keeps the keys.
                routing_keys: (nimbus_topic(endpoint).is_some() || !endpoint.routing_keys.is_empty())
                    .then(|| sprag_worker::nimbus::routing_keys::RoutingKeys::new(endpoint.routing_keys.clone())),
                topic: nimbus_topic(endpoint).filter(|_| {
                    !endpoint.has_publish_format || endpoint.formats.publish_format != PublishFormat::Plain
                }),
            },
            mode_token: self.fence(&endpoint.name).shared_token(),
            reply_scope: endpoint.publish.is_none().then(|| Arc::new(ReplyScope(Arc::clone(&destinations))) as _),
            destinations,
            readers: Some(Arc::new(HostReaders::new(config, self.engine.shared_state(), self.kafka_monitors.clone()))),
            max_body: largest_body(endpoint, config),
            back_off: BACK_OFF,
            intake: Intake::new(endpoint.circuit.clone()),
            unreadable: Arc::default(),
            outbox: self.outbox.clone(),
        }
    }

    /// The reader of the configuration has refused stores that hold inboxes only.
    fn store(&self, store: &StoreRef) -> Arc<dyn Store> {
        match store {
            StoreRef::Embedded(_) => self.engine.store(),
            StoreRef::Memory(_) => Arc::clone(&self.memory),
            StoreRef::Named(name) => match &self.databases[name] {
                Opened::Store(store) => Arc::clone(store),
                Opened::Inbox(_) => unreachable!("[store.{name}] was refused as a store of records"),
            },
        }
    }

    fn inbox(&self, store: &StoreRef) -> Arc<dyn Inbox> {
        if let StoreRef::Named(name) = store
            && let Opened::Inbox(inbox) = &self.databases[name]
        {
            return Arc::clone(inbox);
        }
        Arc::new(InboxOf::new(self.store(store)))
    }

    pub(crate) fn destinations(&self, endpoint: &config::Endpoint, config: &Config) -> Arc<EndpointDestinations> {
        let locations = self.locations.get(&endpoint.name).cloned().unwrap_or_default();
        let max_body = largest_body(endpoint, config);
        Arc::new(EndpointDestinations::new(endpoint, config, self.engine.clone(), locations, max_body))
    }

    /// Finds out which of the engine's names the namespaces of the endpoints also have.
    pub(crate) async fn locate_destinations(mut self, config: &Config) -> Result<Self, Failure> {
        let lookups = config.endpoints.iter().map(|endpoint| async {
            let transport = self.transport(endpoint.namespace());
            match lookup::locate_all(endpoint, config, self.store(&endpoint.store), &*transport).await {
                Ok(locations) => Ok((endpoint.name.clone(), locations)),
                Err(error) => {
                    let text = format!("cannot look up the destinations of endpoint {:?}: {error}", endpoint.name);
                    Err(Failure::new(Exit::TryAgain, text).code("SPR0504"))
                }
            }
        });
        let locations = futures_util::future::try_join_all(lookups).await?;
        self.locations.extend(locations);
        Ok(self)
    }

    /// The engine and the namespaces, for the endpoints that have another transport.
    pub(crate) fn brokers(&self, config: &Config) -> Brokers {
        let names = DestinationNames::new(config);
        let mut brokers = Brokers::new();
        for namespace in self.remote.keys().map(|name| Some(name.as_str())).chain([None]) {
            // Publishing to a broker without a prefix fails with the reason.
            let Ok(prefix) = names.prefix(namespace.unwrap_or(ENGINE)) else { continue };
            let mut sources = config.endpoints.iter().filter_map(config::Endpoint::service_bus_entity);
            let source = sources.find(|(_, remote)| Some(remote.transport.as_str()) == namespace);
            let transport = self.transport(namespace);
            brokers.insert(prefix, Broker { transport, source: source.map(|(entity, _)| entity.clone()) });
        }
        brokers
    }

    /// It is in the store of the host's group, or else in the engine.
    pub(crate) fn host_outbox(&self, config: &Config, group: Option<&HostGroup>) -> HostOutbox {
        let state = group.map_or_else(|| SharedState::new(self.engine.store()), |group| group.state.clone());
        let engine_store = config.host.default_store();
        let store = group.map_or(engine_store, |group| StoreRef::Named(group.store_name.clone()));
        let mut destinations = BTreeMap::new();
        for name in config.schedules.iter().map(|it| &it.entity).chain(config.ingresses.iter().map(|it| &it.entity)) {
            let limit = match config.destination(name) {
                Ok(destination @ Destination::ServiceBus { .. }) => Some(config.remote_size_limit(&destination)),
                Ok(Destination::Sink(_)) => None,
                Ok(Destination::Engine(_)) | Err(_) => continue,
            };
            destinations.insert(name.clone(), limit);
        }
        let store = Named::new(store.place(), Arc::clone(state.store()));
        // Its own signal, so that the endpoints' commits do not wake its relay.
        HostOutbox { state, store, destinations, has_stranded_rows: false, wake_relay: watch::Sender::default() }
    }
}

/// The names and prefixes that an endpoint's own transport does not have.
fn external_destinations(config: &Config) -> BTreeSet<EntityName> {
    let names = DestinationNames::new(config);
    names.outside_engine().into_iter().chain(names.prefix(ENGINE)).collect()
}

/// Whether the host's engine holds the endpoint's messages, records and inbox, and so commits them together.
pub fn is_atomic(endpoint: &config::Endpoint, config: &Config) -> bool {
    let uses_engine = match &endpoint.store {
        StoreRef::Embedded(_) => true,
        StoreRef::Memory(_) => false,
        StoreRef::Named(name) => config.host.engine.as_ref() == Some(name),
    };
    endpoint.remote.is_none() && uses_engine && endpoint.inbox_beside().is_none()
}

/// How long a start waits for a namespace to say what it has. It starts without that: the namespace may be out of reach for a while.
const TOPOLOGY_LOOK: Duration = Duration::from_secs(10);

/// A host does not start on entities that would lose or misplace messages (P19, P21, P25). What cannot be looked at is said and left: looking needs
/// the right Manage, which a host does not need otherwise.
pub(crate) async fn refuse_unsafe_topology(config: &Config) -> Result<(), Failure> {
    for (name, namespace) in &config.servicebus {
        let look = tokio::time::timeout(TOPOLOGY_LOOK, namespaces::problems(config, name, namespace));
        let Ok(problems) = look.await else {
            warn!(namespace = name, "cannot check the namespace's entities: no response within {TOPOLOGY_LOOK:?}");
            continue;
        };
        let problems = match problems? {
            Ok(problems) => problems,
            Err(error @ administration::Error::Unauthorized { .. }) => {
                info!(namespace = name, "skipping the startup check of the namespace's entities: {error}");
                continue;
            }
            Err(error) => {
                warn!(namespace = name, "cannot check the namespace's entities: {error}");
                continue;
            }
        };
        let (errors, warnings): (Vec<_>, Vec<_>) =
            problems.into_iter().partition(|problem| problem.severity == Severity::Error);
        for problem in warnings {
            warn!(namespace = name, "{problem}");
        }
        if !errors.is_empty() {
            let lines: Vec<String> = errors.iter().map(|problem| format!("\n  {problem}")).collect();
            return Err(Failure::new(Exit::Configuration, format!("[servicebus.{name}]:{}", lines.concat()))
                .code("SPR0503")
                .help("`sprag topology diff` shows what is missing, and `sprag topology apply` creates it"));
        }
    }
    Ok(())
}

fn nimbus_topic(endpoint: &config::Endpoint) -> Option<EntityName> {
    (endpoint.remote.as_ref()?.topology == config::Topology::Nimbus).then(|| endpoint.name.as_str().into())
}

/// On NimBus's topology, responses go through the endpoint's topic like the requests do. Sent straight to the Resolver,
/// a response could overtake its request, which would then leave the event Pending.
fn resolver(endpoint: &config::Endpoint) -> Option<EntityName> {
    if let Some(source) = &endpoint.servicebus {
        let namespace = source.remote.transport.clone();
        return Some(Destination::ServiceBus { namespace, entity: endpoint.resolver.clone()? }.name());
    }
    let is_default = endpoint.resolver.as_ref().is_none_or(|name| name.as_str().eq_ignore_ascii_case(nimbus::RESOLVER));
    nimbus_topic(endpoint).filter(|_| is_default).or_else(|| endpoint.resolver.clone())
}

/// The largest body that a handler of the endpoint may publish.
pub fn largest_body(endpoint: &config::Endpoint, config: &Config) -> usize {
    let largest = match &endpoint.remote {
        Some(remote) => config.servicebus.get(&remote.transport).map(|namespace| namespace.max_message_size),
        None => {
            let namespaces = config.servicebus.values().map(|namespace| namespace.max_message_size);
            let topics = config.topics.iter().map(|topic| topic.max_message_size);
            config.queues.iter().map(|queue| queue.max_message_size).chain(topics).chain(namespaces).max()
        }
    };
    let largest = largest.and_then(|size| usize::try_from(size).ok()).unwrap_or(1 << 20);
    match (&endpoint.remote, config.embedded.emulate) {
        (None, Some(Tier::Standard)) => largest.min(limits::STANDARD_MESSAGE_BYTES),
        _ => largest,
    }
}

pub fn handlers_of(config: &Config) -> Vec<EndpointHandlers> {
    config
        .endpoints
        .iter()
        .map(|endpoint| EndpointHandlers {
            endpoint: endpoint.name.clone(),
            handlers: (!endpoint.handlers.is_empty()).then(|| endpoint.handlers.clone()),
        })
        .collect()
}

/// Compiled code is shared by every host of this user, so that a component is compiled once per machine.
/// Where the user has no place that can be written to, as in a container, it is kept with the data.
pub fn cache_folder(config: &Config) -> PathBuf {
    let folder = sprag_runtime::default_cache_dir().unwrap_or_else(|| config.host.data.join("compiled"));
    git_ignore::protect_cache(&folder);
    folder
}

/// An async runtime for a command that does not run a host.
pub fn executor() -> Result<tokio::runtime::Runtime, Failure> {
    let built = tokio::runtime::Builder::new_current_thread().enable_all().build();
    built.map_err(|error| Failure::failed(format!("cannot start threads: {error}")))
}

pub async fn runtime(config: &Config) -> Result<Runtime, Failure> {
    sprag_runtime::set_memory_size(config.host.memory);
    let folder = cache_folder(config);
    let make = move || Runtime::new(RuntimeConfig { cache_dir: Some(folder), ..RuntimeConfig::default() });
    let made = tokio::task::spawn_blocking(make)
        .await
        .map_err(|error| Failure::failed(format!("the runtime did not start: {error}")))?;
    made.map_err(|error| {
        Failure::failed(error.to_string())
            .code("SPR0406")
            .help("the directory for compiled code can be set with SPRAG_CACHE")
    })
}

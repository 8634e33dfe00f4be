//! The stages in which a host is built, up to its worker. Each uses only the stages before it.

use std::sync::Arc;

use sprag_api::shared::SharedState;
use sprag_applications::{WorkerSockets, ingress::Ingresses};
use sprag_config::Config;
use sprag_core::seal::Seal;
use sprag_hooks::Hooks;
use sprag_kafka::Monitor;
use sprag_operations::Rates;
use sprag_releases::{FileStates, FolderControl, HandlerVersions};
use sprag_runtime::{Registry, Runtime, watch::Watcher};
use sprag_server::Server;
use sprag_store::membership::Membership;
use sprag_telemetry::Changes;
use sprag_worker::{
    EndpointConfig, Stop, Worker, WorkerConfig,
    outbox::HostOutbox,
    signal::{CountersByEndpoint, Signals},
};

use crate::{
    databases::{self, OpenedDatabases},
    endpoint_keys,
    engine::HostEngine,
    failure::{Failure, NEEDS_UPGRADE},
    handlers, hooks,
    host_group::{Handover, HostGroup},
    http, hubs, migrations,
    network::Network,
    persistent::Persistent,
    plan::Plan,
    resources::{self, Resources},
    say::{self, Following},
    servicebus::modes::SourceModes,
    shared,
    storage::StorageMonitor,
    telemetry::{self, HostTelemetry, ObservedParts},
    upgrade, workflow_sources,
};

/// The engine, the databases and the ports: everything that a host shares with other processes, or competes for.
pub(super) struct Foundation {
    pub network: Network,
    pub server: Server,
    /// None with the embedded engine.
    pub shared_state: Option<SharedState>,
    pub group: Option<HostGroup>,
    pub handover: Handover,
    pub membership: Membership,
    pub engine: HostEngine,
    databases: OpenedDatabases,
}

impl Foundation {
    pub(super) async fn open(plan: &Plan, persistent: &mut Persistent) -> Result<Self, Failure> {
        let config = &plan.config;
        let engine = match persistent.open_engine(plan).await {
            Err(failure) if failure.code.as_deref() == Some(NEEDS_UPGRADE) && config.stores.is_empty() => {
                upgrade::at_start(plan, &persistent.wasm(config).await?).await?;
                persistent.open_engine(plan).await?
            }
            opened => opened?,
        };
        let binding = http::bind(plan, persistent.token.clone(), &mut persistent.sockets).await?;
        let provider = http::identity_provider(config)?;
        let membership = engine.join().await;
        let shared_state = engine.shared_state();
        let databases = databases::open_all(config, engine.store()).await?;
        let group = HostGroup::find(config, engine.store(), &databases).await?;
        let engine_state = SharedState::new(engine.store());
        let tokens = binding.own_tokens(engine_state.clone());
        let handover = Handover::begin(config, engine_state.clone(), tokens, &databases, group.as_ref()).await?;
        let server = match &group {
            Some(group) => {
                let server =
                    Server::in_group(binding, provider, engine_state, group.state.clone(), group.imports).await;
                server.map_err(|error| group.failure(error))?
            }
            None => http::server(config, binding, provider, shared_state.clone(), &membership).await?,
        };
        let network = Network::bind(&config.embedded, plan.show.is_some(), engine.embedded()).await?;
        Ok(Self { network, server, shared_state, group, handover, membership, engine, databases })
    }
}

/// The handlers' files and deployed versions. They may still be compiling.
pub(super) struct LoadedHandlers {
    pub watcher: Watcher,
    pub releases: ReleaseInputs,
    pub registry: Arc<Registry>,
    pub wasm: Runtime,
    file_changes: Arc<Changes>,
}

/// Becomes the release service, once the endpoints exist.
pub(super) struct ReleaseInputs {
    pub versions: HandlerVersions,
    pub files: Arc<FileStates>,
    pub folder: FolderControl,
}

impl LoadedHandlers {
    pub(super) async fn load(
        plan: &mut Plan,
        persistent: &mut Persistent,
        foundation: &Foundation,
    ) -> Result<Self, Failure> {
        let Foundation { engine, membership, shared_state, group, .. } = foundation;
        let group = group.as_ref();
        let files = Arc::new(FileStates::new(plan.config.host.handlers.clone()));
        let file_changes = Arc::new(Changes::default());
        let wasm = persistent.wasm(&plan.config).await?;
        let endpoints = if plan.has_default_endpoint { Vec::new() } else { resources::handlers_of(&plan.config) };
        let registry = Registry::new(endpoints);
        handlers::add_services(&wasm, &registry, &plan.config);
        let roster = shared::roster(&plan.config, shared_state.as_ref()).await?;
        let versions = handlers::open_versions(&wasm, &registry, plan, engine, group, membership, &files).await?;
        if let Some(group) = group {
            group.remember(engine.store()).await?;
        }
        let watcher = handlers::start(&wasm, &registry, plan, roster.clone(), files.clone(), file_changes.clone())?;
        let folder = FolderControl::start(watcher.control(), shared_state.clone(), roster.entries);
        if plan.has_default_endpoint {
            // The endpoints follow from the types that the handlers claim.
            files.wait_for_scan().await;
            plan.config = handlers::endpoints_for(&plan.folder, plan.config.clone(), &registry);
            registry.set_endpoints(resources::handlers_of(&plan.config));
        }
        Ok(Self { watcher, releases: ReleaseInputs { versions, files, folder }, registry, wasm, file_changes })
    }
}

/// The endpoints, with their stores and transports.
pub(super) struct EndpointStores {
    pub endpoints: Vec<EndpointConfig>,
    pub migrations: migrations::MigrationHealth,
    pub resources: Resources,
    pub outbox: HostOutbox,
    pub seal: Seal,
    pub modes: SourceModes,
    pub worker_sockets: WorkerSockets,
}

impl EndpointStores {
    pub(super) async fn open(
        plan: &Plan,
        persistent: &mut Persistent,
        foundation: &Foundation,
        kafka_monitors: Vec<Arc<Monitor>>,
        stop: Stop,
    ) -> Result<Self, Failure> {
        let config = &plan.config;
        let engine_state = SharedState::new(foundation.engine.store());
        let seal = shared::seal(config, foundation.shared_state.as_ref(), &engine_state).await?;
        let databases = foundation.databases.clone();
        let resources =
            Resources::with_databases(&foundation.engine, foundation.membership.clone(), config, databases)?;
        let resources = resources.keep_memory(&mut persistent.memory_store).with_kafka(kafka_monitors);
        let resources = resources.locate_destinations(config).await?;
        let mut outbox = resources.host_outbox(config, foundation.group.as_ref());
        outbox.find_stranded_rows().await;
        if plan.show.is_some() {
            migrations::apply_and_watch(config, foundation.engine.embedded()).await?;
        }
        for name in config.stores.keys() {
            databases::check_row_security(config, name).await?;
        }
        let migrations = migrations::MigrationHealth::watch(config, stop).await;
        let mut endpoints = Vec::from_iter(config.endpoints.iter().map(|it| resources.endpoint(it, config)));
        let worker_sockets = hubs::attach(plan, &foundation.membership, &mut endpoints);
        let modes = SourceModes::check(config, &resources, &endpoints).await?;
        workflow_sources::check(&engine_state, &endpoints).await?;
        Box::pin(endpoint_keys::check_and_record(plan, &endpoints, &foundation.engine, &foundation.databases)).await?;
        workflow_sources::record(&engine_state, &endpoints, foundation.shared_state.is_some()).await?;
        modes.record().await?;
        Ok(Self { outbox, endpoints, migrations, resources, seal, modes, worker_sockets })
    }
}

/// The signals and counters of messages, and their subscribers.
pub(super) struct Observers {
    pub telemetry: HostTelemetry,
    pub ingresses: Arc<Ingresses>,
    pub hooks: Hooks,
    pub rates: Arc<Rates>,
    pub counters: Arc<CountersByEndpoint>,
    pub message_log: Option<Following>,
    pub signals: Signals,
    pub kafka_monitors: Vec<Arc<Monitor>>,
    pub storage: Arc<StorageMonitor>,
}

impl Observers {
    pub(super) fn subscribe(
        plan: &Plan,
        stores: &EndpointStores,
        handlers: &LoadedHandlers,
        counters: Arc<CountersByEndpoint>,
        kafka_monitors: Vec<Arc<Monitor>>,
    ) -> Result<Self, Failure> {
        let config = &plan.config;
        let signals = Signals::default();
        let message_log = say::follow(&signals, plan.show);
        let rates = Arc::new(Rates::new(Arc::clone(&counters), sprag_clock::now()));
        let hooks = hooks::start(config, &stores.resources, &signals)?;
        handlers.releases.files.signal_reloads(&signals);
        let ingresses = Ingresses::new(&config.ingresses);
        let storage = StorageMonitor::new(config, stores.resources.engine.clone());
        let parts = ObservedParts {
            storage: Arc::clone(&storage),
            hooks: hooks.view(),
            ingresses: Arc::clone(&ingresses),
            kafka_monitors: kafka_monitors.clone(),
        };
        let telemetry =
            telemetry::start(config, &signals, &counters, &handlers.file_changes, &stores.resources, parts)?;
        Ok(Self { telemetry, ingresses, hooks, rates, counters, message_log, signals, kafka_monitors, storage })
    }
}

/// The endpoints' entities must exist.
pub(super) async fn worker(
    config: &Config,
    foundation: &Foundation,
    handlers: &LoadedHandlers,
    stores: &EndpointStores,
    observers: &Observers,
    stop: Stop,
) -> Result<Worker, Failure> {
    let worker = WorkerConfig {
        membership: foundation.membership.clone(),
        endpoints: stores.endpoints.clone(),
        handlers: handlers.releases.versions.router(),
        flight: shared::flight_file(config, foundation.shared_state.as_ref()).await?,
        seal: stores.seal.clone(),
        keep: config.keep,
        purges: config.host.purge,
        signals: observers.signals.clone(),
        counters: Arc::clone(&observers.counters),
    };
    let worker =
        Worker::build(worker, stop).await.map_err(|error| Failure::failed(error.to_string()).code("SPR0406"))?;
    let worker = worker.with_brokers(stores.resources.brokers(config));
    Ok(worker.with_host_outbox(stores.outbox.clone(), stores.resources.transport(None)))
}

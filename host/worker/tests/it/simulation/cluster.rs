//! The hosts of a topology, each under a supervisor that starts it again after a crash.

use std::{
    fmt,
    fs::{self, File},
    future::pending,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use futures_util::future::{BoxFuture, join};
use parking_lot::Mutex;
use sprag_api::Operations;
use sprag_applications::CallService;
use sprag_core::machine::PassRule;
use sprag_engine::EntitySettings;
use sprag_gateway::amqp::Server;
use sprag_macros::async_trait;
use sprag_operations::OperationsConfig;
use sprag_releases::ReleaseService;
use sprag_servicebus::ServiceBus;
use sprag_split::SplitEngine;
use sprag_store::{Store, memory::MemoryStore};
use sprag_testkit::faulty_store::{FaultyStore, Interceptor};
use sprag_worker::{EndpointConfig, Stop, Worker, handlers::Handlers, services::Hub, signal::CountersByEndpoint};
use tokio::time::sleep;

use super::{
    connector,
    faults::{Fault, Process, Schedule, StoreFaults},
    faulty_engine::FaultyEngine,
    random::pick,
    storage::Storage,
    trace::Trace,
};
use crate::{
    assembly,
    world::{ENDPOINT, SOURCE, Script, Scripts, Setup},
};

pub(super) const LOCK_DURATION: Duration = Duration::from_secs(10);
/// Shorter than a slow run, so that some shutdowns leave one behind.
const GRACE: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Topology {
    /// One host with the embedded engine.
    Embedded,
    /// Two hosts with one atomic engine that outlives them, as on PostgreSQL. An embedded engine stands in for it.
    Shared,
    /// Two hosts with the Service Bus client and the split engine. They share a broker and a store.
    ServiceBus,
    /// Like `Shared`, with a connector on each host that reads from a separate Service Bus broker.
    Connector,
}

/// The part of a plan that every family has.
pub(super) struct Environment {
    pub(super) topology: Topology,
    pub(super) setup: Setup,
    pub(super) faults: Vec<Fault>,
}

impl fmt::Display for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Setup { sessions, inbox, lease, deliveries, concurrency, runs_ahead, retry, limits, .. } = &self.setup;
        let features = [
            (*sessions, "sessions"),
            (*inbox, "inbox"),
            (lease.is_some(), "leases"),
            (retry.is_some(), "retries"),
            (*runs_ahead, "batches"),
            (limits.rate.is_some() || limits.per_key.is_some(), "limits"),
        ];
        write!(f, "{:?}, concurrency {concurrency}, {deliveries} deliveries", self.topology)?;
        if self.setup.growth.is_some() {
            write!(f, ", growth")?;
        }
        features.iter().filter(|(is_on, _)| *is_on).try_for_each(|(_, name)| write!(f, ", {name}"))
    }
}

/// What a family runs on each host.
#[async_trait]
pub(super) trait Application: Send + Sync + 'static {
    async fn start(self: Arc<Self>, parts: &HostParts) -> Services;
}

/// The parts of a host that is starting.
pub(super) struct HostParts {
    pub(super) process: Arc<Process>,
    pub(super) storage: Storage,
    /// Its store and engine suffer the host's faults.
    pub(super) endpoint: EndpointConfig,
    /// Gives other calls the same faults.
    pub(super) faults: Arc<dyn Interceptor>,
    pub(super) setup: Setup,
    pub(super) stop: Stop,
    /// Outlives the process.
    pub(super) data_folder: PathBuf,
    counters: Arc<CountersByEndpoint>,
}

impl HostParts {
    pub(super) fn operations(&self, script: &Arc<Script>) -> Operations {
        sprag_operations::build(self.operations_config(script))
    }

    pub(super) fn operations_config(&self, script: &Arc<Script>) -> OperationsConfig {
        assembly::operations_config(&self.setup, &self.endpoint, script, &self.counters)
    }
}

pub(super) struct Services {
    pub(super) handlers: Arc<dyn Handlers>,
    pub(super) operations: Operations,
    pub(super) releases: Option<ReleaseService>,
    /// Makes the endpoint a service's.
    pub(super) hub: Option<Arc<Hub>>,
    /// Runs for as long as the worker does, and never returns.
    pub(super) background: BoxFuture<'static, ()>,
}

impl Services {
    pub(super) fn new(script: Arc<Script>, operations: Operations) -> Self {
        Self {
            handlers: Arc::new(Scripts(script)),
            operations,
            releases: None,
            hub: None,
            background: Box::pin(pending()),
        }
    }
}

/// A host that has started.
pub(super) struct Host {
    pub(super) process: Arc<Process>,
    pub(super) operations: Operations,
    pub(super) releases: Option<ReleaseService>,
    pub(super) hub: Option<Arc<Hub>>,
    pub(super) calls: CallService,
    pub(super) storage: Storage,
}

pub(super) struct Cluster {
    setup: Setup,
    application: Arc<dyn Application>,
    trace: Arc<Trace>,
    schedule: Arc<Schedule>,
    /// The storage that outlives the hosts. With the embedded engine, only their files do.
    shared: Option<Storage>,
    gateway: Option<Server>,
    hosts: Mutex<Vec<Arc<Host>>>,
    dir: tempfile::TempDir,
}

impl Cluster {
    pub(super) fn has_remote_broker(&self) -> bool {
        self.gateway.is_some()
    }

    pub(super) async fn start(
        Environment { topology, setup, .. }: Environment,
        application: Arc<dyn Application>,
        trace: Arc<Trace>,
        schedule: Arc<Schedule>,
    ) -> Arc<Self> {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let setup = Setup { lock: LOCK_DURATION, shares_limits: topology != Topology::Embedded, ..setup };
        let shared = match topology {
            Topology::Embedded => None,
            Topology::Shared => Some(open_embedded(&setup, &dir).await),
            Topology::ServiceBus => {
                let broker = assembly::remote_broker(&setup, dir.path()).await;
                Some(Storage { broker, store: Arc::new(MemoryStore::new()), upstream: None })
            }
            Topology::Connector => {
                let upstream = Some(assembly::remote_broker(&setup, &dir.path().join("upstream")).await);
                Some(Storage { upstream, ..open_embedded(&setup, &dir).await })
            }
        };
        let gateway = shared.as_ref().filter(|_| topology != Topology::Shared).map(|it| assembly::server(it.entry()));
        let names = if shared.is_some() { &["A", "B"][..] } else { &["A"] };
        let hosts = Mutex::default();
        let cluster = Arc::new(Self { setup, application, trace, schedule, shared, gateway, hosts, dir });
        for name in names {
            tokio::spawn(Arc::clone(&cluster).supervise(name));
        }
        cluster
    }

    /// The one-way latency of a healthy network.
    pub(super) fn latency(&self) -> Duration {
        self.setup.latency
    }

    /// Kills the embedded engine's host, which then starts from the backup.
    pub(super) async fn restore(&self, backup: File) {
        let host = self.any_host().await;
        host.process.kill(Duration::from_millis(100));
        host.storage.broker.crash();
        let folder = self.dir.path().join("engine");
        let present = sprag_embedded::Present::SetAside(&[]);
        sprag_embedded::restore(
            backup,
            "backup".as_ref(),
            &folder,
            present,
            sprag_clock::now(),
            |_| Ok(()),
            |_| Ok(()),
        )
        .expect("the backup is valid");
        // Like `sprag restore`, this discards the flight recorder. The killed host may still have the file open.
        let files = fs::read_dir(self.dir.path().join(host.process.machine)).expect("the folder is readable");
        for path in Vec::from_iter(files.map(|file| file.expect("the folder is readable").path())) {
            fs::remove_file(&path).and_then(|()| File::create(&path)).expect("the folder is writable");
        }
    }

    pub(super) async fn resume(&self) {
        let endpoint = crate::world::ENDPOINT.into();
        let caller = crate::world::operator();
        let resume = async |host: &Host| {
            host.operations.endpoints.resume_endpoint(&endpoint, sprag_api::Reason::default(), &caller).await
        };
        self.insist("resume", resume).await;
    }

    pub(super) fn live_hosts(&self) -> Vec<Arc<Host>> {
        let mut hosts = self.hosts.lock();
        hosts.retain(|host| host.process.is_alive());
        hosts.clone()
    }

    /// A random live host. Waits while all are down.
    pub(super) async fn any_host(&self) -> Arc<Host> {
        loop {
            let hosts = self.live_hosts();
            if !hosts.is_empty() {
                return Arc::clone(pick(&hosts));
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Reads the storage. The embedded engine is readable only while its host is up.
    pub(super) async fn read<T>(&self, read: impl AsyncFn(&Storage) -> T) -> T {
        if let Some(storage) = &self.shared {
            return read(storage).await;
        }
        loop {
            let host = self.any_host().await;
            if let Ok(result) = host.process.run(read(&host.storage)).await {
                return result;
            }
        }
    }

    /// Repeats an operator's request, through any host, until it succeeds.
    pub(super) async fn insist<T>(&self, name: &str, request: impl AsyncFn(&Host) -> sprag_api::Result<T>) -> T {
        loop {
            let host = self.any_host().await;
            self.trace.log("operator", format_args!("{name} through {}", host.process.name));
            match host.process.run(request(&host)).await {
                Ok(Ok(response)) => {
                    self.trace.log("operator", format_args!("{name} has succeeded"));
                    return response;
                }
                Ok(Err(error)) => self.trace.log("operator", format_args!("{name} fails: {error}")),
                Err(_) => self.trace.log("operator", format_args!("{name} gets no response")),
            };
            sleep(Duration::from_secs(1)).await;
        }
    }

    async fn supervise(self: Arc<Self>, name: &'static str) {
        let data_folder = self.dir.path().join(name);
        let flight = |generation: u32| data_folder.join(format!("flight-{generation}"));
        fs::create_dir(&data_folder).expect("the folder is writable");
        File::create(flight(1)).expect("the folder is writable");
        for generation in 1.. {
            let storage = match &self.shared {
                Some(storage) => storage.clone(),
                None => open_embedded(&self.setup, &self.dir).await,
            };
            let network = self.gateway.as_ref().map(|server| assembly::network(server, &self.setup));
            let (stop, stopping) = Stop::new();
            let process = Arc::new(Process::new(name, generation, network, stop));
            let faults: Arc<dyn Interceptor> =
                Arc::new(StoreFaults { process: Arc::clone(&process), schedule: Arc::clone(&self.schedule) });
            let parts = HostParts {
                endpoint: self.endpoint(&process, &storage, &faults),
                process: Arc::clone(&process),
                storage,
                faults,
                setup: self.setup.clone(),
                stop: stopping,
                data_folder: data_folder.clone(),
                counters: Arc::default(),
            };
            let downtime = process.run(self.serve(&parts, flight(generation))).await.err();
            // A process that exits by itself also ends the tasks that it has left.
            if downtime.is_none() {
                process.kill(Duration::ZERO);
            }
            if self.shared.is_none() {
                parts.storage.broker.crash();
            }
            drop(parts);
            fs::copy(flight(generation), flight(generation + 1)).expect("the folder is writable");
            sleep(downtime.unwrap_or_default()).await;
        }
    }

    async fn serve(&self, parts: &HostParts, flight: PathBuf) {
        let process = &parts.process;
        self.trace.log(&process.name, "starts");
        let Services { handlers, operations, releases, hub, background } =
            Arc::clone(&self.application).start(parts).await;
        let endpoint = EndpointConfig { service: hub.clone(), ..parts.endpoint.clone() };
        let config = assembly::worker_config(endpoint, handlers, flight, Arc::clone(&parts.counters));
        let worker = Worker::build(config, parts.stop.clone()).await.expect("the worker starts");
        let calls = assembly::calls(&parts.endpoint);
        let storage = parts.storage.clone();
        let host = Host { process: Arc::clone(process), operations, releases, hub: hub.clone(), calls, storage };
        self.hosts.lock().push(Arc::new(host));
        let connector = async {
            let Some(network) = process.network.clone().filter(|_| parts.endpoint.has_connector) else { return };
            let client = assembly::client_over(network, &self.setup);
            let store = Arc::clone(&parts.endpoint.store);
            let faults = Arc::clone(&parts.faults);
            connector::run(client, parts.storage.broker.clone(), store, faults, parts.stop.clone()).await;
        };
        let left = tokio::select! {
            (left, ()) = join(worker.run(GRACE), connector) => left,
            () = background => unreachable!("a host's background work never stops"),
        };
        if let Some(hub) = hub {
            hub.close().await;
        }
        self.trace.log(&process.name, format_args!("exits with {} runs unfinished", left.len()));
    }

    fn endpoint(&self, process: &Process, storage: &Storage, faults: &Arc<dyn Interceptor>) -> EndpointConfig {
        let Storage { broker, store, upstream } = storage;
        let store: Arc<dyn Store> = Arc::new(FaultyStore::new(Arc::clone(store)).with_interceptor(Arc::clone(faults)));
        let Some(network) = process.network.clone().filter(|_| upstream.is_none()) else {
            let engine = FaultyEngine {
                inner: broker.endpoint(ENDPOINT.into(), SOURCE.into()),
                faults: Arc::clone(faults),
                is_shared: self.shared.is_some(),
            };
            let endpoint = assembly::endpoint(&self.setup, Arc::new(broker.clone()), store, Arc::new(engine));
            let pass_rule = if upstream.is_some() { PassRule::UnknownTypes } else { PassRule::Nothing };
            return EndpointConfig { has_connector: upstream.is_some(), pass_rule, ..endpoint };
        };
        let client = ServiceBus::new(assembly::client_over(network, &self.setup)).expect("the settings are valid");
        let transport = Arc::new(client);
        let engine = SplitEngine::new(sprag_split::Parts {
            endpoint: ENDPOINT.into(),
            source: SOURCE.into(),
            transport: Arc::clone(&transport) as _,
            store: Arc::clone(&store),
            expected: Some(EntitySettings {
                requires_session: self.setup.sessions,
                lock_duration: LOCK_DURATION,
                max_delivery_count: self.setup.deliveries,
            }),
            is_shared: true,
            external: Default::default(),
            endpoint_fence: Default::default(),
        });
        assembly::endpoint(&self.setup, transport, store, Arc::new(engine))
    }
}

async fn open_embedded(setup: &Setup, dir: &tempfile::TempDir) -> Storage {
    let broker = assembly::embedded_engine(setup, dir.path()).await;
    Storage { store: Arc::new(broker.clone()), broker, upstream: None }
}

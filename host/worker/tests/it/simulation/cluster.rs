//! The hosts of a topology, each under a supervisor that starts it again after a crash.

use std::{
    fs::{self, File},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use sprag_embedded::Engine;
use sprag_engine::EntitySettings;
use sprag_gateway::amqp::Server;
use sprag_servicebus::ServiceBus;
use sprag_split::SplitEngine;
use sprag_store::{Store, memory::MemoryStore};
use sprag_testkit::faulty_store::{FaultyStore, Interceptor};
use sprag_worker::{EndpointConfig, Stop, Worker, signal::CountersByEndpoint};
use tokio::time::sleep;

use super::{
    faults::{Process, Schedule, StoreFaults},
    faulty_engine::Faulty,
    handler,
    plan::{LOCK_DURATION, Plan, Topology, between},
    record::Record,
};
use crate::{
    assembly,
    world::{ENDPOINT, SOURCE, Script, Scripts, Setup, retries},
};

/// Shorter than a slow run, so that some shutdowns leave one behind.
const GRACE: Duration = Duration::from_secs(3);
/// More than a plan's faults can use up. A broker that dead-letters a message gives up its order.
const MAX_DELIVERIES: u32 = 30;

/// The broker and the store, without faults.
#[derive(Clone)]
pub(super) struct Storage {
    pub(super) broker: Engine,
    pub(super) store: Arc<dyn Store>,
}

/// A host that has started.
pub(super) struct Host {
    pub(super) process: Arc<Process>,
    pub(super) operations: sprag_operations::Host,
    pub(super) storage: Storage,
}

pub(super) struct Cluster {
    plan: Arc<Plan>,
    record: Arc<Record>,
    schedule: Arc<Schedule>,
    setup: Setup,
    /// What outlives the hosts. With the embedded engine, only their files do.
    remote: Option<(Storage, Server)>,
    hosts: Mutex<Vec<Arc<Host>>>,
    dir: tempfile::TempDir,
}

impl Cluster {
    pub(super) async fn start(plan: Arc<Plan>, record: Arc<Record>, schedule: Arc<Schedule>) -> Arc<Self> {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let setup = Setup {
            lock: LOCK_DURATION,
            deliveries: MAX_DELIVERIES,
            concurrency: plan.concurrency,
            retry: retries(2).filter(|_| plan.retries),
            runs_ahead: plan.batches,
            latency: plan.latency,
            limits: if plan.limits { crate::limits::limits(Some("20/s"), None, Some(2)) } else { Default::default() },
            shares_limits: plan.topology == Topology::ServiceBus,
            ..Setup::default()
        };
        let (names, remote) = match plan.topology {
            Topology::Embedded => (&["A"][..], None),
            Topology::ServiceBus => {
                let broker = assembly::remote_broker(&setup, dir.path()).await;
                let server = assembly::server(&broker);
                (&["A", "B"][..], Some((Storage { broker, store: Arc::new(MemoryStore::new()) }, server)))
            }
        };
        let cluster = Arc::new(Self { plan, record, schedule, setup, remote, hosts: Mutex::default(), dir });
        for name in names {
            tokio::spawn(Arc::clone(&cluster).supervise(name));
        }
        cluster
    }

    /// A random live host. Waits while all are down.
    pub(super) async fn any_host(&self) -> Arc<Host> {
        loop {
            {
                let mut hosts = self.hosts.lock();
                hosts.retain(|host| host.process.is_alive());
                if !hosts.is_empty() {
                    return Arc::clone(&hosts[between(1, hosts.len() as u32) as usize - 1]);
                }
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Reads the storage. The embedded engine is readable only while its host is up.
    pub(super) async fn read<T>(&self, read: impl AsyncFn(&Storage) -> T) -> T {
        loop {
            let host = self.any_host().await;
            if let Ok(result) = host.process.run(read(&host.storage)).await {
                return result;
            }
        }
    }

    async fn supervise(self: Arc<Self>, name: &str) {
        let flight = |generation: u32| self.dir.path().join(format!("flight-{name}{generation}"));
        File::create(flight(1)).expect("the folder is writable");
        for generation in 1.. {
            let (storage, network) = match &self.remote {
                Some((storage, server)) => (storage.clone(), Some(assembly::network(server, &self.setup))),
                None => {
                    let broker = assembly::embedded_engine(&self.setup, self.dir.path()).await;
                    (Storage { store: Arc::new(broker.clone()), broker }, None)
                }
            };
            let (stop, stopping) = Stop::new();
            let process = Arc::new(Process::new(format!("host {name}{generation}"), network, stop));
            let downtime = process.run(self.serve(&process, &storage, flight(generation), stopping)).await.err();
            // A process that exits by itself also ends the tasks that it has left.
            if downtime.is_none() {
                process.kill(Duration::ZERO);
            }
            if self.remote.is_none() {
                storage.broker.crash();
            }
            fs::copy(flight(generation), flight(generation + 1)).expect("the folder is writable");
            sleep(downtime.unwrap_or_default()).await;
        }
    }

    async fn serve(&self, process: &Arc<Process>, storage: &Storage, flight: PathBuf, stop: Stop) {
        self.record.log(&process.name, "starts");
        let endpoint = self.endpoint(process, storage);
        let context = (Arc::clone(process), Arc::clone(&self.plan), Arc::clone(&self.record));
        let script = Script::new(&self.setup, move |input, _| {
            let (process, plan, record) = context.clone();
            handler::run(input, process, plan, record)
        });
        let counters: Arc<CountersByEndpoint> = Arc::default();
        let operations = assembly::operations(&self.setup, &endpoint, &script, &counters);
        let config = assembly::worker_config(endpoint, Arc::new(Scripts(script)), flight, counters);
        let worker = Worker::build(config, stop).await.expect("the worker starts");
        self.hosts.lock().push(Arc::new(Host { process: Arc::clone(process), operations, storage: storage.clone() }));
        let left = worker.run(GRACE).await;
        self.record.log(&process.name, format_args!("exits with {} runs unfinished", left.len()));
    }

    fn endpoint(&self, process: &Arc<Process>, Storage { broker, store }: &Storage) -> EndpointConfig {
        let faults: Arc<dyn Interceptor> =
            Arc::new(StoreFaults { process: Arc::clone(process), schedule: Arc::clone(&self.schedule) });
        let store: Arc<dyn Store> = Arc::new(FaultyStore::new(Arc::clone(store)).with_interceptor(Arc::clone(&faults)));
        let Some(network) = process.network.clone() else {
            let engine = Faulty { inner: broker.endpoint(ENDPOINT.into(), SOURCE.into()), faults };
            return assembly::endpoint(&self.setup, Arc::new(broker.clone()), store, Arc::new(engine));
        };
        let client = ServiceBus::new(assembly::client_over(network, &self.setup)).expect("the settings are valid");
        let transport = Arc::new(client);
        let engine = SplitEngine::new(sprag_split::Parts {
            endpoint: ENDPOINT.into(),
            source: SOURCE.into(),
            transport: Arc::clone(&transport) as _,
            store: Arc::clone(&store),
            expected: Some(EntitySettings {
                requires_session: true,
                lock_duration: LOCK_DURATION,
                max_delivery_count: MAX_DELIVERIES,
            }),
            is_shared: true,
        });
        assembly::endpoint(&self.setup, transport, store, Arc::new(engine))
    }
}

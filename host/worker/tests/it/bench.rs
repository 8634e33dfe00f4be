//! What the benches are made of: a transport, a store, and how a commit is carried out.

use std::{sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use sprag_embedded::Engine;
use sprag_gateway::amqp::{Config as GatewayConfig, Gateway};
use sprag_postgres::{self as postgres, PostgresEngine, PostgresStore};
use sprag_servicebus::ServiceBus;
use sprag_sqlserver::{self as sqlserver, SqlServerStore};
use sprag_store::{
    Store,
    inbox::{InboxBeside, InboxOf},
};
use sprag_testkit::databases::{Client, Database, migrated_database, tds::Fake};
use sprag_testkit::faulty_store::FaultyStore;
use sprag_testkit::memory_transport::{EntityConfig, MemoryTransport};
use sprag_testkit::network::Network;
use sprag_transport::ReceivingTransport;
use tokio::{sync::oneshot, task::JoinHandle};

use crate::{
    assembly,
    waiting::{is_time_virtual, on_real_time, on_virtual_time},
    world::{ENDPOINT, HANG_GUARD, OUT, SOURCE, Setup},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bench {
    /// Transport and store in memory, effects one after another.
    Memory,
    /// The embedded engine: one transaction.
    Embedded,
    /// A broker at the other end of an AMQP connection, its parked messages on a queue beside, and a store in memory.
    ServiceBus,
    /// As in memory, with a store on PostgreSQL.
    Postgres,
    /// The same on SQL Server, which is a fake.
    SqlServer,
    /// Queues and store in one PostgreSQL database: one transaction.
    PostgresEngine,
}

impl Bench {
    pub(crate) fn run<T>(self, scenario: impl Future<Output = T>) -> T {
        match self {
            Self::Memory | Self::Embedded | Self::ServiceBus => on_virtual_time(scenario),
            Self::Postgres | Self::SqlServer | Self::PostgresEngine => on_real_time(scenario),
        }
    }

    /// The database that handlers' SQL is for.
    pub(crate) fn sql(self) -> Option<&'static str> {
        match self {
            Self::Embedded => Some("embedded"),
            Self::Postgres | Self::SqlServer | Self::PostgresEngine => Some("main"),
            Self::Memory | Self::ServiceBus => None,
        }
    }
}

/// Declares a test for each scenario. A back end with a database server runs on real time, and the others on virtual.
/// `in TIER` puts the tests into a module of that name, which selects their tier.
macro_rules! on_bench {
    ($module:ident $bench:ident in $tier:ident: $($name:ident)*) => {
        mod $module {
            use super::{$($name),*};
            $crate::bench::on_bench! { $tier $bench: $($name)* }
        }
    };
    (threaded $module:ident $bench:ident in $tier:ident: $($name:ident)*) => {
        mod $module {
            use super::{$($name),*};
            $crate::bench::on_bench! { threaded $tier $bench: $($name)* }
        }
    };
    ($module:ident $bench:ident: $($name:ident)*) => {
        mod $module {
            $(
                #[test]
                fn $name() {
                    let bench = $crate::world::Bench::$bench;
                    bench.run(super::$name(bench));
                }
            )*
        }
    };
    (threaded $module:ident $bench:ident: $($name:ident)*) => {
        mod $module {
            $(
                #[test]
                fn $name() {
                    $crate::waiting::on_real_time(super::$name($crate::world::Bench::$bench));
                }
            )*
        }
    };
}
pub(crate) use on_bench;

/// Repeats scenarios on real time, with the embedded engine's threads and group commits, and with AMQP over TCP.
macro_rules! on_threads {
    ($($name:ident)*) => {
        $crate::bench::on_bench! { threaded threaded_embedded Embedded: $($name)* }
        $crate::bench::on_bench! { threaded threaded_service_bus ServiceBus in variants: $($name)* }
    };
}
pub(crate) use on_threads;

/// Declares a test on virtual time for each scenario that chooses its own back end.
macro_rules! simulated {
    ($($name:ident)*) => {
        mod simulated {
            $(
                #[test]
                fn $name() {
                    $crate::waiting::on_virtual_time(super::$name());
                }
            )*
        }
    };
}
pub(crate) use simulated;

/// Runs each scenario in memory, on the embedded and PostgreSQL engines, and on Service Bus.
/// `remote in TIER:` moves the last two out of CI, for scenarios that do not depend on ordering, leases or commits.
macro_rules! on_every_bench {
    (remote in $tier:ident: $($name:ident)*) => {
        $crate::bench::on_bench! { memory Memory: $($name)* }
        $crate::bench::on_bench! { embedded Embedded in core: $($name)* }
        $crate::bench::on_bench! { postgres_engine PostgresEngine in $tier: $($name)* }
        $crate::bench::on_bench! { service_bus ServiceBus in $tier: $($name)* }
    };
    ($($name:ident)*) => {
        $crate::bench::on_bench! { memory Memory: $($name)* }
        $crate::bench::on_bench! { embedded Embedded in core: $($name)* }
        $crate::bench::on_bench! { postgres_engine PostgresEngine in core: $($name)* }
        $crate::bench::on_bench! { service_bus ServiceBus: $($name)* }
    };
}
pub(crate) use on_every_bench;

/// Two tests of each scenario, with a store on PostgreSQL and with one on SQL Server.
macro_rules! on_every_database {
    ($($name:ident)*) => {
        $crate::bench::on_bench! { postgres Postgres in variants: $($name)* }
        $crate::bench::on_bench! { sql_server SqlServer in variants: $($name)* }
    };
}
pub(crate) use on_every_database;

/// Both of the above, for scenarios that depend on how the store handles a write.
macro_rules! on_every_store {
    (remote in $tier:ident: $($name:ident)*) => {
        $crate::bench::on_every_bench! { remote in $tier: $($name)* }
        $crate::bench::on_every_database! { $($name)* }
    };
    ($($name:ident)*) => {
        $crate::bench::on_every_bench! { $($name)* }
        $crate::bench::on_every_database! { $($name)* }
    };
}
pub(crate) use on_every_store;

/// A transport and a store in memory, with their switches.
#[derive(Clone)]
pub(crate) struct Memory {
    pub(crate) transport: Arc<MemoryTransport>,
    /// With a store on a database nobody uses it.
    pub(crate) store: Arc<FaultyStore>,
}

/// The database of a store, and the role that handlers' SQL is carried out as.
pub(crate) struct Behind {
    server: Server,
    pub(crate) role: String,
}

enum Server {
    Postgres(Database),
    SqlServer(Fake),
}

impl Server {
    fn database(&self) -> &Database {
        match self {
            Self::Postgres(database) => database,
            Self::SqlServer(fake) => fake.database(),
        }
    }
}

impl Behind {
    async fn start(bench: Bench) -> (Self, Arc<dyn Store>) {
        let server = match bench {
            Bench::SqlServer => Server::SqlServer(Fake::start().await),
            _ => Server::Postgres(migrated_database().await),
        };
        let role = server.database().role().await;
        let store: Arc<dyn Store> = match &server {
            Server::Postgres(database) => {
                let options = postgres_options(database.url(), &role);
                Arc::new(PostgresStore::open(options).await.expect("the database opens"))
            }
            Server::SqlServer(fake) => {
                let options = sqlserver::Options {
                    sql_role: Some(role.clone()),
                    statement_timeout: HANG_GUARD,
                    connect_timeout: HANG_GUARD,
                    ..sqlserver::Options::new(fake.url())
                };
                Arc::new(SqlServerStore::open(options).await.expect("an empty database opens"))
            }
        };
        (Self { server, role }, store)
    }

    /// The engine of a second host.
    pub(crate) async fn open_engine(&self) -> PostgresEngine {
        let options = postgres::Options { pool_size: 2, ..postgres_options(self.server.database().url(), &self.role) };
        PostgresEngine::open(options).await.expect("the database opens")
    }

    /// To the tables, which are on PostgreSQL either way.
    pub(crate) async fn client(&self) -> Client {
        self.server.database().client().await
    }
}

fn postgres_options(url: &str, role: &str) -> postgres::Options {
    postgres::Options {
        sql_role: Some(role.to_owned()),
        statement_timeout: HANG_GUARD,
        connect_timeout: HANG_GUARD,
        ..postgres::Options::new(url)
    }
}

/// The gateway in front of the broker.
pub(crate) enum Served {
    InMemory(Network),
    OnLoopback { stop: oneshot::Sender<()>, task: JoinHandle<()> },
}

impl Served {
    /// Also returns the settings of a client that reaches it.
    async fn start(broker: &Engine, setup: &Setup) -> (Self, sprag_servicebus::Config) {
        if is_time_virtual() {
            let network = assembly::network(&assembly::server(broker), setup);
            return (Self::InMemory(network.clone()), assembly::client_over(network, setup));
        }
        let config = GatewayConfig { listen: Some(([127, 0, 0, 1], 0).into()), ..assembly::gateway_config() };
        let gateway = Gateway::build(config, broker.clone()).await.expect("there is a free port");
        let address = gateway.handle().address().expect("it listens");
        let (stop, stopped) = oneshot::channel::<()>();
        let task = tokio::spawn(gateway.run(stopped.map(drop)));
        (Self::OnLoopback { stop, task }, assembly::client_config(&address.to_string(), setup))
    }

    pub(crate) async fn stop(self) {
        match self {
            Self::InMemory(network) => network.cut(),
            Self::OnLoopback { stop, task } => {
                drop(stop);
                task.await.expect("the gateway does not panic");
            }
        }
    }
}

pub(crate) struct Parts {
    pub(crate) transport: Arc<dyn ReceivingTransport>,
    pub(crate) store: Arc<dyn Store>,
    /// The endpoint's engine, if it is not the split one.
    pub(crate) atomic: Option<Arc<dyn sprag_engine::Engine>>,
    pub(crate) memory: Option<Memory>,
    pub(crate) engine: Option<Engine>,
    pub(crate) gateway: Option<Served>,
    pub(crate) behind: Option<Behind>,
}

pub(crate) async fn parts(bench: Bench, setup: &Setup, dir: &std::path::Path) -> Parts {
    match bench {
        Bench::Memory | Bench::Postgres | Bench::SqlServer => {
            let source = EntityConfig { requires_session: setup.sessions, ..EntityConfig::plain(SOURCE) };
            let source = source.lock_duration(setup.lock).max_delivery_count(setup.deliveries);
            let transport = Arc::new(MemoryTransport::new([source, EntityConfig::plain(OUT)]));
            let own = Arc::new(FaultyStore::in_memory());
            let (behind, store) = match (bench, &setup.inbox_in) {
                (Bench::Postgres | Bench::SqlServer, _) => {
                    let (behind, store) = Behind::start(bench).await;
                    (Some(behind), store)
                }
                (_, None) => (None, Arc::clone(&own) as Arc<dyn Store>),
                (_, Some(other)) => {
                    let inbox = InboxOf::new(Arc::clone(other) as Arc<dyn Store>);
                    let beside = InboxBeside::new(Arc::clone(&own) as Arc<dyn Store>, Arc::new(inbox));
                    (None, Arc::new(beside) as Arc<dyn Store>)
                }
            };
            let memory = Memory { transport: Arc::clone(&transport), store: own };
            Parts { transport, store, atomic: None, memory: Some(memory), engine: None, gateway: None, behind }
        }
        Bench::Embedded => {
            let engine = assembly::embedded_engine(setup, dir).await;
            let shared = Arc::new(engine.clone());
            Parts {
                transport: Arc::clone(&shared) as Arc<dyn ReceivingTransport>,
                store: Arc::clone(&shared) as Arc<dyn Store>,
                atomic: Some(engine.endpoint(ENDPOINT.into(), SOURCE.into())),
                memory: None,
                engine: Some(engine),
                gateway: None,
                behind: None,
            }
        }
        Bench::PostgresEngine => {
            let database = migrated_database().await;
            let role = database.role().await;
            let url = match &setup.proxy {
                Some(proxy) => proxy.listen(database.url(), dir),
                None => database.url().to_owned(),
            };
            // By default the server aborts the transaction of a host that stalls for 2 s.
            let idle_limit = Some(HANG_GUARD);
            let options = postgres::Options { pool_size: 4, idle_limit, ..postgres_options(&url, &role) };
            let engine = PostgresEngine::open(options).await.expect("the database opens");
            engine.declare(assembly::entities(setup)).await.expect("the entities are valid");
            Parts {
                store: Arc::new(engine.store()),
                atomic: Some(engine.endpoint(ENDPOINT.into(), SOURCE.into())),
                transport: Arc::new(engine),
                memory: None,
                engine: None,
                gateway: None,
                behind: Some(Behind { server: Server::Postgres(database), role }),
            }
        }
        Bench::ServiceBus => {
            let engine = assembly::remote_broker(setup, dir).await;
            let (gateway, config) = Served::start(&engine, setup).await;
            let config = sprag_servicebus::Config {
                dead_letter_interval: Duration::from_millis(250),
                operation_timeout: HANG_GUARD,
                ..config
            };
            let transport: Arc<dyn ReceivingTransport> = Arc::new(ServiceBus::new(config).expect("it needs nothing"));
            let store: Arc<dyn Store> = Arc::new(FaultyStore::in_memory());
            Parts {
                transport,
                store,
                atomic: None,
                memory: None,
                engine: Some(engine),
                gateway: Some(gateway),
                behind: None,
            }
        }
    }
}

//! What the benches are made of: a transport, a store, and how a commit is carried out.

use std::{sync::Arc, time::Duration};

use sprag_embedded::{Engine, EntitySpec, FilterSpec, Options, Tier};
use sprag_gateway::{
    access::Access,
    amqp::{Config as GatewayConfig, Gateway},
};
use sprag_postgres::{self as postgres, PostgresEngine, PostgresStore};
use sprag_servicebus::{ConnectionString, EntitySettings, ServiceBus, topology::MOST_DELIVERIES};
use sprag_sqlserver::{self as sqlserver, SqlServerStore};
use sprag_store::{
    Store,
    inbox::{InboxBeside, InboxOf},
};
use sprag_testkit::databases::{Client, Database, migrated_database, tds::Fake};
use sprag_testkit::faulty_store::FaultyStore;
use sprag_testkit::memory_transport::{EntityConfig, MemoryTransport};
use sprag_transport::ReceivingTransport;
use tokio::{sync::oneshot, task::JoinHandle};

use crate::{
    way::Way,
    world::{ENDPOINT, HANG_GUARD, OUT, SOURCE, Setup},
};

const TOPIC: &str = "shop";
/// Of the topic, what would feed the source on Service Bus.
pub(crate) const INGRESS: &str = "shop/in";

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
    /// The database that handlers' SQL is for.
    pub(crate) fn sql(self) -> Option<&'static str> {
        match self {
            Self::Embedded => Some("embedded"),
            Self::Postgres | Self::SqlServer | Self::PostgresEngine => Some("main"),
            Self::Memory | Self::ServiceBus => None,
        }
    }
}

macro_rules! on_bench {
    ($module:ident Memory: $($name:ident)*) => {
        $crate::bench::on_bench! { #[tokio::test(start_paused = true)] $module Memory: $($name)* }
    };
    ($module:ident $bench:ident: $($name:ident)*) => {
        $crate::bench::on_bench! { #[tokio::test(flavor = "multi_thread", worker_threads = 2)] $module $bench: $($name)* }
    };
    (#[$test:meta] $module:ident $bench:ident: $($name:ident)*) => {
        mod $module {
            $(
                #[$test]
                async fn $name() {
                    super::$name($crate::world::Bench::$bench).await;
                }
            )*
        }
    };
}
pub(crate) use on_bench;

/// Runs each scenario in memory, on the embedded and PostgreSQL engines, and on Service Bus.
macro_rules! on_every_bench {
    ($($name:ident)*) => {
        $crate::bench::on_bench! { memory Memory: $($name)* }
        $crate::bench::on_bench! { embedded Embedded: $($name)* }
        $crate::bench::on_bench! { postgres_engine PostgresEngine: $($name)* }
        $crate::bench::on_bench! { service_bus ServiceBus: $($name)* }
    };
}
pub(crate) use on_every_bench;

/// Two tests of each scenario, with a store on PostgreSQL and with one on SQL Server.
macro_rules! on_every_database {
    ($($name:ident)*) => {
        $crate::bench::on_bench! { postgres Postgres: $($name)* }
        $crate::bench::on_bench! { sql_server SqlServer: $($name)* }
    };
}
pub(crate) use on_every_database;

/// Both of the above, for scenarios that depend on how the store handles a write.
macro_rules! on_every_store {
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
                let options = postgres_options(database, &role);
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

    /// To the tables, which are on PostgreSQL either way.
    pub(crate) async fn client(&self) -> Client {
        self.server.database().client().await
    }
}

fn postgres_options(database: &Database, role: &str) -> postgres::Options {
    postgres::Options {
        sql_role: Some(role.to_owned()),
        statement_timeout: HANG_GUARD,
        connect_timeout: HANG_GUARD,
        ..postgres::Options::new(database.url())
    }
}

/// A gateway that runs, and the way to it if that is long.
pub(crate) struct Served {
    _way: Option<Way>,
    pub(crate) stop: oneshot::Sender<()>,
    pub(crate) task: JoinHandle<()>,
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
            let engine = engine(None, setup, dir, vec![]).await;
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
            // By default the server aborts the transaction of a host that stalls for 2 s.
            let idle_limit = Some(HANG_GUARD);
            let options = postgres::Options { pool_size: 4, idle_limit, ..postgres_options(&database, &role) };
            let engine = PostgresEngine::open(options).await.expect("the database opens");
            engine.declare(entities(setup)).await.expect("the entities are valid");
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
            let parked = EntitySpec {
                requires_session: true,
                lock_duration: setup.lock,
                max_delivery_count: MOST_DELIVERIES,
                max_message_size: setup.max_message_size,
                ..EntitySpec::queue(format!("{SOURCE}.deferred").as_str())
            };
            let ingress = [EntitySpec::topic(TOPIC), EntitySpec::subscription(&TOPIC.into(), "in", FilterSpec::All)];
            let engine = engine(
                Some(Tier::Standard),
                setup,
                dir,
                setup.sessions.then_some(parked).into_iter().chain(ingress).collect(),
            )
            .await;
            let listen = Some(([127, 0, 0, 1], 0).into());
            let gateway = GatewayConfig { listen, access: Access::emulator(), ..GatewayConfig::default() };
            let gateway = Gateway::build(gateway, engine.clone()).await.expect("there is a free port");
            let address = gateway.handle().address().expect("it listens");
            let way = match setup.distance {
                Duration::ZERO => None,
                distance => Some(Way::far(address, distance).await),
            };
            let address = way.as_ref().map_or(address, |way| way.address);
            let (stop, stopped) = oneshot::channel::<()>();
            let task = tokio::spawn(async move {
                gateway
                    .run(async {
                        let _either_way = stopped.await;
                    })
                    .await;
            });
            let connection = format!(
                "Endpoint=sb://{address};SharedAccessKeyName={};SharedAccessKey={};UseDevelopmentEmulator=true",
                Access::EMULATOR_NAME,
                Access::EMULATOR_KEY
            );
            let source = EntitySettings {
                name: SOURCE.into(),
                requires_session: setup.sessions,
                lock_duration: setup.lock,
                max_delivery_count: setup.deliveries,
            };
            let config = sprag_servicebus::Config {
                entities: vec![source, EntitySettings::plain(OUT)],
                ingress: vec![(SOURCE.into(), INGRESS.into())],
                peek_rate: std::num::NonZeroU32::MAX,
                dead_letter_interval: Duration::from_millis(250),
                operation_timeout: HANG_GUARD,
                ..sprag_servicebus::Config::new(ConnectionString::parse(&connection).expect("it is one"))
            };
            let transport: Arc<dyn ReceivingTransport> = Arc::new(ServiceBus::new(config).expect("it needs nothing"));
            let store: Arc<dyn Store> = Arc::new(FaultyStore::in_memory());
            Parts {
                transport,
                store,
                atomic: None,
                memory: None,
                engine: Some(engine),
                gateway: Some(Served { _way: way, stop, task }),
                behind: None,
            }
        }
    }
}

async fn engine(tier: Option<Tier>, setup: &Setup, dir: &std::path::Path, more: Vec<EntitySpec>) -> Engine {
    let mut options = Options::new(dir.join("engine"));
    // Scenarios poll the broker constantly, which would exhaust its credits.
    (options.emulate, options.credits_per_second) = (tier, Some(u32::MAX));
    options.clock = Arc::new(sprag_clock::now);
    let engine = Engine::open(options).expect("an empty folder opens");
    engine.declare([entities(setup), more].concat()).await.expect("the entities are taken");
    engine
}

fn entities(setup: &Setup) -> Vec<EntitySpec> {
    let source = EntitySpec {
        requires_session: setup.sessions,
        lock_duration: setup.lock,
        max_delivery_count: setup.deliveries,
        max_message_size: setup.max_message_size,
        ..EntitySpec::queue(SOURCE)
    };
    vec![source, EntitySpec::queue(OUT)]
}

//! Builds the parts of a host for the scenarios and the simulation. On virtual time they use no threads or sockets.

use std::{
    num::NonZeroU32,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use sprag_api::Operations;
use sprag_applications::{CallService, SendService};
use sprag_core::seal::Seal;
use sprag_embedded::{Engine, EntitySpec, FilterSpec, Options, Tier};
use sprag_endpoints::EndpointDirectory;
use sprag_gateway::{
    access::Access,
    amqp::{self, Server},
};
use sprag_operations::{OperationsConfig, Rates};
use sprag_runtime::Anywhere;
use sprag_servicebus::{ConnectionString, Connector, EntitySettings, topology::MOST_DELIVERIES};
use sprag_store::{Store, inbox::InboxOf, membership::Membership};
use sprag_testkit::network::Network;
use sprag_transport::Transport;
use sprag_worker::{
    EndpointConfig, InboxConfig, Intake, Keep, Named, WorkerConfig,
    handlers::Handlers,
    limits::Limiter,
    signal::{CountersByEndpoint, Signals},
};
use tokio::sync::watch;

use crate::{
    script::{Script, Scripts},
    waiting::is_time_virtual,
    world::{ENDPOINT, OUT, SOURCE, Setup},
};

const TOPIC: &str = "shop";
/// The subscription that would feed the source on Service Bus.
pub(crate) const INGRESS: &str = "shop/in";

pub(crate) fn seal() -> Seal {
    Seal::new(b"the hosts' key")
}

pub(crate) fn entities(setup: &Setup) -> Vec<EntitySpec> {
    let source = EntitySpec {
        requires_session: setup.sessions,
        lock_duration: setup.lock,
        max_delivery_count: setup.deliveries,
        max_message_size: setup.max_message_size,
        default_ttl: setup.ttl,
        dead_letter_on_expiry: true,
        ..EntitySpec::queue(SOURCE)
    };
    vec![source, EntitySpec::queue(OUT)]
}

pub(crate) async fn embedded_engine(setup: &Setup, dir: &Path) -> Engine {
    open(None, dir, entities(setup)).await
}

/// An embedded engine that emulates Service Bus, with the entities that an endpoint needs there.
pub(crate) async fn remote_broker(setup: &Setup, dir: &Path) -> Engine {
    let parking = EntitySpec {
        requires_session: true,
        lock_duration: setup.lock,
        max_delivery_count: MOST_DELIVERIES,
        max_message_size: setup.max_message_size,
        ..EntitySpec::queue(format!("{SOURCE}.deferred").as_str())
    };
    let mut entities = entities(setup);
    entities.extend(setup.sessions.then_some(parking));
    entities.extend([EntitySpec::topic(TOPIC), EntitySpec::subscription(&TOPIC.into(), "in", FilterSpec::All)]);
    open(Some(Tier::Standard), dir, entities).await
}

async fn open(emulate: Option<Tier>, dir: &Path, entities: Vec<EntitySpec>) -> Engine {
    let options = Options {
        emulate,
        // Tests poll the broker constantly, which would exhaust its credits.
        credits_per_second: Some(u32::MAX),
        inline: is_time_virtual(),
        ..Options::new(dir.join("engine"))
    };
    let engine = Engine::open(options).expect("the folder opens");
    engine.declare(entities).await.expect("the entities are valid");
    engine
}

pub(crate) fn gateway_config() -> amqp::Config {
    amqp::Config { access: Access::emulator(), ..amqp::Config::default() }
}

pub(crate) fn server(broker: &Engine) -> Server {
    Server::new(gateway_config(), broker.clone()).expect("the settings are valid")
}

/// A new in-memory path to the gateway.
pub(crate) fn network(server: &Server, setup: &Setup) -> Network {
    let server = server.clone();
    let network = Network::new(move |stream| drop(tokio::spawn(server.clone().serve(stream))));
    network.set_latency(setup.latency);
    network
}

pub(crate) fn client_config(address: &str, setup: &Setup) -> sprag_servicebus::Config {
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
    sprag_servicebus::Config {
        entities: vec![source, EntitySettings::plain(OUT)],
        ingress: vec![(SOURCE.into(), INGRESS.into())],
        peek_rate: NonZeroU32::MAX,
        ..sprag_servicebus::Config::new(ConnectionString::parse(&connection).expect("the string is valid"))
    }
}

pub(crate) fn client_over(network: Network, setup: &Setup) -> sprag_servicebus::Config {
    let connector = Some(Connector::new(move || network.connect()));
    sprag_servicebus::Config { connector, ..client_config("localhost", setup) }
}

pub(crate) fn endpoint(
    setup: &Setup,
    transport: Arc<dyn Transport>,
    store: Arc<dyn Store>,
    engine: Arc<dyn sprag_engine::Engine>,
) -> EndpointConfig {
    EndpointConfig {
        name: ENDPOINT.into(),
        source: SOURCE.into(),
        sql: None,
        limiter: Limiter::new(
            &ENDPOINT.into(),
            &setup.limits,
            &store,
            setup.shares_limits.then(Membership::generate).as_ref(),
        ),
        transport,
        records: Named::new("main", Arc::clone(&store)),
        inbox_at: Named::new("main", Arc::new(InboxOf::new(Arc::clone(&store)))),
        store,
        engine,
        max_batch: 64,
        concurrency: setup.concurrency,
        growth: setup.growth,
        service: None,
        inbox: setup.inbox.then(|| InboxConfig { lease: setup.lease, ..setup.remembers.clone() }),
        retry: setup.retry.clone(),
        formats: Default::default(),
        host_ended_limit: 3,
        queries: Default::default(),
        keep_bodies: false,
        resolver: setup.resolver.map(Into::into),
        nimbus: Default::default(),
        destinations: Arc::new(Anywhere),
        reply_scope: None,
        mode_token: Arc::default(),
        max_body: 1 << 20,
        back_off: Duration::from_millis(20),
        intake: Intake::new(setup.circuit.clone()),
        has_connector: false,
        pass_rule: sprag_core::machine::PassRule::UnknownTypes,
        unreadable: Arc::default(),
        readers: None,
        outbox: watch::Sender::default(),
    }
}

pub(crate) fn directory(endpoint: &EndpointConfig) -> EndpointDirectory {
    EndpointDirectory::new(vec![endpoint.clone()], vec![Arc::clone(&endpoint.transport)])
}

pub(crate) fn sends(endpoint: &EndpointConfig) -> SendService {
    SendService::new(directory(endpoint), Signals::default(), None)
}

pub(crate) fn calls(endpoint: &EndpointConfig) -> CallService {
    CallService::new(directory(endpoint), Signals::default())
}

pub(crate) fn operations(
    setup: &Setup,
    endpoint: &EndpointConfig,
    script: &Arc<Script>,
    counters: &Arc<CountersByEndpoint>,
) -> Operations {
    sprag_operations::build(operations_config(setup, endpoint, script, counters))
}

pub(crate) fn operations_config(
    setup: &Setup,
    endpoint: &EndpointConfig,
    script: &Arc<Script>,
    counters: &Arc<CountersByEndpoint>,
) -> OperationsConfig {
    let handlers = Arc::new(Scripts(Arc::clone(script)));
    let rates = Arc::new(Rates::new(Arc::clone(counters), sprag_clock::now()));
    let config = OperationsConfig::new(directory(endpoint), handlers, seal(), Signals::default(), rates);
    OperationsConfig { masks: setup.masks.clone(), ..config }
}

pub(crate) fn worker_config(
    endpoint: EndpointConfig,
    handlers: Arc<dyn Handlers>,
    flight: PathBuf,
    counters: Arc<CountersByEndpoint>,
) -> WorkerConfig {
    WorkerConfig {
        membership: Membership::generate(),
        endpoints: vec![endpoint],
        handlers,
        flight,
        seal: seal(),
        keep: Keep::default(),
        purges: true,
        signals: Signals::default(),
        counters,
    }
}

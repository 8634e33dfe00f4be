//! Builds the RabbitMQ connectors from the configuration, and starts and stops them.

pub(crate) mod hand_over;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use sprag_config::{Config, RabbitMq, RabbitSource};
use sprag_connector::{Connector, ConnectorStatus};
use sprag_core::message::Message;
use sprag_macros::async_trait;
use sprag_rabbitmq::{
    Broker, BrokerOptions, Destination, DestinationOptions, Publisher, QueueSource, SourceOptions, Url, UrlSource,
};
use sprag_worker::{Sink, Sinks, Stop};

use self::hand_over::QueueHandOver;
use crate::{
    connector_tasks::{ConnectorTasks, EndpointView, health_check},
    engine::HostEngine,
    failure::{Exit, Failure},
    lifecycle::{HealthProbe, Part, StopStep},
};

pub fn broker(name: &str, section: &RabbitMq) -> Result<Broker, Failure> {
    let RabbitMq { url, url_file, ca_files, heartbeat, .. } = section.clone();
    let url: UrlSource = Box::new(move || match &url_file {
        Some(file) => Ok(Url::parse(&file.read()?)?),
        None => Ok(Url::parse(&url)?),
    });
    Broker::new(BrokerOptions { url, ca_files, heartbeat })
        .map_err(|error| Failure::new(Exit::Configuration, format!("[rabbitmq.{name}]: {error}")).code("SPR0104"))
}

/// The sources that read from `[rabbitmq.NAME]`, with their endpoints.
pub fn sources<'a>(
    config: &'a Config,
    name: &'a str,
) -> impl Iterator<Item = (&'a sprag_config::Endpoint, &'a RabbitSource)> {
    let all = config.endpoints.iter().filter_map(|endpoint| Some((endpoint, endpoint.rabbitmq.as_ref()?)));
    all.filter(move |(_, source)| source.transport == name)
}

struct ExchangeSink(Destination);

#[async_trait]
impl Sink for ExchangeSink {
    /// Returns the destination's boxed future as it is, where `async_trait` would box it a second time.
    fn send<'call>(&'call self, message: &'call Message) -> BoxFuture<'call, Result<(), sprag_transport::Error>> {
        self.0.send(message)
    }

    async fn probe(&self) -> Result<(), sprag_transport::Error> {
        self.0.probe().await
    }

    fn begin_shutdown(&self) {
        self.0.begin_shutdown();
    }
}

#[derive(Clone, Default)]
struct ConnectorChecks(Vec<ConnectorStatus>);

impl ConnectorChecks {
    fn add(&mut self, name: &str) -> ConnectorStatus {
        let status = ConnectorStatus::new(name, "RabbitMQ");
        self.0.push(status.clone());
        status
    }
}

struct QueueReader {
    hand_over: Arc<QueueHandOver>,
    /// A hand-over ends the connector, so reading resumes with a new one.
    create_connector: Box<dyn Fn() -> Connector<QueueSource> + Send>,
    status: ConnectorStatus,
}

pub(crate) struct Connectors {
    sources: Vec<QueueReader>,
    publishers: Vec<Publisher>,
    pub sinks: Sinks,
    health: ConnectorChecks,
}

impl Connectors {
    /// Does not connect yet.
    pub(crate) fn new(config: &Config, engine: &HostEngine, endpoints: &EndpointView) -> Result<Self, Failure> {
        let mut this = Self {
            sources: Vec::new(),
            publishers: Vec::new(),
            sinks: Sinks::new(),
            health: ConnectorChecks::default(),
        };
        for (name, section) in &config.rabbitmq {
            let broker = broker(name, section)?;
            for (endpoint, source) in sources(config, name) {
                let options = SourceOptions {
                    queue: source.queue.clone(),
                    prefetch: section.prefetch,
                    stall_after: config.host.stall_after,
                    max_message_size: source.max_message_size,
                    queue_type: source.queue_type.clone(),
                    session_from: source.session_from.clone(),
                    formats: endpoint.formats.clone(),
                };
                let hand_over = Arc::new(QueueHandOver::new(endpoint, &source.queue, engine));
                let status = this.health.add(&format!("connector {}", endpoint.name));
                let create_connector = {
                    let (broker, status) = (broker.clone(), status.clone());
                    let (endpoints, endpoint, max_backlog) = (endpoints.clone(), endpoint.clone(), source.max_backlog);
                    Box::new(move || {
                        let queue = QueueSource::new(broker.clone(), options.clone());
                        Connector::new(queue, endpoints.connector_options(&endpoint, max_backlog), status.clone())
                    })
                };
                this.sources.push(QueueReader { hand_over, create_connector, status });
            }
            let reply_outboxes =
                Vec::from_iter(sources(config, name).filter_map(|(endpoint, _)| endpoint.reply_outbox()));
            if section.exchanges.is_empty() && reply_outboxes.is_empty() {
                continue;
            }
            let publisher = Publisher::new(broker, this.health.add(&format!("rabbitmq {name}")));
            for exchange in &section.exchanges {
                let destination = publisher.destination(DestinationOptions {
                    exchange: exchange.exchange.clone(),
                    routing_key: exchange.routing_key.clone(),
                    mandatory: exchange.mandatory,
                });
                this.sinks.insert(exchange.name.clone(), Arc::new(ExchangeSink(destination)));
            }
            for outbox in reply_outboxes {
                let destination = publisher.destination(DestinationOptions::reply_queues());
                this.sinks.insert(outbox, Arc::new(ExchangeSink(destination)));
            }
            this.publishers.push(publisher);
        }
        Ok(this)
    }

    pub(crate) fn hand_overs(&self) -> Vec<Arc<QueueHandOver>> {
        self.sources.iter().map(|source| Arc::clone(&source.hand_over)).collect()
    }
}

impl Part for Connectors {
    fn health(&self) -> Option<HealthProbe> {
        let health = self.health.clone();
        Some(Box::new(move || health.0.iter().map(health_check).collect()))
    }

    fn start(self: Box<Self>, stop: &Stop) -> Result<Vec<StopStep>, Failure> {
        let mut tasks = ConnectorTasks::new(stop);
        for QueueReader { hand_over, create_connector, status } in self.sources {
            // It waits for the stop repeatedly, which the one-time signal does not allow.
            tasks.spawn_reader(|_| Box::pin(hand_over.read(create_connector, status, stop.clone())));
        }
        for publisher in self.publishers {
            tasks.spawn_publisher(|shutdown| publisher.run(shutdown));
        }
        Ok(vec![tasks.into_stop_step("RabbitMQ")])
    }
}

//! A RabbitMQ queue as a connector's source.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use sprag_connector::{BrokerConnection, BrokerSource, Connector, ConnectorStatus};
use sprag_engine::Ingress;
use tokio::sync::watch;

use crate::{
    Broker, Error, SourceOptions,
    connection::Connection,
    converter::DeliveryConverter,
    exclusion::Exclusion,
    probe::{ConsumerProgress, QueueProbe},
    subscription::QueueSubscription,
    topology,
};

pub struct QueueSource {
    broker: Broker,
    options: Arc<SourceOptions>,
    converter: Arc<DeliveryConverter>,
}

impl QueueSource {
    pub fn new(broker: Broker, options: SourceOptions) -> Self {
        let options = Arc::new(options);
        let converter = Arc::new(DeliveryConverter::new(Arc::clone(&options)));
        Self { broker, options, converter }
    }
}

/// [`Connector::run`], compiled at this crate's optimisation level instead of the caller's.
#[inline(never)]
pub fn run_connector(
    connector: Connector<QueueSource>,
    ingress: Arc<dyn Ingress>,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, ()> {
    Box::pin(connector.run(ingress, shutdown))
}

impl BrokerSource for QueueSource {
    type Error = Error;
    type Connection = QueueConnection;

    fn name(&self) -> &str {
        &self.options.queue
    }

    async fn connect(&self, status: &ConnectorStatus) -> Result<QueueConnection, Error> {
        let connection = Arc::new(self.broker.connect(status.name()).await?);
        let is_ordered = self.options.session_from.is_some();
        let exclusion = is_ordered.then(|| {
            Exclusion::new(self.broker.clone(), Arc::clone(&connection), self.options.queue.clone(), status.clone())
        });
        Ok(QueueConnection {
            broker: self.broker.clone(),
            options: Arc::clone(&self.options),
            converter: Arc::clone(&self.converter),
            status: status.clone(),
            connection,
            exclusion,
            progress: watch::Sender::default(),
        })
    }
}

pub struct QueueConnection {
    broker: Broker,
    options: Arc<SourceOptions>,
    converter: Arc<DeliveryConverter>,
    status: ConnectorStatus,
    connection: Arc<Connection>,
    /// `None`: the messages have no order to preserve, so other consumers do no harm.
    exclusion: Option<Exclusion>,
    progress: watch::Sender<ConsumerProgress>,
}

impl BrokerConnection for QueueConnection {
    type Error = Error;
    type Subscription = QueueSubscription;
    type Probe = QueueProbe;

    async fn check_source(&self) -> Result<(), Error> {
        topology::inspect_queue(&self.connection, &self.options.queue).await?;
        Ok(())
    }

    fn ensure_connected(&self) -> Result<(), Error> {
        self.connection.ensure_connected()
    }

    async fn take_over(&mut self) -> Result<(), Error> {
        match &self.exclusion {
            Some(exclusion) => exclusion.lock().await,
            None => Ok(()),
        }
    }

    fn probe(&self) -> QueueProbe {
        QueueProbe::new(Arc::clone(&self.connection), Arc::clone(&self.options), self.progress.clone())
    }

    async fn wait_until_ready(&mut self) -> Result<(), Error> {
        match &self.exclusion {
            Some(exclusion) => exclusion.wait_for_other_consumers().await,
            None => Ok(()),
        }
    }

    async fn subscribe(&self) -> Result<QueueSubscription, Error> {
        let Self { broker, connection, options, converter, status, exclusion, progress } = self;
        let other_consumer: BoxFuture<'static, ()> = match exclusion {
            Some(exclusion) => exclusion.watch_for_other_consumer(),
            None => Box::pin(std::future::pending()),
        };
        QueueSubscription::open(broker, connection, options, converter, status, progress.clone(), other_consumer).await
    }

    async fn close(&self) {
        self.connection.shut_down().await;
    }
}

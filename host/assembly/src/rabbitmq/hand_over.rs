//! Stops all hosts from reading a RabbitMQ queue, so that another consumer can continue.
//!
//! A flag in the engine's store marks the hand-over. The reading host polls it, and stops as it does at shutdown: it
//! acknowledges the stored messages, disconnects, and releases its lease. A host that takes the lease checks the flag
//! before it reads. So once the flag is set and the lease has been free, no host stores another message.

use std::{sync::Arc, time::Duration};

use sprag_config::Endpoint;
use sprag_connector::{Connector, ConnectorStatus};
use sprag_core::ids::{EndpointName, EntityName};
use sprag_engine::{Error as EngineError, Feed, Ingress, POSITIONS};
use sprag_macros::async_trait;
use sprag_rabbitmq::{QueueSource, run_connector};
use sprag_store::{Error as StoreError, shared::SharedState};
use sprag_worker::Stop;
use tokio::time::{Instant, sleep};
use tracing::debug;

use crate::{engine::HostEngine, terminal};

const FLAG_POLL: Duration = Duration::from_millis(250);
const LEASE_POLL: Duration = Duration::from_millis(50);
/// Enough for a working host to see the flag and to store its prefetched messages.
const READER_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct QueueHandOver {
    pub(crate) endpoint: EndpointName,
    /// The queue on RabbitMQ.
    pub(crate) queue: String,
    /// The engine's queue, which has the lease.
    target: EntityName,
    ingress: Arc<dyn Ingress>,
    state: SharedState,
    key: String,
}

impl QueueHandOver {
    pub(super) fn new(endpoint: &Endpoint, queue: &str, engine: &HostEngine) -> Self {
        Self {
            endpoint: endpoint.name.clone(),
            queue: queue.to_owned(),
            target: endpoint.source.clone(),
            ingress: engine.ingress(),
            state: SharedState::in_namespace(engine.store(), POSITIONS),
            key: format!("rabbitmq-handed-over/{}/{queue}", endpoint.name),
        }
    }

    /// Returns false if the queue was handed over already.
    pub(crate) async fn stop_reading(&self) -> Result<bool, StoreError> {
        Ok(self.state.insert(&self.key, &true, None).await?.is_none())
    }

    pub(crate) async fn resume_reading(&self) -> Result<(), StoreError> {
        self.state.delete(&self.key).await
    }

    /// Follows [`Self::stop_reading`]. Returns false if a host may still be reading.
    pub(crate) async fn wait_until_stopped(&self) -> Result<bool, EngineError> {
        let deadline = Instant::now() + READER_TIMEOUT;
        while Instant::now() < deadline {
            if let Some(feed) = self.ingress.acquire(&self.target).await? {
                feed.release().await?;
                return Ok(true);
            }
            sleep(LEASE_POLL).await;
        }
        Ok(false)
    }

    /// Runs a connector whenever the queue is not handed over, until the host stops.
    pub(super) async fn read(
        self: Arc<Self>,
        create_connector: Box<dyn Fn() -> Connector<QueueSource> + Send>,
        status: ConnectorStatus,
        stop: Stop,
    ) {
        loop {
            tokio::select! {
                biased;
                () = stop.wait() => return,
                () = self.wait_until_resumed(&status) => {}
            }
            // The flag is polled beside the connector, which does not poll its shutdown signal while it stores.
            let (interrupt, interrupted) = Stop::new();
            let watching = async {
                tokio::select! {
                    () = stop.wait() => {}
                    () = self.wait_until_handed_over() => {}
                }
                interrupt.send_replace(true);
            };
            let ingress: Arc<dyn Ingress> = Arc::<Self>::clone(&self);
            let reading = run_connector(create_connector(), ingress, Box::pin(async move { interrupted.wait().await }));
            tokio::join!(watching, reading);
        }
    }

    async fn is_handed_over(&self) -> Result<bool, StoreError> {
        Ok(self.state.get::<bool>(&self.key).await?.0.is_some())
    }

    async fn wait_until_resumed(&self, status: &ConnectorStatus) {
        loop {
            match self.is_handed_over().await {
                Ok(false) => return,
                Ok(true) => status.set_problem(format!(
                    "queue {:?} was handed over to another consumer; to read it again, stop that consumer and run \
                     `sprag offsets seek {} --to committed`",
                    self.queue,
                    terminal::quote(self.endpoint.as_str())
                )),
                Err(error) => status.set_problem(describe_failure(&error)),
            }
            sleep(FLAG_POLL).await;
        }
    }

    async fn wait_until_handed_over(&self) {
        loop {
            sleep(FLAG_POLL).await;
            match self.is_handed_over().await {
                Ok(true) => return,
                Ok(false) => {}
                // The connector reports an outage of the engine.
                Err(error) => debug!(queue = self.queue, "{}", describe_failure(&error)),
            }
        }
    }
}

/// The connector's view of the engine, which grants no lease after a hand-over.
#[async_trait]
impl Ingress for QueueHandOver {
    async fn acquire(&self, queue: &EntityName) -> Result<Option<Arc<dyn Feed>>, EngineError> {
        let Some(feed) = self.ingress.acquire(queue).await? else { return Ok(None) };
        let is_handed_over = self.is_handed_over().await;
        if matches!(is_handed_over, Ok(false)) {
            return Ok(Some(feed));
        }
        feed.release().await?;
        is_handed_over.map(|_| None).map_err(|error| EngineError::Unavailable(describe_failure(&error)))
    }
}

fn describe_failure(error: &StoreError) -> String {
    format!("cannot check whether the queue was handed over: {error}")
}

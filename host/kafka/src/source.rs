//! A topic as a connector's source.
//!
//! The host with the engine's lease reads all of the installation's partitions, and joins no consumer group. So Kafka
//! never rebalances, and a pause or a slow database cannot cost the host its partitions.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::future::BoxFuture;
use sprag_connector::{BrokerConnection, BrokerSource, BrokerSubscription, Connector, ConnectorStatus, SourceBatch};
use sprag_engine::Ingress;
use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    time::timeout,
};
use tracing::debug;

use crate::{error::Error, monitor::Monitor, probe::TopicProbe, reading::Reader};

const FINAL_COMMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Boxes [`Connector::run`], so that it is compiled with this crate's optimisation.
#[inline(never)]
pub fn run_connector(
    connector: Connector<TopicSource>,
    ingress: Arc<dyn Ingress>,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, ()> {
    Box::pin(connector.run(ingress, shutdown))
}

pub struct TopicSource(Arc<Monitor>);

impl TopicSource {
    /// The caller also runs the monitor.
    pub fn new(monitor: Arc<Monitor>) -> Self {
        Self(monitor)
    }
}

impl BrokerSource for TopicSource {
    type Error = Error;
    type Connection = TopicConnection;

    fn name(&self) -> &str {
        &self.0.options().topic
    }

    async fn connect(&self, _status: &ConnectorStatus) -> Result<TopicConnection, Error> {
        Ok(TopicConnection { monitor: Arc::clone(&self.0), reader: None })
    }
}

pub struct TopicConnection {
    monitor: Arc<Monitor>,
    /// Outlives a pause, so that resuming does not fetch the same records again.
    reader: Option<Arc<Mutex<Reader>>>,
}

impl BrokerConnection for TopicConnection {
    type Error = Error;
    type Subscription = TopicSubscription;
    type Probe = TopicProbe;

    async fn check_source(&self) -> Result<(), Error> {
        self.monitor.topic.client.topic_id().await.map(drop)
    }

    /// A host that has lost Kafka leaves the lease to one that still reaches it.
    fn ensure_connected(&self) -> Result<(), Error> {
        self.monitor.outage().map_or(Ok(()), Err)
    }

    /// The previous holder needs no waiting for, because its batches fail their compare-and-set.
    async fn take_over(&mut self) -> Result<(), Error> {
        let reader = Reader::start(Arc::clone(&self.monitor)).await?;
        self.reader = Some(Arc::new(Mutex::new(reader)));
        self.monitor.is_active.store(true, Relaxed);
        Ok(())
    }

    fn probe(&self) -> TopicProbe {
        TopicProbe(Arc::clone(&self.monitor))
    }

    async fn wait_until_ready(&mut self) -> Result<(), Error> {
        Ok(())
    }

    async fn subscribe(&self) -> Result<TopicSubscription, Error> {
        let reader = self.reader.clone().expect("the connector takes over before it subscribes");
        Ok(TopicSubscription { monitor: Arc::clone(&self.monitor), reader: reader.lock_owned().await })
    }

    /// Commits once more, so that the group has the exact offsets of an installation that has stopped.
    async fn close(&self) {
        if self.reader.is_some() && timeout(FINAL_COMMIT_TIMEOUT, self.monitor.refresh()).await.is_err() {
            debug!("cannot commit the final offsets to the consumer group in time");
        }
        self.monitor.is_active.store(false, Relaxed);
    }
}

pub struct TopicSubscription {
    monitor: Arc<Monitor>,
    reader: OwnedMutexGuard<Reader>,
}

/// Storing a batch stores its position, so nothing is left to acknowledge or to drain.
impl BrokerSubscription for TopicSubscription {
    type Error = Error;
    type Receipt = ();

    const DRAIN_LIMIT: Duration = Duration::ZERO;

    async fn next_batch(&mut self) -> Result<SourceBatch<()>, Error> {
        tokio::select! {
            biased;
            batch = self.reader.next_batch() => Ok(batch),
            error = self.monitor.until_outage() => Err(error),
        }
    }

    async fn mark_stored(&mut self, (): ()) -> Result<Option<SourceBatch<()>>, Error> {
        Ok(None)
    }

    async fn acknowledge(&mut self) -> Result<(), Error> {
        Ok(())
    }

    async fn withheld_batch(&mut self) -> Result<Option<SourceBatch<()>>, Error> {
        Ok(None)
    }

    async fn remaining_batch(&mut self) -> Result<Option<SourceBatch<()>>, Error> {
        Ok(None)
    }

    async fn pause(self) -> Result<(), Error> {
        Ok(())
    }
}

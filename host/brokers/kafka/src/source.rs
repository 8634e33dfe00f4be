//! An endpoint's topics as a connector's source.
//!
//! The host with the engine's lease reads all of the installation's partitions, and joins no consumer group. So Kafka
//! never rebalances, and a pause or a slow database cannot cost the host its partitions.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::future::{BoxFuture, join_all, select_all};
use sprag_connector::{BrokerConnection, BrokerSource, BrokerSubscription, Connector, ConnectorStatus, SourceBatch};
use sprag_engine::Ingress;
use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    task::JoinSet,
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

pub struct TopicSource {
    name: String,
    monitors: Vec<Arc<Monitor>>,
}

impl TopicSource {
    /// Takes a monitor for each topic, and at least one. The caller also runs them.
    pub fn new(monitors: Vec<Arc<Monitor>>) -> Self {
        let first = &monitors[0];
        for monitor in &monitors[1..] {
            monitor.first_topic.get_or_init(|| (first.options().topic.clone(), first.assignment.subscribe()));
        }
        Self { name: first.options().topics.join(", "), monitors }
    }
}

impl BrokerSource for TopicSource {
    type Error = Error;
    type Connection = TopicConnection;

    fn name(&self) -> &str {
        &self.name
    }

    async fn connect(&self, _status: &ConnectorStatus) -> Result<TopicConnection, Error> {
        Ok(TopicConnection { monitors: self.monitors.clone(), readers: None })
    }
}

/// Takes the topics' batches in the order in which they become ready, so a busy topic cannot starve another.
struct Readers {
    /// A reader waits here while its batch is stored, because its next batch needs the position's new version.
    idle: Vec<Reader>,
    /// Tasks, so that no reader is suspended with a database connection while another's batch is stored.
    fetching: JoinSet<(Reader, SourceBatch<()>)>,
}

impl Readers {
    async fn next_batch(&mut self) -> Result<SourceBatch<()>, Error> {
        loop {
            for mut reader in self.idle.drain(..) {
                self.fetching.spawn(async move {
                    let batch = reader.next_batch().await;
                    (reader, batch)
                });
            }
            let joined = self.fetching.join_next().await.expect("a source has a topic");
            let (mut reader, batch) = joined.map_err(|error| Error::Refused(format!("reading has failed: {error}")))?;
            let is_current = reader.confirm_batch();
            self.idle.push(reader);
            if is_current {
                return Ok(batch);
            }
        }
    }
}

/// One topic's error does not stop the others. Its monitor reports it.
fn require_any<T>(results: Vec<Result<T, Error>>) -> Result<(), Error> {
    results.into_iter().map(|result| result.map(drop)).reduce(Result::or).unwrap_or(Ok(()))
}

pub struct TopicConnection {
    monitors: Vec<Arc<Monitor>>,
    /// They outlive a pause, so that resuming does not fetch the same records again.
    readers: Option<Arc<Mutex<Readers>>>,
}

impl TopicConnection {
    fn set_active(&self, is_active: bool) {
        for monitor in &self.monitors {
            monitor.is_active.store(is_active, Relaxed);
        }
    }
}

impl BrokerConnection for TopicConnection {
    type Error = Error;
    type Subscription = TopicSubscription;
    type Probe = TopicProbe;

    async fn check_source(&self) -> Result<(), Error> {
        let checks = Vec::from_iter(self.monitors.iter().map(|monitor| monitor.topic.client.topic_id()));
        require_any(join_all(checks).await)
    }

    /// A host that has lost Kafka leaves the lease to one that still reaches it.
    fn ensure_connected(&self) -> Result<(), Error> {
        self.monitors.iter().find_map(|monitor| monitor.outage()).map_or(Ok(()), Err)
    }

    /// The previous holder needs no waiting for, because its batches fail their compare-and-set.
    async fn take_over(&mut self) -> Result<(), Error> {
        let mut idle = Vec::from_iter(self.monitors.iter().cloned().map(Reader::new));
        let starts = Vec::from_iter(idle.iter_mut().map(Reader::start));
        require_any(join_all(starts).await)?;
        self.readers = Some(Arc::new(Mutex::new(Readers { idle, fetching: JoinSet::new() })));
        self.set_active(true);
        Ok(())
    }

    fn probe(&self) -> TopicProbe {
        TopicProbe(self.monitors.clone())
    }

    async fn wait_until_ready(&mut self) -> Result<(), Error> {
        Ok(())
    }

    async fn subscribe(&self) -> Result<TopicSubscription, Error> {
        let readers = self.readers.clone().expect("the connector takes over before it subscribes");
        Ok(TopicSubscription { monitors: self.monitors.clone(), readers: readers.lock_owned().await })
    }

    /// Commits once more, so that a group of Sprag's own has the exact offsets of an installation that has stopped.
    async fn close(&self) {
        let commits = Vec::from_iter(self.monitors.iter().map(|monitor| monitor.refresh()));
        if self.readers.is_some() && timeout(FINAL_COMMIT_TIMEOUT, join_all(commits)).await.is_err() {
            debug!("cannot commit the final offsets to the consumer group in time");
        }
        self.set_active(false);
    }
}

pub struct TopicSubscription {
    monitors: Vec<Arc<Monitor>>,
    readers: OwnedMutexGuard<Readers>,
}

/// Storing a batch stores its position, so nothing is left to acknowledge or to drain.
impl BrokerSubscription for TopicSubscription {
    type Error = Error;
    type Receipt = ();

    const DRAIN_LIMIT: Duration = Duration::ZERO;

    async fn next_batch(&mut self) -> Result<SourceBatch<()>, Error> {
        let outages = Vec::from_iter(self.monitors.iter().map(|monitor| Box::pin(monitor.until_outage())));
        tokio::select! {
            biased;
            batch = self.readers.next_batch() => batch,
            (error, ..) = select_all(outages) => Err(error),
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

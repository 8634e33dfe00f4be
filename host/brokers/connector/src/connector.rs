//! A connector's life: connect, take the lease, read, close, release the lease, and start again.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use sprag_clock::Backoff;
use sprag_core::ids::EntityName;
use sprag_engine::{Feed, Ingress};
use tokio::time::sleep;

use crate::{
    BrokerConnection, BrokerSource, ConnectorStatus, error::ConnectorError, intake::SourceIntake, lease,
    queue::TargetQueue, shutdown::StopSignal,
};

/// The delays between attempts to connect to a broker.
pub const RECONNECT: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(3));

pub struct ConnectorOptions {
    /// The engine's queue.
    pub target: EntityName,
    /// Consuming pauses while `target` has this many active messages.
    pub max_backlog: u64,
    /// Whether the stored messages may belong to a few tenants, who would hold up the others. Consuming then continues
    /// beyond `max_backlog`, up to a million messages or 1 GiB.
    pub needs_more: Box<dyn Fn() -> bool + Send + Sync>,
    /// Whether the endpoint has workflows at present. Only they need watermarks, so the broker is not probed otherwise.
    pub has_workflows: Box<dyn Fn() -> bool + Send + Sync>,
}

/// Every host runs one per source. The holder of the lease reads, and the others stand by.
pub struct Connector<S> {
    source: S,
    options: ConnectorOptions,
    status: ConnectorStatus,
}

impl<S: BrokerSource> Connector<S> {
    pub fn new(source: S, options: ConnectorOptions, status: ConnectorStatus) -> Self {
        Self { source, options, status }
    }

    /// Runs until `shutdown` completes, and reconnects after every error.
    pub async fn run(self, ingress: Arc<dyn Ingress>, shutdown: BoxFuture<'static, ()>) {
        let shutdown = StopSignal::new(shutdown);
        let mut backoff = RECONNECT;
        while let Err(error) = self.run_connection(&*ingress, &shutdown).await {
            if self.status.problem().is_none() {
                backoff.reset();
            }
            self.status.set_problem(error);
            if shutdown.interrupt(sleep(backoff.next_delay())).await.is_none() {
                return;
            }
        }
    }

    /// Connects first, so that a host that cannot reach the broker leaves the lease to the others. Closes the
    /// connection before it releases the lease, so that the next holder need not wait for this host's messages.
    async fn run_connection(
        &self,
        ingress: &dyn Ingress,
        shutdown: &StopSignal,
    ) -> Result<(), ConnectorError<S::Error>> {
        let mut connection = match shutdown.interrupt(self.source.connect(&self.status)).await {
            Some(connection) => connection?,
            None => return Ok(()),
        };
        let feed = match shutdown.interrupt(self.stand_by(ingress, &connection)).await {
            Some(Ok(feed)) => feed,
            Some(Err(error)) => {
                connection.close().await;
                return Err(error.into());
            }
            None => {
                connection.close().await;
                return Ok(());
            }
        };
        let target = TargetQueue::new(&*feed, self.options.max_backlog, &*self.options.needs_more, &self.status);
        let intake = SourceIntake {
            source_name: self.source.name(),
            target,
            status: &self.status,
            shutdown,
            has_workflows: &*self.options.has_workflows,
        };
        let result = tokio::select! {
            biased;
            error = lease::keep(&*feed) => Err(ConnectorError::Feed(error)),
            result = intake.run(&mut connection) => result,
        };
        connection.close().await;
        lease::release(&*feed).await;
        result
    }

    /// Checks the source first, so that a standby host also reports a missing one.
    async fn stand_by(&self, ingress: &dyn Ingress, connection: &S::Connection) -> Result<Arc<dyn Feed>, S::Error> {
        connection.check_source().await?;
        lease::acquire(ingress, &self.options.target, connection, &self.status).await
    }
}

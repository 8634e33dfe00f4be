//! A queue as a [`BrokerSource`]. The transport owns the connections, so a "connection" is the state of one lease.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::BoxFuture;
use sprag_connector::{BrokerConnection, BrokerSource, Connector, ConnectorStatus};
use sprag_core::ids::{EntityName, SequenceNumber};
use sprag_engine::Ingress;
use sprag_store::Store;
use sprag_transport::{EntitySettings, Settlement};
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
};

use super::{
    alerts::SourceAlerts,
    error::SourceError,
    ledger::Ledger,
    ownership::{Ownership, Vacancy},
    probe::QueueProbe,
    queue::SourceQueue,
    reader::{Demand, Reader},
    subscription::QueueSubscription,
};

const TRIAL_WAIT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct SourceOptions {
    pub queue: SourceQueue,
    /// The engine's store, which has the position.
    pub store: Arc<dyn Store>,
    /// The engine's queue.
    pub target: EntityName,
    pub max_backlog: u64,
    /// The namespace's limit.
    pub max_message_size: u64,
    pub alerts: SourceAlerts,
}

#[derive(Clone)]
pub struct QueueSource {
    options: SourceOptions,
    /// The last subscription ended with an error of the broker.
    has_failed: Arc<AtomicBool>,
    vacancy: Arc<Vacancy>,
}

impl QueueSource {
    pub fn new(options: SourceOptions) -> Self {
        Self { options, has_failed: Arc::default(), vacancy: Arc::default() }
    }
}

/// Compiles [`Connector::run`] at this crate's optimisation level. A shared, generic function would get its caller's.
#[inline(never)]
pub fn run_connector(
    connector: Connector<QueueSource>,
    ingress: Arc<dyn Ingress>,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, ()> {
    Box::pin(connector.run(ingress, shutdown))
}

impl BrokerSource for QueueSource {
    type Error = SourceError;
    type Connection = QueueConnection;

    fn name(&self) -> &str {
        self.options.queue.name.as_str()
    }

    async fn connect(&self, _status: &ConnectorStatus) -> Result<QueueConnection, SourceError> {
        let SourceOptions { queue, store, target, max_backlog, max_message_size, .. } = &self.options;
        Ok(QueueConnection {
            settings: queue.transport.settings(&queue.name).await?,
            source: self.clone(),
            ledger: Arc::new(Ledger::new(Arc::clone(store), target)),
            demand: Arc::new(Demand::new(*max_backlog, *max_message_size)),
            ownership: None,
            upkeep: JoinSet::new(),
        })
    }
}

pub struct QueueConnection {
    source: QueueSource,
    settings: EntitySettings,
    ledger: Arc<Ledger>,
    demand: Arc<Demand>,
    /// Set once it has taken over a queue with sessions.
    ownership: Option<Arc<Ownership>>,
    upkeep: JoinSet<()>,
}

impl QueueConnection {
    fn queue(&self) -> &SourceQueue {
        &self.source.options.queue
    }
}

impl BrokerConnection for QueueConnection {
    type Error = SourceError;
    type Subscription = QueueSubscription;
    type Probe = QueueProbe;

    async fn check_source(&self) -> Result<(), SourceError> {
        self.queue().transport.probe(&self.queue().name).await?;
        // Refuses a partitioned queue without using up a delivery.
        self.queue().peek(SequenceNumber(0), 1).await?;
        Ok(())
    }

    /// The transport reconnects when it is used.
    fn ensure_connected(&self) -> Result<(), SourceError> {
        self.ownership.as_deref().map_or(Ok(()), Ownership::check)
    }

    /// A frozen host cannot disturb the order, because its session locks also cover the later messages.
    async fn take_over(&mut self) -> Result<(), SourceError> {
        if self.settings.requires_session {
            let ownership = Ownership::acquire(self.queue(), &self.source.options.store, &self.source.vacancy).await?;
            let ownership = self.ownership.insert(Arc::new(ownership));
            self.upkeep.spawn(Arc::clone(ownership).keep(self.settings.lock_duration));
        }
        self.ledger.load().await?;
        self.ledger.prune_briefly(self.queue()).await;
        let pruning = Arc::clone(&self.ledger).keep_pruning(self.queue().clone());
        self.upkeep.spawn(pruning);
        Ok(())
    }

    fn probe(&self) -> QueueProbe {
        let SourceOptions { queue, store, target, .. } = &self.source.options;
        QueueProbe::new(queue.clone(), Arc::clone(store), target)
    }

    /// Subscribing makes no request, and would report a queue that still refuses receivers as healthy.
    async fn wait_until_ready(&mut self) -> Result<(), SourceError> {
        if !self.source.has_failed.load(Relaxed) {
            return Ok(());
        }
        let SourceQueue { transport, name } = self.queue();
        if !self.settings.requires_session {
            for delivery in transport.receive(name, 1, Duration::ZERO).await? {
                transport.settle(name, delivery.lock, Settlement::Release).await?;
            }
        } else if let Some(session) = transport.accept_next(name, TRIAL_WAIT).await? {
            session.release(Duration::ZERO).await?;
        }
        self.source.has_failed.store(false, Relaxed);
        Ok(())
    }

    async fn subscribe(&self) -> Result<QueueSubscription, SourceError> {
        let (sender, chunks) = mpsc::unbounded_channel();
        let pausing = watch::Sender::new(false);
        let reader = Reader {
            queue: self.queue().clone(),
            lock_duration: self.settings.lock_duration,
            ledger: Arc::clone(&self.ledger),
            demand: Arc::clone(&self.demand),
            alerts: self.source.options.alerts.clone(),
            chunks: sender,
            pausing: pausing.clone(),
        };
        if self.settings.requires_session {
            tokio::spawn(reader.read_sessions());
        } else {
            tokio::spawn(reader.read_without_sessions());
        }
        let has_failed = Arc::clone(&self.source.has_failed);
        let ownership = self.ownership.clone();
        Ok(QueueSubscription { ledger: Arc::clone(&self.ledger), ownership, chunks, pausing, has_failed })
    }

    /// The reader releases its locks when its subscription is dropped.
    async fn close(&self) {
        if let Some(ownership) = &self.ownership {
            ownership.release().await;
        }
    }
}

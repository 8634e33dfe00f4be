//! Where a relay sends rows, and whether this host can reach each of those targets.
//!
//! A failed row is delayed for all hosts. That is right if the broker fails it, but not if only this host has lost the
//! broker. A probe that involves no row tells the two cases apart, and later detects the recovery. Meanwhile this host
//! starts no sends, but those in progress continue.

use std::{
    collections::{BTreeMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use sprag_core::ids::EntityName;
use sprag_store::{Destinations, OutboxRow, split_destination};
use sprag_transport::{Error, Transport};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tracing::{info, warn};

use crate::outbox::sink::{Broker, Brokers, CLAIM_SIZE, PROBE_TIMEOUT, Sink, Sinks};

/// The time between probes during an outage.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// After this long, rows are tried again anyway, in case the probe fails while sends work.
const MAX_OUTAGE: Duration = Duration::from_secs(300);

/// The endpoints' transport, followed by the sinks and the other brokers.
pub(crate) struct Targets {
    all: Vec<Arc<Target>>,
    /// The index of each sink's name and of each broker's prefix.
    others: BTreeMap<EntityName, usize>,
    /// If set, rows for other destinations are left to other hosts.
    only: Option<Vec<EntityName>>,
}

impl Targets {
    pub(super) const TRANSPORT: usize = 0;

    pub(crate) fn new(own: &Broker, sinks: &Sinks, brokers: &Brokers) -> Self {
        let target = |broker: &Broker, entity: &EntityName| Target {
            sink: None,
            transport: Arc::clone(&broker.transport),
            source: broker.source.clone(),
            entity: entity.clone(),
            prefix_len: 0,
            outage: watch::Sender::new(None),
            last_probe: tokio::sync::Mutex::new(None),
            successes: AtomicU64::new(0),
            unbatched: Mutex::default(),
        };
        let mut all = vec![target(own, own.source.as_ref().unwrap_or(&"".into()))];
        all.extend(sinks.iter().map(|(name, sink)| Target { sink: Some(Arc::clone(sink)), ..target(own, name) }));
        all.extend(
            brokers.iter().map(|(prefix, it)| Target { prefix_len: prefix.as_str().len(), ..target(it, prefix) }),
        );
        let others = sinks.keys().chain(brokers.keys()).cloned().zip(1..).collect();
        Self { all: all.into_iter().map(Arc::new).collect(), others, only: None }
    }

    pub(crate) fn restrict_to(self, destinations: Vec<EntityName>) -> Self {
        Self { only: Some(destinations), ..self }
    }

    pub(super) fn claim_size(&self) -> u32 {
        let sinks = self.all.iter().filter_map(|target| target.sink.as_ref());
        sinks.map(|sink| sink.claim_size()).fold(CLAIM_SIZE, u32::max)
    }

    pub(super) fn index_of(&self, destination: &EntityName) -> usize {
        let by_prefix = || self.others.get(split_destination(destination.as_str())?.0);
        self.others.get(destination).or_else(by_prefix).copied().unwrap_or(Self::TRANSPORT)
    }

    pub(super) fn get(&self, index: usize) -> Arc<Target> {
        Arc::clone(&self.all[index])
    }

    /// The destinations of the targets that are reachable and have room, except `busy`. `None` if there are none.
    pub(super) fn claimable(&self, has_room: impl Fn(usize) -> bool, busy: Vec<EntityName>) -> Option<Destinations> {
        let is_ready = |index: usize| self.all[index].is_ready() && has_room(index);
        let others = |ready: bool| -> Vec<EntityName> {
            self.others.iter().filter(|(_, index)| is_ready(**index) == ready).map(|(name, _)| name.clone()).collect()
        };
        let mut names = match &self.only {
            Some(only) => only.iter().filter(|name| is_ready(self.index_of(name))).cloned().collect(),
            None if is_ready(Self::TRANSPORT) => return Some(Destinations::Except([others(false), busy].concat())),
            None => others(true),
        };
        for destination in &busy {
            let prefix = split_destination(destination.as_str()).map(|(prefix, _)| prefix);
            names.retain(|name| name != destination && Some(name.as_str()) != prefix);
        }
        (!names.is_empty()).then_some(Destinations::Only(names))
    }

    /// Ends each outage once its target responds, until the result is dropped.
    pub(super) fn watch(&self) -> JoinSet<()> {
        self.all.iter().map(|target| Arc::clone(target).watch()).collect()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TargetKind {
    /// The host's own engine, whose queues share one database.
    Engine,
    /// A Service Bus namespace, where each entity has its own link and flow control.
    Namespace,
    Sink,
}

pub(super) struct Target {
    /// Takes the place of `transport`.
    pub(super) sink: Option<Arc<dyn Sink>>,
    pub(super) transport: Arc<dyn Transport>,
    /// The transport is probed through a source, because the host may only be permitted to send to other entities.
    source: Option<EntityName>,
    /// The target's name in the log.
    pub(super) entity: EntityName,
    /// The length of the broker's prefix in the destinations of its rows.
    prefix_len: usize,
    /// How many sends the broker has confirmed.
    successes: AtomicU64,
    /// Why this host cannot reach the target.
    outage: watch::Sender<Option<String>>,
    /// When the last probe of [`Self::check`] ended.
    last_probe: tokio::sync::Mutex<Option<Instant>>,
    /// The results of [`batch_kind`] that the broker accepts only singly.
    unbatched: Mutex<HashSet<(EntityName, bool)>>,
}

/// A partitioned Service Bus entity with duplicate detection refuses only batches without a session or partition key.
fn batch_kind(row: &OutboxRow) -> (EntityName, bool) {
    (row.entity.clone(), row.message.session_id.is_some() || row.message.partition_key.is_some())
}

impl Target {
    pub(super) fn kind(&self) -> TargetKind {
        match (&self.sink, self.transport.call_support()) {
            (Some(_), _) => TargetKind::Sink,
            (None, Some(_)) => TargetKind::Engine,
            (None, None) => TargetKind::Namespace,
        }
    }

    /// The row's destination as its broker names it.
    pub(super) fn entity_of(&self, row: &OutboxRow) -> EntityName {
        row.entity.as_str()[self.prefix_len..].into()
    }

    pub(super) fn record_success(&self) {
        self.successes.fetch_add(1, Relaxed);
    }

    pub(super) fn accepts_batch(&self, first: &OutboxRow) -> bool {
        self.sink.is_none() && !self.unbatched.lock().contains(&batch_kind(first))
    }

    /// Remembers that the broker refused a batch and then accepted each of its rows.
    pub(super) fn stop_batching(&self, row: &OutboxRow) {
        if self.unbatched.lock().insert(batch_kind(row)) {
            info!(entity = %row.entity, "the destination refuses batches; sending its messages singly");
        }
    }

    pub(super) fn is_ready(&self) -> bool {
        self.outage.borrow().is_none()
    }

    /// Returns why the target is unreachable, if it is. Concurrent callers share one probe.
    pub(super) async fn check(&self) -> Option<String> {
        let called = Instant::now();
        let mut last_probe = self.last_probe.lock().await;
        if self.outage.borrow().is_none() && last_probe.is_none_or(|ended| ended < called) {
            let limit = self.sink.as_ref().map_or(PROBE_TIMEOUT, |sink| sink.probe_timeout());
            let successes = self.successes.load(Relaxed);
            let silence = || Some(format!("the broker did not respond within {limit:?}"));
            let error = timeout(limit, self.probe()).await.unwrap_or_else(|_| silence());
            // On a slow connection the probe waits behind the sends, whose success is the better evidence.
            if let Some(error) = error.filter(|_| self.successes.load(Relaxed) == successes) {
                warn!(entity = %self.entity, error, "cannot send to the broker; messages stay in the outbox until this host or another can send them");
                self.outage.send_replace(Some(error));
            }
            *last_probe = Some(Instant::now());
        }
        self.outage.borrow().clone()
    }

    /// Any reply proves that the broker is reachable, also a refusal.
    async fn probe(&self) -> Option<String> {
        let result = match &self.sink {
            Some(sink) => sink.probe().await,
            None => self.transport.probe(self.source.as_ref()?).await,
        };
        result.err().filter(|error| matches!(error, Error::Unavailable(_))).map(|error| error.to_string())
    }

    async fn watch(self: Arc<Self>) {
        let mut outage = self.outage.subscribe();
        while outage.wait_for(Option::is_some).await.is_ok() {
            let recovery = async {
                sleep(PROBE_INTERVAL).await;
                while self.probe().await.is_some() {
                    sleep(PROBE_INTERVAL).await;
                }
            };
            if timeout(MAX_OUTAGE, recovery).await.is_ok() {
                info!(entity = %self.entity, "the broker is reachable again; sending from the outbox resumes");
            }
            self.outage.send_replace(None);
        }
    }
}

//! One service handler on one host. The other files of this module add its operations.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use sprag_core::{
    ids::{EventType, HandlerName},
    run::Version,
    time::Timestamp,
};
use sprag_store::{Error, Store, membership::HostId};
use tokio::{
    sync::{Notify, Semaphore, watch},
    time::Instant,
};

use super::{
    frames::{FrameLimits, HostFrame},
    listing::{WorkerInfo, list_workers},
    peer::Peer,
    records::{Lane, Records},
    roster::{Closed, Room, Roster, Stall},
};

/// The default for [`HubConfig::lease`].
pub const LEASE: Duration = Duration::from_secs(15);
const MAX_HELLO_INTERVAL: Duration = Duration::from_secs(2);
/// How much of the stored late results is in memory at once. A larger result is read alone.
pub(super) const LATE_RESULT_BYTES: usize = 32 << 20;

pub struct HubConfig {
    pub handler: HandlerName,
    /// The store of the handler's endpoints.
    pub store: Arc<dyn Store>,
    pub host: HostId,
    pub lease: Duration,
    pub limits: FrameLimits,
}

/// The leases of all hosts, as this host has last read them.
#[derive(Default)]
pub(super) struct KnownLeases {
    /// Read before the leases were.
    pub(super) generation: Version,
    /// By worker.
    pub(super) leases: BTreeMap<String, KnownLease>,
}

pub(super) struct KnownLease {
    pub(super) connection: u64,
    pub(super) types: BTreeSet<EventType>,
    pub(super) version: Version,
    /// How long `version` has stayed the same while a worker here renewed its own lease.
    pub(super) run_down: Duration,
    pub(super) counted_until: Instant,
}

pub struct Hub {
    pub(super) config: HubConfig,
    pub(super) roster: Mutex<Roster>,
    pub(super) known: tokio::sync::Mutex<KnownLeases>,
    pub(super) types: watch::Sender<Arc<BTreeSet<EventType>>>,
    pub(super) renewal_due: Notify,
    pub(super) late_result_due: Notify,
    pub(super) cleanup_due: Notify,
    pub(super) erasure_due: Notify,
    pub(super) late_result_room: Arc<Semaphore>,
    destinations: Mutex<Option<Arc<str>>>,
    keep_since: AtomicI64,
    runs: AtomicU64,
}

impl Hub {
    /// The caller must also spawn [`Self::maintain`].
    pub fn new(config: HubConfig) -> Arc<Self> {
        Arc::new(Self {
            config,
            roster: Mutex::new(Roster::new()),
            known: Default::default(),
            types: watch::Sender::default(),
            renewal_due: Notify::new(),
            late_result_due: Notify::new(),
            cleanup_due: Notify::new(),
            erasure_due: Notify::new(),
            late_result_room: Arc::new(Semaphore::new(LATE_RESULT_BYTES)),
            destinations: Mutex::default(),
            keep_since: AtomicI64::new(0),
            runs: AtomicU64::new(0),
        })
    }

    pub fn handler(&self) -> &HandlerName {
        &self.config.handler
    }

    pub fn limits(&self) -> FrameLimits {
        self.config.limits
    }

    /// Sets the JSON of `destinations`. Each connection gets it with its next `welcome`, unless it is unchanged.
    pub fn set_destinations(&self, json: &str) {
        let mut current = self.destinations.lock();
        if current.as_deref() != Some(json) {
            *current = Some(json.into());
        }
    }

    /// Sets the time from which workers must keep their markers. Until the first call, they keep all.
    pub fn set_keep_since(&self, time: Timestamp) {
        self.keep_since.store(time.0.max(0), Relaxed);
    }

    pub fn room(&self) -> watch::Receiver<Room> {
        self.roster.lock().room.subscribe()
    }

    /// The types of the workers that hold a lease on any host, which may include `*`. They can be a second old, or
    /// older while this host has no worker. See [`Self::handles`].
    pub fn types(&self) -> watch::Receiver<Arc<BTreeSet<EventType>>> {
        self.types.subscribe()
    }

    /// Those of this host's workers.
    pub fn stalls(&self) -> Vec<Stall> {
        self.roster.lock().stalls()
    }

    /// Those of all hosts.
    pub async fn workers(&self) -> Result<Vec<WorkerInfo>, Error> {
        list_workers(self.store(), self.handler()).await
    }

    pub(super) fn store(&self) -> &dyn Store {
        &*self.config.store
    }

    pub(super) fn records(&self) -> Records<'_> {
        Records { store: self.store(), handler: self.handler() }
    }

    /// How often a worker sends `hello`.
    pub(super) fn hello_interval(&self) -> Duration {
        MAX_HELLO_INTERVAL.min(self.config.lease / 3)
    }

    pub(super) fn send_welcome(&self, peer: &mut Peer) {
        let latest = self.destinations.lock().clone();
        let is_known = |latest: &Arc<str>| peer.destinations.as_ref().is_some_and(|sent| Arc::ptr_eq(sent, latest));
        let destinations = latest.clone().filter(|latest| !is_known(latest));
        peer.destinations = latest;
        peer.send(HostFrame::Welcome { lease: self.config.lease, limits: self.config.limits, destinations });
    }

    pub(super) fn keep_since(&self) -> Timestamp {
        Timestamp(self.keep_since.load(Relaxed))
    }

    /// Unique among all hosts.
    pub(super) fn new_id(&self) -> String {
        format!("{}-{}", self.config.host.tag(), self.runs.fetch_add(1, Relaxed))
    }

    pub(super) fn new_run_id(&self, lane: &Lane) -> String {
        lane.run_id(&self.new_id())
    }

    /// Opens the run's lane on this host at once, and in the store a moment later.
    pub(super) fn close_run(&self, run: &str, is_undecided: bool) {
        self.roster.lock().closed.insert(run.to_owned(), Closed { at: Instant::now(), is_undecided });
        self.cleanup_due.notify_one();
    }
}

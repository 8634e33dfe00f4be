//! An endpoint's locks on this host, and their extension to other hosts. While the host is alone, a lock costs no round
//! trip.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use futures_util::future::join_all;
use parking_lot::Mutex;
use sprag_clock::Backoff;
use sprag_core::{ids::EndpointName, run::StateRead};
use sprag_macros::async_trait;
use sprag_store::{Error, Store, membership::Membership, rules::read_holds};
use tokio::{
    sync::{OwnedMutexGuard, watch},
    time::{Instant, sleep},
};
use tracing::debug;

use super::{
    escalations::Escalations,
    forecast::Forecast,
    host_lease::{Attempt, HostLeases, Lease},
    presence::{LocalLocks, Mode, Presence},
    recent::Recent,
};
use crate::config::EndpointConfig;

const LEASE_POLLS: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(100));

pub(crate) struct KeyLocks {
    pub(super) forecast: Forecast,
    pub(super) escalations: Arc<Escalations>,
    /// The SQL statements whose row locks a run has held during a request.
    pub(super) slow_statements: Mutex<Recent<()>>,
    store: Arc<dyn Store>,
    endpoint: EndpointName,
    /// `None` if no other host can serve the endpoint.
    hosts: Option<Hosts>,
    /// Counts the releases of locks, which orders them with the starts of runs.
    releases: AtomicU64,
    table: Mutex<Table>,
}

struct Hosts {
    presence: Presence,
    leases: Arc<HostLeases>,
}

#[derive(Default)]
struct Table {
    entries: HashMap<u64, Entry>,
    last_release: Recent<u64>,
}

#[derive(Default)]
struct Entry {
    queue: Arc<tokio::sync::Mutex<()>>,
    /// The holder and the waiters.
    users: usize,
    /// The holder sends requests, so other runs may not commit a write before it.
    blocks_writers: bool,
    extension: Extension,
}

/// What keeps other hosts from a key that a run holds here.
#[derive(Default)]
enum Extension {
    #[default]
    None,
    /// This host claims all keys.
    Claim,
    /// The sender for [`Lease::keep`].
    Lease(watch::Sender<bool>),
}

impl Entry {
    /// `written` is the value of `blocks_writers` in the stored lease.
    fn keep_lease(&mut self, lease: Lease, written: bool) {
        let (sender, receiver) = watch::channel(written);
        lease.keep(receiver);
        self.extension = Extension::Lease(sender);
        self.update_lease();
    }

    fn update_lease(&self) {
        if let Extension::Lease(sender) = &self.extension {
            sender.send_if_modified(|written| std::mem::replace(written, self.blocks_writers) != self.blocks_writers);
        }
    }
}

/// The start of a run, before which it has read nothing.
#[derive(Clone, Copy)]
pub(super) struct RunStart {
    releases: u64,
    at: Instant,
}

impl KeyLocks {
    pub(crate) fn new(config: &EndpointConfig, membership: &Membership) -> Arc<Self> {
        let hosts =
            || Hosts { presence: Presence::new(config, membership), leases: HostLeases::new(config, membership) };
        Arc::new(Self {
            forecast: Forecast::default(),
            escalations: Escalations::new(config),
            slow_statements: Mutex::default(),
            store: Arc::clone(&config.store),
            endpoint: config.name.clone(),
            hosts: config.engine.is_shared().then(hosts),
            releases: AtomicU64::new(0),
            table: Mutex::default(),
        })
    }

    /// Must run for as long as runs do, if other hosts can serve the endpoint.
    pub(crate) async fn maintain(self: Arc<Self>) {
        if let Some(hosts) = &self.hosts {
            hosts.presence.maintain(&*self).await;
        }
    }

    /// Follows the end of all runs and of [`Self::maintain`], so that no other host waits for an expiry.
    pub(crate) async fn leave(&self) {
        if let Some(hosts) = &self.hosts {
            hosts.leases.wait_until_released().await;
            hosts.presence.leave().await;
        }
    }

    pub(super) fn run_start(&self) -> RunStart {
        RunStart { releases: self.releases.load(SeqCst), at: Instant::now() }
    }

    /// Waits until this host may take locks.
    pub(super) async fn join(&self) {
        if let Some(hosts) = &self.hosts {
            hosts.presence.join().await;
        }
    }

    /// How many hosts use the endpoint's locks. `None` until this one has joined them.
    pub(super) fn host_count(&self) -> Option<usize> {
        let Some(hosts) = &self.hosts else { return Some(1) };
        Some(match hosts.presence.mode()? {
            Mode::Alone { .. } => 1,
            Mode::Shared { hosts } => hosts,
        })
    }

    pub(super) fn blocks_writers(&self, id: u64) -> bool {
        self.table.lock().entries.get(&id).is_some_and(|entry| entry.blocks_writers)
    }

    /// Like [`Self::blocks_writers`], for the runs of other hosts.
    pub(super) async fn blocks_writers_elsewhere(&self, id: u64) -> Result<bool, Error> {
        let Some(hosts) = &self.hosts else { return Ok(false) };
        match hosts.presence.join().await {
            Mode::Alone { .. } => Ok(false),
            Mode::Shared { .. } => hosts.leases.blocks_writers(id).await,
        }
    }

    pub(super) fn has_waiters(&self, id: u64) -> bool {
        self.table.lock().entries.get(&id).is_some_and(|entry| entry.users > 1)
    }

    /// Whether no run on any host has changed what was read.
    pub(super) async fn is_current(&self, read: &StateRead) -> Result<bool, Error> {
        Ok(match read {
            StateRead::Key { key, .. } => {
                let found = self.store.state_get(&self.endpoint, key).await?;
                read_holds(read, found.map(|found| (key.as_str(), found.version)))
            }
            StateRead::Scan { prefix, after, limit, .. } => {
                let found = self.store.state_scan(&self.endpoint, prefix, after.as_deref(), *limit).await?;
                read_holds(read, found.iter().map(|(key, found)| (key.as_str(), found.version)))
            }
        })
    }

    /// Locks the key on this host. Fails if another run here has held it since `start`.
    pub(super) fn try_lock(self: &Arc<Self>, id: u64, start: RunStart) -> Option<KeyGuard> {
        let (mut lock, queue) = self.enter(id);
        let guard = queue.try_lock_owned().ok()?;
        if self.table.lock().last_release.get(id).is_some_and(|release| release > start.releases) {
            return None;
        }
        lock.guard = Some(guard);
        Some(lock)
    }

    /// Locks the key on this host.
    pub(super) async fn lock(self: &Arc<Self>, id: u64) -> KeyGuard {
        let (mut lock, queue) = self.enter(id);
        lock.guard = Some(queue.lock_owned().await);
        lock
    }

    fn enter(self: &Arc<Self>, id: u64) -> (KeyGuard, Arc<tokio::sync::Mutex<()>>) {
        let mut table = self.table.lock();
        let entry = table.entries.entry(id).or_default();
        entry.users += 1;
        (KeyGuard { locks: Arc::clone(self), id, guard: None }, Arc::clone(&entry.queue))
    }

    /// Leases a lock that was granted under this host's claim, and may be released meanwhile.
    async fn replace_claim(&self, id: u64, lease: Lease, blocks_writers: bool) -> Result<(), Error> {
        lease.renew(blocks_writers).await?;
        let mut released = Entry::default();
        let mut table = self.table.lock();
        let held = table.entries.get_mut(&id).filter(|entry| matches!(entry.extension, Extension::Claim));
        held.unwrap_or(&mut released).keep_lease(lease, blocks_writers);
        Ok(())
    }
}

#[async_trait]
impl LocalLocks for KeyLocks {
    fn are_in_use(&self) -> bool {
        !self.table.lock().entries.is_empty()
    }

    async fn take_leases(&self) -> Result<(), Error> {
        let Some(hosts) = &self.hosts else { return Ok(()) };
        let mut replacements = Vec::new();
        for (id, entry) in &self.table.lock().entries {
            if matches!(entry.extension, Extension::Claim) {
                replacements.push(self.replace_claim(*id, hosts.leases.prepare(*id), entry.blocks_writers));
            }
        }
        join_all(replacements).await.into_iter().collect()
    }
}

/// A lock on this host, which excludes other hosts once it has been extended. Dropping it releases the lock.
pub(super) struct KeyGuard {
    locks: Arc<KeyLocks>,
    id: u64,
    /// `None` while it waits.
    guard: Option<OwnedMutexGuard<()>>,
}

impl KeyGuard {
    pub(super) fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn block_writers(&self) {
        self.with_entry(|entry| {
            entry.blocks_writers = true;
            entry.update_lease();
        });
    }

    /// Extends the lock without a round trip, if no other host can have held it since `start`.
    pub(super) fn extend_at_once(&self, start: RunStart) -> bool {
        self.locks.hosts.as_ref().is_none_or(|hosts| self.claim(hosts).is_some_and(|since| since < start.at))
    }

    /// Fails if another host has the key. If it succeeds, another host may still have changed the key before.
    pub(super) async fn try_extend(&self) -> Result<bool, Error> {
        self.attempt(false).await
    }

    /// Waits for other hosts, and for the store.
    pub(super) async fn extend(&self) {
        let mut polls = LEASE_POLLS;
        loop {
            match self.attempt(true).await {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => debug!(%error, "cannot lock a key against other hosts; retrying"),
            }
            sleep(polls.next_delay()).await;
        }
    }

    async fn attempt(&self, reserves: bool) -> Result<bool, Error> {
        let Some(hosts) = &self.locks.hosts else { return Ok(true) };
        while let Mode::Alone { .. } = hosts.presence.join().await {
            if self.claim(hosts).is_some() {
                return Ok(true);
            }
        }
        let lease = hosts.leases.prepare(self.id);
        let blocks_writers = self.with_entry(|entry| entry.blocks_writers);
        match lease.take_in_turn(blocks_writers, reserves).await? {
            Attempt::Taken => {
                self.with_entry(|entry| entry.keep_lease(lease, blocks_writers));
                Ok(true)
            }
            Attempt::Busy { blocks_writers } => {
                if blocks_writers {
                    self.locks.forecast.record_update_elsewhere(self.id);
                }
                Ok(false)
            }
        }
    }

    /// Relies on the host's claim, if it is alone, and returns since when it is. The mode is read under the table's
    /// mutex, so [`LocalLocks::take_leases`] cannot miss the lock.
    fn claim(&self, hosts: &Hosts) -> Option<Instant> {
        self.with_entry(|entry| {
            let Mode::Alone { since } = hosts.presence.mode()? else { return None };
            entry.extension = Extension::Claim;
            Some(since)
        })
    }

    fn with_entry<T>(&self, work: impl FnOnce(&mut Entry) -> T) -> T {
        work(self.locks.table.lock().entries.entry(self.id).or_default())
    }
}

impl Drop for KeyGuard {
    fn drop(&mut self) {
        let table = &mut *self.locks.table.lock();
        let entry = table.entries.entry(self.id).or_default();
        if self.guard.is_some() {
            table.last_release.insert(self.id, self.locks.releases.fetch_add(1, SeqCst) + 1);
            entry.blocks_writers = false;
            entry.extension = Extension::None;
        }
        entry.users -= 1;
        if entry.users == 0 {
            table.entries.remove(&self.id);
        }
    }
}

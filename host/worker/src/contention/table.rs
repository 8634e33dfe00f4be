//! An endpoint's locks on this host. A lock costs no round trip unless runs have recently competed for it.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use parking_lot::Mutex;
use sprag_store::membership::HostId;
use tokio::{
    sync::{OwnedMutexGuard, oneshot},
    time::{Instant, timeout},
};
use tracing::{debug, warn};

use super::{
    escalations::Escalations,
    forecast::Forecast,
    host_lease::{HostLeases, RENEWAL_INTERVAL},
    recent::Recent,
};
use crate::config::EndpointConfig;

/// For this long after runs have competed for a lock, it also excludes other hosts.
const CONTENDED_FOR: Duration = Duration::from_secs(600);

pub(crate) struct KeyLocks {
    pub(super) forecast: Forecast,
    pub(super) escalations: Arc<Escalations>,
    /// The SQL statements whose row locks a run has held during a request.
    pub(super) slow_statements: Mutex<Recent<()>>,
    /// `None` if no other host serves the endpoint.
    leases: Option<HostLeases>,
    /// Counts the releases of locks, which orders them with the starts of runs.
    releases: AtomicU64,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    entries: HashMap<u64, Entry>,
    last_release: Recent<u64>,
    contended_at: Recent<Instant>,
}

#[derive(Default)]
struct Entry {
    queue: Arc<tokio::sync::Mutex<()>>,
    /// The holder and the waiters.
    users: usize,
    /// The holder sends requests, so other runs may not commit a write before it.
    blocks_writers: bool,
}

impl KeyLocks {
    pub(crate) fn new(config: &EndpointConfig, host: HostId) -> Arc<Self> {
        let leases = || HostLeases::new(Arc::clone(&config.store), config.name.clone(), host);
        Arc::new(Self {
            forecast: Forecast::default(),
            escalations: Escalations::new(config),
            slow_statements: Mutex::default(),
            leases: config.engine.is_shared().then(leases),
            releases: AtomicU64::new(0),
            table: Mutex::default(),
        })
    }

    pub(super) fn releases(&self) -> u64 {
        self.releases.load(SeqCst)
    }

    pub(super) fn blocks_writers(&self, id: u64) -> bool {
        self.table.lock().entries.get(&id).is_some_and(|entry| entry.blocks_writers)
    }

    pub(super) fn has_waiters(&self, id: u64) -> bool {
        self.table.lock().entries.get(&id).is_some_and(|entry| entry.users > 1)
    }

    pub(super) fn block_writers(&self, id: u64) {
        self.table.lock().entries.entry(id).and_modify(|entry| entry.blocks_writers = true);
    }

    pub(super) fn note_contention(&self, id: u64) {
        self.table.lock().contended_at.insert(id, Instant::now());
    }

    pub(super) fn needs_lease(&self, id: u64) -> bool {
        let is_contended = || self.table.lock().contended_at.get(id).is_some_and(|at| at.elapsed() < CONTENDED_FOR);
        self.leases.is_some() && (self.escalations.contains(id) || is_contended())
    }

    /// Fails if another run has held the lock since [`Self::releases`] returned `since`, or another host may hold it.
    pub(super) fn try_lock(self: &Arc<Self>, id: u64, since: u64) -> Option<KeyGuard> {
        let (mut local, queue) = self.enter(id);
        let guard = queue.try_lock_owned().ok();
        if guard.is_none() || self.table.lock().last_release.get(id).is_some_and(|release| release > since) {
            self.note_contention(id);
            return None;
        }
        if self.needs_lease(id) {
            return None;
        }
        local.guard = guard;
        Some(KeyGuard::Local(local))
    }

    pub(super) async fn lock(self: &Arc<Self>, id: u64) -> LocalGuard {
        let (mut local, queue) = self.enter(id);
        local.guard = Some(queue.lock_owned().await);
        local
    }

    fn enter(self: &Arc<Self>, id: u64) -> (LocalGuard, Arc<tokio::sync::Mutex<()>>) {
        let mut table = self.table.lock();
        let entry = table.entries.entry(id).or_default();
        entry.users += 1;
        (LocalGuard { locks: Arc::clone(self), id, guard: None }, Arc::clone(&entry.queue))
    }
}

/// Dropping it releases the lock.
pub(super) enum KeyGuard {
    Local(LocalGuard),
    Leased { _release: oneshot::Sender<()> },
}

pub(super) struct LocalGuard {
    locks: Arc<KeyLocks>,
    id: u64,
    /// `None` while it waits.
    guard: Option<OwnedMutexGuard<()>>,
}

impl LocalGuard {
    /// Also excludes other hosts, if the lock is contended.
    pub(super) async fn extend(self) -> KeyGuard {
        let Some(leases) = self.locks.leases.clone().filter(|_| self.locks.needs_lease(self.id)) else {
            return KeyGuard::Local(self);
        };
        match leases.acquire(self.id).await {
            Ok(true) => self.locks.note_contention(self.id),
            Ok(false) => {}
            Err(error) => warn!(%error, "cannot lock a contended key against other hosts; its run may be repeated"),
        }
        let (release, released) = oneshot::channel();
        tokio::spawn(self.keep_lease(leases, released));
        KeyGuard::Leased { _release: release }
    }

    async fn keep_lease(self, leases: HostLeases, mut released: oneshot::Receiver<()>) {
        while timeout(RENEWAL_INTERVAL, &mut released).await.is_err() {
            if let Err(error) = leases.take_or_renew(self.id).await {
                debug!(%error, "cannot renew the lock on a contended key; retrying");
            }
        }
        if let Err(error) = leases.release(self.id).await {
            debug!(%error, "cannot release the lock on a contended key; it will expire");
        }
    }
}

impl Drop for LocalGuard {
    fn drop(&mut self) {
        let mut table = self.locks.table.lock();
        let was_held = self.guard.is_some();
        if was_held {
            table.last_release.insert(self.id, self.locks.releases.fetch_add(1, SeqCst) + 1);
        }
        let entry = table.entries.entry(self.id).or_default();
        entry.blocks_writers &= !was_held;
        entry.users -= 1;
        if entry.users == 0 {
            table.entries.remove(&self.id);
        }
    }
}

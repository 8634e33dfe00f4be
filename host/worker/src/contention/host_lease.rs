//! Extends a lock to the other hosts, through an expiring value in the store.
//!
//! A lease needs no connection of its own, so it works on every store, and through a connection pooler.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::try_join;
use serde::{Deserialize, Serialize};
use sprag_core::ids::EndpointName;
use sprag_store::{Error, membership::Membership, shared::SharedState};
use tokio::{sync::watch, time::timeout};
use tracing::debug;

use crate::config::EndpointConfig;

pub(super) const NAMESPACE: &str = "\u{1}locks";
/// The longest that a dead host keeps the others waiting.
pub(super) const DURATION: Duration = Duration::from_secs(6);
pub(super) const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a waiting host stays next in line without saying so again.
const RESERVATION: Duration = Duration::from_secs(1);

/// The stored value of a lease.
#[derive(Serialize, Deserialize)]
struct Holder {
    host: String,
    /// Counts the host's leases. A later one replaces an earlier one whose release is still under way.
    number: u64,
    blocks_writers: bool,
}

pub(super) enum Attempt {
    Taken,
    /// Another host has the key, or is next in line for it.
    Busy {
        blocks_writers: bool,
    },
}

pub(super) struct HostLeases {
    values: SharedState,
    endpoint: EndpointName,
    membership: Membership,
    host: String,
    next_number: AtomicU64,
    /// Each lease that has not been released yet has a receiver.
    kept: watch::Sender<()>,
}

impl HostLeases {
    pub(super) fn new(config: &EndpointConfig, membership: &Membership) -> Arc<Self> {
        Arc::new(Self {
            values: SharedState::in_namespace(Arc::clone(&config.store), NAMESPACE),
            endpoint: config.name.clone(),
            membership: membership.clone(),
            host: membership.id().to_string(),
            next_number: AtomicU64::new(0),
            kept: watch::Sender::new(()),
        })
    }

    /// Call it only while the local lock is held, so that the numbers follow the order of its holders.
    pub(super) fn prepare(self: &Arc<Self>, id: u64) -> Lease {
        Lease { leases: Arc::clone(self), key: self.key(id), number: self.next_number.fetch_add(1, Relaxed) }
    }

    /// Whether a run on another host holds the key, and must not be overtaken by a write.
    pub(super) async fn blocks_writers(&self, id: u64) -> Result<bool, Error> {
        let (holder, _) = self.values.get::<Holder>(&self.key(id)).await?;
        Ok(holder.is_some_and(|holder| holder.blocks_writers && self.is_other_live_host(&holder.host)))
    }

    pub(super) async fn wait_until_released(&self) {
        self.kept.closed().await;
    }

    fn is_other_live_host(&self, host: &str) -> bool {
        host != self.host && !self.membership.is_dead(host)
    }

    fn key(&self, id: u64) -> String {
        format!("{}\u{1}keys/{id:016x}", self.endpoint)
    }
}

/// One run's lease on one key. If it is dropped before [`Self::keep`], a value that it has written expires.
pub(super) struct Lease {
    leases: Arc<HostLeases>,
    key: String,
    number: u64,
}

impl Lease {
    /// With `reserves`, a failed attempt puts this host next in line. Otherwise a host with a queue of runs would take
    /// the lease again before any other host polls.
    pub(super) async fn take_in_turn(&self, blocks_writers: bool, reserves: bool) -> Result<Attempt, Error> {
        let HostLeases { values, host, .. } = &*self.leases;
        let next_key = format!("{}/next", self.key);
        loop {
            let ((holder, version), (next, next_version)) =
                try_join(values.get::<Holder>(&self.key), values.get::<String>(&next_key)).await?;
            let holder = holder.filter(|holder| self.must_yield_to(holder));
            if holder.is_some() || next.as_ref().is_some_and(|next| next != host) {
                if reserves && next.is_none() {
                    values.compare_and_set(&next_key, next_version, host, Some(RESERVATION)).await?;
                }
                return Ok(Attempt::Busy { blocks_writers: holder.is_some_and(|holder| holder.blocks_writers) });
            }
            if values.compare_and_set(&self.key, version, &self.holder(blocks_writers), Some(DURATION)).await? {
                if next.is_some() {
                    values.compare_and_delete(&next_key, next_version).await?;
                }
                return Ok(Attempt::Taken);
            }
        }
    }

    /// Writes the lease for a lock that a run already relies on. Does nothing if another run has the lease by now.
    pub(super) async fn renew(&self, blocks_writers: bool) -> Result<(), Error> {
        let values = &self.leases.values;
        loop {
            let (holder, version) = values.get::<Holder>(&self.key).await?;
            if holder.is_some_and(|holder| self.must_yield_to(&holder))
                || values.compare_and_set(&self.key, version, &self.holder(blocks_writers), Some(DURATION)).await?
            {
                return Ok(());
            }
        }
    }

    /// Renews the lease in the background, also when `blocks_writers` changes. Dropping its sender releases the lease.
    pub(super) fn keep(self, mut blocks_writers: watch::Receiver<bool>) {
        let kept = self.leases.kept.subscribe();
        tokio::spawn(async move {
            while !matches!(timeout(RENEWAL_INTERVAL, blocks_writers.changed()).await, Ok(Err(_))) {
                let blocks_writers = *blocks_writers.borrow_and_update();
                if let Err(error) = self.renew(blocks_writers).await {
                    debug!(%error, "cannot renew the lock on a key; retrying");
                }
            }
            if let Err(error) = self.release().await {
                debug!(%error, "cannot release the lock on a key; it will expire");
            }
            drop(kept);
        });
    }

    async fn release(&self) -> Result<(), Error> {
        let values = &self.leases.values;
        let (holder, version) = values.get::<Holder>(&self.key).await?;
        if holder.is_some_and(|holder| holder.host == self.leases.host && holder.number == self.number) {
            values.compare_and_delete(&self.key, version).await?;
        }
        Ok(())
    }

    fn must_yield_to(&self, holder: &Holder) -> bool {
        self.leases.is_other_live_host(&holder.host) || holder.host == self.leases.host && holder.number > self.number
    }

    fn holder(&self, blocks_writers: bool) -> Holder {
        Holder { host: self.leases.host.clone(), number: self.number, blocks_writers }
    }
}

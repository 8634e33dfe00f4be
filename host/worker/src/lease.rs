//! Leases on the events in flight, which keep two copies of a message apart on a source without sessions.
//!
//! A lease is taken before the store is queried, renewed at a third of its duration, and ended by the decision's own
//! transaction. Losing it aborts no run, but the store then refuses the commit.

use std::{
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use sprag_clock::Backoff;
use sprag_core::{
    ids::{EndpointName, LeaseOwner, MessageId},
    machine::{self, Arrival},
};
use sprag_store::{
    Error, Store,
    lease::{Leased, Leases},
    membership::HostId,
};
use tokio::task::JoinHandle;
use tracing::debug;

use crate::{context::Step, endpoint::Endpoint, observer};

/// A waiting copy occupies a slot, and most runs end long before their lease would. The copy therefore asks again after
/// these delays, which add up to about a second, before it is released.
const POLL_DELAYS: Backoff = Backoff::new(Duration::from_millis(4), Duration::from_millis(500));
const POLLS: u32 = 8;
/// The longest that a released copy waits for its redelivery.
const MAX_PAUSE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Lease {
    pub(crate) status: machine::Lease,
    held: Option<(Key, JoinHandle<()>)>,
    has_ended: AtomicBool,
}

impl Lease {
    /// Waits while the store is unreachable. An error is the step of a message that cannot be processed now.
    pub(crate) async fn take(endpoint: &Endpoint, arrival: &Arrival) -> Result<Self, Step> {
        let config = &endpoint.config;
        let new = |status, held| Ok(Self { status, held, has_ended: false.into() });
        let duration = config.inbox.as_ref().and_then(|inbox| inbox.lease).filter(|_| arrival.unusable.is_none());
        let Some(duration) = duration else { return new(machine::Lease::Off, None) };
        let Some(id) = arrival.leased_as().cloned() else { return new(machine::Lease::NotTaken, None) };
        let key = Key {
            store: Arc::clone(&config.store),
            endpoint: config.name.clone(),
            id,
            owner: new_owner(endpoint.host),
        };
        let mut polls = 0;
        let leased = loop {
            match async { key.leases()?.acquire(&key.endpoint, &key.id, &key.owner, duration).await }.await {
                Ok(Leased::InProgress { .. }) if polls < POLLS => {
                    tokio::time::sleep(POLL_DELAYS.delay(polls)).await;
                    polls += 1;
                }
                Ok(leased) => break leased,
                Err(error) if endpoint.wait_for_store(&error).await => {}
                Err(_) => {
                    // A request whose response was lost may have taken the lease.
                    key.release().await;
                    return Err(Step::release(Duration::ZERO));
                }
            }
        };
        endpoint.gate.works();
        match leased {
            Leased::Acquired => {
                let renewal = tokio::spawn(key.clone().keep_renewing(duration));
                new(machine::Lease::Held(key.owner.clone()), Some((key, renewal)))
            }
            Leased::HandedOff => new(machine::Lease::HandedOff, None),
            // The other holder may fail, so this copy is neither completed nor counted.
            Leased::InProgress { left } => Err(observer::in_progress(endpoint, arrival, left.min(MAX_PAUSE))),
        }
    }

    /// A commit has ended the lease.
    pub(crate) fn mark_ended(&self) {
        self.has_ended.store(true, Ordering::Relaxed);
    }

    /// Best effort: a lease that cannot be released expires.
    pub(crate) async fn release(&self) {
        let Some((key, renewal)) = &self.held else { return };
        renewal.abort();
        if !self.has_ended.load(Ordering::Relaxed) {
            key.release().await;
        }
    }
}

impl Drop for Lease {
    /// The lease of an aborted task must expire.
    fn drop(&mut self) {
        self.held.iter().for_each(|(_, renewal)| renewal.abort());
    }
}

#[derive(Clone)]
struct Key {
    store: Arc<dyn Store>,
    endpoint: EndpointName,
    id: MessageId,
    owner: LeaseOwner,
}

impl Key {
    fn leases(&self) -> Result<&dyn Leases, Error> {
        // The worker does not start with a lease on a store without them.
        self.store.leases().ok_or_else(|| Error::Invalid("the store has no leases".to_owned()))
    }

    async fn release(&self) {
        if let Err(error) = async { self.leases()?.release(&self.endpoint, &self.id, &self.owner).await }.await {
            debug!(endpoint = %self.endpoint, id = %self.id, %error, "cannot release a lease; it will expire");
        }
    }

    /// Each lease has its own task, so that one slow renewal does not let the others expire.
    async fn keep_renewing(self, duration: Duration) {
        let third = duration / 3;
        let mut wait = third;
        loop {
            tokio::time::sleep(wait).await;
            match async { self.leases()?.renew(&self.endpoint, &self.id, &self.owner, duration).await }.await {
                Ok(true) => wait = third,
                // Or its decision has just ended it. The commit knows which.
                Ok(false) => return debug!(endpoint = %self.endpoint, id = %self.id, "a lease was lost"),
                Err(error) => {
                    wait = third / 4;
                    debug!(endpoint = %self.endpoint, id = %self.id, %error, "cannot renew a lease; retrying");
                }
            }
        }
    }
}

/// Unique to each acquisition. It names the machine and the process, so that an operator can find the holder, and
/// has the host's tag between slashes, so that an engine can find the leases of a dead host.
fn new_owner(host: HostId) -> LeaseOwner {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    static PROCESS: LazyLock<String> =
        LazyLock::new(|| format!("{}/{}", sprag_platform::host_name(), std::process::id()));
    LeaseOwner::from(format!("{}/{}/{}", *PROCESS, host.tag(), NEXT.fetch_add(1, Ordering::Relaxed)))
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn owners_are_never_the_same() {
        let host = sprag_store::membership::Membership::generate().id();
        let owners: HashSet<_> = (0..1_000).map(|_| new_owner(host)).collect();
        assert_eq!(owners.len(), 1_000);
        assert!(owners.iter().all(|owner| owner.as_str().contains(&std::process::id().to_string())));
    }
}

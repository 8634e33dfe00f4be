//! Extends a contended lock to the other hosts, through an expiring value in the store.

use std::{sync::Arc, time::Duration};

use sprag_clock::Backoff;
use sprag_core::ids::EndpointName;
use sprag_store::{Error, Store, membership::HostId, shared::SharedState};
use tokio::time::sleep;

pub(super) const NAMESPACE: &str = "\u{1}locks";
/// The longest that a dead host keeps the others waiting.
const DURATION: Duration = Duration::from_secs(6);
pub(super) const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a waiting host stays next in line without saying so again.
const RESERVATION: Duration = Duration::from_secs(1);
const POLLS: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(100));

/// Only the holder of the local lock asks for a lease, so the host is its owner.
#[derive(Clone)]
pub(super) struct HostLeases {
    values: SharedState,
    endpoint: EndpointName,
    host: String,
}

impl HostLeases {
    pub(super) fn new(store: Arc<dyn Store>, endpoint: EndpointName, host: HostId) -> Self {
        Self { values: SharedState::in_namespace(store, NAMESPACE), endpoint, host: host.tag() }
    }

    /// Returns whether another host was in the way.
    pub(super) async fn acquire(&self, id: u64) -> Result<bool, Error> {
        // Without a reservation, a host with a queue would take the lease again before any other polls.
        let next_key = format!("{}/next", self.key(id));
        let mut polls = POLLS;
        let mut has_waited = false;
        loop {
            let (next, version) = self.values.get::<String>(&next_key).await?;
            if next.as_ref().is_none_or(|next| *next == self.host) && self.take_or_renew(id).await? {
                if next.is_some() {
                    self.values.compare_and_delete(&next_key, version).await?;
                }
                return Ok(has_waited);
            }
            if next.is_none() {
                self.values.compare_and_set(&next_key, version, &self.host, Some(RESERVATION)).await?;
            }
            has_waited = true;
            sleep(polls.next_delay()).await;
        }
    }

    pub(super) async fn take_or_renew(&self, id: u64) -> Result<bool, Error> {
        let key = self.key(id);
        let (owner, version) = self.values.get::<String>(&key).await?;
        Ok(owner.is_none_or(|owner| owner == self.host)
            && self.values.compare_and_set(&key, version, &self.host, Some(DURATION)).await?)
    }

    pub(super) async fn release(&self, id: u64) -> Result<(), Error> {
        let key = self.key(id);
        let (owner, version) = self.values.get::<String>(&key).await?;
        if owner.is_some_and(|owner| owner == self.host) {
            self.values.compare_and_delete(&key, version).await?;
        }
        Ok(())
    }

    fn key(&self, id: u64) -> String {
        format!("{}/{id:016x}", self.endpoint)
    }
}

//! Keeps recently used instances of a host's workflows, so that a turn need not replay the whole journal.
//!
//! The runtime bounds their number and their memory. A turn checks an instance's position before it uses it.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use sprag_core::ids::EndpointName;
use tokio::time::{Instant, sleep};

use super::{
    replay::{IdleInstance, Instance},
    tries::{ClaimTries, Tries},
};

/// This also bounds how long the memory has a retired version, or the data of an erased session.
const MAX_IDLE: Duration = Duration::from_secs(300);
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// An instance that does not fit after this many evictions is too large to be worth more.
const MAX_EVICTIONS: usize = 4;

/// With the key of the workflow's record.
type Key = (EndpointName, String);

#[derive(Default)]
pub(crate) struct WorkflowCache {
    instances: Mutex<ByAge<IdleInstance>>,
    /// Of sessions that were released before a wake could take the results.
    tries: Mutex<ByAge<Tries>>,
}

#[derive(Default)]
struct ByAge<T> {
    values: HashMap<Key, (u64, T)>,
    order: BTreeMap<u64, (Key, Instant)>,
    next: u64,
}

impl<T> ByAge<T> {
    fn take(&mut self, key: &Key) -> Option<T> {
        let (number, value) = self.values.remove(key)?;
        self.order.remove(&number);
        Some(value)
    }

    fn put(&mut self, key: Key, value: T) {
        self.take(&key);
        self.next += 1;
        self.order.insert(self.next, (key.clone(), Instant::now()));
        self.values.insert(key, (self.next, value));
    }

    fn take_oldest(&mut self, min_age: Duration) -> Option<T> {
        let (key, _) = self.order.values().next().filter(|(_, since)| since.elapsed() >= min_age)?;
        self.take(&key.clone())
    }
}

impl WorkflowCache {
    pub(super) fn take(&self, endpoint: &EndpointName, key: &str) -> (IdleInstance, Option<Tries>) {
        let key = (endpoint.clone(), key.to_owned());
        let idle = self.instances.lock().take(&key).unwrap_or_default();
        (idle, self.tries.lock().take(&key))
    }

    /// Displaces the instances of other workflows if it has to.
    pub(super) async fn keep(&self, endpoint: &EndpointName, key: &str, mut idle: IdleInstance) {
        let Some(Instance { function, .. }) = &mut idle.instance else { return };
        for _ in 0..MAX_EVICTIONS {
            if function.park() {
                break;
            }
            let Some(oldest) = self.instances.lock().take_oldest(Duration::ZERO) else { break };
            if let Some(instance) = oldest.instance {
                instance.function.close().await;
            }
        }
        if function.park() {
            self.instances.lock().put((endpoint.clone(), key.to_owned()), idle);
        } else {
            idle.close();
        }
    }

    /// Waits until none of a claim's tries is making requests, which the session's next holder could repeat.
    pub(crate) async fn keep_tries(&self, endpoint: &EndpointName, claim: &ClaimTries) {
        for (key, mut tries) in claim.take_all() {
            tries.wait_until_idle().await;
            self.tries.lock().put((endpoint.clone(), key), tries);
        }
    }

    pub(crate) async fn keep_expiring(self: Arc<Self>) {
        loop {
            sleep(SWEEP_INTERVAL).await;
            std::iter::from_fn(|| self.instances.lock().take_oldest(MAX_IDLE)).for_each(drop);
            std::iter::from_fn(|| self.tries.lock().take_oldest(MAX_IDLE)).for_each(drop);
        }
    }
}

//! Receives from an entity without sessions.
//!
//! Concurrent receives share one link, whose credit is the sum of their demands. A message that arrives on leftover
//! credit is released rather than left to expire. Microsoft's Go SDK also does this instead of draining.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use sprag_core::message::{Delivery, LockToken, Origin};
use sprag_transport::{Error, Settlement};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep, timeout},
};
use tracing::debug;

use super::{
    namespace::Namespace,
    settlement::{Unsettled, settle},
};
use crate::{
    config::EntitySettings,
    fault::{Fault, ForEntity as _, condition},
    links::{
        management::Management,
        receive::{ReceiveLink, Scope},
    },
};

/// An unsettled delivery is forgotten this many lock durations after it arrived or was last renewed.
pub(crate) const FORGET_AFTER_LOCKS: u32 = 4;
/// How long a message that no caller waits for is kept for the next receive.
const KEEP_UNWANTED: Duration = Duration::from_millis(100);
/// A link that the broker detaches sooner than this was not detached for being idle.
const SHORTEST_IDLE: Duration = Duration::from_millis(500);
/// How often an idle link checks whether its transport still exists.
const IDLE_CHECK: Duration = Duration::from_secs(60);

pub(crate) struct PlainReceiver {
    namespace: Arc<Namespace>,
    source: EntitySettings,
    link: Mutex<Option<Arc<ReceiveLink>>>,
    demand: AtomicUsize,
    unsettled: Unsettled,
}

/// One receive's share of [`PlainReceiver::demand`].
struct Demand<'a>(&'a AtomicUsize, usize);

impl Drop for Demand<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Relaxed);
    }
}

impl PlainReceiver {
    pub(crate) fn new(namespace: Arc<Namespace>, source: EntitySettings) -> Self {
        Self { namespace, source, link: Mutex::default(), demand: AtomicUsize::new(0), unsettled: Unsettled::default() }
    }

    async fn link(self: &Arc<Self>) -> Result<Arc<ReceiveLink>, Fault> {
        let mut slot = self.link.lock().await;
        if let Some(link) = slot.as_ref().filter(|link| link.is_usable()) {
            return Ok(Arc::clone(link));
        }
        let link = Arc::new(ReceiveLink::open(&self.namespace.client, &self.source.name, Scope::Plain).await?);
        tokio::spawn(release_unwanted(Arc::downgrade(self), Arc::clone(&link)));
        Ok(Arc::clone(slot.insert(link)))
    }

    pub(crate) async fn receive(self: &Arc<Self>, max: usize, wait: Duration) -> Result<Vec<Delivery>, Error> {
        if max == 0 {
            return Ok(Vec::new());
        }
        let deadline = Instant::now() + wait;
        self.demand.fetch_add(max, Relaxed);
        let _demand = Demand(&self.demand, max);
        let mut reattached_at: Option<Instant> = None;
        let (link, first) = loop {
            let link = self.link().await.for_entity(&self.source.name)?;
            link.request(self.demand.load(Relaxed));
            match link.receive(deadline).await {
                Ok(Some(first)) => break (link, first),
                Ok(None) => return Ok(Vec::new()),
                // The broker detaches idle links, which is not an error.
                Err(fault)
                    if fault.is(condition::DETACH_FORCED)
                        && reattached_at.is_none_or(|last| last.elapsed() > SHORTEST_IDLE) =>
                {
                    reattached_at = Some(Instant::now());
                }
                Err(fault) if fault.is_lock_lost() => return Err(Error::Unavailable(fault.to_string())),
                Err(fault) => return Err(fault.for_entity(&self.source.name)),
            }
        };
        if let Some(oldest) = Instant::now().checked_sub(self.source.lock_duration * FORGET_AFTER_LOCKS) {
            self.unsettled.all().retain(|_, (arrival, _)| arrival.at >= oldest);
        }
        let arrivals = std::iter::once(first).chain(link.take(max - 1));
        Ok(arrivals.map(|arrival| self.unsettled.deliver(arrival, &link, Origin::Main, &self.source)).collect())
    }

    pub(crate) async fn renew(&self, lock: LockToken) -> Result<Duration, Error> {
        let (arrival, link) = self.unsettled.get(lock).ok_or(Error::LockLost)?;
        let requested_at = Instant::now();
        let renewed = Management::of_link(&link).renew(arrival.lock).await;
        if renewed.as_ref().is_err_and(Fault::is_lock_lost) {
            self.unsettled.all().remove(&lock);
        }
        self.namespace.check_lock_duration(&self.source.name, requested_at, renewed.for_entity(&self.source.name)?);
        self.unsettled.all().entry(lock).and_modify(|(arrival, _)| arrival.at = requested_at);
        Ok(self.source.lock_duration.saturating_sub(requested_at.elapsed()))
    }

    pub(crate) async fn settle(&self, lock: LockToken, settlement: Settlement) -> Result<(), Error> {
        let (arrival, link) = self.unsettled.get(lock).ok_or(Error::LockLost)?;
        let result = match settle(&link, arrival, settlement).await {
            Err(fault) if fault.is(condition::MESSAGE_NOT_FOUND) => Err(Error::LockLost),
            result => result.for_entity(&self.source.name),
        };
        if matches!(result, Ok(()) | Err(Error::LockLost)) {
            self.unsettled.all().remove(&lock);
        }
        result
    }
}

async fn release_unwanted(receiver: Weak<PlainReceiver>, link: Arc<ReceiveLink>) {
    while link.is_usable() && receiver.strong_count() > 0 {
        let _readable_or_idle = timeout(IDLE_CHECK, link.readable()).await;
        sleep(KEEP_UNWANTED).await;
        if receiver.upgrade().is_some_and(|receiver| receiver.demand.load(Relaxed) > 0) {
            continue;
        }
        for arrival in link.take_older_than(KEEP_UNWANTED) {
            if let Err(fault) = settle(&link, arrival, Settlement::Release).await {
                debug!(source = link.path, %fault, "cannot release an unwanted message; its lock will expire");
            }
        }
    }
}

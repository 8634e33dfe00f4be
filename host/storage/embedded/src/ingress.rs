//! The embedded engine's side of connectors to other brokers.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use async_trait::async_trait;
use parking_lot::Mutex;
use sprag_clock::Instant;
use sprag_core::ids::EntityName;
use sprag_engine::{Error, Feed, Inbound, Ingress};
use sprag_entities::{EntityIndex, Prepared};

use crate::{Engine, capacity, messages, shared::Shared};

/// When a feed's lease ends. `None` after its release.
pub(crate) struct FeedLease(Mutex<Option<Instant>>);

impl FeedLease {
    fn is_held(&self) -> bool {
        self.0.lock().is_some_and(|end| end > Instant::now())
    }
}

struct QueueFeed {
    shared: Arc<Shared>,
    queue: EntityIndex,
    duration: Duration,
    lease: Arc<FeedLease>,
}

impl Engine {
    /// Names the destinations on other brokers. Messages published to them always go to the outbox.
    pub fn set_external(&self, destinations: BTreeSet<EntityName>) {
        *self.shared.external.write() = destinations;
    }
}

#[async_trait]
impl Ingress for Engine {
    async fn acquire(&self, name: &EntityName) -> Result<Option<Arc<dyn Feed>>, Error> {
        let topology = self.shared.topology();
        let queue = topology.position(name).ok_or_else(|| Error::NoSuchEntity(name.clone()))?;
        let mut feeds = self.shared.feeds.lock();
        if feeds.get(&queue).is_some_and(|lease| lease.is_held()) {
            return Ok(None);
        }
        let duration = topology.entities[queue].spec.lock_duration;
        let lease = Arc::new(FeedLease(Mutex::new(Some(Instant::now() + duration))));
        feeds.insert(queue, Arc::clone(&lease));
        Ok(Some(Arc::new(QueueFeed { shared: Arc::clone(&self.shared), queue, duration, lease })))
    }
}

#[async_trait]
impl Feed for QueueFeed {
    async fn store(&self, batch: Vec<Inbound>) -> Result<(), Error> {
        let prepare = |inbound: Inbound| Ok((Prepared::new(inbound.message)?, inbound.rejection));
        let batch = batch.into_iter().map(prepare).collect::<Result<Vec<_>, Error>>()?;
        let (queue, lease) = (self.queue, Arc::clone(&self.lease));
        let bytes = batch.iter().map(|(message, _)| message.bytes()).sum();
        let stored = self.shared.write(bytes, move |tx| {
            if !lease.is_held() {
                return Err(Error::LockLost.into());
            }
            messages::alive(tx, queue)?;
            tx.topology.entities[queue].spec.check_destination()?;
            // Any free space admits the batch, because one that exceeds the whole limit would be retried forever.
            capacity::check_room(tx, queue, 1)?;
            batch.iter().try_for_each(|(message, rejection)| {
                let rejection = rejection.as_ref().map(|it| (it.reason.as_str(), it.description.as_str()));
                tx.router().ingest(tx, queue, message, rejection)
            })
        });
        Ok(stored.await?)
    }

    async fn backlog(&self) -> Result<u64, Error> {
        Ok(self.shared.with_index(|index| index.entities[self.queue].counts.active))
    }

    async fn renew(&self) -> Result<Duration, Error> {
        let mut end = self.lease.0.lock();
        let now = Instant::now();
        *end = end.filter(|end| *end > now).map(|_| now + self.duration);
        end.map(|_| self.duration).ok_or(Error::LockLost)
    }

    async fn release(&self) -> Result<(), Error> {
        *self.lease.0.lock() = None;
        Ok(())
    }
}

//! The embedded engine's side of connectors to other brokers.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use async_trait::async_trait;
use parking_lot::Mutex;
use sprag_clock::Instant;
use sprag_core::ids::EntityName;
use sprag_engine::{Error, Feed, Inbound, Ingress};
use sprag_entities::{EntityIndex, Prepared};

use crate::{Engine, engine::FeedLease, messages, shared::Shared};

fn is_held(lease: &FeedLease) -> bool {
    lease.lock().is_some_and(|end| end > Instant::now())
}

struct QueueFeed {
    shared: Arc<Shared>,
    queue: EntityIndex,
    duration: Duration,
    lease: FeedLease,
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
        let queue = self.position(name)?;
        let mut feeds = self.inner.feeds.lock();
        if feeds.get(&queue).is_some_and(is_held) {
            return Ok(None);
        }
        let duration = self.shared.topology().entities[queue].spec.lock_duration;
        let lease = Arc::new(Mutex::new(Some(Instant::now() + duration)));
        if let Some(previous) = feeds.insert(queue, Arc::clone(&lease)) {
            *previous.lock() = None;
        }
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
        let was_held = is_held(&lease);
        let stored = self.shared.write(bytes, move |tx| {
            // The lease may have been released or taken over while the command was queued.
            if !was_held || lease.lock().is_none() {
                return Err(Error::LockLost.into());
            }
            messages::alive(tx, queue)?;
            tx.topology.entities[queue].spec.check_destination()?;
            // Any free space admits the batch, because one that exceeds the whole limit would be retried forever.
            tx.admit(queue, 1)?;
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
        let mut end = self.lease.lock();
        let now = Instant::now();
        *end = end.filter(|end| *end > now).map(|_| now + self.duration);
        end.map(|_| self.duration).ok_or(Error::LockLost)
    }

    async fn release(&self) -> Result<(), Error> {
        *self.lease.lock() = None;
        Ok(())
    }
}

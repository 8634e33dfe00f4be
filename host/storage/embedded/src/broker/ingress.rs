//! The embedded engine's side of connectors to other brokers.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;
use sprag_clock::Instant;
use sprag_core::{effect::StoreWrite, ids::EntityName, run::StateWrite, time::Timestamp};
use sprag_engine::{Error, Feed, Inbound, Ingress, POSITIONS, PositionWrite};
use sprag_entities::{EntityIndex, Prepared};
use sprag_macros::async_trait;
use sprag_store::prelude::*;
use sprag_transport::Watermark;

use crate::{
    Engine,
    engine::FeedLease,
    error::Stop,
    messages,
    shared::Shared,
    tracking::{self, PreparedWrite},
    writer::Tx,
};

/// Timers read the watermark from memory. The saved one only dates the messages that are stored after a restart.
const WATERMARK_SAVE_INTERVAL: Duration = Duration::from_secs(10);

fn is_held(lease: &FeedLease) -> bool {
    lease.lock().is_some_and(|end| end > Instant::now())
}

fn write_position(tx: &mut Tx<'_>, write: &PreparedWrite) -> Result<(), Stop> {
    let namespace = POSITIONS.into();
    let standing = tracking::examine(tx, &namespace, write, false)?;
    tracking::write(tx, &namespace, write, standing, false)?;
    Ok(())
}

struct QueueFeed {
    shared: Arc<Shared>,
    queue: EntityIndex,
    duration: Duration,
    lease: FeedLease,
    /// In [`POSITIONS`]. Its value has eight big-endian bytes.
    watermark_key: String,
    saved_watermark: Mutex<Option<Timestamp>>,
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
        let watermark_key = format!("watermark/{name}");
        let saved = self.state_get(&POSITIONS.into(), &watermark_key).await.map_err(Stop::from)?;
        let saved = saved.and_then(|row| row.value.first_chunk().map(|bytes| Timestamp(i64::from_be_bytes(*bytes))));
        let mut feeds = self.inner.feeds.lock();
        if feeds.get(&queue).is_some_and(is_held) {
            return Ok(None);
        }
        let duration = self.shared.topology().entities[queue].spec.lock_duration;
        let lease = Arc::new(Mutex::new(Some(Instant::now() + duration)));
        if let Some(previous) = feeds.insert(queue, Arc::clone(&lease)) {
            *previous.lock() = None;
        }
        Ok(Some(Arc::new(QueueFeed {
            shared: Arc::clone(&self.shared),
            queue,
            duration,
            lease,
            watermark_key,
            saved_watermark: Mutex::new(saved),
        })))
    }
}

impl QueueFeed {
    async fn commit(&self, batch: Vec<Inbound>, position: Option<PositionWrite>) -> Result<(), Stop> {
        let prepare = |inbound: Inbound| Ok((Prepared::new(inbound.message)?, inbound.rejection));
        let batch = batch.into_iter().map(prepare).collect::<Result<Vec<_>, Error>>()?;
        let position = position.map(|it| PreparedWrite::new(it.to_store_write(), false)).transpose()?;
        let queue = self.queue;
        let lease = Arc::clone(&self.lease);
        let message_bytes: usize = batch.iter().map(|(message, _)| message.bytes()).sum();
        let bytes = message_bytes + position.as_ref().map_or(0, PreparedWrite::bytes);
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
            // The comparison is the last step that can refuse, so it precedes the first write.
            if let Some(position) = &position {
                write_position(tx, position)?;
            }
            batch.iter().try_for_each(|(message, rejection)| {
                let rejection = rejection.as_ref().map(|it| (it.reason.as_str(), it.description.as_str()));
                tx.router().ingest_in_order(tx, queue, message, rejection)
            })
        });
        stored.await
    }

    async fn save_watermark(&self, at: Timestamp) -> Result<(), Stop> {
        let mut write = StoreWrite::default();
        let value = Some(at.0.to_be_bytes().to_vec().into());
        write.unit.writes.push(StateWrite { key: self.watermark_key.clone(), value, ttl: None });
        let write = PreparedWrite::new(write, false)?;
        self.shared.write(write.bytes(), move |tx| write_position(tx, &write)).await?;
        *self.saved_watermark.lock() = Some(at);
        Ok(())
    }
}

#[async_trait]
impl Feed for QueueFeed {
    async fn store(&self, batch: Vec<Inbound>) -> Result<(), Error> {
        Ok(self.commit(batch, None).await?)
    }

    async fn store_with_position(&self, batch: Vec<Inbound>, position: PositionWrite) -> Result<bool, Error> {
        match self.commit(batch, Some(position)).await {
            Ok(()) => Ok(true),
            Err(Stop::Store(sprag_store::Error::StateConflict)) => Ok(false),
            Err(stop) => Err(stop.into()),
        }
    }

    async fn set_watermark(&self, age: Duration) -> Result<(), Error> {
        if !is_held(&self.lease) {
            return Err(Error::LockLost);
        }
        let at = sprag_clock::now().before(age);
        self.shared.index.lock().entities[self.queue].watermark = Watermark::At(at);
        let saved = *self.saved_watermark.lock();
        // A watermark moves back if the system's clock does.
        if saved.is_none_or(|saved| at < saved || at.since(saved) >= WATERMARK_SAVE_INTERVAL) {
            self.save_watermark(at).await?;
        }
        Ok(())
    }

    fn watermark(&self) -> Option<Timestamp> {
        let reported = self.shared.index.lock().entities[self.queue].watermark;
        if let Watermark::At(at) = reported { Some(at) } else { *self.saved_watermark.lock() }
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

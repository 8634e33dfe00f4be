//! Wraps the embedded engine's feed with the faults of a remote database.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use sprag_core::{ids::EntityName, time::Timestamp};
use sprag_engine::{Error, Feed, Inbound, Ingress, PositionWrite};
use sprag_macros::async_trait;

use super::fake_kafka::{below, delay};

#[derive(Clone)]
pub(super) struct Faulty<T> {
    pub(super) inner: T,
    pub(super) has_faults: Arc<AtomicBool>,
}

#[async_trait]
impl Ingress for Faulty<sprag_embedded::Engine> {
    async fn acquire(&self, queue: &EntityName) -> Result<Option<Arc<dyn Feed>>, Error> {
        let feed = self.inner.acquire(queue).await?;
        Ok(feed.map(|inner| Arc::new(Faulty { inner, has_faults: Arc::clone(&self.has_faults) }) as _))
    }
}

impl Faulty<Arc<dyn Feed>> {
    fn roll(&self, sides: u64) -> Option<u64> {
        self.has_faults.load(Relaxed).then(|| below(sides))
    }
}

#[async_trait]
impl Feed for Faulty<Arc<dyn Feed>> {
    async fn store(&self, _: Vec<Inbound>) -> Result<(), Error> {
        unreachable!("every batch of a topic has a position")
    }

    async fn store_with_position(&self, batch: Vec<Inbound>, position: PositionWrite) -> Result<bool, Error> {
        let unknown = Err(Error::Unavailable("the connection was lost".into()));
        delay(30).await;
        match self.roll(20) {
            Some(0) => unknown,
            Some(1) => self.inner.store_with_position(batch, position).await.and(unknown),
            Some(2) => {
                let feed = Arc::clone(&self.inner);
                tokio::spawn(async move {
                    delay(2_000).await;
                    feed.store_with_position(batch, position).await
                });
                unknown
            }
            Some(3) => {
                delay(5_000).await;
                self.inner.store_with_position(batch, position).await
            }
            _ => self.inner.store_with_position(batch, position).await,
        }
    }

    async fn set_watermark(&self, age: Duration) -> Result<(), Error> {
        self.inner.set_watermark(age).await
    }

    fn watermark(&self) -> Option<Timestamp> {
        self.inner.watermark()
    }

    /// No worker empties the queue, so it is only full now and then.
    async fn backlog(&self) -> Result<u64, Error> {
        Ok(if self.roll(2) == Some(0) { u64::MAX } else { 0 })
    }

    async fn renew(&self) -> Result<Duration, Error> {
        if self.roll(25) == Some(0) {
            delay(5_000).await;
        }
        self.inner.renew().await
    }

    async fn release(&self) -> Result<(), Error> {
        self.inner.release().await
    }
}

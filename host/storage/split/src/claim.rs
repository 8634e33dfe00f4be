//! A claimed session or message: fetching, prefetching and releasing.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use sprag_core::{
    ids::{SequenceNumber, SessionId},
    message::{Delivery, Origin},
};
use sprag_engine::{Claim, CommitError, Committed, Decided, Error, Parked, Provenance};
use sprag_transport::Settlement;
use tokio::sync::oneshot;

use crate::{
    cleanup::Cleanup,
    commit::{Lock, Pipeline},
    parts::Parts,
};

/// A remote broker numbers parked copies separately. Flight recorder files contain this bit.
const PARKED_KEY: i64 = 1 << 62;
const WINDOW_FACTOR: usize = 4;
const WINDOW_BYTES: usize = 512 << 10;

pub(crate) struct SplitClaim {
    pipeline: Arc<Pipeline>,
    window: Mutex<Window>,
}

#[derive(Clone, Copy)]
struct Window {
    /// The most messages for the next fetch. Starts at one, because the first message may be a redelivery.
    size: usize,
    is_prefetching: bool,
}

impl SplitClaim {
    pub(crate) fn new(parts: &Arc<Parts>, cleanup: &Arc<Cleanup>, lock: Lock) -> Self {
        Self {
            pipeline: Arc::new(Pipeline::new(Arc::clone(parts), Arc::clone(cleanup), lock)),
            window: Mutex::new(Window { size: 1, is_prefetching: false }),
        }
    }
}

#[async_trait]
impl Claim for SplitClaim {
    fn session(&self) -> Option<&SessionId> {
        match &self.pipeline.lock {
            Lock::Session(session) => Some(session.id()),
            Lock::Message { .. } => None,
        }
    }

    async fn state(&self) -> Result<Option<Bytes>, Error> {
        let Lock::Session(session) = &self.pipeline.lock else { return Ok(None) };
        session.prefetch(1);
        self.pipeline.fence_and_read_state().await
    }

    async fn set_state(&self, state: Option<Bytes>) -> Result<(), Error> {
        self.pipeline.session()?.set_state(state).await
    }

    async fn fetch(&self, limit: usize) -> Result<Vec<Delivery>, Error> {
        let session = match &self.pipeline.lock {
            Lock::Session(session) => session,
            Lock::Message { delivery, .. } => {
                let is_first = std::mem::take(&mut self.window.lock().size) > 0;
                return Ok(is_first.then(|| delivery.clone()).into_iter().collect());
            }
        };
        let window = *self.window.lock();
        if !window.is_prefetching {
            self.pipeline.flush().await;
        }
        self.pipeline.status()?;
        let deliveries = session.receive_many(window.size.min(limit)).await?;
        // An expired lock counts a delivery for every fetched message. Taking redeliveries singly limits that to once.
        let is_fresh = deliveries.last().is_some_and(|last| last.delivery_count == 1 && last.max_delivery_count > 2);
        let largest = deliveries.iter().map(|it| it.message.body.len()).fold(1, usize::max);
        let size = if is_fresh { limit.min(window.size * WINDOW_FACTOR).min(WINDOW_BYTES / largest).max(1) } else { 1 };
        let is_prefetching = is_fresh && session.prefetch(size);
        *self.window.lock() = Window { size, is_prefetching };
        Ok(deliveries)
    }

    async fn fetch_parked(&self) -> Result<Parked, Error> {
        self.pipeline.session()?.receive_parked().await
    }

    fn provenance(&self, delivery: &Delivery) -> Provenance {
        let (parts, is_parked) = (&self.pipeline.parts, delivery.origin == Origin::Parked);
        let tag = if is_parked && parts.expected.is_some() { PARKED_KEY } else { 0 };
        Provenance {
            key: SequenceNumber(delivery.sequence.0 | tag),
            counted_deliveries: (parts.is_shared && !is_parked).then(|| delivery.delivery_count.saturating_sub(1)),
        }
    }

    async fn renew(&self) -> Result<Duration, Error> {
        self.pipeline.renew().await
    }

    async fn commit(&self, batch: Vec<Decided>) -> Result<Committed, CommitError> {
        let (reply, result) = oneshot::channel();
        tokio::spawn(Arc::clone(&self.pipeline).commit(batch, reply));
        let written =
            result.await.map_err(|_| CommitError::Unavailable("the commit task ended early".to_owned()))??;
        Ok(Committed { written, sent: 0 })
    }

    async fn put_back(&self, delivery: &Delivery, counts_as_delivery: bool) -> Result<(), Error> {
        if !counts_as_delivery && delivery.origin == Origin::Main && self.session().is_some() {
            // The release that follows returns it. Azure documents that closing a session counts no delivery.
            return Ok(());
        }
        self.pipeline.flush().await;
        self.pipeline.settle(delivery, if counts_as_delivery { Settlement::Abandon } else { Settlement::Release }).await
    }

    async fn release(&self, delay: Duration) -> Result<(), Error> {
        self.pipeline.flush().await;
        match &self.pipeline.lock {
            Lock::Session(session) => session.release(delay).await?,
            Lock::Message { confirmed_at, .. } if confirmed_at.lock().is_none() => {}
            Lock::Message { delivery, .. } => self.pipeline.settle(delivery, Settlement::Release).await?,
        }
        self.pipeline.status()
    }
}

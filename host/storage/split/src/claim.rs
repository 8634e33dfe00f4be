//! A claimed session or message: fetching, prefetching and releasing.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use sprag_core::{
    effect::HistoryKind,
    ids::{SequenceNumber, SessionId},
    limits::header_size,
    message::{Delivery, Origin},
};
use sprag_engine::{Claim, CommitError, Committed, Decided, Error, Fencing, Note, Parked, ParkedMessages, Provenance};
use sprag_macros::async_trait;
use sprag_transport::Settlement;
use tokio::{
    sync::{OnceCell, oneshot},
    time::Instant,
};

use crate::{
    cleanup::Cleanup,
    commit::{Lock, Pipeline},
    notes,
    open_claims::{ClaimRecord, OwnClaims},
    parts::Parts,
};

/// A remote broker numbers parked copies separately. Flight recorder files contain this bit.
const PARKED_KEY: i64 = 1 << 62;
const WINDOW_FACTOR: usize = 4;
const WINDOW_BYTES: usize = 512 << 10;
/// After a crash, this many messages are fetched singly. Any message of the interrupted batch may have been the cause,
/// and a further crash then counts against that message.
const SINGLE_FETCHES: usize = 256;
/// How long prefetched messages can extend a turn. They are about a second's work, unless the handler has slowed down.
const FINISH_TIME: Duration = Duration::from_secs(2);

pub(crate) struct SplitClaim {
    pipeline: Arc<Pipeline>,
    window: Mutex<Window>,
    /// Set once the endpoint's token has been compared. The claims of one receive share it.
    fence_check: Arc<OnceCell<()>>,
}

#[derive(Clone, Copy, Default)]
struct Window {
    /// The most messages for the next fetch. On a remote broker it starts at one, because the first message may be a
    /// redelivery.
    size: usize,
    is_prefetching: bool,
    /// Messages that were requested from the broker and have not been fetched.
    requested: usize,
    fetches: usize,
    /// The next fetch takes only requested messages.
    is_finishing: bool,
    finishing_since: Option<Instant>,
}

impl SplitClaim {
    pub(crate) fn new(
        parts: &Arc<Parts>,
        cleanup: &Arc<Cleanup>,
        own: &Arc<OwnClaims>,
        fence_check: &Arc<OnceCell<()>>,
        lock: Lock,
    ) -> Self {
        let record = ClaimRecord::new(Arc::clone(parts), Arc::clone(own));
        let size = if parts.has_other_holders() { 1 } else { usize::MAX };
        Self {
            pipeline: Arc::new(Pipeline::new(Arc::clone(parts), Arc::clone(cleanup), record, lock)),
            window: Mutex::new(Window { size, ..Window::default() }),
            fence_check: Arc::clone(fence_check),
        }
    }

    async fn check_endpoint_fence(&self) {
        let Parts { endpoint, store, endpoint_fence, .. } = &*self.pipeline.parts;
        self.fence_check.get_or_init(|| endpoint_fence.refresh(&**store, endpoint)).await;
    }

    async fn clear_crashes(&self) {
        if let Some(session) = self.session() {
            self.pipeline.record.clear_crashes(session).await;
        }
    }
}

/// False for a message that an earlier claim had processed already, and only failed to settle.
fn is_progress(decided: &Decided) -> bool {
    decided.commit.write().is_some_and(|it| it.history.as_ref().is_none_or(|line| line.kind != HistoryKind::Duplicate))
}

#[async_trait]
impl Fencing for SplitClaim {
    async fn confirm(&self, delivery: &Delivery) -> Result<(), Error> {
        self.check_endpoint_fence().await;
        self.pipeline.confirm_message(delivery).await
    }

    async fn confirm_ahead(&self, _delivery: &Delivery) {
        self.check_endpoint_fence().await;
    }

    async fn note(&self, delivery: &Delivery, note: Note) -> Result<(), sprag_store::Error> {
        notes::write(&self.pipeline, delivery, note).await
    }
}

#[async_trait]
impl ParkedMessages for SplitClaim {
    async fn fetch_parked(&self) -> Result<Parked, Error> {
        self.pipeline.session()?.receive_parked().await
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
        let (state, ()) = tokio::join!(biased; self.pipeline.fence_and_read_state(), self.check_endpoint_fence());
        if self.pipeline.parts.endpoint_fence.is_revoked() { Err(Error::LockLost) } else { state }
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
        let count = window.size.min(limit).min(if window.is_finishing { window.requested } else { usize::MAX });
        let deliveries = session.receive_many(count).await?;
        let follows_crash = self.pipeline.record.follows_crash() && window.fetches < SINGLE_FETCHES;
        // An expired lock counts a delivery for every fetched message. Taking redeliveries singly limits that to once.
        let is_fresh = !follows_crash
            && deliveries.last().is_some_and(|last| last.delivery_count == 1 && last.max_delivery_count > 2);
        let largest = deliveries.iter().map(|it| it.message.body.len() + header_size(&it.message)).fold(1, usize::max);
        let grown = window.size.saturating_mul(WINDOW_FACTOR);
        let size = if is_fresh { limit.min(grown).min(WINDOW_BYTES / largest).max(1) } else { 1 };
        let left = window.requested.saturating_sub(deliveries.len());
        let next = Window { size, fetches: window.fetches + 1, ..Window::default() };
        *self.window.lock() = if is_fresh && window.is_finishing {
            Window { is_prefetching: true, requested: left, finishing_since: window.finishing_since, ..next }
        } else if is_fresh && session.prefetch(size) {
            Window { is_prefetching: true, requested: left.max(size), ..next }
        } else {
            next
        };
        Ok(deliveries)
    }

    fn finish_prefetch(&self) -> bool {
        let mut window = self.window.lock();
        let elapsed = window.finishing_since.get_or_insert_with(Instant::now).elapsed();
        window.is_finishing = window.requested > 0 && elapsed < FINISH_TIME;
        window.is_finishing
    }

    async fn next_fetch_size(&self, origin: Origin) -> Result<u64, Error> {
        let Lock::Session(session) = &self.pipeline.lock else { return Ok(0) };
        // Messages whose completions are in flight would be measured instead of the next ones.
        if !self.window.lock().is_prefetching {
            self.pipeline.flush().await;
        }
        session.next_fetch_size(origin).await
    }

    fn provenance(&self, delivery: &Delivery) -> Provenance {
        let (parts, is_parked) = (&self.pipeline.parts, delivery.origin == Origin::Parked);
        let tag = if is_parked && parts.expected.is_some() { PARKED_KEY } else { 0 };
        Provenance {
            key: SequenceNumber(delivery.sequence.0 | tag),
            counted_deliveries: (parts.has_other_holders() && !is_parked)
                .then(|| delivery.delivery_count.saturating_sub(1)),
            crashed_claims: self.pipeline.record.crashes(),
        }
    }

    async fn renew(&self) -> Result<Duration, Error> {
        self.pipeline.renew().await
    }

    async fn commit(&self, batch: Vec<Decided>) -> Result<Committed, CommitError> {
        let (reply, result) = oneshot::channel();
        let is_progress = batch.iter().any(is_progress);
        tokio::spawn(Arc::clone(&self.pipeline).commit(batch, reply));
        let result = result.await;
        // Also after a failed commit, because the host has survived it.
        if is_progress {
            self.clear_crashes().await;
        }
        let written = result.map_err(|_| CommitError::Unavailable("the commit task ended early".to_owned()))??;
        Ok(Committed { written, sent: 0, record_version: None })
    }

    async fn put_back(&self, delivery: &Delivery, counts_as_delivery: bool) -> Result<(), Error> {
        if counts_as_delivery {
            self.clear_crashes().await;
        }
        if !counts_as_delivery && delivery.origin == Origin::Main && self.session().is_some() {
            // The release that follows returns it. Azure documents that closing a session counts no delivery.
            return Ok(());
        }
        self.pipeline.flush().await;
        self.pipeline.settle(delivery, if counts_as_delivery { Settlement::Abandon } else { Settlement::Release }).await
    }

    async fn release(&self, delay: Duration) -> Result<(), Error> {
        self.pipeline.flush().await;
        // Before the broker's release, so that the next holder does not find this claim open.
        self.pipeline.record.close().await;
        match &self.pipeline.lock {
            Lock::Session(session) => session.release(delay).await?,
            Lock::Message { confirmed_at, .. } if confirmed_at.lock().is_none() => {}
            Lock::Message { delivery, .. } => self.pipeline.settle(delivery, Settlement::Release).await?,
        }
        self.pipeline.status()
    }
}

//! Simulates a crash between two effects of a commit.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use sprag_core::{
    effect::{Effect, StoreWrite},
    ids::SessionId,
    message::Delivery,
    run::Version,
};
use sprag_engine::{
    Claim, CommitError, Committed, Decided, Engine, EntitySettings, Error, Fencing, Note, Parked, ParkedMessages,
    Provenance,
};
use sprag_macros::async_trait;

const CRASHED: &str = "the process ended here";

/// Counts an engine's failed commits, and can limit the number of effects that it applies. Clones share both.
#[derive(Clone)]
pub struct CrashingEngine {
    inner: Arc<dyn Engine>,
    remaining: Arc<Mutex<Option<usize>>>,
    failures: Arc<AtomicU64>,
}

impl CrashingEngine {
    pub fn new(inner: Arc<dyn Engine>) -> Self {
        Self { inner, remaining: Arc::default(), failures: Arc::default() }
    }

    /// Applies this many more effects over all commits, then fails every commit. Deleting the stored decision after a
    /// settlement counts as an effect. `None` removes the limit. Only the split engine can stop between effects.
    pub fn crash_after(&self, effects: Option<usize>) {
        *self.remaining.lock() = effects;
    }

    /// The number of commits that have failed, for any reason.
    pub fn failures(&self) -> u64 {
        self.failures.load(SeqCst)
    }

    async fn commit(&self, claim: &dyn Claim, mut batch: Vec<Decided>) -> Result<Committed, CommitError> {
        let mut is_cut = false;
        if let Some(remaining) = self.remaining.lock().as_mut() {
            if *remaining == 0 {
                return Err(CommitError::Unavailable(CRASHED.to_owned()));
            }
            for Decided { message_id, commit, .. } in &mut batch {
                let effects = commit.effects.len();
                let settles = matches!(commit.effects.last(), Some(Effect::Complete | Effect::DeadLetter { .. }));
                if *remaining <= effects {
                    is_cut |= *remaining < effects;
                    // The store writes of a batch are one transaction, so each commit keeps its first effect.
                    commit.effects.truncate((*remaining).max(1));
                    // Without the id the engine cannot delete the decision.
                    *message_id = None;
                }
                *remaining = remaining.saturating_sub(effects + usize::from(settles));
            }
        }
        let committed = claim.commit(batch).await?;
        if is_cut { Err(CommitError::Partial(CRASHED.to_owned())) } else { Ok(committed) }
    }
}

#[async_trait]
impl Engine for CrashingEngine {
    async fn settings(&self) -> Result<EntitySettings, Error> {
        self.inner.settings().await
    }

    fn keep_exhausted(&self) {
        self.inner.keep_exhausted();
    }

    async fn claim(&self, max: usize, wait: Duration) -> Result<Vec<Arc<dyn Claim>>, Error> {
        let claims = self.inner.claim(max, wait).await?;
        Ok(claims.into_iter().map(|inner| Arc::new(CrashingClaim { inner, engine: self.clone() }) as _).collect())
    }

    async fn claim_awaited(&self, max: usize) -> Result<Vec<Arc<dyn Claim>>, Error> {
        let claims = self.inner.claim_awaited(max).await?;
        Ok(claims.into_iter().map(|inner| Arc::new(CrashingClaim { inner, engine: self.clone() }) as _).collect())
    }

    async fn suspend(&self) {
        self.inner.suspend().await;
    }
}

struct CrashingClaim {
    inner: Arc<dyn Claim>,
    engine: CrashingEngine,
}

#[async_trait]
impl Fencing for CrashingClaim {
    async fn confirm(&self, delivery: &Delivery) -> Result<(), Error> {
        self.inner.confirm(delivery).await
    }

    async fn note(&self, delivery: &Delivery, note: Note) -> Result<(), sprag_store::Error> {
        self.inner.note(delivery, note).await
    }

    async fn reserve_call(
        &self,
        delivery: &Delivery,
        key: &str,
        write: StoreWrite,
    ) -> Result<Option<Version>, sprag_store::Error> {
        self.inner.reserve_call(delivery, key, write).await
    }
}

#[async_trait]
impl ParkedMessages for CrashingClaim {
    async fn fetch_parked(&self) -> Result<Parked, Error> {
        self.inner.fetch_parked().await
    }

    async fn fetch_more_parked(&self, limit: usize) -> Result<Vec<Delivery>, Error> {
        self.inner.fetch_more_parked(limit).await
    }
}

#[async_trait]
impl Claim for CrashingClaim {
    fn session(&self) -> Option<&SessionId> {
        self.inner.session()
    }

    async fn state(&self) -> Result<Option<Bytes>, Error> {
        self.inner.state().await
    }

    async fn set_state(&self, state: Option<Bytes>) -> Result<(), Error> {
        self.inner.set_state(state).await
    }

    async fn fetch(&self, limit: usize) -> Result<Vec<Delivery>, Error> {
        self.inner.fetch(limit).await
    }

    fn finish_prefetch(&self) -> bool {
        self.inner.finish_prefetch()
    }

    fn provenance(&self, delivery: &Delivery) -> Provenance {
        self.inner.provenance(delivery)
    }

    async fn renew(&self) -> Result<Duration, Error> {
        self.inner.renew().await
    }

    async fn commit(&self, batch: Vec<Decided>) -> Result<Committed, CommitError> {
        let result = self.engine.commit(&*self.inner, batch).await;
        self.engine.failures.fetch_add(result.is_err().into(), SeqCst);
        result
    }

    async fn put_back(&self, delivery: &Delivery, counts_as_delivery: bool) -> Result<(), Error> {
        self.inner.put_back(delivery, counts_as_delivery).await
    }

    fn can_delay(&self) -> bool {
        self.inner.can_delay()
    }

    async fn release(&self, delay: Duration) -> Result<(), Error> {
        self.inner.release(delay).await
    }
}

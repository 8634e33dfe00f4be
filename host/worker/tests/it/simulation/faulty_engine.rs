//! The embedded engine commits without calling a `Store`, so this wrapper gives its commits a store's faults.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use sprag_core::{
    ids::SessionId,
    message::{Delivery, Origin},
};
use sprag_engine::{
    Claim, CommitError, Committed, Decided, Engine, EntitySettings, Error, Fencing, Note, Parked, ParkedMessages,
    Provenance,
};
use sprag_macros::async_trait;
use sprag_testkit::faulty_store::{Call, Interceptor};

pub(crate) struct FaultyEngine {
    pub(crate) inner: Arc<dyn Engine>,
    pub(crate) faults: Arc<dyn Interceptor>,
    pub(crate) is_shared: bool,
}

struct FaultyClaim {
    inner: Arc<dyn Claim>,
    faults: Arc<dyn Interceptor>,
}

#[async_trait]
impl Engine for FaultyEngine {
    async fn settings(&self) -> Result<EntitySettings, Error> {
        self.inner.settings().await
    }

    fn keep_exhausted(&self) {
        self.inner.keep_exhausted();
    }

    async fn claim(&self, max: usize, wait: Duration) -> Result<Vec<Arc<dyn Claim>>, Error> {
        let claims = self.inner.claim(max, wait).await?;
        Ok(claims
            .into_iter()
            .map(|inner| Arc::new(FaultyClaim { inner, faults: Arc::clone(&self.faults) }) as _)
            .collect())
    }

    async fn claim_awaited(&self, max: usize) -> Result<Vec<Arc<dyn Claim>>, Error> {
        let claims = self.inner.claim_awaited(max).await?;
        let wrap = |inner| Arc::new(FaultyClaim { inner, faults: Arc::clone(&self.faults) }) as _;
        Ok(claims.into_iter().map(wrap).collect())
    }

    async fn suspend(&self) {
        self.inner.suspend().await;
    }

    fn is_shared(&self) -> bool {
        self.is_shared
    }
}

#[async_trait]
impl Fencing for FaultyClaim {
    async fn confirm(&self, delivery: &Delivery) -> Result<(), Error> {
        self.inner.confirm(delivery).await
    }

    async fn note(&self, delivery: &Delivery, note: Note) -> Result<(), sprag_store::Error> {
        self.faults.intercept(Call::Write, self.inner.note(delivery, note)).await?
    }
}

#[async_trait]
impl ParkedMessages for FaultyClaim {
    async fn fetch_parked(&self) -> Result<Parked, Error> {
        self.inner.fetch_parked().await
    }

    async fn fetch_more_parked(&self, limit: usize) -> Result<Vec<Delivery>, Error> {
        self.inner.fetch_more_parked(limit).await
    }
}

#[async_trait]
impl Claim for FaultyClaim {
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

    async fn next_fetch_size(&self, origin: Origin) -> Result<u64, Error> {
        self.inner.next_fetch_size(origin).await
    }

    fn provenance(&self, delivery: &Delivery) -> Provenance {
        self.inner.provenance(delivery)
    }

    /// Fails during an outage, so that a long one costs the lock.
    async fn renew(&self) -> Result<Duration, Error> {
        let renewed = self.faults.intercept(Call::Renew, self.inner.renew()).await;
        renewed.map_err(|error| Error::Unavailable(error.to_string()))?
    }

    async fn commit(&self, batch: Vec<Decided>) -> Result<Committed, CommitError> {
        self.faults.intercept(Call::Write, self.inner.commit(batch)).await.map_err(sprag_engine::commit_error)?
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

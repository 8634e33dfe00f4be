//! Wraps the endpoint's engine, so that tests can observe claims and expire locks without racing a clock.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use parking_lot::Mutex;
use sprag_embedded::EntitySpec;
use sprag_engine::{Claim, Engine, EntitySettings, Error};
use sprag_macros::async_trait;

use crate::world::{Bench, SOURCE, Setup};

pub(crate) struct ObservedEngine {
    inner: Arc<dyn Engine>,
    bench: Bench,
    reported_lock: Option<Duration>,
    /// Claims whose locks in the embedded broker outlive their host.
    claims: Mutex<Vec<Arc<dyn Claim>>>,
    is_suspended: AtomicBool,
}

impl ObservedEngine {
    pub(crate) fn new(inner: Arc<dyn Engine>, bench: Bench, setup: &Setup) -> Self {
        Self { inner, bench, reported_lock: setup.reported_lock, claims: Mutex::default(), is_suspended: false.into() }
    }

    /// How many claims the embedded engine has handed out since locks were last expired.
    pub(crate) fn claimed(&self) -> usize {
        self.claims.lock().len()
    }

    /// Whether the worker has stopped asking for claims.
    pub(crate) fn is_suspended(&self) -> bool {
        self.is_suspended.load(SeqCst)
    }

    /// Makes the locks of all claims so far expire in a second, the broker's minimum. No host may be running.
    pub(crate) async fn expire_locks(&self, broker: &sprag_embedded::Engine) {
        let claims = std::mem::take(&mut *self.claims.lock());
        let spec = broker.entity(&SOURCE.into()).expect("the source exists").spec;
        let short = EntitySpec { lock_duration: Duration::from_secs(1), ..spec.clone() };
        broker.update_entity(short).await.expect("the lock duration is valid");
        for claim in claims {
            let renewed = claim.renew().await;
            assert!(matches!(renewed, Ok(_) | Err(Error::LockLost)), "{renewed:?}");
        }
        broker.update_entity(spec).await.expect("the lock duration is valid");
    }
}

#[async_trait]
impl Engine for ObservedEngine {
    async fn settings(&self) -> Result<EntitySettings, Error> {
        let settings = self.inner.settings().await?;
        Ok(EntitySettings { lock_duration: self.reported_lock.unwrap_or(settings.lock_duration), ..settings })
    }

    fn keep_exhausted(&self) {
        self.inner.keep_exhausted();
    }

    async fn claim(&self, max: usize, wait: Duration) -> Result<Vec<Arc<dyn Claim>>, Error> {
        self.is_suspended.store(false, SeqCst);
        let claims = self.inner.claim(max, wait).await?;
        // Over AMQP, dropping a session's claim closes its link and so ends its lock.
        let outlives_host = |claim: &&Arc<dyn Claim>| {
            self.bench == Bench::Embedded || self.bench == Bench::ServiceBus && claim.session().is_none()
        };
        self.claims.lock().extend(claims.iter().filter(outlives_host).cloned());
        Ok(claims)
    }

    async fn claim_awaited(&self, max: usize) -> Result<Vec<Arc<dyn Claim>>, Error> {
        let claims = self.inner.claim_awaited(max).await?;
        if self.bench == Bench::Embedded {
            self.claims.lock().extend(claims.iter().cloned());
        }
        Ok(claims)
    }

    async fn suspend(&self) {
        self.inner.suspend().await;
        self.is_suspended.store(true, SeqCst);
    }
}

//! Hands out an endpoint's slots, within the limit that its capacity currently has.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use sprag_runtime::waiting::Waits;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    time::{Instant, sleep},
};
use tracing::warn;

use crate::{
    admission::capacity::{Constraint, Limit},
    endpoint::Endpoint,
};

/// More than any limit: the semaphore only counts slots and reports their release.
const PERMITS: usize = 1 << 24;
/// Further slots for callers, at an endpoint without a number for `concurrency`.
const CALLER_SLOTS: usize = 16;
/// Callers also come first for ordinary slots, so theirs are needed only if none becomes free for this long.
const CALLER_DELAY: Duration = Duration::from_millis(10);
/// Nothing announces that memory or files have become available.
const RECHECK: Duration = Duration::from_millis(50);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The number of claims to ask the engine for.
#[derive(Clone, Copy)]
pub(crate) enum Offer {
    Any(usize),
    Callers(usize),
}

pub(crate) struct Slots<'a> {
    endpoint: &'a Endpoint,
    ordinary: Arc<Semaphore>,
    for_callers: Arc<Semaphore>,
    /// Ordinary slots that were found free. A lower limit does not revoke them, because the engine may have requests
    /// for them in flight, and cancelling those can leave messages locked. Only a service's endpoint does, because
    /// its workers may have left.
    offered: usize,
    /// Offered slots were revoked since the last call of [`Self::take_revocation`].
    has_revoked: bool,
    /// The current size of [`Endpoint::turns`].
    turns: usize,
    waits: watch::Receiver<Waits>,
    warned_at: Option<Instant>,
}

impl<'a> Slots<'a> {
    pub(crate) fn new(endpoint: &'a Endpoint) -> Self {
        Self {
            endpoint,
            ordinary: Arc::new(Semaphore::new(PERMITS)),
            for_callers: Arc::new(Semaphore::new(CALLER_SLOTS)),
            offered: 0,
            has_revoked: false,
            turns: endpoint.config.concurrency,
            waits: endpoint.capacity.load.waiting.subscribe(),
            warned_at: None,
        }
    }

    /// Waits until a slot of either kind is free.
    pub(crate) async fn wait_for_any(&mut self) {
        let has_caller_slots = self.endpoint.config.growth.is_some();
        let for_callers = Arc::clone(&self.for_callers);
        let caller_slot = async {
            sleep(CALLER_DELAY).await;
            for_callers.acquire().await
        };
        tokio::select! {
            biased;
            () = self.wait_until(|free| free > 0) => {}
            _ = caller_slot, if has_caller_slots => {}
        }
    }

    /// At least one slot after [`Self::wait_for_any`], unless it has been revoked since.
    pub(crate) fn offer(&mut self) -> Option<Offer> {
        self.update(self.ordinary.available_permits());
        match self.offered {
            0 => self.endpoint.config.growth.map(|_| Offer::Callers(self.for_callers.available_permits())),
            free => Some(Offer::Any(free)),
        }
    }

    /// Whether the engine may have requests in flight for slots that no longer exist.
    pub(crate) fn take_revocation(&mut self) -> bool {
        std::mem::take(&mut self.has_revoked)
    }

    /// Waits until more than `count` ordinary slots are free, or an offered one is revoked.
    pub(crate) async fn wait_for_change(&mut self, count: usize) {
        let offered = self.offered;
        self.wait_until(|free| free > count || free < offered).await;
    }

    async fn wait_until(&mut self, is_enough: impl Fn(usize) -> bool) {
        loop {
            self.waits.mark_unchanged();
            let available = self.ordinary.available_permits();
            let limit = self.update(available);
            if is_enough(self.offered) {
                return;
            }
            tokio::select! {
                biased;
                _ = self.ordinary.acquire_many(available as u32 + 1) => {}
                _ = self.waits.changed(), if self.endpoint.config.growth.is_some() => {}
                () = self.endpoint.worker_change.notified() => {}
                () = sleep(RECHECK), if limit.constraint.is_some() => {}
            }
        }
    }

    /// Takes one of the offered slots.
    pub(crate) async fn take(&mut self, offer: Offer) -> OwnedSemaphorePermit {
        let slots = match offer {
            Offer::Any(_) => {
                self.offered = self.offered.saturating_sub(1);
                &self.ordinary
            }
            Offer::Callers(_) => &self.for_callers,
        };
        Arc::clone(slots).acquire_owned().await.expect("the semaphore is never closed")
    }

    fn update(&mut self, available: usize) -> Limit {
        let held = PERMITS - available;
        let mut limit = self.endpoint.capacity.limit(&self.endpoint.config.name, held);
        if self.endpoint.config.service.is_some() {
            let slots = self.endpoint.capacity.load.worker_slots.load(Ordering::Relaxed);
            if slots <= limit.slots {
                limit = Limit { slots, constraint: None };
            }
            self.has_revoked |= self.offered > slots.saturating_sub(held);
            self.offered = self.offered.min(slots.saturating_sub(held));
        }
        self.offered = self.offered.max(limit.slots.saturating_sub(held));
        self.endpoint.is_saturated.store(self.offered == 0, Ordering::Relaxed);
        self.report(limit.constraint.filter(|_| self.offered == 0), held);
        if self.endpoint.config.growth.is_some() {
            self.resize_turns(limit.slots.max(held) + CALLER_SLOTS - self.for_callers.available_permits());
        }
        limit
    }

    /// A turn that is in use is removed by a later call.
    fn resize_turns(&mut self, wanted: usize) {
        if wanted > self.turns {
            self.endpoint.turns.add_permits(wanted - self.turns);
            self.turns = wanted;
        } else {
            self.turns -= self.endpoint.turns.forget_permits(self.turns - wanted);
        }
    }

    fn report(&mut self, constraint: Option<Constraint>, in_progress: usize) {
        *self.endpoint.capacity.load.constraint.lock() = constraint;
        if let Some(constraint) = constraint
            && self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL)
        {
            self.warned_at = Some(Instant::now());
            let endpoint = &self.endpoint.config.name;
            warn!(%endpoint, in_progress, "concurrency is limited: {}", constraint.explanation());
        }
    }
}

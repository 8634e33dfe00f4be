//! Limits the bytes of large messages that an endpoint has in memory, whatever its concurrency.

use sprag_core::message::Origin;
use sprag_engine::{Claim, Error, SMALL_FETCH};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::{config::EndpointConfig, stop::Stop};

/// A message above the budget takes all of it.
const BUDGET: u32 = 32 << 20;

/// A claim holds a fetched message while it drains parked ones. With a single budget, drains could deadlock.
pub(crate) struct Budget {
    fetched: Semaphore,
    parked: Semaphore,
}

impl Default for Budget {
    fn default() -> Self {
        Self { fetched: Semaphore::new(BUDGET as usize), parked: Semaphore::new(BUDGET as usize) }
    }
}

/// Whether the endpoint's source accepts large messages. Otherwise no fetch pays for a query of their size.
pub(crate) fn applies(config: &EndpointConfig) -> bool {
    config.transport.max_message_size(&config.source).is_some_and(|limit| limit > SMALL_FETCH)
}

/// One claim's share of the budget.
#[derive(Default)]
pub(crate) struct Reservation<'a> {
    fetched: Option<SemaphorePermit<'a>>,
    parked: Option<SemaphorePermit<'a>>,
}

impl<'a> Reservation<'a> {
    pub(crate) fn is_empty(&self) -> bool {
        self.fetched.is_none() && self.parked.is_none()
    }

    /// Returns the share of the previous fetch, and waits until the next one fits or the host stops.
    pub(crate) async fn wait(
        &mut self,
        budget: &'a Budget,
        config: &EndpointConfig,
        claim: &dyn Claim,
        origin: Origin,
        stop: &Stop,
    ) -> Result<(), Error> {
        self.parked = None;
        let (permit, budget) = match origin {
            Origin::Main => (&mut self.fetched, &budget.fetched),
            Origin::Parked => (&mut self.parked, &budget.parked),
        };
        *permit = None;
        let size = if applies(config) { claim.next_fetch_size(origin).await? } else { 0 };
        if size > SMALL_FETCH {
            *permit = tokio::select! {
                permit = budget.acquire_many(u32::try_from(size).unwrap_or(BUDGET).min(BUDGET)) => permit.ok(),
                () = stop.wait() => None,
            };
        }
        Ok(())
    }
}

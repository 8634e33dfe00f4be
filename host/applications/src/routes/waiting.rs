//! Limits the calls that wait for an answer, and the queries that wait for a change.

use std::{collections::HashMap, sync::Arc};

use axum::http::StatusCode;
use parking_lot::Mutex;
use sprag_core::ids::EndpointName;
use sprag_server::problem::Problem;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

const TOO_MANY_WAITING: (StatusCode, &str) = (StatusCode::TOO_MANY_REQUESTS, "SPR0231");
/// The most requests of one method that wait for one endpoint, over all listeners of a host.
const MAX_WAITING: usize = 1_000;
/// The most queries that wait on a host, over all endpoints and listeners.
const MAX_LIVE_QUERIES: usize = 10_000;
/// A waiting query keeps its message, and takes a further slot for each time this many bytes.
const BYTES_PER_SLOT: usize = 16 << 10;

/// Each endpoint has its own slots, so that a paused one does not keep out the callers of others.
#[derive(Default)]
pub(super) struct Slots(Mutex<HashMap<EndpointName, Arc<Semaphore>>>);

impl Slots {
    /// `endpoint` must exist, because its entry is never removed.
    pub(super) fn acquire(&self, endpoint: &EndpointName) -> Result<OwnedSemaphorePermit, Problem> {
        let create = || Arc::new(Semaphore::new(MAX_WAITING));
        let slots = Arc::clone(self.0.lock().entry(endpoint.clone()).or_insert_with(create));
        let detail = || {
            format!("{MAX_WAITING} calls are already waiting for endpoint {endpoint} on this host; try again in 1 s")
        };
        slots.try_acquire_owned().ok().ok_or_else(|| Problem::new(TOO_MANY_WAITING, detail()))
    }
}

pub(super) struct LiveSlots(Semaphore);

impl Default for LiveSlots {
    fn default() -> Self {
        Self(Semaphore::new(MAX_LIVE_QUERIES))
    }
}

impl LiveSlots {
    pub(super) fn acquire(&self, body_bytes: usize) -> Result<SemaphorePermit<'_>, Problem> {
        let slots = (1 + body_bytes / BYTES_PER_SLOT).min(MAX_LIVE_QUERIES);
        let detail = || format!("this host has no room beyond {MAX_LIVE_QUERIES} waiting queries; try again in 1 s");
        let acquired = self.0.try_acquire_many(u32::try_from(slots).unwrap_or(u32::MAX));
        acquired.ok().ok_or_else(|| Problem::new(TOO_MANY_WAITING, detail()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_thousand_queries_can_wait_and_a_large_one_counts_for_several() {
        let slots = LiveSlots::default();
        let mut waiting = Vec::from_iter((0..10_000).map(|_| slots.acquire(BYTES_PER_SLOT - 1).unwrap()));
        assert_eq!(slots.acquire(0).unwrap_err().status, 429);
        waiting.truncate(9_998);
        assert!(slots.acquire(2 * BYTES_PER_SLOT).is_err());
        assert!(slots.acquire(BYTES_PER_SLOT).is_ok());
    }
}

//! Limits the calls that wait for an answer.

use std::{collections::HashMap, sync::Arc};

use axum::http::StatusCode;
use parking_lot::Mutex;
use sprag_core::ids::EndpointName;
use sprag_server::problem::Problem;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const TOO_MANY_WAITING: (StatusCode, &str) = (StatusCode::TOO_MANY_REQUESTS, "SPR0231");
/// The most requests of one method that wait for one endpoint, over all listeners of a host.
const MAX_WAITING: usize = 1_000;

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

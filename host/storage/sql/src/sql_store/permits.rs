//! Divides a pool between the host's own work and the endpoints whose runs hold connections.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use sprag_core::ids::EndpointName;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Connections that neither runs nor queries hold. A run that reads state during its transaction would otherwise wait
/// for itself.
const RESERVED: usize = 2;
/// The most that runs leave to the engine and to queries.
const MAX_LEFT: usize = 12;

/// How many of a pool's connections runs may hold.
pub fn run_connections(pool_size: usize) -> usize {
    pool_size.saturating_sub((pool_size / 3).clamp(RESERVED, MAX_LEFT)).max(1)
}

pub(super) struct RunPermits {
    /// Each endpoint has one connection to itself, so that it never waits for another endpoint's provider.
    own: Mutex<HashMap<EndpointName, Arc<Semaphore>>>,
    common: Arc<Semaphore>,
    /// Bounds the sum of both in a pool that is too small for its endpoints.
    total: Arc<Semaphore>,
    pub(super) with_queries: Arc<Semaphore>,
}

pub(super) type RunPermit = [OwnedSemaphorePermit; 3];

impl RunPermits {
    pub(super) fn new(pool_size: usize, endpoints: usize) -> Self {
        let total = run_connections(pool_size);
        Self {
            own: Mutex::default(),
            common: Arc::new(Semaphore::new(total.checked_sub(endpoints).unwrap_or(total / 2))),
            total: Arc::new(Semaphore::new(total)),
            with_queries: Arc::new(Semaphore::new(pool_size.saturating_sub(RESERVED).max(1))),
        }
    }

    pub(super) async fn acquire(&self, endpoint: &EndpointName) -> RunPermit {
        let own = Arc::clone(self.own.lock().entry(endpoint.clone()).or_insert_with(|| Arc::new(Semaphore::new(1))));
        let share = tokio::select! {
            biased;
            permit = acquire(&own) => permit,
            permit = acquire(&self.common) => permit,
        };
        [share, acquire(&self.total).await, acquire(&self.with_queries).await]
    }
}

async fn acquire(semaphore: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    Arc::clone(semaphore).acquire_owned().await.expect("the semaphore is never closed")
}

//! Lets a run that ends during a restart of the database commit afterwards.
//!
//! A commit that fails is in doubt, so its message runs again and repeats its HTTP requests. One that has not been sent
//! yet can wait instead.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use sprag_store::Records as _;
use tokio::time::{sleep, timeout};

use crate::engine::queues::Queues;

/// Below the default `shutdown_grace`, so that a host still stops cleanly during an outage.
const MAX_WAIT: Duration = Duration::from_secs(20);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// If this host has lost its connection, waits until the pool reaches the database, for at most `limit`.
pub(in super::super) async fn wait_for_database(queues: &Queues, limit: Duration) {
    if !queues.0.may_be_down.load(Relaxed) {
        return;
    }
    let probe = async {
        while let Err(error) = queues.0.store.now().await {
            tracing::debug!(%error, "a commit waits for the database");
            sleep(PROBE_INTERVAL).await;
        }
    };
    // After a timeout, the commit itself reports the outage.
    if timeout(limit.min(MAX_WAIT), probe).await.is_ok() {
        queues.0.may_be_down.store(false, Relaxed);
    }
}

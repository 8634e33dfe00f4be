//! The engine's lease, which selects the host that reads a source.

use std::{sync::Arc, time::Duration};

use sprag_clock::Backoff;
use sprag_core::ids::EntityName;
use sprag_engine::{Error as EngineError, Feed, Ingress};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tracing::debug;

use crate::{BrokerConnection, ConnectorStatus, error::FeedError};

/// The longest delay adds to the time that a takeover takes.
const ACQUIRE_POLL: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(250));
const RENEW_RETRY: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
/// The lease's assumed length, until the first renewal reveals it.
const FIRST_RENEWAL_TIMEOUT: Duration = Duration::from_secs(5);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// Waits for the lease on `target` while the connection lasts. A standby host is healthy.
pub(crate) async fn acquire<C: BrokerConnection>(
    ingress: &dyn Ingress,
    target: &EntityName,
    connection: &C,
    status: &ConnectorStatus,
) -> Result<Arc<dyn Feed>, C::Error> {
    let mut backoff = ACQUIRE_POLL;
    loop {
        connection.ensure_connected()?;
        match ingress.acquire(target).await {
            Ok(Some(feed)) => return Ok(feed),
            Ok(None) => status.set_healthy(),
            Err(error) => status.set_problem(FeedError::from(error)),
        }
        sleep(backoff.next_delay()).await;
    }
}

/// Renews the lease. Returns when it is lost, or has expired while the engine was unreachable.
pub(crate) async fn keep(feed: &dyn Feed) -> FeedError {
    let mut expiry = Instant::now() + FIRST_RENEWAL_TIMEOUT;
    let mut backoff = RENEW_RETRY;
    loop {
        let began = Instant::now();
        let delay = match timeout_at(expiry, feed.renew()).await {
            Ok(Ok(remaining)) => {
                expiry = began + remaining;
                backoff.reset();
                remaining / 3
            }
            Err(_) | Ok(Err(EngineError::LockLost)) => return FeedError::LeaseExpired,
            Ok(Err(error)) if Instant::now() >= expiry => return error.into(),
            Ok(Err(_)) => backoff.next_delay(),
        };
        sleep_until(began + delay).await;
    }
}

pub(crate) async fn release(feed: &dyn Feed) {
    let released = timeout(RELEASE_TIMEOUT, feed.release()).await;
    if !matches!(released, Ok(Ok(()))) {
        debug!(?released, "cannot release the connector's lease; it will expire");
    }
}

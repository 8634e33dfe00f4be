//! Policies that the PostgreSQL and SQL Server connection pools share.

use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use sprag_store::Error;
use tokio::sync::Semaphore;

use crate::common::fault::Fault;

/// Idle connections are closed after this time, before a firewall drops them or another host runs short.
pub const IDLE: Duration = Duration::from_secs(4);
pub const MIN_BACKOFF: Duration = Duration::from_millis(50);
const DELAYS: sprag_clock::Backoff = sprag_clock::Backoff::new(MIN_BACKOFF, Duration::from_secs(1));

pub fn check_limits(size: usize, timeouts: [Duration; 2]) -> Result<(), String> {
    if size == 0 || size > Semaphore::MAX_PERMITS {
        return Err("a pool needs at least one connection".to_owned());
    }
    if timeouts.iter().any(|timeout| timeout.as_millis() == 0) {
        return Err("a database timeout must be at least 1 ms".to_owned());
    }
    Ok(())
}

/// Runs a call in its own task, so that cancelling the caller cannot interrupt a statement.
pub async fn detach<T: Send + 'static>(call: BoxFuture<'static, Result<T, Error>>) -> Result<T, Error> {
    let aborted = |error| Err(Error::Unavailable(format!("the database call was aborted: {error}")));
    tokio::spawn(call).await.unwrap_or_else(aborted)
}

/// Lends connections for one call at a time.
pub trait Lender: Clone + Send + Sync + 'static {
    /// Dropping a lease without [`Self::release`] closes its connection.
    type Lease: Send;

    fn lend(&self) -> impl Future<Output = Result<Self::Lease, Error>> + Send;

    /// Returns the connection to the pool.
    fn recycle(lease: Self::Lease);

    /// Returns the connection to the pool, or closes it if `fault` leaves its state unknown.
    fn release(lease: Self::Lease, fault: Option<&Fault>) {
        if fault.is_none_or(Fault::leaves_connection_clean) {
            Self::recycle(lease);
        }
    }

    /// Runs `work` to its end, even if the caller stops waiting.
    fn call<T: Send + 'static>(
        &self,
        work: impl for<'c> FnOnce(&'c mut Self::Lease) -> BoxFuture<'c, Result<T, Fault>> + Send + 'static,
    ) -> impl Future<Output = Result<T, Error>> + Send {
        let pool = self.clone();
        detach(Box::pin(async move {
            let mut lease = pool.lend().await?;
            let result = work(&mut lease).await;
            Self::release(lease, result.as_ref().err());
            Ok(result?)
        }))
    }
}

/// Spaces out connection attempts during an outage.
#[derive(Default)]
pub struct Backoff(Mutex<Option<FailedAttempt>>);

struct FailedAttempt {
    at: Instant,
    earlier: u32,
    error: Error,
}

impl Backoff {
    /// The last attempt's error, until the next attempt is due.
    pub fn pending_error(&self) -> Option<Error> {
        self.0
            .lock()
            .as_ref()
            .filter(|last| last.at.elapsed() < DELAYS.delay(last.earlier))
            .map(|last| last.error.clone())
    }

    pub fn record<T>(&self, attempt: Result<T, impl ToString>) -> Result<T, Error> {
        let attempt = attempt.map_err(|error| Error::Unavailable(error.to_string()));
        let mut last = self.0.lock();
        let earlier = last.as_ref().map_or(0, |last| last.earlier.saturating_add(1));
        *last = attempt.as_ref().err().map(|error| FailedAttempt { at: Instant::now(), earlier, error: error.clone() });
        attempt
    }
}

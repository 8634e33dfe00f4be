//! Staying within the namespace's throttling budget.

use std::{
    num::NonZeroU32,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use sprag_clock::{Backoff, random};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::warn;

use crate::{
    config::Config,
    fault::{Fault, condition},
};

const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The delay grows by at most this factor, so that several retries fit into a lock's duration.
const MAX_GROWTH: u32 = 4;

/// Retries operations that the broker rejected with `server-busy`. Those were not processed, so a retry is safe.
pub(crate) struct Throttle {
    delay: Duration,
    timeout: Duration,
    count: AtomicU64,
    paused_until: Mutex<Instant>,
    next_log: Mutex<Instant>,
}

impl Throttle {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            delay: config.throttle_delay,
            timeout: config.operation_timeout,
            count: AtomicU64::new(0),
            paused_until: Mutex::new(Instant::now()),
            next_log: Mutex::new(Instant::now()),
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.count.load(Relaxed)
    }

    pub(crate) async fn retry<T, F>(&self, mut operation: impl FnMut() -> F) -> Result<T, Fault>
    where
        F: Future<Output = Result<T, Fault>>,
    {
        let deadline = Instant::now() + self.timeout;
        let mut retries = 0;
        loop {
            let fault = match operation().await {
                Err(fault) if fault.is(condition::SERVER_BUSY) => fault,
                result => return result,
            };
            let delay = self.record(retries);
            if Instant::now() + delay > deadline {
                return Err(fault);
            }
            sleep(delay).await;
            retries += 1;
        }
    }

    /// Counts a throttled operation, pauses intake, and returns the delay before the next attempt.
    pub(crate) fn record(&self, retries: u32) -> Duration {
        let total = self.count.fetch_add(1, Relaxed) + 1;
        let now = Instant::now();
        *self.paused_until.lock() = now + self.delay;
        let mut next_log = self.next_log.lock();
        if now >= *next_log {
            *next_log = now + LOG_INTERVAL;
            warn!(total, "Service Bus is throttling requests; retrying them and slowing intake");
        }
        // Azure names a minimum delay, so the jitter only adds to it.
        Backoff::new(self.delay, self.delay * MAX_GROWTH).delay(retries).mul_f64(1.0 + random() / 2.0)
    }

    pub(crate) fn is_paused(&self) -> bool {
        *self.paused_until.lock() > Instant::now()
    }

    /// Delays new work after a throttled operation, which leaves the credits to messages in flight.
    pub(crate) async fn admit(&self) {
        let until = *self.paused_until.lock();
        if until > Instant::now() {
            sleep_until(until).await;
        }
    }
}

/// Limits how many messages all listings and counts peek per second, with a burst of one second's worth.
/// A page is charged after it is read, because only then is its size known.
pub(crate) struct PeekBudget {
    per_message: Duration,
    repaid_at: Mutex<Instant>,
}

impl PeekBudget {
    const BURST: Duration = Duration::from_secs(1);

    pub(crate) fn new(rate: NonZeroU32) -> Self {
        Self { per_message: Self::BURST / rate.get(), repaid_at: Mutex::new(Instant::now()) }
    }

    fn debt(&self) -> Duration {
        self.repaid_at.lock().saturating_duration_since(Instant::now() + Self::BURST)
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        !self.debt().is_zero()
    }

    pub(crate) async fn wait(&self) {
        if self.is_exhausted() {
            sleep(self.debt()).await;
        }
    }

    pub(crate) fn charge(&self, messages: usize) {
        let mut repaid_at = self.repaid_at.lock();
        *repaid_at = Instant::now().max(*repaid_at) + self.per_message.mul_f64(messages as f64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection_string::ConnectionString;

    #[tokio::test(start_paused = true)]
    async fn retries_back_off_until_the_operation_timeout() {
        let connection = ConnectionString::parse("Endpoint=sb://h;SharedAccessSignature=x").expect("valid");
        let throttle = Throttle::new(&Config::new(connection));
        let (start, mut attempts) = (Instant::now(), Vec::new());
        let result: Result<(), _> = throttle
            .retry(|| {
                attempts.push(start.elapsed().as_secs_f64());
                async { Err(Fault::broker(condition::SERVER_BUSY, "")) }
            })
            .await;
        assert!(result.is_err_and(|fault| fault.is(condition::SERVER_BUSY)));
        assert!((2.0..3.1).contains(&attempts[1]) && attempts[2] >= 6.0, "{attempts:?}");
        assert!(start.elapsed().as_secs() <= 30);
        assert_eq!(throttle.count(), attempts.len() as u64);
        let failed = Instant::now();
        throttle.admit().await;
        assert_eq!(failed.elapsed().as_secs(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn peeks_keep_to_the_rate_after_a_burst() {
        let (start, budget) = (Instant::now(), PeekBudget::new(NonZeroU32::new(400).expect("not zero")));
        for _ in 0..40 {
            budget.charge(100);
            budget.wait().await;
        }
        assert_eq!(start.elapsed().as_secs(), 9);
    }
}

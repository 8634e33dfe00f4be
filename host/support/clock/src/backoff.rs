//! Exponential backoff for every loop that retries. The caller waits, so that it can also watch for a shutdown.

use std::time::Duration;

use sprag_core::time::doubled;

use crate::random;

/// Delays that double from `first` up to `max`.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    failures: u32,
}

impl Backoff {
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max, failures: 0 }
    }

    /// The delay after `earlier` previous failures, without jitter.
    pub fn delay(&self, earlier: u32) -> Duration {
        doubled(self.first, earlier).min(self.max)
    }

    /// Counts a failure and returns the delay, less up to a quarter so that hosts do not retry in step.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.delay(self.failures);
        self.failures = self.failures.saturating_add(1);
        delay - (delay / 4).mul_f64(random())
    }

    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum_and_reset() {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_millis(500));
        for _ in 0..2 {
            for full in [100, 200, 400, 500, 500] {
                assert!((full * 3 / 4..=full).contains(&backoff.next_delay().as_millis()));
            }
            backoff.reset();
        }
        assert_eq!(backoff.delay(u32::MAX), Duration::from_millis(500));
    }
}

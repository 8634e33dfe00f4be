//! How many requests a caller may make: a client gone wild, or one that guesses tokens, must not take the host from others.

use std::{num::NonZeroU32, time::Duration};

use governor::state::{InMemoryState, NotKeyed};
use governor::{Quota, RateLimiter, clock::Clock as _, clock::DefaultClock, state::keyed::HashMapStateStore};

/// Requests a second of one token; twice as many at once.
pub(crate) const OF_A_TOKEN: u32 = 200;
/// Requests a second without a valid token, of all callers together; twice as many at once. Those with one are not held up by it.
pub(crate) const UNKNOWN: u32 = 20;

pub(crate) struct Limits {
    tokens: RateLimiter<String, HashMapStateStore<String>, DefaultClock>,
    unknown: RateLimiter<NotKeyed, InMemoryState, DefaultClock>,
    clock: DefaultClock,
}

impl Default for Limits {
    fn default() -> Self {
        let clock = DefaultClock::default();
        Self {
            tokens: RateLimiter::new(quota(OF_A_TOKEN), HashMapStateStore::default(), clock.clone()),
            unknown: RateLimiter::direct_with_clock(quota(UNKNOWN), clock.clone()),
            clock,
        }
    }
}

fn quota(each_second: u32) -> Quota {
    let count = |n| NonZeroU32::new(n).expect("more than none");
    Quota::per_second(count(each_second)).allow_burst(count(each_second * 2))
}

impl Limits {
    /// An error says when it may be tried again.
    pub(crate) fn token(&self, name: &String) -> Result<(), Duration> {
        self.tokens.check_key(name).map_err(|until| until.wait_time_from(self.clock.now()))
    }

    pub(crate) fn unknown(&self) -> Result<(), Duration> {
        self.unknown.check().map_err(|until| until.wait_time_from(self.clock.now()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_caller_does_not_use_up_anothers() {
        let limits = Limits::default();
        let (ann, bob) = ("ann".to_owned(), "bob".to_owned());
        let mut refused = None;
        // More than are refilled while this runs.
        for _ in 0..1_000_000 {
            // The wait is zero if this thread was preempted until the next refill.
            if let Some(wait) = limits.token(&ann).err().filter(|wait| !wait.is_zero()) {
                refused = Some(wait);
                break;
            }
        }
        let wait = refused.expect("a limit");
        assert!(wait <= Duration::from_secs(1), "{wait:?}");
        assert!(limits.token(&bob).is_ok());
        assert!(limits.unknown().is_ok());
    }
}

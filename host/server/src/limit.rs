//! How many requests a caller may make: a client gone wild, or one that guesses tokens, must not take the host from others.

use std::{collections::HashMap, num::NonZeroU32, time::Duration};

use governor::{DefaultDirectRateLimiter, Quota, RateLimiter, clock::Clock as _};
use parking_lot::Mutex;

/// Requests a second of a token, other than an application's, that has no rate of its own.
pub(crate) const DEFAULT_RATE: NonZeroU32 = NonZeroU32::new(200).unwrap();
/// Requests a second without a valid token, of all callers together. Those with one are not held up by it.
const UNKNOWN: NonZeroU32 = NonZeroU32::new(20).unwrap();
/// The highest rate that a token can have.
pub const MAX_RATE: u32 = 1_000_000;

/// Each limit allows a burst of twice its rate.
pub(crate) struct Limits {
    /// The key includes the rate because a token's name can be reused with another one.
    tokens: Mutex<HashMap<(String, NonZeroU32), DefaultDirectRateLimiter>>,
    unknown: DefaultDirectRateLimiter,
}

impl Default for Limits {
    fn default() -> Self {
        Self { tokens: Mutex::default(), unknown: limiter(UNKNOWN) }
    }
}

fn limiter(rate: NonZeroU32) -> DefaultDirectRateLimiter {
    RateLimiter::direct(Quota::per_second(rate).allow_burst(rate.saturating_add(rate.get())))
}

fn check(limiter: &DefaultDirectRateLimiter) -> Result<(), Duration> {
    limiter.check().map_err(|until| until.wait_time_from(limiter.clock().now()))
}

impl Limits {
    /// An error says when it may be tried again.
    pub(crate) fn token(&self, name: &str, rate: NonZeroU32) -> Result<(), Duration> {
        check(self.tokens.lock().entry((name.to_owned(), rate)).or_insert_with(|| limiter(rate)))
    }

    pub(crate) fn unknown(&self) -> Result<(), Duration> {
        check(&self.unknown)
    }
}

/// Limits the uses of sign-in links. It is separate, so that bad tokens on a public listener cannot block them.
pub struct SignInLimit(DefaultDirectRateLimiter);

impl Default for SignInLimit {
    fn default() -> Self {
        Self(limiter(UNKNOWN))
    }
}

impl SignInLimit {
    /// The error is the time until the next attempt is allowed.
    pub fn check(&self) -> Result<(), Duration> {
        check(&self.0)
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
            if let Some(wait) = limits.token(&ann, DEFAULT_RATE).err().filter(|wait| !wait.is_zero()) {
                refused = Some(wait);
                break;
            }
        }
        let wait = refused.expect("a limit");
        assert!(wait <= Duration::from_secs(1), "{wait:?}");
        assert!(limits.token(&bob, DEFAULT_RATE).is_ok());
        assert!(limits.unknown().is_ok());
    }
}

//! The host's only source of time and jitter.
//!
//! Wall time is [`now`], monotonic time is Tokio's [`Instant`], and jitter is [`random`]. They read the system unless a
//! [`VirtualClock`] has been injected into the thread, so no component takes a clock as a parameter. Ids and secrets do
//! not come from here: they must stay unpredictable.
//!
//! | For | Use | In a simulation |
//! |---|---|---|
//! | Stored and displayed times | [`now`] | Follows virtual time |
//! | Locks, deadlines and delays | Tokio's [`Instant`] and timers | Jumps when all tasks wait |
//! | Jitter | [`random`], [`Backoff`] | Comes from the seed, as do new ids and hash keys |
//! | Limits on a handler's run (`stopwatch`), and file times | [`real`] | Stays real |
//! | Leases that hosts share | The database's clock | The in-memory store's clock |
//!
//! There are two exceptions. The worker's rate limits take a `Clock` that selects monotonic time or a scenario's, and
//! the HTTP API's request limits use the `governor` crate's own clock.

mod backoff;
mod stopwatch;
mod virtual_clock;

use std::time::{Duration, SystemTime};

pub use backoff::Backoff;
use sprag_core::time::Timestamp;
pub use stopwatch::{Pause, Stopwatch, queued};
pub use tokio::time::Instant;
pub use virtual_clock::{Injected, VirtualClock, simulate};

/// The wall time.
pub fn now() -> Timestamp {
    Timestamp::default().after(since_epoch())
}

/// The wall time with the clock's full resolution.
pub fn since_epoch() -> Duration {
    VirtualClock::with_current(VirtualClock::since_epoch)
        .unwrap_or_else(|| real::system_time().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}

/// The wall time at a past or future `instant`.
pub fn at(instant: Instant) -> Timestamp {
    let current = Instant::now();
    now().after(instant - current).before(current - instant)
}

/// Sleeps until the wall time is a multiple of `interval`. Tasks that poll a store then share its round trips.
pub async fn next_tick(interval: Duration) {
    let past = since_epoch().as_nanos() % interval.as_nanos();
    tokio::time::sleep(interval - Duration::from_nanos(past as u64)).await;
}

/// Uniform in 0..1, for jitter. 0.5 if the system has no randomness.
pub fn random() -> f64 {
    let bits = VirtualClock::with_current(VirtualClock::next_bits).or_else(|| getrandom::u32().ok());
    bits.map_or(0.5, |bits| f64::from(bits) / (f64::from(u32::MAX) + 1.0))
}

/// Time that a virtual clock must not replace.
pub mod real {
    use std::time::{Instant, SystemTime};

    /// For limits on work that uses the CPU or another thread, such as a handler's run or a SQLite statement. Virtual
    /// time stands still during such work, or jumps past it.
    pub fn instant() -> Instant {
        Instant::now()
    }

    /// For comparisons with the modification times of files.
    pub fn system_time() -> SystemTime {
        SystemTime::now()
    }
}

//! Injected time and seeded jitter, for simulations and `sprag test`.

use std::{cell::RefCell, marker::PhantomData, sync::Arc, time::Duration};

use parking_lot::Mutex;
use sprag_core::time::Timestamp;
use tokio::{runtime::Builder, time::Instant};

/// 2026-03-02T09:00:00Z.
const SIMULATION_START: Timestamp = Timestamp(1_772_442_000_000);

thread_local! {
    static CURRENT: RefCell<Option<VirtualClock>> = const { RefCell::new(None) };
}

/// Replaces the system's wall time and jitter on the threads that it is injected into. Clones are the same clock.
#[derive(Debug, Clone)]
pub struct VirtualClock(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    wall: Timestamp,
    /// When the clock read `wall`, if it follows Tokio's time.
    running_since: Option<Instant>,
    generator: u64,
}

/// Restores the thread's previous clock when it is dropped.
#[must_use]
pub struct Injected {
    previous: Option<VirtualClock>,
    not_send: PhantomData<*const ()>,
}

impl VirtualClock {
    /// A clock that moves only through [`Self::set`].
    pub fn stopped(wall: Timestamp, seed: u64) -> Self {
        Self(Arc::new(Mutex::new(State { wall, running_since: None, generator: seed })))
    }

    /// A clock that reads `wall` now and then follows Tokio's time.
    pub fn running(wall: Timestamp, seed: u64) -> Self {
        Self(Arc::new(Mutex::new(State { wall, running_since: Some(Instant::now()), generator: seed })))
    }

    pub fn now(&self) -> Timestamp {
        Timestamp::default().after(self.since_epoch())
    }

    /// This thread's clock, for injection into a thread that it starts.
    pub fn current() -> Option<Self> {
        Self::with_current(Self::clone)
    }

    pub fn inject(self) -> Injected {
        Injected { previous: CURRENT.replace(Some(self)), not_send: PhantomData }
    }

    /// Changes the wall time. Monotonic time is not affected, as when an administrator sets the system's clock.
    pub fn set(&self, wall: Timestamp) {
        let mut state = self.0.lock();
        state.wall = wall;
        state.running_since = state.running_since.map(|_| Instant::now());
    }

    /// A single-threaded runtime whose blocking tasks use this clock. The caller injects it into its own thread.
    pub fn runtime(&self) -> Builder {
        let clock = self.clone();
        let mut builder = Builder::new_current_thread();
        builder.enable_all().on_thread_start(move || CURRENT.set(Some(clock.clone())));
        builder
    }

    pub(crate) fn with_current<T>(read: impl FnOnce(&Self) -> T) -> Option<T> {
        // Destructors of other thread-locals may ask for the time after this one is gone.
        CURRENT.try_with(|current| current.borrow().as_ref().map(read)).unwrap_or(None)
    }

    pub(crate) fn since_epoch(&self) -> Duration {
        let state = self.0.lock();
        state.wall.since(Timestamp::default()) + state.running_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// SplitMix64.
    pub(crate) fn next_bits(&self) -> u32 {
        let mut state = self.0.lock();
        state.generator = state.generator.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = state.generator;
        bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((bits ^ bits >> 31) >> 32) as u32
    }
}

impl Drop for Injected {
    fn drop(&mut self) {
        CURRENT.set(self.previous.take());
    }
}

/// Runs `future` on virtual time, which jumps to the next timer whenever all tasks wait. It stands still during
/// `spawn_blocking`, but not while a task waits for a socket or another thread.
///
/// # Panics
///
/// If the system cannot create a runtime.
pub fn simulate<T>(seed: u64, future: impl Future<Output = T>) -> T {
    let clock = VirtualClock::stopped(SIMULATION_START, seed);
    let _injected = clock.clone().inject();
    let runtime = clock.runtime().start_paused(true).build().expect("the system can create a runtime");
    runtime.block_on(async {
        clock.0.lock().running_since = Some(Instant::now());
        future.await
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{at, now, random, real};

    const DAY: Duration = Duration::from_secs(86_400);

    #[test]
    fn simulated_wall_time_follows_timers_on_every_thread_of_the_runtime() {
        simulate(1, async {
            let start = Instant::now();
            tokio::time::sleep(DAY).await;
            assert_eq!(now().to_string(), "2026-03-03T09:00:00.000Z");
            assert_eq!(tokio::task::spawn_blocking(now).await.unwrap(), now());
            assert_eq!((at(start), at(start + DAY * 2)), (SIMULATION_START, now().after(DAY)));

            VirtualClock::current().unwrap().set(Timestamp(0));
            tokio::time::sleep(DAY).await;
            assert_eq!((now(), start.elapsed()), (Timestamp(86_400_000), DAY * 2));
        });
    }

    #[test]
    fn the_system_clock_returns_after_an_injection() {
        let before = real::system_time().duration_since(std::time::UNIX_EPOCH).unwrap();
        let injected = VirtualClock::stopped(Timestamp(5), 0).inject();
        assert_eq!(now(), Timestamp(5));
        drop(injected);
        assert!(crate::since_epoch() >= before);
    }

    #[test]
    fn a_seed_decides_the_jitter() {
        let draw = |seed| simulate(seed, async { [random(), random()] });
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
        // SplitMix64's first output for seed 0 is 0xe220a8397b1dcdaf.
        assert_eq!(VirtualClock::stopped(Timestamp(0), 0).next_bits(), 0xe220_a839);
    }
}

//! Measures a run's time without its waits in the host's own queues.

use std::{future::poll_fn, pin::pin, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

tokio::task_local! {
    static CURRENT: Stopwatch;
}

/// Clones are the same stopwatch.
#[derive(Clone)]
pub struct Stopwatch(Arc<Mutex<State>>);

struct State {
    started: Instant,
    really_started: std::time::Instant,
    /// The length of the pauses that have ended.
    skipped: Duration,
    pauses: usize,
    /// The reading while `pauses` is not zero.
    paused_at: Duration,
}

/// Stops a stopwatch until it is dropped. Pauses can overlap.
#[must_use]
pub struct Pause(Stopwatch);

impl State {
    /// Virtual time stands still during a computation, and real time does not follow its jumps.
    fn age(&self) -> Duration {
        self.started.elapsed().max(self.really_started.elapsed())
    }

    fn elapsed(&self) -> Duration {
        if self.pauses > 0 { self.paused_at } else { self.age().saturating_sub(self.skipped) }
    }
}

impl Stopwatch {
    pub fn start() -> Self {
        Self(Arc::new(Mutex::new(State {
            started: Instant::now(),
            really_started: std::time::Instant::now(),
            skipped: Duration::ZERO,
            pauses: 0,
            paused_at: Duration::ZERO,
        })))
    }

    pub fn elapsed(&self) -> Duration {
        self.0.lock().elapsed()
    }

    pub fn is_paused(&self) -> bool {
        self.0.lock().pauses > 0
    }

    pub fn pause(&self) -> Pause {
        let mut state = self.0.lock();
        state.paused_at = state.elapsed();
        state.pauses += 1;
        Pause(self.clone())
    }

    /// Takes back time that has already been counted.
    pub fn discount(&self, time: Duration) {
        let mut state = self.0.lock();
        state.skipped += time;
        state.paused_at = state.paused_at.saturating_sub(time);
    }

    /// Each [`queued`] that `future` awaits stops this stopwatch.
    pub fn scope<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), future)
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        state.pauses -= 1;
        if state.pauses == 0 {
            state.skipped = state.age().saturating_sub(state.paused_at);
        }
    }
}

/// Waits in one of the host's own queues, and stops the clock of the run that this task serves, if there is one.
///
/// `wait` must not include I/O without a timeout of its own, because a run detects a silent store by its clock.
pub async fn queued<F: Future>(wait: F) -> F::Output {
    let mut wait = pin!(wait);
    let mut pause = None;
    poll_fn(|context| {
        let polled = wait.as_mut().poll(context);
        if polled.is_pending() && pause.is_none() {
            pause = CURRENT.try_with(Stopwatch::pause).ok();
        }
        polled
    })
    .await
}

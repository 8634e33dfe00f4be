//! Waiting without depending on the machine's speed.

use std::{sync::mpsc, time::Duration};

use tokio::time::{self, Instant};

/// The longest wait for something that must happen. Only a hang reaches it.
pub const HANG_GUARD: Duration = Duration::from_secs(60);
/// A wait, lease or timeout that does not end during a test.
pub const ENDLESS: Duration = Duration::from_secs(3_600);

/// Polls until `holds` returns true.
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + HANG_GUARD;
    while !holds().await {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        time::sleep(Duration::from_millis(5)).await;
    }
}

/// Awaits `work`, and panics if it hangs.
pub async fn guarded<T>(what: &str, work: impl Future<Output = T>) -> T {
    time::timeout(HANG_GUARD, work).await.unwrap_or_else(|_| panic!("timed out waiting until {what}"))
}

/// Moves Tokio's clock forward, which fires the timeouts that have started. Needs a single-threaded runtime.
pub async fn skip(duration: Duration) {
    time::pause();
    time::advance(duration).await;
    time::resume();
}

/// Runs `work` while Tokio's clock stands still, so that none of its timeouts fires. Needs a single-threaded runtime.
pub async fn with_stopped_clock<T>(work: impl Future<Output = T>) -> T {
    let (running, finished) = mpsc::channel::<()>();
    // A paused clock does not advance by itself while a blocking task runs.
    let blocker = tokio::task::spawn_blocking(move || finished.recv_timeout(HANG_GUARD));
    time::pause();
    let result = work.await;
    time::resume();
    drop(running);
    assert_eq!(blocker.await.expect("it does not panic"), Err(mpsc::RecvTimeoutError::Disconnected), "the work hung");
    result
}

//! Waits for conditions, and the size of scenarios.

use std::time::Duration;

use tokio::{
    runtime::{Builder, Handle, RuntimeFlavor},
    time::{Instant, sleep, timeout},
};

/// The only upper bound on real time. It ends a wait that would never end.
pub(crate) const HANG_GUARD: Duration = Duration::from_secs(60);
/// Shorter than the worker's 30 s fallbacks, so that a missed wake-up fails the test.
const VIRTUAL_LIMIT: Duration = Duration::from_secs(20);
pub(crate) const HOUR: Duration = Duration::from_secs(3_600);

pub(crate) fn on_virtual_time<T>(scenario: impl Future<Output = T>) -> T {
    sprag_clock::simulate(sprag_testkit::seed().unwrap_or(1), Box::pin(scenario))
}

pub(crate) fn on_real_time<T>(scenario: impl Future<Output = T>) -> T {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime").block_on(scenario)
}

/// In this crate, every single-threaded runtime has a paused clock and no other does.
pub(crate) fn is_time_virtual() -> bool {
    Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread
}

/// `long` if `SPRAG_SOAK` is set.
pub(crate) fn soak_size<T>(short: T, long: T) -> T {
    if std::env::var_os("SPRAG_SOAK").is_some() { long } else { short }
}

pub(crate) fn wait_limit() -> Duration {
    if is_time_virtual() { VIRTUAL_LIMIT } else { HANG_GUARD }
}

/// Returns whether the condition came to hold within the limit. Polls less often the longer it waits.
pub(crate) async fn poll(limit: Duration, mut holds: impl AsyncFnMut() -> bool) -> bool {
    let began = Instant::now();
    let waited = timeout(limit, async {
        while !holds().await {
            sleep((began.elapsed() / 8).clamp(Duration::from_millis(2), Duration::from_millis(100))).await;
        }
    });
    waited.await.is_ok()
}

pub(crate) async fn until(what: &str, holds: impl AsyncFnMut() -> bool) {
    until_within(wait_limit(), what, holds).await;
}

/// For longer waits on virtual time.
pub(crate) async fn until_within(limit: Duration, what: &str, holds: impl AsyncFnMut() -> bool) {
    assert!(poll(limit, holds).await, "{what}: not within {limit:?}");
}

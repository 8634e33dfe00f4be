//! Gives a backlog a lower priority for the processor while callers wait.
//!
//! The executor has no priorities. Each event of a call, such as a commit or a response, would otherwise wait for one
//! run in every slot.

use std::time::Duration;

use tokio::{runtime::Handle, sync::Semaphore, task::yield_now};

use crate::config::EndpointConfig;

/// A caller's messages are claimed first, so a message that has waited this long is taken for a part of a backlog.
const BACKLOG_AGE: Duration = Duration::from_millis(250);
/// With two, a thread that has finished a run finds another.
const READY_PER_THREAD: usize = 2;

/// Bounds the backlog's runs in the executor's queues, for all endpoints of a host.
pub(crate) struct Pacer(Semaphore);

impl Pacer {
    pub(crate) fn for_current_runtime() -> Self {
        Self(Semaphore::new(READY_PER_THREAD * Handle::current().metrics().num_workers()))
    }

    /// Lets the tasks that are ready go before the run of a message of this age.
    pub(crate) async fn yield_to_callers(&self, config: &EndpointConfig, age: Duration) {
        if age >= BACKLOG_AGE && config.transport.call_support().is_some_and(|support| !support.callers().is_empty()) {
            let _permit = self.0.acquire().await.expect("the semaphore is never closed");
            yield_now().await;
        }
    }
}

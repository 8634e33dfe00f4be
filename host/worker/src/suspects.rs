//! Finds the message that crashes the host, without blaming those that ran at the same time.
//!
//! Every run that a crash interrupted is a suspect. Suspects start one at a time: each when its predecessor has ended
//! or waits outside the host. A suspect's last permitted try has the host to itself while it executes
//! (`delivery/last_try.rs`), and only a crash at such a time fails it as `host-ended`.

use std::{sync::Arc, time::Duration};

use sprag_core::machine::Crashes;
use sprag_runtime::{
    execution_gate::{Closed, ExecutionGate},
    waiting::{self, PermitUntilWait},
};
use tokio::{
    sync::{Mutex, MutexGuard, Semaphore},
    time::timeout,
};

/// Admits the runs of all endpoints of a host.
pub(crate) struct Isolation {
    /// For all runs but last tries.
    pub(crate) gate: Arc<ExecutionGate>,
    start: Arc<Semaphore>,
    /// Last tries queue here, so that the other runs continue between any two of them.
    line: Mutex<()>,
}

impl Default for Isolation {
    fn default() -> Self {
        Self { gate: Arc::default(), start: Arc::new(Semaphore::new(1)), line: Mutex::default() }
    }
}

/// The right to run, held until the run's commit has ended.
pub(crate) struct RunPermit {
    _start: Option<PermitUntilWait>,
}

impl Drop for RunPermit {
    fn drop(&mut self) {
        waiting::leave_gate();
    }
}

impl Isolation {
    pub(crate) async fn admit(&self, crashes: Crashes) -> RunPermit {
        let mut start = None;
        if !crashes.is_last_try {
            waiting::set_gate(&self.gate);
            if crashes.count > 0 {
                let permit = Arc::clone(&self.start).acquire_owned().await.expect("the semaphore is never closed");
                start = Some(PermitUntilWait::new(permit));
            }
        }
        waiting::enter_gate().await;
        RunPermit { _start: start }
    }

    /// Returns once no other run executes, or `None` if one keeps executing for `max_delay`.
    pub(crate) async fn take_host(&self, max_delay: Duration) -> Option<(MutexGuard<'_, ()>, Closed)> {
        let _waiter = self.gate.add_waiter();
        let first_in_line = self.line.lock().await;
        Some((first_in_line, timeout(max_delay, self.gate.close()).await.ok()?))
    }
}

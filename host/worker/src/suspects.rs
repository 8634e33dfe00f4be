//! Finds the message that crashes the host, without blaming those that ran at the same time.
//!
//! Every run that a crash interrupted is a suspect. Suspects start one at a time: each when its predecessor has ended
//! or waits outside the host. A suspect's last permitted try has the whole host to itself, and only a crash during such
//! a try fails it as `host-ended`.

use std::sync::Arc;

use sprag_core::machine::Crashes;
use sprag_runtime::waiting::{self, PermitUntilWait};
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard, Semaphore, SemaphorePermit};

/// How many suspects may be in progress at first. Another crash would make them all run alone. Each one that ends adds
/// a place, so thousands of slow runs recover in a few rounds.
const INITIAL_WINDOW: usize = 64;

/// Admits the runs of all endpoints of a host.
pub(crate) struct Isolation {
    window: Semaphore,
    start: Arc<Semaphore>,
    host: RwLock<()>,
}

impl Default for Isolation {
    fn default() -> Self {
        Self { window: Semaphore::new(INITIAL_WINDOW), start: Arc::new(Semaphore::new(1)), host: RwLock::default() }
    }
}

/// The right to run, held until the run's commit has ended.
pub(crate) enum RunPermit<'a> {
    Shared { _host: RwLockReadGuard<'a, ()>, _suspect: Option<SuspectPermit<'a>> },
    Alone { _host: RwLockWriteGuard<'a, ()> },
}

pub(crate) struct SuspectPermit<'a> {
    window: &'a Semaphore,
    _place: SemaphorePermit<'a>,
    _start: PermitUntilWait,
}

impl Drop for SuspectPermit<'_> {
    fn drop(&mut self) {
        if self.window.available_permits() < INITIAL_WINDOW - 1 {
            self.window.add_permits(1);
        }
    }
}

impl Isolation {
    pub(crate) async fn admit(&self, crashes: Crashes) -> RunPermit<'_> {
        if crashes.is_last_try {
            return RunPermit::Alone { _host: self.host.write().await };
        }
        // Suspects in line count as waiting, so that they do not keep the endpoint's slots from other messages.
        let suspect =
            if crashes.count > 0 { Some(Box::pin(waiting::outside(self.admit_suspect())).await) } else { None };
        RunPermit::Shared { _host: self.host.read().await, _suspect: suspect }
    }

    async fn admit_suspect(&self) -> SuspectPermit<'_> {
        let place = self.window.acquire().await.expect("the semaphore is never closed");
        let start = Arc::clone(&self.start).acquire_owned().await.expect("the semaphore is never closed");
        SuspectPermit { window: &self.window, _place: place, _start: PermitUntilWait::new(start) }
    }
}

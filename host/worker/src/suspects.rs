//! Finds the message that crashes the host, without blaming those that ran at the same time.
//!
//! Every run that a crash interrupted is a suspect. Suspects start one at a time: each when its predecessor has ended
//! or waits outside the host. A suspect's last permitted try has the whole host to itself, and only a crash during such
//! a try fails it as `host-ended`.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use sprag_core::machine::Crashes;
use sprag_runtime::waiting::PermitUntilWait;
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard, Semaphore, SemaphorePermit};

/// How many suspects may be in progress, at first and at most. Each one that ends adds a place. Another crash would
/// make them all run alone, together with those in line. The line keeps its endpoints' slots, so it stays short.
const INITIAL_WINDOW: usize = 64;
const MAX_WINDOW: usize = 256;

/// Admits the runs of all endpoints of a host.
pub(crate) struct Isolation {
    window: Semaphore,
    ended_suspects: AtomicUsize,
    start: Arc<Semaphore>,
    host: RwLock<()>,
}

impl Default for Isolation {
    fn default() -> Self {
        Self {
            window: Semaphore::new(INITIAL_WINDOW),
            ended_suspects: AtomicUsize::new(0),
            start: Arc::new(Semaphore::new(1)),
            host: RwLock::default(),
        }
    }
}

/// The right to run, held until the run's commit has ended.
pub(crate) enum RunPermit<'a> {
    Shared { _host: RwLockReadGuard<'a, ()>, _suspect: Option<SuspectPermit<'a>> },
    Alone { _host: RwLockWriteGuard<'a, ()> },
}

pub(crate) struct SuspectPermit<'a> {
    isolation: &'a Isolation,
    _place: SemaphorePermit<'a>,
    _start: Option<PermitUntilWait>,
}

impl Drop for SuspectPermit<'_> {
    fn drop(&mut self) {
        if self.isolation.ended_suspects.fetch_add(1, Relaxed) < MAX_WINDOW - INITIAL_WINDOW {
            self.isolation.window.add_permits(1);
        }
    }
}

impl Isolation {
    /// `is_at_risk`: a crash would be its second, even if `crashes` does not count the first.
    pub(crate) async fn admit(&self, crashes: Crashes, is_at_risk: bool) -> RunPermit<'_> {
        if crashes.is_last_try {
            return RunPermit::Alone { _host: self.host.write().await };
        }
        let suspect = if crashes.count > 0 || is_at_risk { Some(self.admit_suspect(crashes).await) } else { None };
        RunPermit::Shared { _host: self.host.read().await, _suspect: suspect }
    }

    async fn admit_suspect(&self, crashes: Crashes) -> SuspectPermit<'_> {
        let place = self.window.acquire().await.expect("the semaphore is never closed");
        let mut start = None;
        if crashes.count > 0 {
            let permit = Arc::clone(&self.start).acquire_owned().await.expect("the semaphore is never closed");
            start = Some(PermitUntilWait::new(permit));
        }
        SuspectPermit { isolation: self, _place: place, _start: start }
    }
}

//! Finds the message that crashes the host, without blaming those that ran at the same time.
//!
//! Every run that a crash interrupted is a suspect. Suspects are retried one at a time. A suspect's last permitted try
//! has the whole host to itself, and only a crash during such a try fails it as `host-ended`.

use sprag_core::machine::Crashes;
use tokio::sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Admits the runs of all endpoints of a host.
#[derive(Default)]
pub(crate) struct Isolation {
    suspect: Mutex<()>,
    host: RwLock<()>,
}

/// The right to run, held until the run's commit has ended.
pub(crate) enum RunPermit<'a> {
    Shared { _host: RwLockReadGuard<'a, ()>, _suspect: Option<MutexGuard<'a, ()>> },
    Alone { _host: RwLockWriteGuard<'a, ()> },
}

impl Isolation {
    pub(crate) async fn admit(&self, crashes: Crashes) -> RunPermit<'_> {
        if crashes.is_last_try {
            return RunPermit::Alone { _host: self.host.write().await };
        }
        let suspect = if crashes.count > 0 { Some(self.suspect.lock().await) } else { None };
        RunPermit::Shared { _host: self.host.read().await, _suspect: suspect }
    }
}

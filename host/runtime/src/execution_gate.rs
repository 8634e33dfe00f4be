//! Keeps runs from executing, so that a crash can be attributed to another. A run leaves its gate while it waits.

use std::sync::Arc;

use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock, watch};

pub type Entered = OwnedRwLockReadGuard<()>;
/// Dropping it opens the gate.
pub type Closed = OwnedRwLockWriteGuard<()>;

#[derive(Default)]
pub struct ExecutionGate {
    lock: Arc<RwLock<()>>,
    waiters: watch::Sender<usize>,
}

/// Counts as waiting at a gate until it is dropped.
pub struct Waiter<'a>(&'a ExecutionGate);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.waiters.send_modify(|count| *count -= 1);
    }
}

impl ExecutionGate {
    pub(crate) async fn enter(&self) -> Entered {
        if let Ok(entered) = Arc::clone(&self.lock).try_read_owned() {
            return entered;
        }
        let _waiter = self.add_waiter();
        Arc::clone(&self.lock).read_owned().await
    }

    /// Lets no further task enter, and returns once all have left.
    pub async fn close(&self) -> Closed {
        Arc::clone(&self.lock).write_owned().await
    }

    pub fn add_waiter(&self) -> Waiter<'_> {
        self.waiters.send_modify(|count| *count += 1);
        Waiter(self)
    }

    /// Returns once the gate has a waiter.
    pub async fn until_wanted(&self) {
        self.waiters.subscribe().wait_for(|count| *count > 0).await.expect("`self` has the sender");
    }
}

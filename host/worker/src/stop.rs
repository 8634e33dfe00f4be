//! The shutdown signal.

use std::time::Duration;

use tokio::sync::watch;

/// Tells everything to stop, and whether it was told.
#[derive(Clone, Debug)]
pub struct Stop(pub(crate) watch::Receiver<bool>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wait {
    Passed,
    Stopped,
}

impl Stop {
    /// The sender sets it by sending true.
    pub fn new() -> (watch::Sender<bool>, Self) {
        let (sender, receiver) = watch::channel(false);
        (sender, Self(receiver))
    }

    pub fn is_set(&self) -> bool {
        *self.0.borrow()
    }

    pub async fn pause(&self, time: Duration) -> Wait {
        tokio::time::timeout(time, self.wait()).await.map_or(Wait::Passed, |()| Wait::Stopped)
    }

    pub async fn wait(&self) {
        let mut stop = self.0.clone();
        // A sender that is gone can no longer say when to stop: the same as having said it.
        let _ = stop.wait_for(|stop| *stop).await;
    }
}

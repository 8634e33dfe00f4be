//! Tells connections and waiting requests that the server is stopping.

use tokio::sync::watch;

/// A route that waits selects on this, because the server finishes all requests before it stops.
#[derive(Clone)]
pub struct Shutdown(watch::Receiver<bool>);

impl Shutdown {
    /// The shutdown begins when the sender sends `true` or is dropped.
    pub fn channel() -> (watch::Sender<bool>, Self) {
        let (sender, receiver) = watch::channel(false);
        (sender, Self(receiver))
    }

    pub async fn wait(&self) {
        let mut receiver = self.0.clone();
        // An error means that the sender was dropped.
        let _ = receiver.wait_for(|has_begun| *has_begun).await;
    }
}

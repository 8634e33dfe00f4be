//! Holds a run's HTTP requests back until the host is ready for them.

use tokio::sync::{Notify, watch};

/// Lets the host do work that only a run with HTTP requests needs.
#[derive(Default)]
pub struct RequestGate {
    first_request: Notify,
    is_open: watch::Sender<bool>,
}

impl RequestGate {
    /// Returns once a request is waiting.
    pub async fn wait_for_request(&self) {
        self.first_request.notified().await;
    }

    pub fn open(&self) {
        self.is_open.send_replace(true);
    }

    pub async fn pass(&self) {
        self.first_request.notify_one();
        self.is_open.subscribe().wait_for(|is_open| *is_open).await.expect("the gate holds the sender");
    }
}

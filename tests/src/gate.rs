//! An HTTP server that holds a handler's run until the test releases it.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use axum::{Router, routing::any};
use tokio::{net::TcpListener, runtime::Runtime, sync::watch};

use crate::{
    flow,
    host::{PATIENCE, until},
};

/// For the handler `guests/test/http`.
pub struct Gate {
    address: String,
    is_open: watch::Sender<bool>,
    free_requests: Arc<AtomicUsize>,
    _runtime: Runtime,
}

impl Gate {
    pub fn closed() -> Self {
        let runtime = flow::runtime();
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a free port");
        let address = listener.local_addr().expect("a bound socket").to_string();
        let is_open = watch::Sender::new(false);
        let shared = is_open.clone();
        let hold = move || async move {
            shared.subscribe().wait_for(|is_open| *is_open).await.expect("this task holds a sender");
        };
        let free_requests = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&free_requests);
        let count = move || async move { _ = counter.fetch_add(1, Relaxed) };
        let router = Router::new().route("/held", any(hold)).route("/free", any(count));
        runtime.spawn(axum::serve(listener, router).into_future());
        Self { address, is_open, free_requests, _runtime: runtime }
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    /// The handler's `grant` key.
    pub fn grant(&self) -> String {
        format!("grant = [\"state\", \"http:{}\"]", self.address)
    }

    /// The URL whose response waits for [`Gate::open`].
    pub fn held_url(&self) -> String {
        format!("http://{}/held", self.address)
    }

    /// The URL that responds at once.
    pub fn free_url(&self) -> String {
        format!("http://{}/free", self.address)
    }

    pub fn wait_for_request(&self) {
        self.wait_for_requests(1);
    }

    pub fn wait_for_requests(&self, count: usize) {
        until("requests wait at the gate", PATIENCE, || (self.is_open.receiver_count() >= count).then_some(()));
    }

    pub fn held_requests(&self) -> usize {
        self.is_open.receiver_count()
    }

    pub fn free_requests(&self) -> usize {
        self.free_requests.load(Relaxed)
    }

    pub fn open(&self) {
        self.is_open.send_replace(true);
    }
}

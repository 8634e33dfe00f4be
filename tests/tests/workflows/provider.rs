//! A fake payment provider, which records the idempotency key of every request.

#![allow(clippy::unwrap_used, reason = "a failing helper fails its test")]

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    Router,
    body::Bytes,
    extract::State,
    http::{HeaderMap, StatusCode, Uri},
};
use parking_lot::Mutex;
use sprag_tests::{
    flow,
    host::{PATIENCE, until},
};
use tokio::{net::TcpListener, runtime::Runtime, sync::watch};

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    Hold,
    Refuse,
}

/// The maps are by path, without the leading slash.
#[derive(Default)]
struct Shared {
    keys: Mutex<BTreeMap<String, Vec<String>>>,
    /// Each open request has a clone.
    open: Mutex<BTreeMap<String, Arc<()>>>,
    faults: watch::Sender<BTreeMap<String, Fault>>,
}

/// Responds with 200, unless the test has set a fault for the path.
pub(crate) struct Provider {
    pub(crate) address: String,
    shared: Arc<Shared>,
    _runtime: Runtime,
}

impl Provider {
    pub(crate) fn start() -> Self {
        let runtime = flow::runtime();
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let shared = Arc::new(Shared::default());
        let router = Router::new().fallback(respond).with_state(Arc::clone(&shared));
        runtime.spawn(axum::serve(listener, router).into_future());
        Self { address, shared, _runtime: runtime }
    }

    pub(crate) fn url(&self, path: &str) -> String {
        format!("http://{}/{path}", self.address)
    }

    /// Delays the responses until [`Provider::accept`].
    pub(crate) fn hold(&self, path: &str) {
        self.set_fault(path, Fault::Hold);
    }

    /// Responds with 503 until [`Provider::accept`].
    pub(crate) fn refuse(&self, path: &str) {
        self.set_fault(path, Fault::Refuse);
    }

    fn set_fault(&self, path: &str, fault: Fault) {
        self.shared.faults.send_modify(|faults| _ = faults.insert(path.to_owned(), fault));
    }

    pub(crate) fn accept(&self, path: &str) {
        self.shared.faults.send_modify(|faults| _ = faults.remove(path));
    }

    /// One key per request, in order.
    pub(crate) fn keys(&self, path: &str) -> Vec<String> {
        self.shared.keys.lock().get(path).cloned().unwrap_or_default()
    }

    /// Waits until the host has closed the held requests.
    pub(crate) fn wait_until_closed(&self, path: &str) {
        let is_closed = || self.shared.open.lock().get(path).is_none_or(|open| Arc::strong_count(open) == 1);
        until(&format!("{path} has no open request"), PATIENCE, || is_closed().then_some(()));
    }

    pub(crate) fn wait_for_requests(&self, path: &str, count: usize) {
        until(&format!("{path} has {count} requests"), PATIENCE, || (self.keys(path).len() >= count).then_some(()));
    }
}

/// Reads the body first, because an earlier response would cut the request short.
async fn respond(State(shared): State<Arc<Shared>>, uri: Uri, headers: HeaderMap, _body: Bytes) -> StatusCode {
    let path = uri.path().trim_start_matches('/');
    let key = headers["idempotency-key"].to_str().unwrap();
    let _open = Arc::clone(shared.open.lock().entry(path.to_owned()).or_default());
    let mut faults = shared.faults.subscribe();
    // Decided before the request is recorded, so that a test which has seen it cannot change its response.
    let fault = faults.borrow().get(path).copied();
    shared.keys.lock().entry(path.to_owned()).or_default().push(key.to_owned());
    if fault == Some(Fault::Refuse) {
        return StatusCode::SERVICE_UNAVAILABLE;
    }
    faults.wait_for(|faults| faults.get(path) != Some(&Fault::Hold)).await.unwrap();
    StatusCode::OK
}

//! The HTTP service that the recorded workflows call after the upgrade. It declines only the session `declined`.

use std::sync::Arc;

use axum::{
    Router,
    extract::State,
    http::{HeaderMap, StatusCode, Uri},
};
use parking_lot::Mutex;
use sprag_tests::host::Place;
use tokio::{net::TcpListener, runtime::Runtime};

use crate::core::compatibility::fixtures::replace_in;

/// Pairs of `SESSION/STEP` and idempotency key.
pub(crate) type Requests = Vec<(String, String)>;

pub(crate) struct Provider {
    requests: Arc<Mutex<Requests>>,
    _runtime: Runtime,
}

impl Provider {
    /// Also puts its address into the directory's configuration.
    pub(crate) fn start(place: &Place) -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a free port");
        let address = listener.local_addr().expect("a bound socket").to_string();
        replace_in(place, "sprag.toml", "PROVIDER", &address);
        let requests = Arc::new(Mutex::new(Requests::new()));
        let router = Router::new().fallback(respond).with_state(Arc::clone(&requests));
        runtime.spawn(axum::serve(listener, router).into_future());
        Self { requests, _runtime: runtime }
    }

    pub(crate) fn requests(&self) -> Requests {
        self.requests.lock().clone()
    }
}

async fn respond(State(requests): State<Arc<Mutex<Requests>>>, uri: Uri, headers: HeaderMap) -> (StatusCode, String) {
    let step = uri.path().trim_start_matches('/');
    let key = headers["idempotency-key"].to_str().expect("an ASCII key");
    requests.lock().push((step.to_owned(), key.to_owned()));
    let (session, name) = step.split_once('/').expect("a session and a step");
    let status = if session == "declined" { StatusCode::PAYMENT_REQUIRED } else { StatusCode::OK };
    (status, format!("new {name}"))
}

//! The order sample's inventory, payment provider and carrier, with a ledger of the requests that had an effect.
//!
//! A URL starts with the number of the host that uses it. The ids of reservations, charges and parcels start with
//! their order's id.

use std::{collections::BTreeMap, future, sync::Arc};

use axum::{
    Router,
    body::Bytes,
    extract::State,
    http::{HeaderMap, StatusCode, Uri},
};
use parking_lot::Mutex;
use serde_json::{Value, json};
use sprag_tests::host::{PATIENCE, until};
use tokio::{net::TcpListener, runtime::Runtime};

#[derive(Default)]
struct Ledger {
    /// The path and the body of each request that had an effect, by its idempotency key.
    effects: BTreeMap<String, (String, Value)>,
    /// Requests whose key had been used for another request.
    conflicts: Vec<String>,
    /// The next new effect on this path gets no response.
    path_to_hold: Option<&'static str>,
    /// The host that waits for that response.
    held_host: Option<usize>,
}

pub(super) struct Providers {
    pub(super) address: String,
    ledger: Arc<Mutex<Ledger>>,
}

impl Providers {
    pub(super) fn start(runtime: &Runtime) -> Self {
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a free port");
        let address = listener.local_addr().expect("a bound socket").to_string();
        let ledger = Arc::new(Mutex::new(Ledger::default()));
        let router = Router::new().fallback(answer).with_state(Arc::clone(&ledger));
        runtime.spawn(axum::serve(listener, router).into_future());
        Self { address, ledger }
    }

    /// The next new request to this path takes effect, but gets no response.
    pub(super) fn hold_next(&self, path: &'static str) {
        self.ledger.lock().path_to_hold = Some(path);
    }

    /// Returns the number of the host whose request is held.
    pub(super) fn wait_for_held_host(&self) -> usize {
        until("a request is held", PATIENCE, || self.ledger.lock().held_host.take())
    }

    /// The sorted effects of each order, such as `charges` and `bookings north`. Each key counts once.
    pub(super) fn effects(&self) -> BTreeMap<String, Vec<String>> {
        let ledger = self.ledger.lock();
        assert!(ledger.conflicts.is_empty(), "different requests shared a key: {:#?}", ledger.conflicts);
        let mut effects = BTreeMap::<String, Vec<String>>::new();
        for (path, body) in ledger.effects.values() {
            let subject = ["order", "reservation", "charge", "parcel"].into_iter().find_map(|name| body[name].as_str());
            let subject = subject.expect("a request names its subject");
            let (order, effect) = match subject.split_once('/') {
                Some((order, warehouse)) => (order, format!("{path} {warehouse}")),
                None => (subject, path.clone()),
            };
            effects.entry(order.to_owned()).or_default().push(effect);
        }
        effects.values_mut().for_each(|list| list.sort());
        effects
    }
}

impl Ledger {
    /// Returns whether the response is held.
    fn record(&mut self, host: usize, key: &str, path: &str, body: Value) -> bool {
        let request = (path.to_owned(), body);
        if let Some(earlier) = self.effects.get(key) {
            if *earlier != request {
                self.conflicts.push(format!("{key}: {earlier:?} and {request:?}"));
            }
            return false;
        }
        self.effects.insert(key.to_owned(), request);
        if self.path_to_hold != Some(path) {
            return false;
        }
        self.path_to_hold = None;
        self.held_host = Some(host);
        true
    }
}

async fn answer(
    State(ledger): State<Arc<Mutex<Ledger>>>,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> (StatusCode, String) {
    let (host, path) = uri.path()[1..].split_once('/').expect("a host's number and a path");
    let host: usize = host.parse().expect("a host's number");
    let key = headers["idempotency-key"].to_str().expect("an ASCII key");
    let body: Value = serde_json::from_slice(&body).expect("a JSON body");
    let reply = match decide(path, &body) {
        Ok(reply) => reply,
        Err(status) => return (status, String::new()),
    };
    let is_held = ledger.lock().record(host, key, path, body);
    if is_held {
        future::pending::<()>().await;
    }
    (StatusCode::OK, reply.to_string())
}

/// A refusal has no effect.
fn decide(path: &str, body: &Value) -> Result<Value, StatusCode> {
    let has_lamp = body["items"].as_array().is_some_and(|items| items.contains(&json!("lamp")));
    match path {
        "reservations" => Ok(reserve(body)),
        "charges" if body["card"] == "tok_declined" => Err(StatusCode::PAYMENT_REQUIRED),
        "charges" => Ok(json!({ "id": body["order"] })),
        "bookings" if has_lamp && body["country"] == "IS" => Err(StatusCode::UNPROCESSABLE_ENTITY),
        "bookings" if has_lamp && body["country"] == "AQ" => Err(StatusCode::SERVICE_UNAVAILABLE),
        "bookings" => Ok(json!({ "tracking": body["parcel"] })),
        "releases" | "refunds" | "cancellations" => Ok(json!({})),
        _ => Err(StatusCode::NOT_FOUND),
    }
}

/// Every order has a book and a lamp, from two warehouses. Further items are missing.
fn reserve(body: &Value) -> Value {
    let order = body["order"].as_str().expect("an order's id");
    let missing = &body["items"].as_array().expect("a list of items")[2..];
    let north = json!({ "id": format!("{order}/north"), "items": ["book"] });
    let south = json!({ "id": format!("{order}/south"), "items": ["lamp"] });
    json!({ "id": order, "cents": 4700, "parcels": [north, south], "missing": missing })
}

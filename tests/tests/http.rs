//! A handler that calls somebody over HTTP and keeps books: what leaves can leave again, what is in the host counts once (spec 4). The process is the
//! real one, and is killed while it waits for an answer.

use std::sync::Arc;

use axum::{
    Router,
    extract::State,
    http::{HeaderMap, StatusCode},
};
use parking_lot::Mutex;
use serde_json::{Value, json};
use sprag_tests::host::{PATIENCE, Place, until};
use tokio::runtime::Runtime;

/// Somebody who is slow, then busy, and then does what it is asked for.
#[derive(Clone, Default)]
struct Shop {
    /// The key of each request.
    asked: Arc<Mutex<Vec<String>>>,
}

impl Shop {
    fn asked(&self) -> Vec<String> {
        self.asked.lock().clone()
    }
}

async fn charge(State(shop): State<Shop>, headers: HeaderMap) -> StatusCode {
    let key = headers.get("idempotency-key").and_then(|key| key.to_str().ok()).unwrap_or_default();
    let nth = {
        let mut asked = shop.asked.lock();
        asked.push(key.to_owned());
        asked.len()
    };
    match nth {
        1 => std::future::pending().await,
        2 => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::OK,
    }
}

#[test]
fn a_request_is_made_again_and_its_run_counts_once() {
    let runtime = Runtime::new().expect("threads");
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("a free port");
    let address = listener.local_addr().expect("it listens");
    let shop = Shop::default();
    let app = Router::new().fallback(charge).with_state(shop.clone());
    runtime.spawn(async move { axum::serve(listener, app).await });

    let grant = format!("http:{address}");
    let config = format!(
        r#"
[embedded]
listen = "off"
administration = "off"

[host]
console = "127.0.0.1:0"

[[queue]]
name = "work"
requires_session = true

[[endpoint]]
name = "work"
source = {{ queue = "work" }}
handlers = ["http"]
inbox = {{ mode = "record" }}

[handler.http]
grant = ["state", "{grant}"]
limits = {{ time = "1h" }}
"#
    );
    let place = Place::new(&config, &[("test-http", "http")]);
    let host = place.run();
    let handlers = host.items("/api/handlers");
    assert_eq!(handlers[0]["grants"], json!(["state", grant]), "{handlers:?}");
    let shown = place.sprag(&["handlers"]).done().stdout;
    assert!(shown.contains(&grant), "{shown}");

    let body = format!("charge http://{address}/charges");
    host.send("work", &[json!({ "id": "order-1", "session": "s", "type": "http", "body": body })]);
    until("the request is under way", PATIENCE, || (shop.asked().len() == 1).then_some(()));
    host.kill();

    let host = place.run();
    host.outcome("order-1", "completed");
    assert_eq!(shop.asked(), ["order-1"; 3], "each time with the same key\n{}", host.log());
    assert_eq!(host.stop(), Some(0));
    let books = rusqlite::Connection::open(place.database()).expect("the engine's file can be read");
    let charged: Vec<u8> = books
        .query_row("SELECT value FROM state WHERE key = 'charged'", [], |row| row.get(0))
        .expect("the handler has written it");
    assert_eq!(serde_json::from_slice::<Value>(&charged).expect("JSON"), json!(1));
}

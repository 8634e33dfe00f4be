//! The console's HTTP API on a real host. This file has the client and the sample data that the modules share.

#![expect(clippy::unwrap_used, reason = "a panic in a helper fails the test")]

mod access;
mod actions;
mod fields;
mod listings;
mod protocol;
mod releases;

use std::{
    fs,
    io::{BufRead as _, BufReader},
};

use serde_json::{Value, json};
use sprag_tests::host::{Host, PATIENCE, Place, until};
use ureq::http::{self, HeaderMap};

const PAST: &str = "2000-01-01T00:00:00Z";
const FUTURE: &str = "2200-01-01T00:00:00Z";
const TRACE_ID: &str = "0af7651916cd43dd8448eb211c80319c";

#[derive(Debug)]
struct Response {
    /// The method and path, for failure messages.
    request: String,
    status: u16,
    headers: HeaderMap,
    /// A body that is not JSON is a string. An event stream is not read.
    body: Value,
}

impl Response {
    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    #[track_caller]
    fn expect(self, status: u16) -> Value {
        assert_eq!(self.status, status, "{}: {}", self.request, self.body);
        self.body
    }

    #[track_caller]
    fn assert_problem(&self, status: u16, code: &str, detail: &str) {
        assert_eq!((self.status, text(&self.body["code"])), (status, code), "{self:?}");
        assert!(text(&self.body["detail"]).contains(detail), "{detail:?} is missing: {self:?}");
        assert_eq!(self.body["type"], format!("urn:sprag:error:{code}"));
        assert_eq!(self.header("content-type"), "application/problem+json");
    }
}

#[derive(Clone)]
struct Client {
    agent: ureq::Agent,
    address: String,
    headers: HeaderMap,
}

impl Client {
    /// A copy that sends this header. An empty value removes the header.
    fn with(&self, name: &'static str, value: &str) -> Self {
        let mut client = self.clone();
        client.headers.remove(name);
        if !value.is_empty() {
            client.headers.insert(name, value.parse().unwrap());
        }
        client
    }

    fn with_token(&self, token: &Value) -> Self {
        self.with("authorization", &format!("Bearer {}", text(token)))
    }

    fn anonymous(&self) -> Self {
        self.with("authorization", "")
    }

    /// Creates a token and returns a client that uses it.
    fn create_token(&self, name: &str, role: &str, endpoint: Option<&str>) -> Self {
        let created = self.post("/api/tokens", json!({ "name": name, "role": role, "endpoint": endpoint }));
        self.with_token(&created.expect(200)["token"])
    }

    fn open(&self, method: &str, path: &str, body: &[u8]) -> http::Response<ureq::Body> {
        let mut request = http::Request::builder().method(method).uri(format!("{}{path}", self.address));
        request.headers_mut().unwrap().clone_from(&self.headers);
        let response = match method {
            "GET" | "HEAD" | "DELETE" => self.agent.run(request.body(()).unwrap()),
            _ => self.agent.run(request.body(body).unwrap()),
        };
        response.unwrap_or_else(|error| panic!("{method} {path}: {error}"))
    }

    fn request(&self, method: &str, path: &str, body: &[u8]) -> Response {
        let (head, mut body) = self.open(method, path, body).into_parts();
        let is_stream = body.mime_type() == Some("text/event-stream");
        let bytes = if is_stream { Vec::new() } else { body.read_to_vec().unwrap() };
        let body = serde_json::from_slice(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into());
        Response { request: format!("{method} {path}"), status: head.status.as_u16(), headers: head.headers, body }
    }

    fn get(&self, path: &str) -> Response {
        self.request("GET", path, b"")
    }

    fn post(&self, path: &str, body: Value) -> Response {
        self.request("POST", path, body.to_string().as_bytes())
    }

    #[track_caller]
    fn items(&self, path: &str) -> Vec<Value> {
        self.get(path).expect(200)["items"].as_array().unwrap().clone()
    }

    /// Waits until a listing has this many items, and returns them.
    fn wait_for_items(&self, path: &str, count: usize) -> Vec<Value> {
        until(&format!("{path} has {count} items"), PATIENCE, || Some(self.items(path)).filter(|it| it.len() == count))
    }

    /// Subscribes to the live events. The iterator ends with the stream.
    fn live(&self) -> impl Iterator<Item = Value> + use<> {
        let response = self.open("GET", "/api/live", b"");
        assert_eq!(response.headers()["content-type"], "text/event-stream");
        let lines = BufReader::new(response.into_body().into_reader()).lines();
        lines.filter_map(|line| Some(serde_json::from_str(line.unwrap().strip_prefix("data: ")?).unwrap()))
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The body tells the handler how to end: `probe` handles the type `probe`, and `ledger` all others.
fn message(id: &str, session: &str, event_type: &str, body: &str) -> Value {
    json!({ "id": id, "session": session, "type": event_type, "body": body })
}

/// Each method, path and operation of an OpenAPI document.
fn operations(document: &Value) -> impl Iterator<Item = (String, &str, &Value)> {
    document["paths"].as_object().unwrap().iter().flat_map(|(path, methods)| {
        methods.as_object().unwrap().iter().map(|(method, operation)| (method.to_uppercase(), &**path, operation))
    })
}

struct Fixture {
    host: Host,
    /// Uses the host's own token, whose name is `olga`.
    owner: Client,
    place: Place,
}

impl Fixture {
    fn empty() -> Self {
        let handlers = [("test-ledger", "ledger"), ("test-probe", "probe")];
        Self::start(Place::new(include_str!("console/sprag.toml"), &handlers))
    }

    fn start(place: Place) -> Self {
        let host = place.run();
        let file: Value = serde_json::from_slice(&fs::read(place.path().join(".sprag/host.json")).unwrap()).unwrap();
        let config = ureq::Agent::config_builder().http_status_as_error(false).max_redirects(0).proxy(None);
        // The host can close a connection without notice after it has refused a request whose body it did not read.
        let agent = config.max_idle_connections(0).timeout_global(Some(PATIENCE)).build().into();
        let client = Client { agent, address: host.address().to_owned(), headers: HeaderMap::new() };
        Self { host, owner: client.with_token(&file["token"]), place }
    }

    /// An idle host with several items in each listing. Three sessions of `billing` and two of `shipping` are blocked.
    fn populated() -> Self {
        let fixture = Self::empty();
        let (host, owner) = (&fixture.host, &fixture.owner);
        let orders = [
            message("twice", "anna", "Order", "ok"),
            message("dead-1", "anna", "Order", "dead"),
            message("failed", "anna", "Order", "never"),
            message("parked-1", "anna", "Order", "ok"),
            message("dead-2", "ben b", "Refund", "dead"),
            message("retrying", "ben b", "Refund", "once"),
            message("parked-2", "ben b", "Refund", "ok"),
            message("publisher", "carl", "probe", "publish-done parcels"),
            message("shop/billing#17", "carl", "probe", "panic now"),
        ];
        let traced = owner.with("traceparent", &format!("00-{TRACE_ID}-b7ad6b7169203331-01"));
        traced.post("/api/send", json!({ "entity": "orders", "messages": orders })).expect(200);
        let parcels = [
            message("twice", "dora", "Parcel", "ok"),
            json!({ "id": "later", "session": "dora", "type": "Parcel", "at": "2100-01-01T00:00:00Z" }),
            message("dead-3", "dora", "Parcel", "dead"),
            json!({ "id": "binary", "session": "dora", "type": "Parcel", "body_base64": "/w==" }),
            message("parked-3", "dora", "Parcel", "ok"),
        ];
        host.send("parcels", &parcels);
        host.send("invoices", &["anna", "carl"].map(|id| message(id, id, "probe", "publish-done closed")));
        for (listing, count) in [
            ("events?outcome=failed", 5),
            ("events?outcome=deferred", 3),
            ("events?outcome=completed", 5),
            ("events?outcome=dead-lettered", 3),
            ("sessions?blocked=true", 5),
            ("parked", 3),
            ("dead-letters", 3),
            ("scheduled", 2),
            ("outbox", 2),
        ] {
            owner.wait_for_items(&format!("/api/{listing}"), count);
        }
        fixture
    }

    /// The key of the failure group of an event.
    fn group_of(&self, event: &str) -> String {
        text(&self.host.get(&format!("/api/events/{event}"))["group"]).to_owned()
    }
}

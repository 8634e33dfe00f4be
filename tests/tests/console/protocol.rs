//! Behaviour that the routes share: problems, headers, caching, idempotency keys and the OpenAPI document.

use std::{
    collections::BTreeSet,
    io::{Read as _, Write as _},
    net::TcpStream,
};

use serde_json::json;
use sprag_tests::host::{PATIENCE, Place, until};

use super::{Fixture, message, operations, text};

#[test]
fn a_bad_request_gets_a_problem_that_names_the_cause() {
    let fixture = Fixture::populated();
    let owner = &fixture.owner;
    owner.get("/api/nothing").assert_problem(404, "SPR0214", "no route matches");
    owner.request("DELETE", "/api/events", b"").assert_problem(405, "SPR0215", "DELETE is not allowed");
    owner.post("/metrics", json!({})).assert_problem(405, "SPR0215", "POST is not allowed");
    owner.get("/api/events/gone").assert_problem(404, "SPR0201", "there is no event");
    owner.get("/api/events/twice").assert_problem(300, "SPR0202", "billing, shipping");
    owner.post("/api/events/dead-1/skip", json!({ "reason": "r" })).assert_problem(409, "SPR0203", "nothing to skip");
    owner.post("/api/endpoints/a%2Fb/resume", json!({})).assert_problem(404, "SPR0201", "\"a/b\"");
    owner.post("/api/sessions/a%2Fb/mend", json!({ "reason": "r" })).assert_problem(404, "SPR0201", "\"a/b\"");
    for (path, detail) in [
        ("events?limit=0", "`limit` must be 1 to 1000"),
        ("events?limit=x", "limit"),
        ("events?outcome=lost", "unknown outcome \"lost\""),
        ("events?since=yesterday", "is not a time like"),
        ("events?sesion=a", "unknown field `sesion`"),
        ("parked?blocked=true", "unknown field `blocked`"),
        ("scheduled?blocked=true", "unknown field `blocked`"),
        ("dead-letters?blocked=true", "unknown field `blocked`"),
        ("actions/seven", "seven"),
        ("actions/7?wait=soon", "wait"),
    ] {
        owner.get(&format!("/api/{path}")).assert_problem(400, "SPR0213", detail);
    }
    for (path, body, detail) in [
        ("send", "{", "EOF"),
        ("send", r#"{"entity":"tally","messages":[]}"#, "1 to 1000 messages"),
        ("send", r#"{"entity":"tally","messages":[{},{"id":" "}]}"#, "message 2: `id` is blank"),
        ("events/failed/skip", r#"{"again":true}"#, "only valid for a resubmission"),
        ("events/failed/skip", r#"{"reason":"r","headers":{"tenant":"acme"}}"#, "only valid for a resubmission"),
        ("events/failed/resubmit", r#"{"headers":{"InboxMessageId":"m"}}"#, "InboxMessageId"),
        ("sessions/anna/skip", "{}", "missing field `reason`"),
        ("sessions/anna/mend", "{}", "missing field `reason`"),
        ("endpoints/billing/pause", "{}", "missing field `reason`"),
        ("endpoints/billing/resume", r#"{"why":"r"}"#, "unknown field `why`"),
        ("dead-letters/drop", r#"{"entity":"orders","all":true}"#, "missing field `reason`"),
        ("dead-letters/replay", r#"{"entity":"orders"}"#, "either `sequence_numbers` or `all`"),
        ("tokens", r#"{"name":"x","role":"reader","endpoint":"nowhere"}"#, "nowhere"),
        ("import", r#"{"file":{"message":{"action":1}}}"#, "unknown field `action`"),
    ] {
        owner.request("POST", &format!("/api/{path}"), body.as_bytes()).assert_problem(400, "SPR0213", detail);
    }
    owner.request("POST", "/api/send", b"\"\xff\"").assert_problem(400, "SPR0213", "UTF-8");
    assert!(owner.items("/api/audit").is_empty(), "a refused request changes nothing");

    // The announced length is enough for a refusal, so the body is never sent.
    let address = owner.address.trim_start_matches("http://");
    let (token, length) = (owner.headers["authorization"].to_str().unwrap(), (32 << 20) + 1);
    let headers = format!("host: {address}\r\nauthorization: {token}\r\ncontent-length: {length}\r\n");
    let head = format!("POST /api/send HTTP/1.1\r\n{headers}expect: 100-continue\r\nconnection: close\r\n\r\n");
    let (mut socket, mut response) = (TcpStream::connect(address).unwrap(), String::new());
    socket.write_all(head.as_bytes()).unwrap();
    socket.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 413") && response.contains("SPR0212"), "{response}");
}

#[test]
fn a_connection_survives_a_refusal_that_precedes_the_body() {
    let fixture = Fixture::empty();
    let address = fixture.owner.address.trim_start_matches("http://");
    let token = fixture.owner.headers["authorization"].to_str().unwrap();
    for (path, token, status) in [("send", "Bearer wrong", 401), ("call/orders?nonsense=1", token, 400)] {
        let mut socket = TcpStream::connect(address).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let headers = format!("host: {address}\r\nauthorization: {token}\r\ncontent-length: 2\r\n");
        socket.write_all(format!("POST /api/{path} HTTP/1.1\r\n{headers}\r\n").as_bytes()).unwrap();
        let mut status_line = [0; 12];
        socket.read_exact(&mut status_line).unwrap();
        assert_eq!(String::from_utf8_lossy(&status_line), format!("HTTP/1.1 {status}"));

        let next = format!("{{}}GET /healthz HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
        socket.write_all(next.as_bytes()).unwrap();
        let mut rest = String::new();
        socket.read_to_string(&mut rest).unwrap();
        assert!(rest.contains("HTTP/1.1 200"), "{path}: {rest}");
    }
}

#[test]
fn responses_have_security_and_cache_headers() {
    let fixture = Fixture::empty();
    let (owner, anonymous) = (&fixture.owner, fixture.owner.anonymous());
    let foreign = owner.with("host", "evil.example");
    for path in ["/api/events", "/metrics", "/"] {
        foreign.get(path).assert_problem(421, "SPR0211", "console_names");
        owner.with("host", "sprag.example").get(path).expect(200);
    }
    for path in ["/api/events", "/metrics"] {
        for response in [owner, &anonymous, &foreign].map(|client| client.get(path)) {
            assert_eq!(response.header("x-content-type-options"), "nosniff", "{response:?}");
            assert_eq!(response.header("cache-control"), "no-store");
            assert_eq!(response.header("content-security-policy"), "default-src 'none'; frame-ancestors 'none'");
        }
    }

    let first = owner.get("/api/events");
    assert_eq!(owner.with("if-none-match", first.header("etag")).get("/api/events").expect(304), "");
    let other = owner.with("if-none-match", "\"other\"").get("/api/events");
    assert_eq!((other.status, other.header("etag")), (200, first.header("etag")));

    let policy = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; \
                  frame-ancestors 'none'; base-uri 'none'; form-action 'none'";
    for (path, content_type) in [
        ("/", "text/html; charset=utf-8"),
        ("/app/app.js", "text/javascript; charset=utf-8"),
        ("/app/pages/events.js", "text/javascript; charset=utf-8"),
        ("/app/style.css", "text/css; charset=utf-8"),
        ("/app/icon.svg", "image/svg+xml"),
    ] {
        let page = anonymous.request("HEAD", path, b"");
        assert_eq!((page.status, page.header("content-type")), (200, content_type), "{path}");
        assert_eq!((page.header("content-security-policy"), page.header("cache-control")), (policy, "no-cache"));
        anonymous.with("if-none-match", page.header("etag")).request("HEAD", path, b"").expect(304);
    }
    for path in ["/app/", "/app/nothing.js", "/app/../src/web.rs", "/app/%2e%2e/src/web.rs", "/index.html"] {
        anonymous.get(path).assert_problem(404, "SPR0214", "");
    }
}

#[test]
fn a_public_address_requires_console_names() {
    let place = Place::new("", &[]);
    let mut host = place.spawn(&["dev", ".", "--console", "0.0.0.0:0"]);
    assert!(!host.wait(PATIENCE).success() && host.log().contains("console_names"), "{}", host.log());
}

#[test]
fn an_idempotency_key_repeats_only_a_completed_change() {
    let fixture = Fixture::populated();
    let owner = &fixture.owner;
    let keyed = |key: &str| owner.with("idempotency-key", key);
    let send = |entity: &str| {
        let message = json!({ "body": "x".repeat(3_000), "at": "2100-01-01T00:00:00Z" });
        json!({ "entity": entity, "messages": [message] })
    };
    let first = keyed("k1").post("/api/send", send("tally")).expect(200);
    assert_eq!(keyed("k1").post("/api/send", send("tally")).expect(200), first);
    keyed("k1").post("/api/send", send("small")).assert_problem(422, "SPR0216", "another request");
    // Another key, or the same key from another token, is a new request.
    keyed("k2").post("/api/send", send("tally")).expect(200);
    let bob = owner.create_token("bob", "operator", None);
    bob.with("idempotency-key", "k1").post("/api/send", send("tally")).expect(200);
    assert_eq!(owner.items("/api/scheduled?entity=tally").len(), 3);

    // A server error is not stored. `small` has room for one message.
    let number = &owner.post("/api/send", send("small")).expect(200)["items"][0]["sequence_number"];
    keyed("full").post("/api/send", send("small")).assert_problem(507, "SPR0206", "small is full");
    owner.post("/api/scheduled/cancel", json!({ "entity": "small", "sequence_number": number })).expect(200);
    keyed("full").post("/api/send", send("small")).expect(200);

    // Nor are secrets, exports and dry runs.
    let create = || keyed("token").post("/api/tokens", json!({ "name": "once", "role": "reader" })).status;
    assert_eq!([create(), create()], [200, 409]);
    let large = format!("never+{}", "x".repeat(5 << 20));
    fixture.host.send("orders", &[message("large", "large", "Order", &large)]);
    owner.wait_for_items("/api/events?id=large&outcome=failed", 1);
    for (event, body) in [("failed", "never"), ("failed", "never"), ("large", &large)] {
        let file = keyed(event).post(&format!("/api/events/{event}/export"), json!({})).expect(200);
        assert!(file["message"]["body"] == body, "{event}");
    }
    assert_eq!(owner.items("/api/audit?verb=export").len(), 3);
    let path = format!("/api/groups/{}/resubmit", fixture.group_of("dead-1"));
    keyed("group").post(&path, json!({ "dry_run": true })).expect(200);
    keyed("group").post(&path, json!({})).expect(202);
}

#[test]
fn a_keyed_send_is_stored_once_if_its_client_disconnects() {
    let fixture = Fixture::empty();
    let address = fixture.host.address().trim_start_matches("http://");
    let token = fixture.place.sprag(&["token", "create", "t", "--role", "operator", "--rate", "1000000"]).done().stdout;
    let body = json!({ "entity": "tally", "messages": [{ "at": "2100-01-01T00:00:00Z" }] }).to_string();
    let send = |key: usize| {
        let mut stream = TcpStream::connect(address).unwrap();
        let head = format!("Host: {address}\r\nAuthorization: Bearer {}\r\nIdempotency-Key: {key}", token.trim());
        let length = body.len();
        let request = format!("POST /api/send HTTP/1.1\r\n{head}\r\nContent-Length: {length}\r\n\r\n{body}");
        stream.write_all(request.as_bytes()).unwrap();
        stream
    };
    for key in 0..20 {
        let abandoned = send(key);
        // One round trip usually takes the host into the write. The test passes at any other moment too.
        fixture.owner.get("/healthz");
        drop(abandoned);
        until("the repeat succeeds", PATIENCE, || {
            let mut status = [0; 12];
            send(key).read_exact(&mut status).unwrap();
            (&status == b"HTTP/1.1 200").then_some(())
        });
    }
    assert_eq!(fixture.owner.items("/api/scheduled?entity=tally").len(), 20);
}

#[test]
fn the_openapi_document_is_consistent() {
    let document = Fixture::empty().owner.get("/api/openapi.json").expect(200);
    assert_eq!(document["openapi"], "3.1.0");
    for reference in document.to_string().split("\"$ref\":\"#").skip(1) {
        let pointer = reference.split('"').next().unwrap();
        assert!(document.pointer(pointer).is_some(), "{pointer} is not defined");
    }
    let (mut ids, mut need_reason) = (BTreeSet::new(), Vec::new());
    for (_, path, operation) in operations(&document) {
        assert!(ids.insert(operation["operationId"].as_str().unwrap()), "{path} repeats an operation id");
        let body = &operation["requestBody"];
        let schema = text(&body["content"]["application/json"]["schema"]["$ref"]).trim_start_matches('#');
        let required = document.pointer(schema).and_then(|schema| schema["required"].as_array());
        if required.is_some_and(|names| names.contains(&json!("reason"))) {
            assert_eq!(body["required"], true, "{path}");
            need_reason.push(path);
        }
    }
    let expected = [
        "/api/dead-letters/drop",
        "/api/endpoints/{name}/pause",
        "/api/events/{id}/skip",
        "/api/groups/{key}/skip",
        "/api/parked/{id}/skip-record",
        "/api/sessions/{session}/mend",
        "/api/sessions/{session}/skip",
    ];
    assert_eq!(need_reason, expected);
}

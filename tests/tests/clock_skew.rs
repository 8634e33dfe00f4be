//! Delays on the PostgreSQL engine when the server's clock, shifted by libfaketime, differs from the host's.

#![expect(clippy::unwrap_used, reason = "test helpers fail by panicking")]

use std::{env::consts::ARCH, fs, path::Path};

use serde_json::{Value, json};
use sprag_testkit::databases::{Server, Setup};
use sprag_tests::{
    flow,
    host::{PATIENCE, Place, until},
};

const CONFIG: &str = r#"
[host]
engine = "db"
console = "127.0.0.1:0"

[store.db]
kind = "postgres"
url = "file:database.txt"

[[queue]]
name = "work"
requires_session = true

[[endpoint]]
name = "work"
source = { queue = "work" }
inbox = {}
retry = { strategy = "fixed", base = "1h", max = "1h", attempts = 2, jitter = "none" }

[handler.wasi]
limits.time = "1h"

[handler.conformance]
limits.time = "1h"
grant = ["state", "http:127.0.0.1"]
config = { key = "value" }
"#;

const HOUR: i64 = 3_600_000;
/// A host's estimate is off by up to its fastest round trip. `doctor` tolerates the same difference.
const TOLERANCE: i64 = 3_000;
const NOW: &str = "SELECT (extract(epoch FROM clock_timestamp()) * 1000)::bigint";

fn skewed_server(offset: &str) -> Server {
    let library = format!("/usr/lib/{ARCH}-linux-gnu/faketime/libfaketime.so.1");
    assert!(Path::new(&library).exists(), "{library} is missing; install libfaketime");
    let environment = [("LD_PRELOAD", &*library), ("FAKETIME", offset), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")];
    Server::start(Setup {
        settings: vec![("fsync".to_owned(), "off".to_owned())],
        environment: environment.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        ..Setup::default()
    })
}

fn message(id: &str, body: Value) -> Value {
    json!({ "id": id, "session": id, "type": "Conformance", "body": body })
}

fn delayed(id: &str, millis: i64) -> Value {
    json!({ "id": id, "session": id, "type": "Conformance", "body": { "steps": [] }, "delay_ms": millis })
}

fn delays_keep_their_length(offset: &str, seconds: f64, direction: &str) {
    let (runtime, server) = (flow::runtime(), skewed_server(offset));
    let client = runtime.block_on(server.client("postgres"));
    let number = |sql: &str| flow::number(&runtime, &client, sql);
    let place = Place::new(CONFIG, &[("conformance-rust", "conformance"), ("test-wasi", "wasi")]);
    fs::write(place.path().join("database.txt"), server.url("postgres")).unwrap();
    let host = place.run();

    let before = number(NOW);
    // Handlers compute delayed publishes and handoff deadlines from their wall clock.
    host.send("work", &[json!({ "id": "time", "session": "time", "type": "wasi", "body": "time" })]);
    let handler_time = host.outcome("time", "skipped")["reason"].as_str().unwrap().parse::<i64>().unwrap() * 1_000;
    let deadline = handler_time + 500 + HOUR;
    let timer = json!({ "op": "set-timer", "name": "t", "delay": HOUR, "event_type": "Conformance", "body": "{}" });
    let state = json!({ "op": "state-set", "key": "k", "value": "v", "ttl": HOUR });
    let end = |end| json!({ "steps": [], "end": end });
    let messages = [
        message("timer", json!({ "steps": [timer, state] })),
        message("retry", end(json!({ "as": "failed", "kind": "bank", "text": "down" }))),
        message("backoff", end(json!({ "as": "transient", "text": "busy", "retry_after": HOUR }))),
        message("handoff", end(json!({ "as": "handoff", "reason": "job", "expected_by": deadline }))),
        delayed("http", HOUR),
        delayed("soon", 200),
    ];
    host.send("work", &messages);
    let both = json!({ "session": "both", "at": "2030-01-01T00:00:00Z", "delay_ms": 1 });
    assert_eq!(host.api().send("work", &[both]).unwrap().status, 400);
    place.sprag(&["send", "work", "--session", "cli", "--type", "Conformance", "--at", "1h"]).done();
    host.outcome("soon", "completed");
    let scheduled = "SELECT count(*) FROM sprag_message WHERE part = 1";
    until("six messages are scheduled", PATIENCE, || (number(scheduled) == 6).then_some(()));
    let expected = before + HOUR - TOLERANCE..=number(NOW) + HOUR + TOLERANCE;
    for session in ["timer", "retry", "backoff", "handoff", "http", "cli"] {
        let due = number(&format!("SELECT due_at FROM sprag_message WHERE part = 1 AND session = '{session}'"));
        assert!(expected.contains(&due), "{session} is due at {due}, not in {expected:?}");
    }
    let expiry = number("SELECT expires_at FROM sprag_state WHERE endpoint = 'work' AND key = 'k'");
    assert!(expected.contains(&expiry), "the key expires at {expiry}, not in {expected:?}");

    let warning = format!(" s {direction} this machine's");
    until("the log warns", PATIENCE, || host.log().contains(&warning).then_some(()));
    assert!((host.metric("sprag_clock_skew_seconds") - seconds).abs() * 1_000.0 < TOLERANCE as f64);
    let health = host.get("/api/health");
    assert!(health["checks"].as_array().unwrap().iter().any(|it| it["name"] == "clock db" && it["ok"] == false));
    assert_eq!(host.stop(), Some(0));
    for (command, field, value) in [("doctor", "name", "clock db"), ("check", "code", "SPR0540")] {
        let found = place.sprag(&[command, "--json"]).done().json();
        let finding = found["items"].as_array().unwrap().iter().find(|it| it[field] == value);
        assert!(finding.is_some_and(|it| it["text"].as_str().unwrap().contains(&warning)), "{found}");
    }
}

#[test]
fn delays_hold_when_the_database_is_ten_minutes_ahead() {
    delays_keep_their_length("+10m", 600.0, "ahead of");
}

#[test]
fn delays_hold_when_the_database_is_ten_minutes_behind() {
    delays_keep_their_length("-10m", -600.0, "behind");
}

//! Limits on the size of messages, requests, errors and backlogs. `./x bench --only refusals` and `--only large`
//! measure the memory that they save.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpStream,
};

use serde_json::{Map, Value, json};
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    gate::Gate,
    host::{Host, Place},
};

const MIB: usize = 1 << 20;
const CONFIG: &str = r#"
host.console = "127.0.0.1:0"
queue = [
    { name = "small", requires_session = true, max_message_size = "64KiB" },
    { name = "large", requires_session = true, max_message_size = "16MiB" },
    { name = "plain", requires_session = false, max_message_size = "16MiB" },
]
endpoint = [
    { name = "small", source.queue = "small", handlers = ["h"], inbox = false },
    { name = "large", source.queue = "large", handlers = ["h"], inbox = false, concurrency = 8 },
    { name = "plain", source.queue = "plain", handlers = ["h"], inbox = false, concurrency = 8 },
]
"#;
const EMBEDDED: &str = r#"embedded = { listen = "off", administration = "off" }"#;
const POSTGRES: &str = "host.engine = \"db\"\nstore.db = { kind = \"postgres\", url = \"file:database.txt\" }";

fn place(engine: &str, gate: &Gate) -> Place {
    let config = format!("{CONFIG}{engine}\n[handler.h]\nlimits.time = \"1h\"\nconfig = {{}}\n{}", gate.grant());
    Place::new(&config, &[("conformance-rust", "h")])
}

fn on_both_engines(test: impl Fn(&Host, &Gate)) {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    for engine in [EMBEDDED, POSTGRES] {
        let gate = Gate::closed();
        let place = place(engine, &gate);
        flow::set_url(&place, database.url());
        test(&place.run(), &gate);
    }
}

/// A message for the conformance handler, which takes its command from a header and ignores the body.
fn message(id: &str, session: &str, command: &Value, body_bytes: usize) -> Value {
    let headers = json!({ "command": command.to_string() });
    json!({ "id": id, "session": session, "type": "Conformance", "headers": headers, "body": "x".repeat(body_bytes) })
}

fn fail() -> Value {
    json!({ "steps": [], "end": { "as": "failed", "kind": "test", "text": "on purpose" } })
}

#[track_caller]
fn assert_refused(host: &Host, path: &str, body: &Value, expected: &str) {
    let key = format!("{path}-{}", body.to_string().len());
    let answer = host.api().post(path, &key, body).expect("a response");
    let detail = answer.json["detail"].as_str().unwrap_or_default();
    assert!(detail.len() <= 2_000, "{expected}: the error has {} bytes", detail.len());
    assert!(answer.status == 400 && detail.contains(expected), "{expected}: {answer:?}");
}

#[test]
fn oversized_parts_of_a_request_are_named_in_a_short_error() {
    let place = place(EMBEDDED, &Gate::closed());
    let host = place.run();
    let (long, half) = ("x".repeat(MIB + 1), "x".repeat(MIB * 2 / 3));
    let headers = |count| Map::from_iter((0..count).map(|number| (format!("h{number}"), json!(0))));
    let event = json!({ "specversion": "1.0", "type": "t", "source": "s", "id": "1", "extension": [1] });
    for (messages, expected) in [
        (json!([{ "headers": { "h": [0, 0] } }]), "header \"h\" is a list or an object"),
        (json!([{ "headers": { "a": half, "b": half } }]), "put large data in the body"),
        (json!([{ "subject": half, "reply_to": half }]), "put large data in the body"),
        (json!([{ "subject": long }]), "`subject`: the value has 1048579 bytes"),
        (json!([{ &half: 1 }]), "bytes cut)…xxx"),
        (json!([{ &long: 1 }]), "field names exceed 1 MiB"),
        (json!([{ "headers": headers(50_001) }, { "headers": headers(50_000) }]), "100000 headers in total"),
        (json!(vec![json!({}); 100_001]), "`messages`: more than 100000 values"),
        (json!([event]), "header \"extension\" is a list or an object"),
    ] {
        assert_refused(&host, "/api/send", &json!({ "entity": "plain", "messages": messages }), expected);
    }
    assert_refused(&host, "/api/endpoints/plain/pause", &json!({ &half: 1 }), "expected `reason`");

    // The response comes although the body is never sent.
    let address = host.address().trim_start_matches("http://");
    let mut stream = TcpStream::connect(address).expect("a connection");
    let head = format!("POST /api/session HTTP/1.1\r\nHost: {address}\r\nContent-Length: 5000\r\n\r\n");
    stream.write_all(head.as_bytes()).expect("sent");
    let status = BufReader::new(stream).lines().next().expect("a line").expect("readable");
    assert_eq!(status, "HTTP/1.1 413 Payload Too Large");
}

#[test]
fn imports_edits_timers_and_published_messages_obey_max_message_size() {
    on_both_engines(|host, _| {
        let (half, expected) = ("x".repeat(40 << 10), "`max_message_size` of small is 65536");
        host.send("small", &[message("failed", "s", &fail(), 40 << 10)]);
        host.outcome("failed", "failed");
        assert_refused(host, "/api/events/failed/resubmit", &json!({ "headers": { "h": half } }), expected);
        assert_refused(host, "/api/events/failed/resubmit", &json!({ "body": half.repeat(2) }), expected);
        let mut file = host.api().post("/api/events/failed/export", "export", &json!({})).expect("a response").ok();
        host.api().post("/api/import", "whole", &json!({ "file": file })).expect("a response").ok();
        file["message"]["subject"] = half.clone().into();
        assert_refused(host, "/api/import", &json!({ "file": file }), expected);

        let property = json!({ "name": "p", "type": "text", "value": half });
        let publish =
            json!({ "op": "publish", "entity": "small", "event_type": "T", "properties": [property], "body": half });
        host.send("large", &[message("publish", "s", &json!({ "steps": [publish] }), 0)]);
        // This command fits in the queue. Its timer does not, because it has the long id in two headers.
        let timer =
            json!({ "op": "set-timer", "name": "t", "delay": 1, "event_type": "T", "body": "x".repeat(64_700) });
        let (id, command) = ("t".repeat(400), json!({ "steps": [timer] }));
        host.send("small", &[json!({ "id": id, "session": "t", "type": "Conformance", "body": command })]);
        for id in ["publish", &id] {
            let error = &host.outcome(id, "failed")["error"];
            assert!(error["text"].as_str().is_some_and(|text| text.contains(expected)), "{error}");
        }
    });
}

/// An export of a failing message in the format of release 0.2.0, with the fields of `parts`.
fn export_with(parts: &Value) -> Value {
    let at = "2026-01-01T00:00:00.000Z";
    let event = json!({
        "event_id": "e", "endpoint": "large", "event_type": "Conformance", "outcome": "failed", "enqueued_at": at
    });
    let mut message = parts.clone();
    message["headers"]["command"] = fail().to_string().into();
    json!({ "sprag_event": 1, "exported_at": at, "event": event, "message": message, "masked": [] })
}

/// Imports a file with the CLI, and returns the export of the new event once it has failed.
fn import_and_export(place: &Place, host: &Host, file: &Value) -> Value {
    fs::write(place.path().join("event.json"), file.to_string()).expect("written");
    let imported = place.sprag(&["import", "event.json", "--json"]).done().json();
    let id = imported["event_id"].as_str().expect("an id");
    host.outcome(id, "failed");
    place.sprag(&["export", id]).done().json()
}

#[test]
fn a_message_at_max_message_size_can_be_exported_and_imported_repeatedly() {
    let place = place(EMBEDDED, &Gate::closed());
    let host = place.run();
    let send = |size| host.api().send("small", &[message("full", "0", &fail(), size)]).expect("a response");
    let refusal = send(64 << 10).json["detail"].as_str().expect("a refusal").to_owned();
    let size = refusal.split(' ').find_map(|word| word.parse::<usize>().ok()).expect("the message's size");
    let body_bytes = (64 << 10) - (size - (64 << 10));
    assert_ne!(send(body_bytes + 1).status, 200);
    send(body_bytes).ok();
    host.outcome("full", "failed");
    let mut file = place.sprag(&["export", "full"]).done().json();
    // The second file has the properties that the first import added.
    for session in ["1", "2"] {
        file["message"]["session"] = session.into();
        file = import_and_export(&place, &host, &file);
        assert_eq!(file["message"]["body"].as_str().map(str::len), Some(body_bytes));
    }
    file["message"]["body"] = "x".repeat(body_bytes + 1_025).into();
    assert_refused(&host, "/api/import", &json!({ "file": file }), "`max_message_size` of small is 65536");
}

#[test]
fn metrics_escape_control_characters_in_event_types() {
    let place = place(EMBEDDED, &Gate::closed());
    let host = place.run();
    for (id, subject) in [("escape", "a\u{1b}[31m\r\u{202e}\"".to_owned()), ("long", "\u{1b}".repeat(100))] {
        host.send("plain", &[json!({ "id": id, "subject": subject })]);
    }
    host.wait_for_metric("sprag_messages_processed_total", 2);
    let text = host.scrape().text;
    assert!(!text.contains(|it: char| it.is_control() && it != '\n'), "{text:?}");
    assert!(text.contains(r#"event_type="a\\u{1b}[31m\\r\\u{202e}\"""#), "{text}");
    assert!(text.contains(r#"event_type="other""#), "{text}");
}

mod stress {
    use super::*;

    #[test]
    fn imports_are_limited_only_by_max_message_size() {
        let place = place(EMBEDDED, &Gate::closed());
        let host = place.run();
        let (list, long) = (Vec::from_iter((0..100_000).map(|number| number % 100)), "x".repeat(1_200_000));
        let map = Vec::from_iter((0..34_000).map(|number| json!([format!("k{number}"), number])));
        for (session, pointer, parts) in [
            ("1", "/body_value", json!({ "body_value": { "type": "list", "value": list } })),
            ("2", "/body_value", json!({ "body_value": { "type": "map", "value": map } })),
            ("3", "/headers/h", json!({ "headers": { "h": long } })),
            ("4", "/correlation_id", json!({ "correlation_id": long })),
        ] {
            let mut file = export_with(&parts);
            file["message"]["session"] = session.into();
            let exported = import_and_export(&place, &host, &file);
            assert!(exported["message"].pointer(pointer) == parts.pointer(pointer), "{pointer} has changed");
            let request = json!({ "file": file, "to": "small" });
            assert_refused(&host, "/api/import", &request, "`max_message_size` of small is 65536");
        }
    }

    #[test]
    fn large_messages_wait_for_the_memory_budget_and_small_ones_pass() {
        on_both_engines(|host, gate| {
            let hold = json!({ "steps": [{ "op": "http", "method": "GET", "url": gate.held_url(), "headers": {} }] });
            for (round, queue) in [(1, "large"), (2, "plain")] {
                // Two of these fit in the endpoint's 32 MiB.
                for id in [1, 2, 3].map(|number| format!("{queue}-{number}")) {
                    host.send(queue, &[message(&id, &id, &hold, 11 * MIB)]);
                }
                host.wait_for_metric("sprag_runs_total", round * 3 - 1);
                host.send(queue, &[message(queue, "marker", &json!({ "steps": [] }), 0)]);
                host.outcome(queue, "completed");
                assert_eq!(host.metric("sprag_runs_total"), round as f64 * 3.0);
            }
            gate.open();
            for id in ["large-1", "large-2", "large-3", "plain-1", "plain-2", "plain-3"] {
                assert_eq!(host.outcome(id, "completed")["attempts"], 1);
            }
        });
    }

    #[test]
    fn listings_of_large_parked_messages_are_complete() {
        on_both_engines(|host, _| {
            let ids = ["a", "b", "c", "d", "e"];
            host.send("large", &[message("blocker", "s", &fail(), 0)]);
            for id in ids {
                host.send("large", &[message(id, "s", &json!({ "steps": [] }), if id == "b" { 1 } else { 2 * MIB })]);
            }
            host.outcome("e", "deferred");
            let listed = |items: Vec<Value>| Vec::from_iter(items.iter().map(|item| item["message_id"].clone()));
            assert_eq!(listed(host.items("/api/parked")), ids);
            assert_eq!(listed(host.items("/api/parked?session=s")), ids);
            assert_eq!(listed(host.all_items("/api/parked?session=s&limit=2")), ids);
            host.api().post("/api/events/blocker/skip", "skip", &json!({ "reason": "test" })).expect("a response").ok();
            host.outcome("e", "completed");
        });
    }
}

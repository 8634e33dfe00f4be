//! Handlers change under a running `sprag dev`, well and badly, while messages are under way.

use std::{
    fs::{self, File},
    io::Write as _,
    os::unix::fs::symlink,
    path::Path,
};

use serde_json::{Value, json};
use sprag_tests::{
    gate::Gate,
    host::{Host, PATIENCE, Place, guest, until},
    random::is_soak,
};

const CONFIG: &str = r#"
[embedded]
listen = "off"
administration = "off"

[host]
console = "127.0.0.1:0"

[[queue]]
name = "work"
requires_session = true

[[queue]]
name = "tally"

[[endpoint]]
name = "work"
source = { queue = "work" }
handlers = ["ledger"]
inbox = { mode = "record" }

[handler.ledger]
limits.time = "1h"
grant = ["state"]
"#;

/// The component as another version: the same code and one custom section more.
fn version(component: &str, n: u8) -> Vec<u8> {
    let mut bytes = fs::read(guest(component)).expect("readable");
    // A section of kind 0: its size, the length of its name, the name, the content.
    bytes.extend_from_slice(&[0, 4, 1, b'v', 0, n]);
    bytes
}

/// Write beside, rename over: what careful tools do.
fn replace(path: &Path, bytes: &[u8]) {
    let fresh = path.with_extension("new");
    fs::write(&fresh, bytes).expect("writable");
    fs::rename(&fresh, path).expect("renamed");
}

fn handler(host: &Host, name: &str) -> Value {
    host.items("/api/handlers").into_iter().find(|it| it["name"] == name).unwrap_or(Value::Null)
}

fn digest(host: &Host) -> String {
    handler(host, "ledger")["digest"].as_str().unwrap_or("none").to_owned()
}

/// Waits for a version other than this one, and answers which.
fn next_version(host: &Host, before: &str) -> String {
    until("another version serves", PATIENCE, || {
        let now = digest(host);
        (now != before && now != "none" && handler(host, "ledger")["state"] == "serving").then_some(now)
    })
}

fn event(id: &str, body: &str) -> Value {
    json!({ "id": id, "session": id, "type": "Work", "body": body })
}

/// Sends one message, and answers the version that handled it.
fn handled_by(host: &Host, id: &str) -> String {
    host.send("work", &[event(id, "ok")]);
    host.outcome(id, "completed")["digest"].as_str().expect("a completed event has its version").to_owned()
}

/// Lines of the host's log that start with this word and are about the ledger.
fn lines(host: &Host, word: &str) -> usize {
    host.log().lines().filter(|line| line.starts_with(word) && line.contains("ledger")).count()
}

/// Waits until the watcher has seen every earlier change, by adding an invalid file that it must refuse.
fn sync_watcher(place: &Place, host: &Host, marker: usize) {
    let name = format!("marker-{marker}");
    replace(&place.handler(&name), b"not a component");
    until("the marker is refused", PATIENCE, || host.log().contains(&name).then_some(()));
}

/// A74, A73: a new version by rename; what runs finishes on the version it began with.
#[test]
fn what_is_in_flight_finishes_on_its_version() {
    let gate = Gate::closed();
    let place = Place::new(&CONFIG.replace("grant = [\"state\"]", &gate.grant()), &[("test-http", "ledger")]);
    let host = place.dev();
    let first = digest(&host);
    let request = |id: &str, url: String| {
        host.send("work", &[json!({ "id": id, "session": id, "type": "http", "body": format!("get {url}") })]);
    };
    request("long", gate.held_url());
    gate.wait_for_request();
    replace(&place.handler("ledger"), &version("test-http", 1));
    let second = next_version(&host, &first);
    request("short", gate.free_url());
    assert_eq!(host.outcome("short", "skipped")["digest"], second.as_str(), "a new message has the new version");
    gate.open();
    let long = host.outcome("long", "skipped");
    assert_eq!(long["digest"], first.as_str(), "it finished on the version it began with");
    assert_eq!(long["attempts"], 1, "and was not run again");
    assert_eq!(host.stop(), Some(0));
}

/// A71: touched, or replaced by the same bytes. A72: many other files, one reload.
#[test]
fn the_same_content_and_other_files_are_no_reload() {
    let place = Place::new(CONFIG, &[("test-ledger", "ledger")]);
    let host = place.dev();
    let first = digest(&host);
    let file = place.handler("ledger");
    let bytes = fs::read(&file).expect("readable");
    // Truncating it first would let the watcher see an empty file.
    File::options().write(true).open(&file).and_then(|mut file| file.write_all(&bytes)).expect("written in place");
    replace(&file, &bytes);
    File::options()
        .append(true)
        .open(&file)
        .and_then(|file| file.set_modified(std::time::SystemTime::now()))
        .expect("touched");
    for n in 0..300 {
        fs::write(place.path().join(format!("handlers/part-{n}.o")), [0; 100]).expect("written");
    }
    sync_watcher(&place, &host, 0);
    assert_eq!(handled_by(&host, "same"), first);
    replace(&file, &version("test-ledger", 1));
    let second = next_version(&host, &first);
    sync_watcher(&place, &host, 1);
    assert_eq!(digest(&host), second);
    let counts = ["reloaded", "refused", "removed"].map(|word| lines(&host, word));
    assert_eq!(counts, [1, 0, 0], "one change, one reload: {}", host.log());
    assert_eq!(host.stop(), Some(0));
}

/// A73: half copies, truncated files, texts, other worlds and other versions of the contract: the good version serves on, one rejection each.
#[test]
fn what_is_no_handler_is_refused_and_the_old_version_serves_on() {
    let place = Place::new(CONFIG, &[("test-ledger", "ledger")]);
    let host = place.dev();
    let first = digest(&host);
    let file = place.handler("ledger");

    // Copied in place, in two halves.
    let bytes = version("test-ledger", 1);
    let (head, tail) = bytes.split_at(bytes.len() / 2);
    let mut writing = File::create(&file).expect("writable");
    writing.write_all(head).expect("written");
    until("half a file is refused", PATIENCE, || (lines(&host, "refused") > 0).then_some(()));
    assert_eq!(handled_by(&host, "half"), first, "half a file serves nobody");
    writing.write_all(tail).expect("written");
    drop(writing);
    let second = next_version(&host, &first);
    assert_eq!(handled_by(&host, "whole"), second, "complete, it is taken");

    let noop = fs::read(guest("test-noop")).expect("readable");
    let other_contract = replaced(&noop, b"sprag:handler", b"other:handler");
    let bad: [(&str, Vec<u8>); 4] = [
        ("truncated", bytes[..bytes.len() / 3].to_vec()),
        ("a text", b"this is no component\n".to_vec()),
        // A component, and a good one, that exports nothing.
        ("another world", b"\0asm\x0d\0\x01\0".to_vec()),
        ("another contract", other_contract),
    ];
    for (n, (what, content)) in bad.iter().enumerate() {
        let refused = lines(&host, "refused");
        replace(&file, content);
        let shown = until(what, PATIENCE, || {
            let shown = handler(&host, "ledger");
            (shown["state"] == "refused" && lines(&host, "refused") > refused).then_some(shown)
        });
        assert_eq!(shown["digest"], second.as_str(), "{what}: the version before serves on");
        assert!(shown["error"].as_str().is_some_and(|error| !error.is_empty()), "{what}: {shown}");
        assert_eq!(handled_by(&host, &format!("bad-{n}")), second, "{what}");
        sync_watcher(&place, &host, n);
        assert_eq!(lines(&host, "refused"), refused + 1, "{what}: one clear rejection\n{}", host.log());
    }
    replace(&file, &version("test-ledger", 2));
    let third = next_version(&host, &second);
    assert_eq!(handled_by(&host, "good-again"), third);
    assert_eq!(host.stop(), Some(0));
}

fn replaced(bytes: &[u8], from: &[u8], to: &[u8]) -> Vec<u8> {
    assert_eq!(from.len(), to.len());
    let mut bytes = bytes.to_vec();
    let mut at = 0;
    while at + from.len() <= bytes.len() {
        if bytes[at..].starts_with(from) {
            bytes[at..at + to.len()].copy_from_slice(to);
        }
        at += 1;
    }
    bytes
}

/// A74: deleted and made again, and a symbolic link that is swapped. What came meanwhile waits, and is handled.
#[test]
fn deletes_and_swaps_are_seen_and_nothing_is_lost() {
    let place = Place::new(CONFIG, &[("test-ledger", "ledger")]);
    let host = place.dev();
    let first = digest(&host);
    let file = place.handler("ledger");
    fs::remove_file(&file).expect("deleted");
    until("the endpoint waits", PATIENCE, || (host.api().get("/readyz").ok()?.status == 503).then_some(()));
    host.send("work", &[event("meanwhile", "ok")]);
    assert!(host.api().get("/healthz").is_ok_and(|answer| answer.status == 200), "it is alive, and not ready");
    fs::write(&file, version("test-ledger", 1)).expect("made again");
    let second = next_version(&host, &first);
    assert_eq!(host.outcome("meanwhile", "completed")["digest"], second.as_str(), "what came meanwhile had waited");

    for n in 2..4 {
        fs::write(place.path().join(format!("v{n}.wasm")), version("test-ledger", n)).expect("written");
    }
    let link = |n: u8| {
        let fresh = place.path().join("link");
        symlink(place.path().join(format!("v{n}.wasm")), &fresh).expect("a link");
        fs::rename(&fresh, &file).expect("swapped");
    };
    link(2);
    let third = next_version(&host, &second);
    assert_eq!(handled_by(&host, "linked"), third);
    link(3);
    let fourth = next_version(&host, &third);
    assert_eq!(handled_by(&host, "swapped"), fourth);
    assert_eq!(host.stop(), Some(0));
}

/// No message is lost or handled twice while versions change under load.
#[test]
fn under_load_every_message_is_handled_once() {
    let place = Place::new(CONFIG, &[("test-ledger", "ledger")]);
    let host = place.dev();
    let mut serving = digest(&host);
    let mut sent = 0;
    for n in 1..=if is_soak() { 20 } else { 2 } {
        let message =
            |n| json!({ "id": format!("e{n}"), "session": format!("s{}", n % 5), "type": "Work", "body": "ok+3" });
        host.send("work", &(sent..sent + 30).map(message).collect::<Vec<_>>());
        sent += 30;
        replace(&place.handler("ledger"), &version("test-ledger", n));
        serving = next_version(&host, &serving);
    }
    for n in 0..sent {
        let event = host.outcome(&format!("e{n}"), "completed");
        assert_eq!((&event["attempts"], &event["duplicates"]), (&json!(1), &json!(0)), "{event}");
    }
    assert_eq!(host.stop(), Some(0));
}

const HOSTILE: &str = r#"
[embedded]
listen = "off"
administration = "off"

[host]
console = "127.0.0.1:0"

[[queue]]
name = "probes"
requires_session = true

[[queue]]
name = "calm"
requires_session = false

[[endpoint]]
name = "probes"
source = { queue = "probes" }
handlers = ["probe"]
concurrency = 1000
inbox = { mode = "record" }

[[endpoint]]
name = "calm"
source = { queue = "calm" }
handlers = ["noop"]
inbox = { mode = "record" }

[handler.probe]
grant = ["state"]
config = { a = "b" }
limits.time = "1h"

[handler.noop]
limits.time = "1h"
"#;

fn probe(id: &str, body: &str) -> Value {
    json!({ "id": id, "session": id, "type": "probe", "body": body })
}

/// A63: a trap costs the message its run, and nobody else anything.
#[test]
fn a_trap_is_one_messages_failure() {
    let place = Place::new(HOSTILE, &[("test-probe", "probe"), ("test-noop", "noop")]);
    let host = place.dev();
    host.send("probes", &[probe("before", "ok")]);
    host.outcome("before", "completed");
    host.send("probes", &[probe("boom", "panic of the handler")]);
    let failed = host.outcome("boom", "failed");
    assert_eq!(failed["error"]["kind"], "trap", "{failed}");
    host.send("probes", &[probe("after", "ok")]);
    host.outcome("after", "completed");
    assert_eq!(host.stop(), Some(0));
}

/// A64: more handlers that spin for ever than there are threads: each is stopped at its limit, others are served, health answers.
#[test]
fn handlers_that_spin_are_stopped_and_health_answers_meanwhile() {
    let spinning = std::thread::available_parallelism().map_or(2, usize::from) + 2;
    let messages: Vec<Value> = (0..spinning).map(|n| probe(&format!("spin-{n}"), "spin")).collect();
    let handlers = [("test-probe", "probe"), ("test-noop", "noop")];
    let place = Place::new(HOSTILE, &handlers);
    let host = place.dev();
    host.send("probes", &messages);
    host.wait_for_metric("sprag_runs_total", spinning);
    // They spin for an hour.
    host.get("/healthz");
    host.send("calm", &[json!({ "id": "calm", "type": "Any" })]);
    host.outcome("calm", "completed");
    host.kill();

    let place = Place::new(&HOSTILE.replace("1h", "100ms"), &handlers);
    let host = place.dev();
    host.send("probes", &messages);
    for n in 0..spinning {
        let event = host.outcome(&format!("spin-{n}"), "failed");
        assert_eq!(event["error"]["kind"], "timeout", "{event}");
        let run = event["history"]
            .as_array()
            .and_then(|lines| lines.iter().find(|line| line["kind"] == "run"))
            .expect("a run");
        let took = run["took_ms"].as_u64().expect("a run took some time");
        assert!(took >= 100, "stopped after {took} ms");
    }
    assert_eq!(host.stop(), Some(0));
}

//! Sprag's main job on each implementation of `host/support/platform`. `./x soak arm` also runs these tests on Arm.

use std::fs;

use serde_json::{Value, json};
use sprag_tests::host::{Host, Place};

const CONFIG: &str = r#"
embedded = { listen = "off", administration = "off" }
host = { console = "127.0.0.1:0" }
queue = [{ name = "work", requires_session = true }]
endpoint = [{ name = "work", source = { queue = "work" }, inbox = { mode = "record" } }]
handler.counter = { grant = ["state"], limits.time = "1h" }
handler.probe = { grant = ["state"], limits.time = "1h", config = {} }
handler.javascript = { grant = ["state", "http:localhost"], limits.time = "1h", config = {} }
"#;
const HANDLERS: [(&str, &str); 3] =
    [("test-counter", "counter"), ("test-probe", "probe"), ("conformance-javascript", "javascript")];

/// Replies with what earlier runs left in a global and in newly grown memory, and with a count that is kept in state.
const SCRIPT: &str = "
    const grown = new Uint8Array(16 << 20);
    const leaked = [globalThis.leak ?? null, grown[12 << 20]];
    globalThis.leak = grown[12 << 20] = 1;
    const calls = Number(state.getText('calls') ?? 0) + 1;
    state.set('calls', String(calls));
    sprag.reply({ eventType: 'Result', json: { leaked, calls } });";

fn start(place: &Place, is_portable: bool) -> Host {
    let mut host = place.spawn_with(&["run"], [("SPRAG_PORTABLE", if is_portable { "1" } else { "0" })]);
    host.ready();
    host
}

fn count(host: &Host, id: &str, body: &str) {
    host.send("work", &[json!({ "id": id, "session": "counted", "type": "Count", "body": body })]);
}

fn probe(host: &Host, id: &str, body: &str, outcome: &str) -> Value {
    host.send("work", &[json!({ "id": id, "session": id, "type": "probe", "body": body })]);
    host.outcome(id, outcome)
}

#[track_caller]
fn assert_call(host: &Host, id: &str, calls: u32) {
    let command = json!({ "steps": [{ "op": "eval", "code": SCRIPT }] });
    let answer = host.api().post("/api/call/work?session=called&type=Conformance&timeout=5m", id, &command);
    assert_eq!(answer.expect("the host answers").ok(), json!({ "leaked": [null, 0], "calls": calls }));
}

fn check_main_job(is_portable: bool) {
    let place = Place::new(CONFIG, &HANDLERS);
    let host = start(&place, is_portable);
    for calls in 1..=3 {
        assert_call(&host, &format!("call-{calls}"), calls);
        assert_eq!(probe(&host, &format!("runs-{calls}"), "runs", "skipped")["reason"], "1");
    }
    // Traps depend on the processor's faults and the system's signals.
    for (body, kind) in [("unreachable", "trap"), ("recurse", "stack-overflow"), ("recurse-lightly", "stack-overflow")]
    {
        assert_eq!(probe(&host, body, body, "failed")["error"]["kind"], kind);
    }
    let mappings = fs::read_to_string(format!("/proc/{}/maps", host.pid())).expect("the host runs");
    assert_eq!(mappings.contains("memfd:sprag-snapshot"), !is_portable);

    for (id, body) in [("first", "1"), ("first", "1"), ("second", "2 fail=1")] {
        count(&host, id, body);
    }
    host.outcome("second", "failed");
    count(&host, "third", "3");
    let first_log = host.log();
    host.kill();

    let host = start(&place, is_portable);
    count(&host, "first", "1");
    place.sprag(&["resubmit", "second"]).done();
    count(&host, "fourth", "4");
    host.outcome("fourth", "completed");
    // Four messages were applied, and none out of order.
    assert_eq!(place.sprag(&["state", "get", "counted", "--json"]).done().json()["value"], "4 0");
    assert_call(&host, "call-2", 2);
    assert_call(&host, "call-4", 4);
    let log = host.log();
    assert_eq!(log[first_log.len()..].matches("cached=true").count(), HANDLERS.len(), "{log}");
    assert_eq!(host.stop(), Some(0));
}

#[test]
fn the_main_job_runs_on_the_portable_fallback() {
    check_main_job(true);
}

mod variants {
    use super::*;

    #[test]
    fn the_main_job_runs_on_linux() {
        check_main_job(false);
    }
}

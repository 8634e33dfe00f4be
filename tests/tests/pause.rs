//! An endpoint is paused by the command, the host is killed and started again: it is still paused, and what waited runs in order after it is
//! resumed (spec 8, case A14). The process is the real one.

use serde_json::{Value, json};
use sprag_tests::host::{Host, PATIENCE, Place, until};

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
circuit = { minimum_runs = 10, open = "1s" }

[handler.ledger]
limits.time = "1h"
grant = ["state"]
"#;

fn event(id: &str) -> Value {
    json!({ "id": id, "session": "s", "type": "Work", "body": "ok" })
}

fn endpoint(host: &Host) -> Value {
    host.items("/api/endpoints").into_iter().next().expect("there is one")
}

#[test]
fn a_pause_outlives_a_kill() {
    let place = Place::new(CONFIG, &[("test-ledger", "ledger")]);
    let host = place.run();
    host.send("work", &[event("before")]);
    host.outcome("before", "completed");

    let paused = place.sprag(&["endpoints", "pause", "work", "--reason", "the bank is closed", "--json"]).done().json();
    assert_eq!(paused["state"], "paused");
    let ids: Vec<String> = (0..20).map(|n| format!("E{n:02}")).collect();
    host.send("work", &ids.iter().map(|id| event(id)).collect::<Vec<_>>());
    host.kill();

    let host = place.run();
    until("the new host knows of the pause", PATIENCE, || (endpoint(&host)["state"] == "paused").then_some(()));
    let shown = endpoint(&host);
    assert!(shown["reasons"][0].as_str().is_some_and(|why| why.ends_with(": the bank is closed")), "{shown}");
    assert_eq!(shown["active"], 20, "nothing is taken");
    let waiting = host.items("/api/peek?entity=work");
    assert!(waiting.iter().all(|message| message["delivery_count"] == 0), "no delivery is burnt: {waiting:?}");

    let resumed = place.sprag(&["endpoints", "resume", "work", "--json"]).done().json();
    assert_eq!(resumed["state"], "running");
    let changed: Vec<String> =
        ids.iter().map(|id| host.outcome(id, "completed")["updated_at"].as_str().expect("a time").to_owned()).collect();
    assert!(changed.is_sorted(), "they ran in order: {changed:?}");
    let lines = host.items("/api/audit").into_iter().map(|line| line["verb"].clone());
    let verbs: Vec<Value> = lines.filter(|verb| verb != "send").collect();
    assert_eq!(verbs, [json!("endpoint-resume"), json!("endpoint-pause")]);
    assert_eq!(host.stop(), Some(0));
}

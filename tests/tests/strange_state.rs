//! A session whose state was written by another program, or by an earlier one: it hides no other session, and an operator has a way out (P32). The process
//! is the real one.

use serde_json::{Value, json};
use sprag_tests::host::{PATIENCE, Place, until};

const CONFIG: &str = r#"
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
source = { queue = "work" }
inbox = { mode = "record" }

[handler.noop]
limits.time = "1h"
"#;

fn event(id: &str, session: &str) -> Value {
    json!({ "id": id, "session": session, "type": "Work", "body": "ok" })
}

#[test]
fn a_session_with_a_strange_state_is_mended() {
    let place = Place::new(CONFIG, &[("test-noop", "noop")]);
    let host = place.run();
    host.send("work", &[event("first", "s")]);
    host.outcome("first", "completed");
    assert_eq!(host.stop(), Some(0));
    let engine = rusqlite::Connection::open(place.database()).expect("the engine's file");
    let written = engine.execute(
        "INSERT OR REPLACE INTO session (entity, session, state) SELECT id, 's', ?1 FROM entity WHERE name = 'work'",
        [&b"<state of='another program'/>"[..]],
    );
    assert_eq!(written.expect("written"), 1);
    drop(engine);

    let host = place.run();
    host.send("work", &[event("second", "s"), event("third", "s"), event("other", "t")]);
    host.outcome("other", "completed");
    let listed = until("the session is listed", PATIENCE, || {
        let listed = place.sprag(&["sessions", "--blocked", "--json"]).done().json();
        listed["items"].get(0).cloned()
    });
    let block = json!({ "event_id": null, "kind": "unreadable", "since": null });
    assert_eq!((&listed["session"], &listed["blocked_by"]), (&json!("s"), &block), "{listed}");
    let counted = [json!({ "endpoint": "work", "count": 1 })];
    until("it is counted", PATIENCE, || (host.items("/api/sessions/blocked") == counted).then_some(()));
    let shown = place.sprag(&["sessions"]).done();
    assert!(shown.stdout.contains("unreadable") && shown.stderr.contains("sprag repair-session"), "{shown:?}");
    let refused = place.sprag(&["skip-session", "s", "--reason", "r"]);
    assert!(refused.code == Some(1) && refused.stderr.contains("run `sprag repair-session` first"), "{refused:?}");

    place.sprag(&["repair-session", "s", "--reason", "left by the old consumer"]).done();
    host.outcome("second", "completed");
    host.outcome("third", "completed");
    let again = place.sprag(&["repair-session", "s", "--reason", "once more"]);
    assert_eq!(again.code, Some(1), "there is nothing to mend: {again:?}");
    let lines = host.items("/api/audit?verb=mend-session");
    assert_eq!(lines.len(), 1, "{lines:?}");
    assert_eq!((&lines[0]["target"], &lines[0]["reason"]), (&json!("s"), &json!("left by the old consumer")));
    assert_eq!(host.stop(), Some(0));
}

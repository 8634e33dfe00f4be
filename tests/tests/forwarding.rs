//! What a queue could not forward is found, sent on once it can go, or dropped, by the command alone. The process is the real one.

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

[[queue]]
name = "in"
forward_to = "work"

[[endpoint]]
name = "work"
source = { queue = "work" }
inbox = false

[handler.noop]
limits.time = "1h"
"#;
const LETTERS: &str = "in/$Transfer/$DeadLetterQueue";

#[test]
fn what_cannot_be_forwarded_is_listed() {
    let place = Place::new(CONFIG, &[("test-noop", "noop")]);
    let host = place.run();
    let listed = |args: &[&str]| {
        let listing = place.sprag(&[&["dead-letters", "--json"], args].concat()).done().json();
        listing["items"].as_array().expect("a listing").clone()
    };
    place.sprag(&["send", "in", "--id", "goes-on", "--session", "s", "--type", "Work"]).done();
    host.outcome("goes-on", "completed");
    for id in ["lost", "lost-too"] {
        place.sprag(&["send", "in", "--id", id, "--type", "Work"]).done();
    }
    let letters = until("they are listed with all dead letters", PATIENCE, || {
        Some(listed(&[])).filter(|letters| letters.len() == 2)
    });
    for letter in &letters {
        assert_eq!((&letter["entity"], &letter["reason"]), (&json!(LETTERS), &json!("Session ID is null")), "{letter}");
        assert_eq!(letter["endpoint"], Value::Null, "it has come to none");
    }
    assert_eq!(listed(&["--entity", LETTERS]), letters);
    assert_eq!(listed(&["--entity", "in"]), letters);
    assert_eq!(listed(&["--endpoint", "work"]), [Value::Null; 0]);

    let number = |letter: &Value| letter["sequence_number"].to_string();
    place.sprag(&["dead-letters", "drop", LETTERS, &number(&letters[0]), "--reason", "a test"]).done();
    let replayed = place.sprag(&["dead-letters", "replay", LETTERS, &number(&letters[1])]).done();
    assert!(replayed.stderr.contains("replayed: 1"), "{replayed:?}");
    // It has no session yet, so it is back.
    until("it is listed again", PATIENCE, || (listed(&[]).len() == 1).then_some(()));
    place.sprag(&["dead-letters", "drop", LETTERS, "--all", "--reason", "a test"]).done();
    assert_eq!(listed(&[]), [Value::Null; 0]);
    assert_eq!(host.stop(), Some(0));
}

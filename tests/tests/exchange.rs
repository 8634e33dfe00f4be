//! Events in files, and records whose message is gone: with the verbs, against the real process.

use std::{fs, os::unix::fs::PermissionsExt as _};

use serde_json::{Value, json};
use sprag_tests::host::Place;

const CONFIG: &str = r#"
[embedded]
listen = "off"
administration = "off"

[host]
console = "127.0.0.1:0"
mask = ["$.card"]

[[queue]]
name = "work"
requires_session = true

[[queue]]
name = "other"
requires_session = true

[[queue]]
name = "tally"

[[endpoint]]
name = "work"
source = { queue = "work" }
handlers = ["ledger"]
inbox = { mode = "record" }

[[endpoint]]
name = "other"
source = { queue = "other" }
handlers = ["ledger"]
inbox = false
keep_bodies = true

[handler.ledger]
limits.time = "1h"
grant = ["state"]
"#;

fn message(id: &str, session: &str, body: &str) -> Value {
    json!({ "id": id, "session": session, "type": "Work", "body": body })
}

/// A file is its owner's, and the import of it leads back to what it was exported from. What `mask` hides, or cannot look into, needs to be asked for.
#[test]
fn a_failure_is_taken_to_another_endpoint() {
    let place = Place::new(CONFIG, &[("test-ledger", "ledger")]);
    let host = place.run();
    host.send("work", &[message("a1", "anna", "never")]);
    host.outcome("a1", "failed");
    let shown = place.sprag(&["events", "show", "a1", "--json"]).done().json();
    assert_eq!((&shown["message"]["body"], &shown["message"]["masked"]), (&json!(null), &json!(["$"])), "{shown}");
    let masked = place.sprag(&["export", "a1", "--out", "masked.json"]).done();
    assert!(masked.stderr.contains("--unmasked"), "{masked:?}");
    assert_eq!(place.sprag(&["import", "masked.json"]).code, Some(2));

    place.sprag(&["export", "a1", "--unmasked", "--out", "a1.json"]).done();
    let file = place.path().join("a1.json");
    assert_eq!(fs::metadata(&file).expect("it is there").permissions().mode() & 0o777, 0o600);
    let again = place.sprag(&["export", "a1", "--out", "a1.json"]);
    assert_eq!(again.code, Some(1), "nothing is written over: {again:?}");
    let text = fs::read_to_string(&file).expect("it can be read");
    fs::write(&file, text.replace("\"never\"", "\"ok\"")).expect("it can be edited");

    let imported = place.sprag(&["import", "a1.json", "--to", "other", "--json"]).done().json();
    let id = imported["event_id"].as_str().expect("an event").to_owned();
    host.outcome(&id, "completed");
    let copy = place.sprag(&["events", "show", &id, "--json"]).done().json();
    assert_eq!(copy["cause"]["events"][0]["event_id"], "a1", "{copy}");
    let original = place.sprag(&["events", "show", "a1"]).done().stdout;
    assert!(original.contains(&id[..20]) && original.contains("completed at other"), "{original}");
    let audit = place.sprag(&["audit", "--since", "1h", "--json"]).done().json();
    let verbs: Vec<&str> =
        audit["items"].as_array().expect("lines").iter().filter_map(|line| line["verb"].as_str()).collect();
    assert_eq!(verbs[..4], ["import", "export", "export-unmasked", "export"]);
    let sends = place.sprag(&["audit", "--action", "send", "--json"]).done().json();
    assert_eq!(sends["items"].as_array().map(Vec::len), Some(verbs.len() - 4), "a send is audited, too: {audit}");
    // `keep_bodies`: what has completed can be looked at, too.
    place.sprag(&["export", &id]).done();
    assert_eq!(host.stop(), Some(0));
}

/// The runbook's case: a parked message is gone, its record is not.
#[test]
fn a_record_whose_message_is_gone_is_skipped() {
    let place = Place::new(CONFIG, &[("test-ledger", "ledger")]);
    let host = place.run();
    host.send("work", &[message("b1", "ben", "never"), message("b2", "ben", "ok"), message("b3", "ben", "ok")]);
    host.outcome("b3", "deferred");
    let check = place.sprag(&["parked", "check", "b2", "--json"]).done().json();
    assert_eq!((&check["message"], &check["can_skip"]), (&json!("found"), &json!(false)), "{check}");
    let refused = place.sprag(&["parked", "skip-record", "b2", "--reason", "r"]);
    assert!(refused.code != Some(0) && refused.stderr.contains("its message exists"), "{refused:?}");
    assert_eq!(host.stop(), Some(0));

    // Somebody's hand in the file.
    let db = rusqlite::Connection::open(place.database()).expect("opens");
    let gone = "DELETE FROM message WHERE state = 2 AND seq = (SELECT max(seq) FROM message WHERE state = 2)";
    assert_eq!(db.execute(gone, []).expect("deleted"), 1);
    let older = "UPDATE event SET at = at - 1000000 WHERE event_id = 'b3'";
    assert_eq!(db.execute(older, []).expect("updated"), 1);
    drop(db);

    let host = place.run();
    let check = place.sprag(&["parked", "check", "b3"]).done();
    assert!(check.stdout.contains("not found") && check.stderr.contains("can be skipped"), "{check:?}");
    place.sprag(&["parked", "skip-record", "b3", "--reason", "purged by hand"]).done();
    host.outcome("b3", "skipped");
    assert_eq!(place.sprag(&["parked", "--json"]).done().json()["items"].as_array().map(Vec::len), Some(1));
    place.sprag(&["skip", "b1", "--reason", "r"]).done();
    host.outcome("b2", "completed");

    // A skip is final.
    host.send("work", &[message("b3", "ben", "ok"), message("b4", "ben", "ok")]);
    host.outcome("b4", "completed");
    assert_eq!(host.outcome("b3", "skipped")["attempts"], 0);
    assert_eq!(host.stop(), Some(0));
}

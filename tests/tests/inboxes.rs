//! Inboxes in other stores than their endpoints', in the real process: they are in PostgreSQL, everything else is in the embedded engine.

use std::fs;

use serde_json::json;
use sprag_testkit::databases::migrated_database;
use sprag_tests::host::{PATIENCE, Place, until};

const CONFIG: &str = r#"
[host]
console = "127.0.0.1:0"

[[queue]]
name = "work"
requires_session = true

[store.records]
kind = "postgres"
url = "file:database.txt"

[[endpoint]]
name = "work"
source = { queue = "work" }
handlers = ["noop"]
inbox = { mode = "record", store = "records" }

[handler.noop]
limits.time = "1h"
"#;

/// P34: a duplicate is known by its record there, also after the process was killed, and the listing shows it.
#[test]
fn records_are_kept_in_the_other_store() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    let database = runtime.block_on(migrated_database());
    let place = Place::new(CONFIG, &[("test-noop", "noop")]);
    fs::write(place.path().join("database.txt"), database.url()).expect("the folder can be written");
    let host = place.run();
    let send = |host: &sprag_tests::host::Host, id: &str| {
        host.send("work", &[json!({ "id": id, "type": "noop", "session": "s", "body": {} })]);
    };
    send(&host, "m-1");
    host.outcome("m-1", "completed");
    host.kill();
    let host = place.run();
    // The first may find a decision that the killed host had not marked as done, and takes what is left of it.
    send(&host, "m-1");
    send(&host, "m-1");
    send(&host, "m-2");
    host.outcome("m-2", "completed");
    until("the duplicate is in the history", PATIENCE, || {
        let event = host.get("/api/events/m-1");
        let history = event["history"].as_array()?;
        history.iter().any(|line| line["kind"] == "duplicate").then_some(())
    });
    let event = host.get("/api/events/m-1");
    let runs = event["history"].as_array().expect("a history").iter().filter(|line| line["kind"] == "run").count();
    assert_eq!(runs, 1, "{event}");
    let listed: Vec<_> = host.items("/api/inbox").iter().map(|row| row["message_id"].clone()).collect();
    assert!(listed.contains(&json!("m-1")) && listed.contains(&json!("m-2")), "{listed:?}");
    assert_eq!(host.stop(), Some(0));
    let books = runtime.block_on(database.client());
    let rows =
        runtime.block_on(books.query("SELECT message_id FROM sprag_inbox ORDER BY 1", &[])).expect("the records");
    let ids: Vec<String> = rows.iter().map(|row| row.get(0)).collect();
    assert_eq!(ids, ["m-1", "m-2"]);
    let events = runtime.block_on(books.query("SELECT 1 FROM sprag_event", &[])).expect("the tables");
    assert!(events.is_empty(), "everything else is in the endpoint's own store");
}

/// Two endpoints share an inbox, the third has another one; all have the rest in one store.
const THREE: &str = r#"
[host]
console = "127.0.0.1:0"

[[queue]]
name = "a"
requires_session = true

[[queue]]
name = "b"
requires_session = true

[[queue]]
name = "c"
requires_session = true

[[queue]]
name = "tally"
requires_session = true

[store.records]
kind = "postgres"
url = "file:database.txt"

[store.others]
kind = "postgres"
url = "file:other.txt"

[[endpoint]]
name = "a"
source = { queue = "a" }
handlers = ["ledger"]
inbox = { store = "records" }
publish = ["tally"]

[[endpoint]]
name = "b"
source = { queue = "b" }
handlers = ["ledger"]
inbox = { store = "records" }
publish = ["tally"]

[[endpoint]]
name = "c"
source = { queue = "c" }
handlers = ["ledger"]
inbox = { store = "others" }
publish = ["tally"]

[handler.ledger]
limits.time = "1h"
grant = ["state"]
"#;

/// P34: what endpoints have in common is shown once, and an operator reaches each event; an inbox that cannot be reached is named by `/readyz`.
#[test]
fn endpoints_with_inboxes_beside_one_store() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    let (records, others) = runtime.block_on(async { (migrated_database().await, migrated_database().await) });
    let place = Place::new(THREE, &[("test-ledger", "ledger")]);
    fs::write(place.path().join("database.txt"), records.url()).expect("the folder can be written");
    fs::write(place.path().join("other.txt"), others.url()).expect("the folder can be written");
    let host = place.run();
    let message =
        |id: &str, session: &str, body: &str| json!({ "id": id, "session": session, "type": "Work", "body": body });
    for queue in ["a", "b", "c"] {
        host.send(
            queue,
            &[message(&format!("{queue}-ok"), "s", "ok"), message(&format!("{queue}-stuck"), "t", "never")],
        );
    }
    for queue in ["a", "b", "c"] {
        host.outcome(&format!("{queue}-ok"), "completed");
        host.outcome(&format!("{queue}-stuck"), "failed");
    }
    assert_eq!(host.items("/api/events").len(), 6);
    let groups = host.items("/api/groups");
    assert!(groups.len() == 3 && groups.iter().all(|group| group["count"] == 1), "{groups:?}");
    for queue in ["a", "b", "c"] {
        let stuck = format!("{queue}-stuck");
        let exported = place.sprag(&["export", &stuck, "--endpoint", queue]);
        assert_eq!(exported.code, Some(0), "{exported:?}");
        place.sprag(&["skip", &stuck, "--reason", "a test's"]).done();
        host.outcome(&stuck, "skipped");
    }
    let mut recorded: Vec<String> =
        host.items("/api/inbox").iter().filter_map(|row| row["message_id"].as_str().map(str::to_owned)).collect();
    recorded.retain(|id| id.ends_with("-ok"));
    recorded.sort_unstable();
    assert_eq!(recorded, ["a-ok", "b-ok", "c-ok"]);
    assert_eq!(host.items("/api/inbox?endpoint=c&message_id=c-ok").len(), 1);

    let stores = || {
        let health = host.api().get("/readyz").expect("it answers").json;
        let checks = health["checks"].as_array().expect("it has checks").clone();
        let name = |check: &serde_json::Value| check["name"].as_str().expect("a check has a name").to_owned();
        let stores = checks.iter().filter(|check| name(check).starts_with("store "));
        stores.map(|check| (name(check), check["ok"] == true)).collect::<Vec<_>>()
    };
    let all = |others| {
        [("embedded", true), ("others", others), ("records", true)].map(|(name, ok)| (format!("store {name}"), ok))
    };
    assert_eq!(stores(), all(true));
    drop(others);
    until("the inbox that is gone is named", PATIENCE, || (stores() == all(false)).then_some(()));
    assert_eq!(host.api().get("/readyz").expect("it answers").status, 503);
    assert_eq!(host.stop(), Some(0));
}

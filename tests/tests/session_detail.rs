//! `sprag sessions show` and the recordings of plain handlers.

use serde_json::{Value, json};
use sprag_tests::host::Place;

use crate::query::{EMBEDDED, call, project};

fn fields(items: &Value, name: &str) -> Vec<Value> {
    items.as_array().into_iter().flatten().map(|item| item[name].clone()).collect()
}

#[test]
fn a_session_shows_its_failure_with_what_the_run_saw_and_only_its_live_timers() {
    let place = project("embedded", &format!("mask = ['$.card']\n{EMBEDDED}"), "", &[]);
    let host = place.run();
    let setup = "timer remind\ntimer expire\nset $session/..%2Fs/cart {\"card\":\"visa4111\",\"items\":2}\n\
                 sql embedded INSERT INTO item VALUES (7)";
    call(&place, "../s", setup, &[]).done();
    call(&place, "../s", "cancel remind\ntimer expire", &[]).done();
    let failing = "get $session/..%2Fs/cart\nget absent\nselect embedded SELECT n FROM item\nfail broken on purpose";
    let message = |id: &str, body: &str| json!({ "id": id, "session": "../s", "type": "Write", "body": body });
    host.send("shop", &[message("failing", failing), message("behind", "")]);
    host.outcome("behind", "deferred");

    let detail = place.sprag(&["sessions", "show", "../s", "--json"]).done().json();
    assert_eq!(fields(&detail["waiting"], "kind"), ["failure", "timer"]);
    assert_eq!(detail["waiting"][0]["event_id"], "failing");
    assert_eq!(fields(&detail["timers"], "name"), ["expire"]);
    assert_eq!(fields(&detail["parked"]["items"], "event_id"), ["behind"]);
    assert_eq!(fields(&detail["state"]["items"], "preview"), [r#"{"card":"***","items":2}"#]);
    let scheduled = json!(host.items("/api/scheduled"));
    assert_eq!(fields(&scheduled, "cancelled"), [true, true, false], "{scheduled}");
    let missing = place.sprag(&["sessions", "show", "nobody"]);
    assert!(missing.code == Some(1) && missing.stderr.contains("there is no session"), "{missing:?}");

    // The message is not JSON, so nothing can be told apart from its masked values.
    let hidden = host.get("/api/events/failing")["recording"].clone();
    assert_eq!(fields(&hidden["state"], "key"), ["***", "***"]);
    assert_eq!(hidden["sql"][0]["rows"], json!([["***"]]));
    assert_eq!(host.stop(), Some(0));

    let config = place.path().join("sprag.toml");
    std::fs::write(&config, std::fs::read_to_string(&config).unwrap().replace("mask = ['$.card']", "")).unwrap();
    let _host = place.run();
    let printed = place.sprag(&["events", "show", "failing"]).done().stdout;
    for line in ["> SELECT n FROM item\n< n\n< 7\n", "\"items\":2}\n", "  absent = (not set)"] {
        assert!(printed.contains(line), "{line} is not in {printed}");
    }
}

#[test]
fn a_session_shows_the_failures_of_what_it_has_published() {
    const CONFIG: &str = r#"
        host.console = "127.0.0.1:0"
        endpoint = [
            { name = "orders", handlers = ["script"], publish = ["shipping"] },
            { name = "shipping", handlers = ["script"] },
        ]
        handler.script = { limits.time = "1h", grant = ["state", "http:unused.test"], config = {} }
    "#;
    let place = Place::new(CONFIG, &[("conformance-rust", "script")]);
    let host = place.run();
    let ending = |end: &str| json!({ "end": { "as": end, "kind": "refused", "reason": "refused", "text": "no van" } });
    let publish = |id: &str, session: &str, end: &str| {
        let body = ending(end).to_string();
        json!({ "op": "publish", "entity": "shipping", "event_type": "Conformance", "message_id": id, "session_id": session, "body": body })
    };
    host.send(
        "shipping",
        &[json!({ "id": "others", "session": "depot", "type": "Conformance", "body": ending("dead-letter") })],
    );
    let steps = [
        publish("fine", "north", "done"),
        publish("stuck", "south", "failed"),
        publish("ours", "depot", "dead-letter"),
    ];
    host.send(
        "orders",
        &[json!({ "id": "placed", "session": "o1", "type": "Conformance", "body": { "steps": steps } })],
    );
    for (event, outcome) in [("fine", "completed"), ("stuck", "failed"), ("ours", "dead-lettered")] {
        host.outcome(event, outcome);
    }

    let detail = host.get("/api/sessions/detail?session=o1");
    assert_eq!(fields(&detail["linked"], "session"), ["south", "depot", "north"]);
    let mut failed = fields(&detail["waiting"], "event_id");
    failed.sort_by_key(Value::to_string);
    assert_eq!(failed, ["ours", "stuck"]);

    let token = place.sprag(&["token", "create", "orders", "--role", "reader", "--endpoint", "orders"]).done().stdout;
    let restricted = host.api().with_token(token.trim()).get("/api/sessions/detail?session=o1").unwrap().ok();
    assert_eq!(restricted["waiting"], json!([]));
}

#[test]
fn a_session_is_found_behind_more_events_than_a_search_reads() {
    const OLD: &str = "0123456789abcdef0123456789abcdef";
    let place = project("embedded", EMBEDDED, "", &[]);
    let message = |id: &str| json!({ "id": id, "session": "order-1", "type": "Write", "body": "" });
    let host = place.run();
    host.send("shop", &[message(OLD)]);
    host.outcome(OLD, "completed");
    assert_eq!(host.stop(), Some(0));
    // The next event completes a batch of the index.
    let fill = "UPDATE event SET at = at - 60000; \
        WITH RECURSIVE n(n) AS (SELECT 2 UNION ALL SELECT n + 1 FROM n WHERE n < 5 * 4096 - 1) \
        INSERT INTO event (id, hash, endpoint, event_id, flags, session, event_type, outcome, attempts, enqueued_at, \
        at, lines, duplicates) SELECT n, n, endpoint, n, 3, n, event_type, 1, 1, at, at + n, 0, 0 FROM n, event";
    rusqlite::Connection::open(place.database()).unwrap().execute_batch(fill).unwrap();

    let host = place.run();
    host.send("shop", &[message("batch-end"), message("tail")]);
    host.outcome("tail", "completed");
    let detail = place.sprag(&["sessions", "show", "order-1", "--json"]).done().json();
    assert_eq!(fields(&detail["events"]["items"], "event_id"), ["tail", "batch-end", OLD]);
    assert_eq!(host.get("/api/events?session=order-1"), detail["events"]);
    let abbreviated = place.sprag(&["resubmit", &OLD[..12]]);
    assert!(abbreviated.stderr.contains("only recent events were searched"), "{abbreviated:?}");
    assert!(place.sprag(&["events", "show", &OLD[..12]]).done().stdout.contains(OLD));

    let database = rusqlite::Connection::open(place.database()).unwrap();
    let count = "SELECT count(*) FROM sprag_session_event WHERE session = 'order-1'";
    assert_eq!(database.query_row(count, [], |row| row.get(0)), Ok(2_i64));
    place.sprag(&["forget", "--session", "order-1", "--reason", "requested", "--yes"]).done();
    assert_eq!(database.query_row(count, [], |row| row.get(0)), Ok(0_i64));
}

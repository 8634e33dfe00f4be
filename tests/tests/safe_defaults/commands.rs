//! Commands refuse to guess where a wrong guess cannot be undone. `migrations/baselines.rs` covers `sprag migrate`.

#![allow(clippy::unwrap_used, reason = "a failing helper fails its test")]

use std::fs;

use serde_json::{Value, json};
use sprag_core::ids::Digest;
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    host::{Ended, Host, PATIENCE, Place, until},
    orders::{order, version},
};

const TWO_ENDPOINTS: &str = r#"
queue = [{ name = "customers" }, { name = "orders" }, { name = "mail" }]
endpoint = [
    { name = "customers", source.queue = "customers", handlers = ["steps"] },
    { name = "orders", source.queue = "orders", handlers = ["steps"] },
]
handler.steps = { limits.time = "1h", grant = ["state", "http:127.0.0.1"], config = {} }

[host]
console = "127.0.0.1:0"
"#;

const ORDERS: &str = r#"
queue = [{ name = "invoices" }]
endpoint = [{ name = "orders" }]
handler.orders = { limits.time = "1h", grant = ["state"] }

[host]
console = "127.0.0.1:0"
"#;

const ON_POSTGRES: &str = "engine = 'db'\n[store.db]\nkind = 'postgres'\nurl = 'file:database.txt'\n";

fn run(place: &Place, line: &str) -> Ended {
    place.sprag(&Vec::from_iter(line.split(' ')))
}

#[track_caller]
fn assert_refused(place: &Place, line: &str, code: i32, remedy: &str) {
    let ended = run(place, line);
    assert!(ended.code == Some(code) && ended.stderr.contains(remedy), "{line}: {ended:?}");
}

fn steps_project(config: &str) -> Place {
    Place::new(config, &[("conformance-rust", "steps")])
}

fn message(session: &str, id: &str, steps: Value, end: &str) -> Value {
    let end = match end {
        "failed" => json!({ "as": end, "kind": "declined", "text": "no" }),
        "dead-letter" => json!({ "as": end, "reason": "invalid", "text": "no" }),
        "transient" => json!({ "as": end, "text": "busy", "retry_after": 3_600_000 }),
        _ => json!({ "as": end }),
    };
    json!({ "id": id, "session": session, "type": "Conformance", "body": { "steps": steps, "end": end } })
}

fn set(key: &str) -> Value {
    json!({ "op": "state-set", "key": key, "value": "1" })
}

fn keys(host: &Host, endpoint: &str) -> Value {
    host.items(&format!("/api/state?endpoint={endpoint}")).into_iter().map(|mut entry| entry["key"].take()).collect()
}

#[test]
fn an_erasure_leaves_the_keys_of_longer_ids() {
    let place = steps_project(TWO_ENDPOINTS);
    let host = place.run();
    let writes = ["balance/ada", "balance/adam", "cart/ada/1", "cart/adam/1"].map(set);
    host.send("customers", &[message("ada", "a", json!(writes), "done")]);
    host.outcome("a", "completed");

    assert_refused(&place, "forget --session ada --state-prefix balance/ada --reason r --yes", 2, "--state-key");
    let request = json!({ "sessions": ["ada"], "state_prefixes": ["balance/ada"], "reason": "r", "confirm": true });
    assert_eq!(host.api().post("/api/forget", "k", &request).unwrap().status, 400);
    assert_eq!(keys(&host, "customers").as_array().unwrap().len(), 4);

    run(&place, "forget --session ada --state-key balance/ada --state-prefix cart/ada/ --reason r --yes").done();
    assert_eq!(keys(&host, "customers"), json!(["balance/adam", "cart/adam/1"]));
}

fn check_erasure_at_one_endpoint(place: &Place) {
    let host = place.run();
    for endpoint in ["customers", "orders"] {
        let id = |name: &str| format!("{endpoint}-{name}");
        let timer = json!({ "op": "set-timer", "name": "t", "delay": 3_600_000, "event_type": "T", "body": "" });
        let mail =
            json!({ "op": "publish", "entity": "mail", "event_type": "Mail", "session_id": "17", "body": endpoint });
        let first = message("17", &id("done"), json!([set("note/17"), timer, mail]), "done");
        let rest = [message("17", &id("failed"), json!([]), "failed"), message("17", &id("parked"), json!([]), "done")];
        host.send(endpoint, &[&[first][..], &rest].concat());
        host.outcome(&id("parked"), "deferred");
        assert_eq!(run(place, &format!("resubmit {}", id("failed"))).code, Some(1));
    }
    // This session has no event yet at `orders`, only a message that is due later.
    host.send("customers", &[message("18", "now", json!([]), "done")]);
    host.outcome("now", "completed");
    let mut later = message("18", "later", json!([]), "done");
    later["delay_ms"] = json!(3_600_000);
    host.send("orders", &[later]);
    // Another program reads `mail`, where 19 may mean anything.
    host.send("customers", &[message("19", "other", json!([]), "done")]);
    host.outcome("other", "completed");
    host.send("mail", &[json!({ "session": "19", "type": "Mail", "body": "foreign" })]);
    assert_refused(place, "forget --session 19 --reason r --yes", 1, "(customers, the queue mail)");
    for selection in ["--session 17", "--session 18", "--session nobody --state-key note/17"] {
        assert_refused(place, &format!("forget {selection} --reason r --yes"), 1, "(customers, orders)");
    }
    assert_refused(place, "forget --session 17 --endpoint custmers --reason r --yes", 1, "there is no endpoint");
    assert!(host.items("/api/audit?verb=forget").is_empty());

    run(place, "forget --session 19 --endpoint customers --reason r --yes").done();
    assert_eq!(host.items("/api/peek?entity=mail").len(), 3);
    run(place, "forget --session 19 --reason r --yes").done();

    let erase = "forget --session 17 --state-key note/17 --reason r --yes --json";
    let check_counts = |report: &Value| {
        for kind in ["parked_messages", "scheduled_messages", "timers", "state_keys", "session_states", "actions"] {
            assert_eq!(report["counts"][kind], 1, "{kind}: {report}");
        }
        assert_eq!(report["counts"]["events"], 3, "{report}");
    };
    let report = run(place, &format!("{erase} --endpoint customers")).done().json();
    check_counts(&report);
    assert!(report["not_reached"].to_string().contains("found at: orders"), "{report}");
    assert_eq!([keys(&host, "customers"), keys(&host, "orders")], [json!([]), json!(["note/17"])]);
    assert_eq!(Vec::from_iter(host.items("/api/peek?entity=mail").iter().map(|it| &it["body"])), ["orders"]);
    check_counts(&run(place, "forget --session 17 --state-key note/17 --json").done().json());

    run(place, "skip orders-failed --reason r").done();
    host.outcome("orders-parked", "completed");
    run(place, "forget --session 17 --session 18 --all-endpoints --reason r --yes").done();
    assert!(host.items("/api/events").is_empty() && host.items("/api/scheduled").is_empty());
}

#[test]
fn erasing_a_customer_leaves_the_order_with_the_same_id() {
    check_erasure_at_one_endpoint(&steps_project(TWO_ENDPOINTS));
}

#[test]
fn erasing_a_customer_leaves_the_order_with_the_same_id_on_postgresql() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let place = steps_project(&format!("{TWO_ENDPOINTS}{ON_POSTGRES}"));
    flow::set_url(&place, database.url());
    check_erasure_at_one_endpoint(&place);
}

#[test]
fn resubmit_has_the_exit_codes_of_send() {
    let place = steps_project(TWO_ENDPOINTS);
    let host = place.run();
    for (id, end, outcome) in
        [("a", "failed", "failed"), ("b", "failed", "failed"), ("c", "dead-letter", "dead-lettered")]
    {
        host.send("orders", &[message(id, id, json!([]), end)]);
        host.outcome(id, outcome);
    }
    let body = |end| message("", "", json!([]), end)["body"].to_string();
    let groups = host.items("/api/groups");
    let group = groups.iter().find(|group| group["count"] == 2).unwrap()["key"].as_str().unwrap();
    assert_refused(&place, "resubmit a", 1, "failed again");
    assert_refused(&place, "resubmit c", 1, "dead-lettered");
    assert_refused(&place, &format!("resubmit --group {group}"), 1, "2 failed again");
    assert_eq!(run(&place, "resubmit b --json").json()["failed"], true);

    run(&place, &format!("resubmit a --body {}", body("done"))).done();
    run(&place, "resubmit a --endpoint orders --to customers").done();
    assert_eq!(run(&place, "resubmit b --endpoint orders --to customers").code, Some(1));
    // The event stays completed, although this run fails.
    assert_eq!(
        run(&place, &format!("resubmit a --endpoint orders --again --body {}", body("dead-letter"))).code,
        Some(1)
    );

    // This resubmission only ends the delay, and the run after it is delayed again.
    host.send("customers", &[message("d", "d", json!([]), "transient")]);
    host.outcome("d", "deferred");
    assert_eq!(run(&place, "resubmit d").code, Some(75));

    run(&place, "endpoints pause orders --reason test").done();
    assert_eq!(run(&place, "resubmit c --timeout 1ms").code, Some(75));
}

fn orders_project(config: &str) -> Place {
    let place = Place::new(config, &[]);
    change_file(&place, "round-down");
    place
}

fn change_file(place: &Place, behaviour: &str) {
    let temporary = place.path().join("new.tmp");
    fs::write(&temporary, version(behaviour)).unwrap();
    fs::rename(temporary, place.handler("orders")).unwrap();
}

fn deploy(place: &Place, behaviour: &str, flags: &[&str]) {
    fs::write(place.path().join("orders.wasm"), version(behaviour)).unwrap();
    place.sprag(&[&["deploy", "orders.wasm"], flags].concat()).done();
}

#[track_caller]
fn assert_serves(host: &Host, session: &str, behaviour: &str) {
    host.send("orders", &[order(session, 1)]);
    assert_eq!(
        host.outcome(&format!("{session}-1"), "completed")["digest"],
        Digest::of(&version(behaviour)).to_string()
    );
}

#[test]
fn a_rollback_after_an_ended_canary_needs_a_version() {
    let place = orders_project(ORDERS);
    let host = place.run();
    deploy(&place, "round-up", &[]);
    deploy(&place, "fail", &["--canary", "10%", "--no-wait"]);
    run(&place, "rollback orders").done();

    assert_refused(&place, "rollback orders", 1, "--to");
    assert_eq!(host.api().post("/api/handlers/orders/rollback", "k", &json!({})).unwrap().status, 409);
    assert_serves(&host, "a", "round-up");

    deploy(&place, "copy-card", &[]);
    run(&place, "rollback orders").done();
    assert_serves(&host, "b", "round-up");
}

/// Waits until the health check of the handler's file fails, or no longer does.
#[track_caller]
fn wait_until_declined(host: &Host, expected: bool) {
    until("the health check changes", PATIENCE, || {
        let health = host.get("/api/health");
        let check = health["checks"].as_array().unwrap().iter().find(|check| check["name"] == "file orders");
        let has_failed = check.is_some_and(|it| it["ok"] == false && it["reason"].to_string().contains("sprag deploy"));
        (has_failed == expected).then_some(())
    });
}

#[test]
fn a_rebuilt_file_replaces_neither_a_deployment_nor_a_rollback() {
    let place = orders_project(&format!("{ORDERS}watch = true"));
    let mut host = place.run();
    deploy(&place, "round-up", &[]);
    run(&place, "check").done();
    assert_eq!(host.stop(), Some(0));

    change_file(&place, "copy-card");
    for session in ["a", "b"] {
        assert_refused(&place, "check", 1, "sprag deploy");
        host = place.run();
        wait_until_declined(&host, true);
        assert_serves(&host, session, "round-up");
        assert_eq!(host.stop(), Some(0));
    }
    host = place.run();
    wait_until_declined(&host, true);
    change_file(&place, "round-down");
    wait_until_declined(&host, false);

    run(&place, "rollback orders").done();
    change_file(&place, "copy-card");
    wait_until_declined(&host, true);
    assert_serves(&host, "c", "round-down");
    run(&place, "deploy handlers/orders.wasm").done();
    wait_until_declined(&host, false);
    assert_serves(&host, "d", "copy-card");
    run(&place, "check").done();

    change_file(&place, "round-up");
    wait_until_declined(&host, true);
    assert_eq!(host.stop(), Some(0));
    assert_serves(&place.dev(), "e", "round-up");
}

#[test]
fn a_restore_that_cannot_check_revocations_needs_a_choice() {
    let place = orders_project(ORDERS);
    let _host = place.run();
    let token = run(&place, "token create ci --role reader --json").done().json()["token"].take();
    let backup = place.path().join("backup.db");
    place.sprag(&["backup", backup.to_str().unwrap()]).done();

    for (choice, status) in [("drop", 401), ("keep", 200)] {
        let other = orders_project(ORDERS);
        let restore = format!("restore {} --replace", backup.display());
        assert_refused(&other, &restore, 1, "--tokens drop");
        assert!(!other.database().exists());
        assert_eq!(other.run().stop(), Some(0));
        let before = fs::read(other.database()).unwrap();
        assert_refused(&other, &restore, 1, "--tokens keep");
        assert!(fs::read(other.database()).unwrap() == before, "the refused restore has replaced the data");

        run(&other, &format!("{restore} --tokens {choice}")).done();
        let host = other.run();
        assert_eq!(host.api().with_token(token.as_str().unwrap()).get("/api/me").unwrap().status, status);
    }
}

#[test]
fn a_moved_engine_starts_only_with_a_flag() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let place = orders_project(ORDERS);
    let host = place.run();
    assert_serves(&host, "a", "round-down");
    host.kill();
    flow::set_url(&place, database.url());
    fs::write(place.path().join("postgres.toml"), format!("{ORDERS}{ON_POSTGRES}")).unwrap();
    run(&place, "move --config postgres.toml").done();
    assert!(run(&place, "move --config postgres.toml").done().stdout.starts_with("already moved"));

    let second = runtime.block_on(migrated_database());
    flow::set_url(&place, second.url());
    assert_refused(&place, "move --config postgres.toml", 1, "--again");
    run(&place, "move --config postgres.toml --again").done();

    let copy = orders_project(ORDERS);
    fs::create_dir(copy.path().join(".sprag")).unwrap();
    fs::copy(place.database(), copy.database()).unwrap();
    for (place, line, code) in [(&place, "run", 78), (&place, "dev .", 78), (&place, "check", 1), (&copy, "run", 78)] {
        assert_refused(place, line, code, "--undo-move");
    }
    let mut host = place.spawn(&["run", "--undo-move"]);
    host.ready();
    assert_eq!(host.stop(), Some(0));
    place.run().outcome("a-1", "completed");
}

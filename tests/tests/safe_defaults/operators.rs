//! What operators' repairs keep and remove, and what a reader is never shown. `tests/browser` covers the previews.

#![allow(clippy::unwrap_used, reason = "a failing helper fails its test")]

use serde_json::{Value, json};
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, Place, until},
};

const CONFIG: &str = r#"
queue = [{ name = "tally" }]
endpoint = [{ name = "work", handlers = ["ledger"] }]
handler.ledger = { limits.time = "1h", grant = ["state"] }

[host]
console = "127.0.0.1:0"
"#;
const ON_POSTGRES: &str = "engine = 'db'\n[store.db]\nkind = 'postgres'\nurl = 'file:database.txt'\n";
const SECRET: &str = "4111111111111111";

fn project(config: &str) -> Place {
    Place::new(config, &[("test-ledger", "ledger")])
}

/// The handler reads the text before the `+`.
fn message(id: &str, session: &str, end: &str) -> Value {
    let headers = json!({ "Authorization": SECRET });
    json!({ "id": id, "session": session, "type": "Work", "body": format!("{end}+x{SECRET}"), "headers": headers })
}

fn run(place: &Place, line: &str) {
    place.sprag(&Vec::from_iter(line.split(' '))).done();
}

fn await_letters(host: &Host, count: usize) {
    until("the dead letters are listed", PATIENCE, || (host.items("/api/dead-letters").len() == count).then_some(()));
}

fn check_repairs(place: &Place) {
    let host = place.run();
    host.send("work", &[message("blocker", "s", "never"), message("parked", "s", "ok")]);
    host.outcome("parked", "deferred");
    run(place, "skip parked --reason mistake");
    run(place, "skip blocker --reason hopeless");
    host.send("work", &[message("later", "s", "ok")]);
    host.outcome("later", "completed");
    let skipped = host.outcome("parked", "skipped");
    assert_eq!((&skipped["message"]["body"], &skipped["duplicates"]), (&message("", "", "ok")["body"], &json!(0)));
    run(place, "resubmit parked --again");
    host.outcome("parked", "completed");

    host.send("work", &[message("dropped", "d", "dead"), message("kept", "k", "dead")]);
    await_letters(&host, 2);
    run(place, "dead-letters drop work --all --session d --reason spam");
    host.outcome("dropped", "skipped");
    let group = host.get("/api/events/kept")["group"].take();
    let repeated = place.sprag(&["resubmit", "--group", group.as_str().unwrap()]);
    assert!(repeated.code == Some(1) && repeated.stderr.contains("1 failed again"), "{repeated:?}");
    assert_eq!(host.outcome("dropped", "skipped")["attempts"], 1);
    await_letters(&host, 1);
    run(place, "resubmit kept --body ok");
    assert_eq!(host.items("/api/dead-letters"), [] as [Value; 0]);
}

#[test]
fn a_skip_keeps_the_body_and_a_dropped_letter_never_runs() {
    check_repairs(&project(CONFIG));
}

#[test]
fn a_skip_keeps_the_body_and_a_dropped_letter_never_runs_on_postgresql() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let place = project(&format!("{CONFIG}{ON_POSTGRES}"));
    flow::set_url(&place, database.url());
    check_repairs(&place);
}

#[test]
fn no_route_shows_a_reader_a_body_or_a_header_value() {
    let place = project(CONFIG);
    let host = place.run();
    let mut scheduled = message("scheduled", "t", "ok");
    scheduled["at"] = json!("2200-01-01T00:00:00Z");
    host.send("work", &[message("failed", "s", "never"), message("parked", "s", "ok"), message("dead", "d", "dead")]);
    host.send("work", &[scheduled]);
    host.outcome("parked", "deferred");
    await_letters(&host, 1);
    run(&place, "endpoints pause work --reason test");
    host.send("work", &[message("waiting", "w", "ok")]);

    let queries = ["", "?session=s", "?session=d", "?session=w", "?entity=work"].map(str::to_owned);
    let peeks = ["active", "parked", "scheduled", "dead-letters"].map(|part| format!("?entity=work&part={part}"));
    let mut paths = Vec::new();
    for (route, methods) in host.get("/api/openapi.json")["paths"].as_object().unwrap() {
        // The live stream does not end.
        if methods["get"].is_object() && !route.ends_with("/live") && !route.replace("{id}", "").contains('{') {
            for id in ["failed", "parked", "dead"] {
                paths.extend(queries.iter().chain(&peeks).map(|query| route.replace("{id}", id) + query));
            }
        }
    }
    paths.sort();
    paths.dedup();
    let showing = |role: &str| {
        let token = place.sprag(&["token", "create", role, "--role", role]).done().stdout;
        let api = host.api().with_token(token.trim());
        let export = api.post("/api/events/failed/export", role, &json!({})).unwrap();
        let shows = |path: &&String| api.get(path).unwrap().json.to_string().contains(SECRET);
        (export.status, paths.iter().filter(shows).count())
    };
    let (status, count) = showing("operator");
    assert!(status == 200 && count >= 7, "an operator sees three events and four subqueues: {count}");
    assert_eq!([showing("reader"), showing("deployer")], [(403, 0); 2]);
}

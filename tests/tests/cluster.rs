//! Two hosts on the PostgreSQL engine: operators can use either, and neither keeps anything in its data directory.

use std::{
    fs,
    io::{BufRead as _, BufReader},
};

use serde_json::{Value, json};
use sprag_testkit::databases::{Database, Server, Setup, migrated_database};
use sprag_tests::{
    flow,
    host::{Api, Host, PATIENCE, Place, until},
    proxy::{Proxy, Slowness},
};
use tokio::runtime::Runtime;

const CONFIG: &str = r#"
[host]
engine = "db"
console = "127.0.0.1:0"

[store.db]
kind = "postgres"
url = "file:database.txt"

[[queue]]
name = "work"
requires_session = true
lock_duration = "5m"
dead_letter_on_expiry = true

[[queue]]
name = "tally"

[[endpoint]]
name = "work"
source = { queue = "work" }
inbox = { mode = "record" }

[handler.ledger]
limits.time = "1h"
grant = ["state"]
"#;

fn places(url: &str) -> [Place; 2] {
    [(); 2].map(|()| flow::place(CONFIG, url))
}

fn cluster() -> (Runtime, Database, [Place; 2]) {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let places = places(database.url());
    (runtime, database, places)
}

fn execute(runtime: &Runtime, database: &Database, sql: &str) {
    flow::execute(runtime, &runtime.block_on(database.client()), sql);
}

fn event(id: &str, body: &str) -> Value {
    json!({ "id": id, "session": "s", "type": "Work", "body": body })
}

#[track_caller]
fn command(place: &Place, line: &str) -> Value {
    place.sprag(&line.split(' ').chain(["--json"]).collect::<Vec<_>>()).done().json()
}

#[track_caller]
fn wait_for(host: &Host, path: &str, pointer: &str, expected: impl Into<Value>) {
    let expected = expected.into();
    let condition = format!("{pointer} of {path} is {expected}");
    until(&condition, PATIENCE, || (host.get(path).pointer(pointer) == Some(&expected)).then_some(()));
}

fn wipe(host: Host, place: &Place) {
    host.kill();
    fs::remove_dir_all(place.path().join(".sprag")).expect("a data directory");
}

fn create_token(host: &Host, name: &str) -> String {
    let created = host.api().post("/api/tokens", name, &json!({ "name": name, "role": "owner" }));
    created.expect("a response").ok()["token"].as_str().expect("a token").to_owned()
}

fn status(host: &Host, token: &str) -> u16 {
    host.api().with_token(token).get("/api/me").expect("a response").status
}

fn ticket(api: &Api) -> Value {
    let link = api.post("/api/links", "link", &json!({})).expect("a response").ok();
    json!({ "ticket": link["url"].as_str().and_then(|url| url.split("#ticket=").nth(1)) })
}

#[test]
fn credentials_and_idempotency_keys_hold_on_every_host() {
    let server = Server::start(Setup { settings: vec![("fsync".to_owned(), "off".to_owned())], ..Setup::default() });
    let places = places(&server.url("postgres"));
    let [a, b] = places.each_ref().map(Place::run);
    let request = json!({ "entity": "tally", "messages": [{ "type": "Work", "body": "ok" }] });
    let (tokens, responses): (Vec<_>, Vec<_>) = std::thread::scope(|scope| {
        let threads = [(&a, "ci"), (&b, "deploy"), (&a, "audit"), (&b, "support")].map(|(host, name)| {
            let request = &request;
            scope.spawn(move || (create_token(host, name), host.api().post("/api/send", "key", request).unwrap()))
        });
        threads.into_iter().map(|thread| thread.join().unwrap()).unzip()
    });
    assert!(tokens.iter().all(|token| [status(&a, token), status(&b, token)] == [200; 2]));
    let link = ticket(&a.api().with_token(&tokens[0]));
    let session = b.api().post("/api/session", "1", &link).unwrap().ok();
    let browser = session["token"].as_str().unwrap();
    assert_eq!(a.api().post("/api/session", "2", &link).unwrap().status, 401, "a link works once");

    wipe(a, &places[0]);
    let a = places[0].run();
    let repeated = a.api().post("/api/send", "key", &request).unwrap().ok();
    assert!(responses.iter().all(|it| it.json == repeated || it.json["code"] == "SPR0217"), "{responses:?}");
    assert_eq!(b.items("/api/peek?entity=tally").len(), 1);
    assert_eq!(b.api().post("/api/send", "key", &json!({})).unwrap().json["code"], "SPR0216");
    assert_eq!((a.items("/api/tokens").len(), status(&a, browser)), (4, 200));
    b.api().delete("/api/tokens/ci").unwrap().ok();
    assert_eq!([status(&a, &tokens[0]), status(&a, browser)], [401; 2]);

    server.stop();
    assert_eq!([status(&a, &tokens[1]), status(&a, &tokens[0])], [200, 503]);
    let session = a.api().post("/api/session", "3", &ticket(&a.api())).unwrap().ok();
    assert_eq!(status(&a, session["token"].as_str().unwrap()), 200, "operators can sign in during an outage");
    wait_for(&a, "/api/health", "/ready", false);
}

#[test]
fn a_host_that_runs_nothing_shows_and_controls_the_work_of_another() {
    let (runtime, database, [working, idle]) = cluster();
    let a = working.run();
    // The command also saves the roster, which tells the other host to wait for its missing file.
    assert_ne!(working.sprag(&["handlers", "restore", "ledger"]).code, Some(0));
    fs::remove_file(idle.handler("ledger")).unwrap();
    let mut b = idle.spawn(&["run"]);
    until("the host starts", PATIENCE, || b.found().then_some(()));
    wait_for(&b, "/api/handlers", "/items/0/state", "missing");

    let request = ureq::get(format!("{}/api/live", b.address())).config().proxy(None).timeout_global(Some(PATIENCE));
    let response = request.build().header("authorization", format!("Bearer {}", create_token(&b, "tail"))).call();
    let mut lines = BufReader::new(response.unwrap().into_body().into_reader()).lines();
    let tail = std::thread::spawn(move || lines.any(|line| line.unwrap().contains(r#""kind":"completed""#)));
    let mut sent = 0;
    until("the stream shows an event of the other host", PATIENCE, || {
        let report = command(&idle, "send work --type Work --session s --body ok --wait");
        assert_eq!(report["events"][0]["outcome"], "completed");
        sent += 1;
        tail.is_finished().then_some(())
    });
    assert!(tail.join().unwrap());
    wait_for(&b, "/api/overview", "/total/completed", sent);

    b.send("work", &[event("bad", "never"), event("behind", "ok")]);
    b.outcome("behind", "deferred");
    for listing in ["events", "sessions --blocked", "parked", "inbox", "state list", "peek tally"] {
        let listed = command(&idle, listing);
        assert!(listed["items"][0].is_object(), "{listing}: {listed}");
        assert_eq!(listed, command(&working, listing));
    }

    // A control message that one host signed stays valid after both have lost their data directories.
    command(&idle, "endpoints pause work --reason test");
    wait_for(&a, "/api/endpoints", "/items/0/state", "paused");
    b.api().post("/api/events/bad/skip", "skip", &json!({ "reason": "test" })).unwrap().ok();
    wait_for(&a, "/api/outbox", "/items", json!([]));
    wipe(a, &working);
    wipe(b, &idle);
    let a = working.run();
    wait_for(&a, "/api/endpoints", "/items/0/state", "paused");
    assert_eq!(a.get("/api/overview")["total"]["completed"], sent);
    // The kill may have come before the paused host released its session.
    execute(&runtime, &database, flow::EXPIRE_LEASES);
    command(&working, "endpoints resume work");
    a.outcome("bad", "skipped");
    a.outcome("behind", "completed");
    assert!(!working.database().exists() && !a.scrape().text.contains("sprag_engine_file"));
    assert_eq!(a.stop(), Some(0));
}

#[test]
fn retirement_and_dead_letter_recording_span_hosts() {
    let (runtime, database, places) = cluster();
    let [a, b] = places.each_ref().map(Place::run);
    command(&places[0], "endpoints pause work --reason test");
    wait_for(&b, "/api/endpoints", "/items/0/state", "paused");
    command(&places[0], "handlers retire ledger");
    wait_for(&b, "/api/handlers", "/items/0/state", "retired");

    // The oldest host records dead letters, so this passes the duty to the other one.
    assert_eq!(a.stop(), Some(0));
    let sql = "SELECT sprag_send('work', 'ok', type => 'Work', session => 's', id => 'late', ttl => '1 ms')";
    execute(&runtime, &database, sql);
    fs::remove_dir_all(places[0].path().join(".sprag")).unwrap();
    let mut a = places[0].spawn(&["run"]);
    until("the host starts", PATIENCE, || a.found().then_some(()));
    wait_for(&a, "/api/handlers", "/items/0/state", "retired");
    command(&places[1], "handlers restore ledger");
    wait_for(&a, "/api/handlers", "/items/0/state", "serving");
    assert_eq!(a.outcome("late", "dead-lettered")["history"].as_array().unwrap().len(), 1);
}

#[test]
fn moving_from_the_embedded_engine_strands_nothing_and_keeps_tokens() {
    let (_runtime, _database, [place, other]) = cluster();
    let refuses = |args: &[&str], advice: &str| {
        let ended = place.sprag(args);
        assert!(ended.code != Some(0) && ended.stderr.contains(advice), "{ended:?}");
    };
    fs::write(place.path().join("sprag.toml"), "[host]\nconsole = \"127.0.0.1:0\"\n").unwrap();
    let embedded = place.run();
    let token = create_token(&embedded, "ci");
    assert_eq!(embedded.stop(), Some(0));
    fs::write(place.path().join("sprag.toml"), CONFIG).unwrap();
    refuses(&["run"], "SPR0407");

    fs::rename(place.database(), place.path().join("old.db")).unwrap();
    refuses(&["dev", ".", "--amqp", "127.0.0.1:0"], "need the embedded engine");
    let (a, b) = (place.dev(), other.run());
    assert_eq!(status(&b, &token), 200);
    refuses(&["run"], "SPR0401");
    refuses(&["backup", "backup.db"], "pg_dump");
    refuses(&["restore", "old.db"], "pg_restore");

    b.api().delete("/api/tokens/ci").unwrap().ok();
    fs::write(place.path().join("sprag.toml"), format!("{CONFIG}\n[[queue]]\nname = \"added\"\n")).unwrap();
    until("`dev` restarts", PATIENCE, || (a.log().matches("PostgreSQL ([store.db])").count() == 2).then_some(()));
    until("the new queue exists", PATIENCE, || {
        a.api().get("/api/peek?entity=added").ok().filter(|it| it.status == 200)
    });
    assert_eq!(status(&a, &token), 401, "the old token file is not imported again");
}

#[test]
fn all_poison_messages_are_retried_with_one_command() {
    let (runtime, database, [place, _]) = cluster();
    let host = place.run();
    host.api().send("tally", &[event("template", "")]).unwrap().ok();
    let poison = "INSERT INTO sprag_outbox (endpoint, entity, created_at, again_at, header, body) \
        SELECT 'work', 'tally', 0, NULL, header, body FROM sprag_message, generate_series(1, 120)";
    execute(&runtime, &database, poison);
    assert!(place.sprag(&["outbox", "retry", "--all"]).done().stderr.contains("120"));
    until("they are sent", PATIENCE, || (host.items("/api/peek?entity=tally&limit=1000").len() == 121).then_some(()));
}

#[test]
fn a_host_leaves_a_session_to_the_host_that_claims_its_next_type() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    // Two versions of one handler, which claim different types.
    let config = format!("{CONFIG}config = {{}}");
    let [old, new] = ["test-probe", "test-wasi"].map(|guest| Place::new(&config, &[(guest, "ledger")]));
    [&old, &new].into_iter().for_each(|place| flow::set_url(place, database.url()));
    let (old, new) = (old.run(), new.run());
    let message = |session: usize, n: usize, (kind, body): (&str, &str)| json!({ "id": format!("{session}-{n}"), "session": session.to_string(), "type": kind, "body": body });
    let kinds = [("wasi", "nap"), ("probe", "ok"), ("wasi", "nap"), ("unknown", "")];
    let client = runtime.block_on(database.client());
    let announced = "SELECT FROM sprag_state WHERE endpoint LIKE '%event-types' AND length(value) > 2";
    until("both hosts have announced their types", PATIENCE, || {
        (runtime.block_on(client.query(announced, &[])).unwrap().len() == 2).then_some(())
    });
    let messages: Vec<_> = (0..10).flat_map(|session| (0..4).map(move |n| message(session, n, kinds[n]))).collect();
    old.send("work", &messages);
    for session in 0..10 {
        (0..3).for_each(|n| drop(old.outcome(&format!("{session}-{n}"), "completed")));
        assert_eq!(old.outcome(&format!("{session}-3"), "failed")["error"]["kind"], "no-handler");
    }

    new.kill();
    execute(&runtime, &database, flow::EXPIRE_LEASES);
    execute(&runtime, &database, "DELETE FROM sprag_state WHERE endpoint LIKE '%event-types'");
    old.send("work", &[message(98, 0, kinds[0])]);
    assert_eq!(old.outcome("98-0", "failed")["error"]["kind"], "no-handler");
}

mod stress {
    use super::*;

    /// Each upload takes longer than the engine lets a transaction be idle.
    #[test]
    fn a_large_message_is_stored_and_recorded_over_a_slow_link() {
        let (runtime, database, [place, _]) = cluster();
        let slowness = Slowness { bytes_per_second: 80_000, ..Slowness::default() };
        let (_proxy, url) = Proxy::for_database(&runtime, database.url(), slowness);
        flow::set_url(&place, &url);
        let host = place.run();
        // The handler cannot parse this body, so the commit stores it with the failure.
        host.api().send("work", &[event("large", &"x".repeat(240_000))]).unwrap().ok();
        host.outcome("large", "failed");
        assert!(!host.log().contains("unresponsive"), "{}", host.log());
    }
}

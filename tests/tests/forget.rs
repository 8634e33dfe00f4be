//! `sprag forget`, against running hosts on each engine and store.

use std::{fs, thread};

use serde_json::{Value, json};
use sprag_testkit::databases::{Database, migrated_database};
use sprag_tests::{
    flow,
    gate::Gate,
    host::{Ended, Host, PATIENCE, Place, until},
};
use tokio::runtime::Runtime;

const SECRET: &str = "ada@example.com";
const OTHER: &str = "bob@example.com";
const ERASE: &str = "--session ada --state-prefix ada/ --reason request-4711 --yes --json";

const CONFIG: &str = r#"
embedded = { listen = "off", administration = "off" }
queue = [
    { name = "work", requires_session = true, lock_duration = "5m" },
    { name = "plain", requires_session = false, lock_duration = "5m" },
    { name = "replies", requires_session = true },
]
endpoint = [
    { name = "work", source = { queue = "work" }, handlers = ["steps"], inbox = { mode = "record" }, keep_bodies = true, STORE },
    { name = "plain", source = { queue = "plain" }, handlers = ["steps"], inbox = { mode = "record" }, STORE },
]

[handler.steps]
limits.time = "1h"
config = {}
GRANT

[host]
console = "127.0.0.1:0"
"#;

#[derive(Clone, Copy, PartialEq)]
enum Backend {
    Embedded,
    Postgres,
    /// Embedded queues, and a PostgreSQL store.
    Split,
}

struct Fixture {
    /// The last one takes the commands.
    hosts: Vec<(Host, Place)>,
    gate: Gate,
    database: Option<Database>,
    runtime: Runtime,
}

impl Fixture {
    fn start(backend: Backend) -> Self {
        Self::start_with(backend, "conformance-rust")
    }

    fn start_with(backend: Backend, guest: &str) -> Self {
        let (gate, runtime) = (Gate::closed(), flow::runtime());
        let database = (backend != Backend::Embedded).then(|| runtime.block_on(migrated_database()));
        let store = if backend == Backend::Split { ", store = 'db'" } else { "" };
        let mut config = CONFIG.replace("GRANT", &gate.grant()).replace(", STORE", store);
        if backend == Backend::Postgres {
            config = config.replace("embedded = {", "# {") + "engine = 'db'\n";
        }
        config += if database.is_some() { "[store.db]\nkind = 'postgres'\nurl = 'file:database.txt'\n" } else { "" };
        let place = Place::new(&config, &[(guest, "steps")]);
        database.iter().for_each(|database| flow::set_url(&place, database.url()));
        Self { hosts: vec![(place.run(), place)], gate, database, runtime }
    }

    /// Starts another host on the same database, which takes the following commands.
    fn add_host(&mut self) {
        let config = fs::read_to_string(self.hosts[0].1.path().join("sprag.toml")).expect("the configuration");
        let place = Place::new(&config, &[("conformance-rust", "steps")]);
        self.database.iter().for_each(|database| flow::set_url(&place, database.url()));
        self.hosts.push((place.run(), place));
    }

    fn host(&self) -> &Host {
        &self.hosts[0].0
    }

    fn forget(&self, arguments: &str) -> Ended {
        let (_, place) = self.hosts.last().expect("a host");
        place.sprag(&Vec::from_iter(["forget"].into_iter().chain(arguments.split(' '))))
    }

    /// The files of the data directory and the tables of the database that contain the text.
    fn copies(&self, text: &str) -> Vec<String> {
        let mut found = Vec::new();
        for file in fs::read_dir(self.hosts[0].1.path().join(".sprag")).expect("the data directory") {
            let path = file.expect("an entry").path();
            if path.is_file() && String::from_utf8_lossy(&fs::read(&path).expect("a file")).contains(text) {
                found.push(path.display().to_string());
            }
        }
        let Some(database) = &self.database else { return found };
        let client = self.runtime.block_on(database.client());
        let tables = client.query("SELECT tablename::text FROM pg_tables WHERE tablename LIKE 'sprag%'", &[]);
        for table in self.runtime.block_on(tables).expect("the tables").iter().map(|row| row.get::<_, String>(0)) {
            let sql = format!("SELECT count(*) FROM {table} t WHERE t::text ~ ('{text}|' || encode('{text}', 'hex'))");
            found.extend((flow::number(&self.runtime, &client, &sql) > 0).then_some(table));
        }
        found
    }

    /// Active, scheduled, parked and dead-lettered messages in all entities, by the engine's own counters.
    fn depths(&self) -> [u64; 4] {
        let entities = self.host().items("/api/entities");
        ["active", "scheduled", "parked", "dead_letters"].map(|it| entities.iter().filter_map(|e| e[it].as_u64()).sum())
    }
}

fn message(session: &str, id: &str, steps: Value, end: Value) -> Value {
    json!({ "id": id, "session": session, "type": "Conformance", "body": { "steps": steps, "end": end } })
}

fn done() -> Value {
    json!({ "as": "done" })
}

/// Leaves `text` in every place that a session's messages can reach, and blocks the session.
fn populate(host: &Host, session: &str, text: &str) {
    let id = |name: &str| format!("{session}-{name}");
    let log = json!([{ "op": "log", "level": "error", "text": text }]);
    let steps = json!([
        { "op": "state-set", "key": format!("{session}/mail"), "value": text },
        { "op": "state-set", "key": format!("{session}/expired"), "value": text, "ttl": 1 },
        { "op": "set-timer", "name": "reminder", "delay": 3_600_000, "event_type": "T", "body": text },
        { "op": "reply", "event_type": "Reply", "body": text },
        { "op": "publish", "entity": "replies", "event_type": "Copy", "body": text },
        { "op": "publish", "entity": "work", "event_type": "Unknown", "session_id": id("stock"), "message_id": id("stock") },
    ]);
    let mut first = message(session, &id("done"), steps, done());
    (first["reply_to"], first["reply_to_session"]) = (json!("replies"), json!("browser"));
    let dead = message(session, &id("dead"), log.clone(), json!({ "as": "dead-letter", "reason": "r", "text": text }));
    let failure = json!({ "as": "failed", "kind": "k", "text": text });
    host.send("work", &[first, dead, message(session, &id("skipped"), log.clone(), failure.clone())]);
    host.outcome(&id("skipped"), "failed");
    let skip = format!("/api/events/{}/skip", id("skipped"));
    host.api().post(&skip, session, &json!({ "reason": "test" })).expect("a response").ok();
    host.outcome(&id("skipped"), "skipped");

    host.send(
        "work",
        &[message(session, &id("failed"), log.clone(), failure), message(session, &id("parked"), log, done())],
    );
    host.outcome(&id("parked"), "deferred");
    host.outcome(&id("stock"), "failed");
}

fn erases_one_session_and_nothing_else(backend: Backend) {
    let fixture = Fixture::start(backend);
    let host = fixture.host();
    let has_calls = backend != Backend::Split;
    if has_calls {
        let reply = json!({ "steps": [{ "op": "reply", "event_type": "Reply", "body": SECRET }] });
        host.api().post("/api/call/work?type=Conformance&session=ada", "ada-call", &reply).expect("a response").ok();
    }
    populate(host, "ada", SECRET);
    populate(host, "bob", OTHER);
    for (session, key) in [("eve", "ada/mail"), ("fay", "bob/mail")] {
        let read = json!([{ "op": "state-get", "key": key }]);
        host.send("work", &[message(session, session, read, json!({ "as": "failed", "kind": "k", "text": "t" }))]);
        host.outcome(session, "failed");
    }
    until("all messages are in place", PATIENCE, || (fixture.depths() == [4, 2, 2, 2]).then_some(()));
    until("the outbox is empty", PATIENCE, || host.items("/api/outbox").is_empty().then_some(()));

    let preview = fixture.forget("--session ada --state-prefix ada/ --json").done().json();
    assert_eq!(fixture.depths(), [4, 2, 2, 2]);
    assert!(host.items("/api/audit?verb=forget").is_empty() && !fixture.copies(SECRET).is_empty());
    let report = fixture.forget(ERASE).done().json();
    for report in [&preview, &report] {
        let once = "active_messages scheduled_messages parked_messages dead_letters replies session_states actions \
                    saved_responses timers state_keys";
        once.split(' ').for_each(|kind| assert_eq!(report["counts"][kind], 1, "{kind}: {report}"));
        assert_eq!(report["counts"]["events"], 5 + u64::from(has_calls), "{report}");
        assert_eq!(report["counts"]["call_answers"], u64::from(has_calls), "{report}");
        assert_eq!(report["related"], json!([{ "entity": "work", "session": "ada-stock", "messages": 1 }]));
    }
    assert_eq!(preview["counts"]["recordings"], report["counts"]["recordings"]);
    let replay = fixture.hosts[0].1.sprag(&["replay", "eve"]);
    assert!(replay.stdout.contains("no recording"), "{replay:?}");
    assert_eq!(fixture.forget("--session nobody --state-prefix bob/ --json").done().json()["counts"]["recordings"], 2);
    assert_eq!(report["not_reached"].to_string().contains("WAL of [store.db]"), fixture.database.is_some());
    assert_eq!(fixture.copies(SECRET), [""; 0]);
    assert_eq!(fixture.depths(), [2, 1, 1, 1]);

    let again = fixture.forget(ERASE).done().json();
    assert!(again["counts"].as_object().expect("counts").values().all(|count| count == 0), "{again}");
    let audit = &host.items("/api/audit?verb=forget")[0];
    assert_eq!([&audit["target"], &audit["reason"]], ["ada", "request-4711"]);
    let repeat =
        host.api().post("/api/events/ada-skipped/skip", "ada", &json!({ "reason": "test" })).expect("a response");
    assert!(repeat.status == 409 && repeat.json.to_string().contains("sprag forget"), "{repeat:?}");

    // The session is free, and the redelivery of a completed message does not run.
    let write = json!([{ "op": "state-set", "key": "ada/again", "value": "1" }]);
    host.send("work", &[message("ada", "ada-done", write, done()), message("ada", "ada-new", json!([]), done())]);
    host.outcome("ada-new", "completed");
    assert_eq!(host.items("/api/state").iter().map(|entry| &entry["key"]).collect::<Vec<_>>(), ["bob/mail"]);

    host.outcome("ada-stock", "failed");
    host.api().post("/api/events/bob-failed/skip", "unblock", &json!({ "reason": "test" })).expect("a response").ok();
    host.outcome("bob-parked", "completed");
}

/// Neither the running messages nor the fetched ones behind them take effect.
fn waits_for_running_handlers(backend: Backend) {
    let mut fixture = Fixture::start(backend);
    let steps = json!([
        { "op": "http", "method": "GET", "url": fixture.gate.held_url() },
        { "op": "state-set", "key": "ada/late", "value": SECRET },
        { "op": "publish", "entity": "replies", "event_type": "Late", "body": SECRET },
        { "op": "publish", "entity": "work", "event_type": "Unknown", "session_id": "stock", "body": SECRET },
    ]);
    let transient = json!({ "as": "transient", "text": SECRET, "retry_after": 1 });
    let mut messages = vec![message("ada", "first", json!([]), done())];
    messages.extend((0..8).map(|n| message("ada", &format!("commits-{n}"), steps.clone(), done())));
    fixture.host().send("work", &messages);
    fixture.host().send("plain", &[message("ada", "transient", steps, transient)]);
    fixture.gate.wait_for_requests(2);
    if backend == Backend::Postgres {
        fixture.add_host();
    }
    let mut waiting = message("ada", "waiting", json!([]), done());
    waiting["delay_ms"] = json!(3_600_000);
    fixture.host().send("work", &[waiting]);

    let (_, place) = fixture.hosts.last().expect("a host");
    let arguments = Vec::from_iter(["forget", "--all-endpoints"].into_iter().chain(ERASE.split(' ')));
    thread::scope(|scope| {
        let command = scope.spawn(|| place.sprag(&arguments));
        // The embedded engine counts a fetched message as active until its holder releases it.
        let is_over = |depths: [u64; 4]| depths[1] == 0 && (backend != Backend::Postgres || depths[0] == 0);
        until("the first pass is over", PATIENCE, || is_over(fixture.depths()).then_some(()));
        assert!(!command.is_finished());
        fixture.gate.open();
        command.join().expect("the command ends").done();
    });

    for entity in ["work", "plain"] {
        fixture.host().send(entity, &[message("ada", entity, json!([]), done())]);
        fixture.host().outcome(entity, "completed");
    }
    assert_eq!(fixture.host().items("/api/events").len(), 2);
    assert_eq!(fixture.copies(SECRET), [""; 0]);
    assert_eq!(fixture.depths(), [0; 4]);
}

#[test]
fn an_erasure_finishes_after_its_host_is_killed() {
    let mut fixture = Fixture::start(Backend::Embedded);
    let (host, place) = fixture.hosts.remove(0);
    let write = json!([{ "op": "state-set", "key": format!("{SECRET}/mail"), "value": "1" }]);
    host.send("work", &[message("ada", "first", write, done())]);
    host.outcome("first", "completed");
    let held = json!([{ "op": "http", "method": "GET", "url": fixture.gate.held_url() }]);
    host.send("work", &[message("ada", "held", held, done())]);
    fixture.gate.wait_for_requests(1);
    let prefix = format!("{SECRET}/");
    let arguments = ["forget", "--session", "ada", "--state-prefix", &prefix, "--reason", "requested", "--yes"];
    let job = thread::scope(|scope| {
        let command = scope.spawn(|| place.sprag(&arguments));
        let job = until("the job is stored", PATIENCE, || host.items("/api/jobs").pop());
        host.kill();
        assert_ne!(command.join().expect("the command ends").code, Some(0));
        job
    });
    assert_eq!([&job["kind"], &job["state"]], ["forget", "running"]);

    fixture.gate.open();
    fixture.hosts.push((place.run(), place));
    let host = fixture.host();
    let path = format!("/api/jobs/{}?result=true", job["id"].as_str().expect("an id"));
    let job = until("the job completes", PATIENCE, || Some(host.get(&path)).filter(|job| job["state"] == "completed"));
    assert_eq!((&job["result"]["counts"]["state_keys"], &job["result"]["sessions"]), (&json!(1), &json!([])));
    assert_eq!((host.items("/api/events").len(), host.items("/api/audit?verb=forget").len()), (0, 1));
    assert_eq!(fixture.copies(SECRET), [""; 0]);

    for (role, endpoint, listed) in [("operator", Value::Null, 1), ("owner", json!("work"), 0)] {
        let token = host.api().post("/api/tokens", role, &json!({ "name": role, "role": role, "endpoint": endpoint }));
        let api = host.api().with_token(token.unwrap().ok()["token"].as_str().unwrap());
        assert_eq!(api.get(&path).unwrap().status, 403, "{role}");
        assert_eq!(api.get("/api/jobs").unwrap().ok()["items"].as_array().unwrap().len(), listed, "{role}");
    }
}

#[test]
fn the_embedded_engine_keeps_no_copy() {
    erases_one_session_and_nothing_else(Backend::Embedded);
}

#[test]
fn the_postgres_engine_keeps_no_row() {
    erases_one_session_and_nothing_else(Backend::Postgres);
}

#[test]
fn a_separate_store_keeps_no_row() {
    erases_one_session_and_nothing_else(Backend::Split);
}

#[test]
fn a_running_handler_writes_nothing_back() {
    waits_for_running_handlers(Backend::Embedded);
}

#[test]
fn a_handler_on_another_host_writes_nothing_back() {
    waits_for_running_handlers(Backend::Postgres);
}

#[test]
fn a_running_handler_writes_nothing_to_a_separate_store() {
    waits_for_running_handlers(Backend::Split);
}

#[test]
fn the_answer_of_a_handler_for_all_types_is_erased_without_its_event() {
    for backend in [Backend::Embedded, Backend::Postgres] {
        let fixture = Fixture::start_with(backend, "test-noop");
        let (host, place) = &fixture.hosts[0];
        for session in ["ada", "bob"] {
            let path = format!("/api/call/work?type=Anything&session={session}&id={session}-call&timeout=50s");
            host.api().post(&path, session, &json!({})).expect("a response").ok();
        }
        place.sprag(&["purge-events", "--history", "--yes"]).done();
        assert!(host.items("/api/events").is_empty());

        let count = |arguments| fixture.forget(arguments).done().json()["counts"]["call_answers"].clone();
        assert_eq!(count("--session ada --reason test --yes --json"), 1);
        assert_eq!([count("--session ada --json"), count("--session bob --json")], [0, 1]);
    }
}

#[test]
fn bad_requests_and_other_roles_are_refused() {
    let fixture = Fixture::start(Backend::Embedded);
    for (arguments, text) in [
        ("--session ada --yes", "--reason"),
        ("--session ada --reason= --yes", "reason"),
        ("--session= --reason r --yes", "cannot be empty"),
        ("--session ada --state-prefix= --reason r --yes", "every key"),
        ("--session ada --state-prefix $ --reason r --yes", "timers"),
        ("--session ada --state-prefix $sprag/timer/bob/", "timers"),
        ("--session ada --state-key $sprag/timer/bob/a", "timers"),
        ("--session ada --state-key=", "cannot be empty"),
        ("--session ada --endpoint work --all-endpoints", "cannot be used with"),
    ] {
        let ended = fixture.forget(arguments);
        assert!(ended.code == Some(2) && ended.stderr.contains(text), "{arguments}: {ended:?}");
    }
    let api = fixture.host().api();
    for (role, endpoint) in [("operator", Value::Null), ("owner", json!("work"))] {
        let token = api.post("/api/tokens", role, &json!({ "name": role, "role": role, "endpoint": endpoint }));
        let api = api.with_token(token.unwrap().ok()["token"].as_str().unwrap());
        assert_eq!(api.post("/api/forget", role, &json!({ "sessions": ["ada"] })).unwrap().status, 403, "{role}");
    }
    assert!(fixture.host().items("/api/audit?verb=forget").is_empty());

    fs::create_dir(fixture.hosts[0].1.path().join(".sprag/replaced-1")).unwrap();
    let preview = fixture.forget("--session ada --state-prefix nobody/").done();
    assert!(preview.stderr.contains("no state key starts with \"nobody/\""), "{preview:?}");
    assert!(preview.stdout.contains("replaced-1") && preview.stderr.contains("Nothing was changed"), "{preview:?}");
}

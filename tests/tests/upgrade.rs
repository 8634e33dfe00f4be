//! Hosts and what others have written: other versions of the schema, versions that no longer load, and a session that
//! NimBus has left blocked. `compatibility` upgrades the recordings of released versions.

use std::{fs, process::Command};

use serde_json::{Value, json};
use sprag_testkit::databases::fresh_database;
use sprag_tests::{
    flow,
    host::{Ended, PATIENCE, Place, until},
    orders::version,
    upgrade::keep_defaults,
};

const QUEUE: &str = r#"
[host]
console = "127.0.0.1:0"

[[queue]]
name = "work"
requires_session = true

[[endpoint]]
name = "work"
source = { queue = "work" }
handlers = ["noop"]
inbox = {}
"#;

fn event(id: &str) -> Value {
    json!({ "id": id, "type": "noop", "session": "s", "body": {} })
}

const STORE: &str = "store = 'main'\n[store.main]\nkind = 'postgres'\nurl = 'file:database.txt'\n";

const FIRST_SCHEMA: &str = concat!(
    include_str!("../../host/storage/postgres/src/schema_v1.sql"),
    "CREATE TABLE sprag_schema (one boolean PRIMARY KEY DEFAULT true CHECK (one), version integer NOT NULL); \
     INSERT INTO sprag_schema (version) VALUES (1);"
);

fn with_store(settings: &str, url: &str) -> Place {
    let place = Place::new(&format!("{QUEUE}{STORE}{settings}"), &[("test-noop", "noop")]);
    flow::set_url(&place, url);
    place
}

fn assert_works(place: &Place, id: &str) {
    let host = place.run();
    host.send("work", &[event(id)]);
    host.outcome(id, "completed");
    assert_eq!(host.stop(), Some(0));
}

#[track_caller]
fn assert_fails(ended: &Ended, code: i32, text: &str) {
    assert!(ended.code == Some(code) && ended.stderr.contains(text), "{ended:?}");
}

fn change_engine(place: &Place, sql: &str) {
    rusqlite::Connection::open(place.database()).expect("the engine's file").execute_batch(sql).expect("changed");
}

#[test]
fn a_newer_schema_is_refused_in_either_store() {
    let runtime = flow::runtime();
    let database = runtime.block_on(fresh_database());
    let place = with_store("", database.url());
    assert_works(&place, "first");
    assert_eq!(place.sprag(&["upgrade", "--json"]).done().json()["status"], "up-to-date");
    flow::execute(&runtime, &runtime.block_on(database.client()), "UPDATE sprag_schema SET version = version + 1");
    assert_fails(&place.sprag(&["run"]), 1, "use a newer sprag [SPR0504]");
    change_engine(&place, &format!("PRAGMA user_version = {}", sprag_embedded::SCHEMA_VERSION + 1));
    for command in ["run", "upgrade"] {
        assert_fails(&place.sprag(&[command]), 1, "use a newer sprag [SPR0406]");
    }
}

/// Where hosts make no tables, an administrator runs what `sprag schema` prints, with the server's own client.
#[test]
fn an_administrator_makes_the_tables_and_brings_them_forward() {
    let runtime = flow::runtime();
    for existing in ["", FIRST_SCHEMA] {
        let database = runtime.block_on(fresh_database());
        flow::execute(&runtime, &runtime.block_on(database.client()), existing);
        let place = with_store("auto_create_table = false", database.url());
        let commands: &[&[&str]] = if existing.is_empty() {
            &[&["run"], &["check"]]
        } else {
            &[&["upgrade"], &["upgrade", "--apply", "--yes"]]
        };
        for command in commands {
            assert_fails(&place.sprag(command), 1, "`sprag schema main`");
        }
        let steps = place.path().join("steps.sql");
        fs::write(&steps, place.sprag(&["schema", "main"]).done().stdout).expect("written");
        let psql = ["--no-psqlrc", "--quiet", "--set=ON_ERROR_STOP=1", "--dbname", database.url(), "--file"];
        let ran = Command::new("psql").args(psql).arg(&steps).output().expect("psql runs (it comes with the server)");
        assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
        assert_eq!(place.sprag(&["schema", "main"]).done().stdout, "", "nothing is missing any more");
        if !existing.is_empty() {
            // The administrator's SQL converts no data.
            assert_fails(&place.sprag(&["run"]), 78, "[SPR0409]");
            assert_fails(&place.sprag(&["check"]), 1, "[SPR0409]");
            place.sprag(&["upgrade", "--apply", "--yes"]).done();
        }
        assert_works(&place, "first");
    }
}

#[test]
fn a_separate_store_is_upgraded_only_by_the_command_without_hosts_and_with_a_backup() {
    let runtime = flow::runtime();
    let database = runtime.block_on(fresh_database());
    let [place, other] = [(); 2].map(|()| with_store("", database.url()));
    assert_works(&place, "first");
    let host = other.run();
    flow::execute(&runtime, &runtime.block_on(database.client()), "DELETE FROM sprag_upgrade");
    assert_fails(&place.sprag(&["run"]), 78, "`sprag upgrade --apply --yes`");
    assert_eq!(place.sprag(&["upgrade", "--json"]).done().json()["status"], "ready");
    assert_fails(&other.sprag(&["upgrade", "--apply", "--yes"]), 73, "[SPR0401]");
    assert_fails(&place.sprag(&["upgrade", "--apply", "--yes"]), 73, "hosts are still connected to [store.main]");
    assert_eq!(host.stop(), Some(0));
    assert_fails(&place.sprag(&["upgrade", "--apply"]), 2, "add --yes");
    assert_eq!(place.sprag(&["upgrade", "--apply", "--yes", "--json"]).done().json()["status"], "upgraded");
    assert_works(&place, "second");
}

/// Its host has a new data directory, so only the store tells that the endpoint has run before.
#[test]
fn an_endpoint_in_a_separate_store_must_state_its_changed_defaults() {
    let runtime = flow::runtime();
    let database = runtime.block_on(fresh_database());
    let place = with_store("", database.url());
    assert_works(&place, "first");
    fs::remove_dir_all(place.path().join(".sprag")).expect("removed");
    flow::execute(&runtime, &runtime.block_on(database.client()), "DELETE FROM sprag_upgrade");
    let unstated = QUEUE.replace("requires_session = true\n", "").replace("inbox = {}\n", "");
    fs::write(place.path().join("sprag.toml"), unstated + STORE).expect("written");
    assert_fails(&place.sprag(&["upgrade", "--apply", "--yes"]), 1, "state each new default");
    assert_eq!(keep_defaults(&place), ["work: requires_session = false", "work: inbox = false"]);
    assert_eq!(place.sprag(&["upgrade", "--apply", "--yes", "--json"]).done().json()["status"], "upgraded");
}

#[test]
fn an_embedded_host_finishes_an_upgrade_once_its_handler_is_rebuilt() {
    let place = Place::new(QUEUE, &[("test-noop", "noop")]);
    assert_works(&place, "first");
    change_engine(&place, "DELETE FROM counter WHERE name = 'upgraded_to'");
    let file = place.path().join("handlers/noop.wasm");
    let rebuilt = fs::read(&file).expect("read");
    let mut old = rebuilt.clone();
    for at in (0..old.len()).filter(|at| rebuilt[*at..].starts_with(b"@0.1.7")) {
        old[at + 5] = b'5';
    }
    fs::write(&file, old).expect("written");
    assert_fails(&place.sprag(&["run"]), 78, "rebuild these handlers");
    assert_fails(&place.sprag(&["upgrade", "--apply", "--hold"]), 1, "[SPR0410]");
    fs::remove_file(&file).expect("removed");
    assert_fails(&place.sprag(&["run"]), 78, "noop.wasm is missing");

    fs::write(&file, rebuilt).expect("written");
    assert!(place.sprag(&["check"]).done().stderr.contains("upgrade it when it starts"));
    assert_works(&place, "second");
}

#[test]
fn check_fails_for_a_deployed_version_that_cannot_load() {
    let config = QUEUE.replace("noop", "orders");
    let place = Place::new(&format!("{config}[handler.orders]\ngrant = ['state']"), &[]);
    fs::write(place.path().join("orders.wasm"), version("round-up")).expect("written");
    let mut host = place.spawn(&["run"]);
    until("the host listens", PATIENCE, || host.found().then_some(()));
    place.sprag(&["deploy", "orders.wasm"]).done();
    place.sprag(&["check", "--deployed"]).done();
    assert_eq!(host.stop(), Some(0));

    fs::write(place.path().join("sprag.toml"), format!("{config}[handler.orders]\ngrant = []")).expect("written");
    assert_fails(&place.sprag(&["check", "--deployed"]), 1, "handler orders: live: cannot load version 1");
}

/// `docs/from-nimbus.md`, P32: the block holds, its event is nobody's here, and skipping the session is the way out.
#[test]
fn a_session_that_nimbus_left_blocked_waits_for_an_operator() {
    let place = Place::new(QUEUE, &[("test-noop", "noop")]);
    let host = place.run();
    host.send("work", &[event("first")]);
    host.outcome("first", "completed");
    assert_eq!(host.stop(), Some(0));
    let state = r#"{"DeferredSequenceNumbers":[],"BlockedByEventId":"theirs","BlockedByMessageId":"m-theirs","DeferredCount":0,"NextDeferralSequence":0}"#;
    let engine = rusqlite::Connection::open(place.database()).expect("the engine's file");
    let written = engine.execute(
        "INSERT OR REPLACE INTO session (entity, session, state) SELECT id, 's', ?1 FROM entity WHERE name = 'work'",
        [state.as_bytes()],
    );
    assert_eq!(written.expect("written"), 1);
    drop(engine);

    let host = place.run();
    host.send("work", &[event("second")]);
    host.outcome("second", "deferred");
    let sessions = place.sprag(&["sessions", "--blocked", "--json"]).done().json();
    assert_eq!(sessions["items"][0]["blocked_by"]["event_id"], "theirs", "{sessions}");
    for verb in [&["resubmit", "theirs"][..], &["skip", "theirs", "--reason", "gone"]] {
        let said = place.sprag(verb);
        assert!(said.code == Some(1) && said.stderr.contains("there is no event \"theirs\""), "{said:?}");
    }
    place.sprag(&["skip-session", "s", "--reason", "was NimBus's"]).done();
    host.outcome("second", "skipped");
    host.send("work", &[event("third")]);
    host.outcome("third", "completed");
    assert_eq!(host.stop(), Some(0));
}

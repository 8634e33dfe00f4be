//! `sprag move`. The tests use the recorded handler, which has an action for every kind of data.

mod differences;
mod refusals;
mod tables;

use std::{collections::BTreeMap, ffi::OsString, fs, time::Duration};

use serde_json::{Value, json};
use sprag_embedded::{Engine, EntitySpec, FilterSpec, Options, RuleSpec};
use sprag_tests::host::{Ended, Host, PATIENCE, Place, until};

use super::{
    fixtures::{Postgres, Release, read, rebuild_orders},
    sessions::wait_for_labels,
};

fn write(place: &Place, name: &str, text: &str) {
    fs::write(place.path().join(name), text).expect("a writable directory");
}

fn data_files(place: &Place) -> BTreeMap<OsString, Vec<u8>> {
    let entries = fs::read_dir(place.path().join(".sprag")).expect("a data directory");
    let entries = entries.map(|entry| entry.expect("a readable directory"));
    let entries = entries.filter(|entry| entry.file_name() != ".gitignore");
    entries.map(|entry| (entry.file_name(), fs::read(entry.path()).expect("a readable file"))).collect()
}

/// Changes the stopped engine's file directly.
fn edit_source(place: &Place, statements: &str) {
    let connection = rusqlite::Connection::open(place.database()).expect("engine.db opens");
    connection.execute_batch(statements).expect("the statements succeed");
}

/// Points the configuration to a new database, and keeps the old one as `embedded.toml`.
pub(super) fn configure(place: &Place) -> Postgres {
    let postgres = Postgres::migrated();
    let role = postgres.runtime.block_on(postgres.database.role());
    let embedded = read(&place.path().join("sprag.toml"));
    write(place, "embedded.toml", &embedded);
    write(place, "database.txt", postgres.database.url());
    let changed = embedded
        .replace("engine = \"embedded\"\n", "")
        .replace("store = \"embedded\"\n", "")
        .replace("sql:embedded", "sql:main")
        .replace("[host]\n", "[host]\nengine = \"main\"\n");
    let sql_role = if changed.contains("sql:main") { format!("sql_role = \"{role}\"\n") } else { String::new() };
    let store = format!("\n[store.main]\nkind = \"postgres\"\nurl = \"file:database.txt\"\n{sql_role}");
    write(place, "sprag.toml", &(changed + &store));
    postgres
}

/// Checks that the data directory stays as it is, except for the mark that a finished move leaves in the database.
pub(super) fn run_move(place: &Place, flags: &[&str]) -> Ended {
    let mut before = data_files(place);
    let ended = place.sprag(&[&["move"], flags].concat());
    let mut after = data_files(place);
    if ended.stdout.lines().any(|line| line.starts_with("moved ")) {
        for files in [&mut before, &mut after] {
            files.retain(|name, _| !name.to_string_lossy().starts_with("engine.db"));
        }
    }
    assert!(after == before, "the data directory has changed: {ended:?}");
    ended
}

/// Without the old directory, the next host has only what is in the database.
fn set_data_aside(place: &Place) {
    fs::rename(place.path().join(".sprag"), place.path().join("old")).expect("a writable directory");
}

pub(super) fn move_to_postgres(place: &Place) -> Postgres {
    let postgres = configure(place);
    run_move(place, &[]).done();
    set_data_aside(place);
    postgres
}

const MORE_CONFIGURATION: &str = r#"
[[queue]]
name = "unique"
duplicate_window = "1h"
max_message_size = "4MiB"

[[schedule]]
name = "yearly"
cron = "0 0 1 1 *"
entity = "alerts"
type = "NewYear"
"#;

fn order(id: &str, session: &str, label: &str, action: &str) -> Value {
    let body = json!({ "label": label, "action": action });
    json!({ "id": id, "session": session, "type": "Order", "correlation_id": "c-1", "body": body })
}

/// A topic that only the administration knows: one subscription with a rule, and one without any.
fn create_entities(place: &Place) {
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let engine = Engine::open(Options::new(place.path().join(".sprag"))).expect("the engine opens");
        let subscription = |name: &str| EntitySpec {
            kind: sprag_embedded::EntityKind::Subscription(FilterSpec::All),
            ..EntitySpec::queue(name.to_owned())
        };
        let red = RuleSpec::new("red", FilterSpec::Sql("colour = 'red'".to_owned()));
        let lock_duration = Duration::from_secs(7);
        for (spec, rules) in [
            (EntitySpec::topic("paint".to_owned()), vec![]),
            (EntitySpec { lock_duration, ..subscription("paint/red") }, vec![red]),
            (subscription("paint/none"), vec![]),
        ] {
            engine.create_entity(spec, rules).await.expect("the entity is created");
        }
        engine.remove_rule(&"paint/none".into(), "$Default").await.expect("the rule is removed");
        engine.close().await;
    });
}

fn paint(host: &Host, id: &str, colour: &str) {
    host.send("paint", &[json!({ "id": id, "type": "Paint", "headers": { "colour": colour } })]);
}

#[test]
fn moving_keeps_every_kind_of_data_working() {
    let place = Release::V0_2.unpack("embedded");
    rebuild_orders(&place);
    fs::remove_dir_all(place.path().join(".sprag")).unwrap();
    let configuration = read(&place.path().join("sprag.toml")) + MORE_CONFIGURATION;
    write(&place, "sprag.toml", &configuration.replace("outage = \"no\"", "outage = \"yes\""));
    place.sprag(&["migrate"]).done();
    create_entities(&place);

    let host = place.run();
    let done = order("done", "done", "1", "remind");
    host.send("orders", &[done.clone(), order("b-1", "b", "1", "fail"), order("b-2", "b", "2", "")]);
    host.outcome("done", "completed");
    host.outcome("b-2", "deferred");
    // An empty custom section gives the component another digest.
    let changed = [fs::read(place.handler("orders")).unwrap(), b"\0\x02\x01x".to_vec()].concat();
    fs::write(place.path().join("orders.wasm"), changed).unwrap();
    place.sprag(&["deploy", "orders.wasm"]).done();
    place.sprag(&["endpoints", "pause", "orders", "--reason", "moving"]).done();
    place.sprag(&["resubmit", "b-1", "--no-wait"]).done();
    host.send("orders", &[order("b-3", "b", "3", "")]);
    let large = json!({ "id": "large", "type": "Blob", "body": "x".repeat(3 << 20) });
    host.send("unique", std::slice::from_ref(&large));
    (1..=5).for_each(|number| paint(&host, &format!("red-{number}"), "red"));
    let token = place.sprag(&["token", "create", "ci", "--role", "reader", "--json"]).done().json();
    let listings = ["/api/events/done", "/api/events/b-2", "/api/scheduled?session=done", "/api/audit?verb=deploy"];
    let before = listings.map(|path| host.get(path));
    host.kill();

    // Gives the copies of `paint` the states that only clients and a busy writer cause.
    edit_source(
        &place,
        "CREATE TEMP TABLE red AS SELECT seq, row_number() OVER (ORDER BY seq) AS n FROM message \
         WHERE entity = (SELECT id FROM entity WHERE name = 'paint/red'); \
         UPDATE message SET state = 3 + n, moved_at = 1 FROM red WHERE red.seq = message.seq AND n <= 3; \
         INSERT INTO settled SELECT seq FROM red WHERE n = 4; \
         INSERT INTO outbox (endpoint, entity, session, created_at, tries, again_at, claimed_until, header, body) \
         SELECT (SELECT id FROM endpoint WHERE name = 'orders'), 'paint', 's', 1, 0, 0, 0, header, body \
         FROM message JOIN red USING (seq) WHERE n = 5",
    );
    write(&place, "sprag.toml", &configuration);
    let postgres = configure(&place);
    let moved = run_move(&place, &[]).done();
    for text in ["\"paint/red\" was moved", "had deferred 1 of", "outbox messages: 1\n", "parked messages: 1\n"] {
        assert!(moved.stderr.contains(text), "{text}: {moved:?}");
    }
    assert!(!moved.stderr.contains("administration API"), "{moved:?}");
    let parts = |entity: &str| {
        postgres.value(&format!(
            "SELECT coalesce(string_agg(part::text, '' ORDER BY part), '') FROM sprag_message m \
             JOIN sprag_entity e ON e.id = m.entity WHERE e.name = '{entity}'"
        ))
    };
    assert_eq!(parts("paint/red"), "0334");
    assert_eq!(postgres.value("SELECT count(*) FROM sprag_state WHERE position('yearly' IN key) > 0"), "1");
    let is_intact = "SELECT body = convert_to(repeat('x', 3 << 20), 'UTF8') FROM sprag_message WHERE size > 1 << 20";
    assert_eq!(postgres.value(is_intact), "true");
    set_data_aside(&place);

    let host = place.run();
    assert_eq!(listings.map(|path| host.get(path)), before);
    assert_eq!(host.get("/api/events?correlation=c-1&outcome=completed")["items"][0]["event_id"], "done");
    assert_eq!(host.api().with_token(token["token"].as_str().unwrap()).get("/api/me").unwrap().status, 200);
    host.send("unique", &[large]);
    assert_eq!(parts("unique"), "0");
    until("the outbox is relayed", PATIENCE, || (parts("paint/red") == "00334").then_some(()));
    paint(&host, "blue", "blue");
    assert_eq!([parts("paint/red"), parts("paint/none")], ["00334", ""]);

    assert_eq!(host.get("/api/events/b-1")["outcome"], "failed");
    place.sprag(&["rollback", "orders"]).done();
    place.sprag(&["endpoints", "resume", "orders"]).done();
    wait_for_labels(&host, "b", &["1", "2", "3"]);
    assert_eq!(postgres.value("SELECT string_agg(state, ' ') FROM sprag_action"), "applied");
    host.send("orders", &[done]);
    until("the duplicate is counted", PATIENCE, || (host.get("/api/events/done")["duplicates"] == 1).then_some(()));
    postgres.execute("UPDATE sprag_message SET due_at = 0 WHERE part = 1");
    wait_for_labels(&host, "done", &["1", "timer"]);
}

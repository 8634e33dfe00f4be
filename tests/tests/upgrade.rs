//! Hosts and what others have written: tables that a newer version has changed under a running host, and a session that NimBus has left blocked.

use std::{fs, process::Command};

use serde_json::{Value, json};
use sprag_testkit::databases::fresh_database;
use sprag_tests::host::{Host, PATIENCE, Place, until};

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

/// `docs/upgrade.md`: while hosts are replaced one by one, those that run go on, and one that ends comes back, unless the newer one says that it cannot.
#[test]
fn an_old_host_goes_on_and_comes_back_with_tables_of_a_newer_version() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    let database = runtime.block_on(fresh_database());
    let store = "store = \"main\"\n[store.main]\nkind = \"postgres\"\nurl = \"file:database.txt\"\n";
    let place = Place::new(&format!("{QUEUE}{store}"), &[("test-noop", "noop")]);
    fs::write(place.path().join("database.txt"), database.url()).expect("written");
    let sql = |text: &str| runtime.block_on(async { database.client().await.batch_execute(text).await }).expect("done");
    let host = place.run();
    host.send("work", &[event("before")]);
    host.outcome("before", "completed");
    // What a step of a newer version does: it adds.
    sql("BEGIN; CREATE TABLE sprag_newer (id bigint PRIMARY KEY); ALTER TABLE sprag_event ADD COLUMN newer text; \
         UPDATE sprag_schema SET version = version + 1; COMMIT");
    let works = |host: &Host, fresh: &str, duplicates: u32| {
        host.send("work", &[event(fresh), event("before")]);
        host.outcome(fresh, "completed");
        until("the duplicate is known", PATIENCE, || {
            (host.get("/api/events/before")["duplicates"] == duplicates).then_some(())
        });
    };
    works(&host, "after", 1);
    assert_eq!(host.stop(), Some(0));
    let host = place.run();
    works(&host, "back", 2);
    assert_eq!(host.stop(), Some(0));
    sql("UPDATE sprag_schema SET readable_from = version");
    let said = place.sprag(&["run"]);
    assert!(said.code == Some(1) && said.stderr.contains("use a newer sprag"), "{said:?}");
}

/// Where hosts make no tables, an administrator runs what `sprag schema` prints, with the server's own client: for an empty database, and for one of the first version.
#[test]
fn an_administrator_makes_the_tables_and_brings_them_forward() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    let first = concat!(
        include_str!("../../host/storage/postgres/src/schema_v1.sql"),
        "CREATE TABLE sprag_schema (one boolean PRIMARY KEY DEFAULT true CHECK (one), version integer NOT NULL); \
         INSERT INTO sprag_schema (version) VALUES (1);"
    );
    let store =
        "store = \"main\"\n[store.main]\nkind = \"postgres\"\nurl = \"file:database.txt\"\nauto_create_table = false\n";
    for there in ["", first] {
        let database = runtime.block_on(fresh_database());
        runtime.block_on(async { database.client().await.batch_execute(there).await }).expect("made");
        let place = Place::new(&format!("{QUEUE}{store}"), &[("test-noop", "noop")]);
        fs::write(place.path().join("database.txt"), database.url()).expect("written");
        for verb in ["run", "check"] {
            let said = place.sprag(&[verb]);
            assert!(said.code == Some(1) && said.stderr.contains("`sprag schema main`"), "{said:?}");
        }
        let steps = place.path().join("steps.sql");
        fs::write(&steps, place.sprag(&["schema", "main"]).done().stdout).expect("written");
        let psql = ["--no-psqlrc", "--quiet", "--set=ON_ERROR_STOP=1", "--dbname", database.url(), "--file"];
        let ran = Command::new("psql").args(psql).arg(&steps).output().expect("psql runs (it comes with the server)");
        assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
        assert_eq!(place.sprag(&["schema", "main"]).done().stdout, "", "nothing is missing any more");
        let host = place.run();
        host.send("work", &[event("first")]);
        host.outcome("first", "completed");
        assert_eq!(host.stop(), Some(0));
    }
}

/// The same on the embedded engine: the old binary takes the folder back.
#[test]
fn an_old_host_takes_its_file_back_from_a_newer_one() {
    let place = Place::new(QUEUE, &[("test-noop", "noop")]);
    let host = place.run();
    host.send("work", &[event("first")]);
    host.outcome("first", "completed");
    assert_eq!(host.stop(), Some(0));
    let change = |sql: &str| {
        let engine = rusqlite::Connection::open(place.database()).expect("the engine's file");
        engine.execute_batch(sql).expect("changed");
    };
    change(&format!(
        "ALTER TABLE event ADD COLUMN newer TEXT; PRAGMA user_version = {}",
        sprag_embedded::SCHEMA_VERSION + 1
    ));
    let host = place.run();
    host.send("work", &[event("second")]);
    host.outcome("second", "completed");
    assert_eq!(host.stop(), Some(0));
    change("UPDATE counter SET value = 1000 WHERE name = 'readable_from'");
    let said = place.sprag(&["run"]);
    assert!(said.code == Some(1) && said.stderr.contains("use a newer sprag"), "{said:?}");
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

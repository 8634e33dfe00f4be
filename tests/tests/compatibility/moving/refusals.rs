//! What stops a move, and that it can be repeated.

use serde_json::json;
use sprag_testkit::databases::until_blocking;
use sprag_tests::host::{PATIENCE, Place, until};

use super::{configure, edit_source, read, run_move, write};

const CONFIGURATION: &str = "[host]\nconsole = \"127.0.0.1:0\"\n[[queue]]\nname = \"q\"\n";

fn assert_refused(place: &Place, flags: &[&str], code: i32, text: &str) {
    let ended = place.sprag(&[&["move"], flags].concat());
    assert!(ended.code == Some(code) && ended.stderr.contains(text), "{ended:?}");
}

#[test]
fn moving_refuses_running_hosts_and_a_used_database() {
    let place = Place::new(CONFIGURATION, &[]);
    let embedded = place.run();
    embedded.send("q", &[json!({ "type": "Old" })]);
    assert_refused(&place, &[], 78, "names no PostgreSQL engine");
    let postgres = configure(&place);
    assert_refused(&place, &[], 73, "in use by a running host");
    assert_eq!(embedded.stop(), Some(0));
    assert_refused(&place, &["--from", "handlers"], 1, "cannot read");

    let other = Place::new(&read(&place.path().join("sprag.toml")), &[]);
    write(&other, "database.txt", postgres.database.url());
    let host = other.run();
    assert_refused(&place, &[], 1, "hosts are running");
    host.send("q", &[json!({ "type": "New" })]);
    assert_eq!(host.stop(), Some(0));
    let connections = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' \
        AND database = (SELECT oid FROM pg_database WHERE datname = current_database())";
    until("its connections are closed", PATIENCE, || (postgres.value(connections) == "0").then_some(()));
    assert_refused(&place, &[], 1, "already has messages");

    // Another endpoint's data stays, but one endpoint cannot have data on both sides.
    postgres.execute(
        "DELETE FROM sprag_message; \
         INSERT INTO sprag_state VALUES ('both', 'k', 1, 'target'), ('there', 'k', 1, 'target'); \
         INSERT INTO sprag_audit (at, by_whom, verb, target, count) VALUES (1, 'target', 'skip', 'e', 1)",
    );
    edit_source(
        &place,
        "INSERT INTO endpoint VALUES (101, 'both'), (102, 'here'); \
         INSERT INTO state SELECT id, 'k', 1, CAST('source' AS BLOB), NULL FROM endpoint WHERE id > 100; \
         INSERT INTO audit (at, by_whom, verb, target, count) VALUES (1, 'source', 'skip', 'e', 1)",
    );
    assert_refused(&place, &[], 1, "both engines have state keys of endpoint \"both\"");
    run_move(&place, &["--skip-endpoint", "both"]).done();
    let state = "SELECT string_agg(endpoint || ' ' || encode(value, 'escape'), ', ' ORDER BY endpoint) \
        FROM sprag_state WHERE key = 'k'";
    assert_eq!(postgres.value(state), "both target, here source, there target");
    assert_eq!(postgres.value("SELECT string_agg(by_whom, ' ' ORDER BY id) FROM sprag_audit"), "target source olga");

    edit_source(&place, "DROP TABLE sprag_moved; DELETE FROM message");
    assert_refused(&place, &[], 1, "a host has used this one since");
}

#[test]
fn moving_can_be_repeated_after_a_kill_and_needs_no_superuser() {
    let place = Place::new(CONFIGURATION, &[]);
    let embedded = place.run();
    embedded.send("q", &[json!({ "type": "A" }), json!({ "type": "B" })]);
    embedded.kill();
    let postgres = configure(&place);
    let node = "CREATE TABLE node (id INT PRIMARY KEY, next INTEGER NOT NULL REFERENCES node (id))";
    edit_source(&place, &format!("{node}; INSERT INTO node VALUES (1, 2), (2, 1)"));
    let name = postgres.database.name();
    // The trigger stops the move at its last table.
    postgres.execute(&format!(
        "{node}; ALTER TABLE node OWNER TO {name}_handlers; \
         GRANT ALL ON ALL TABLES IN SCHEMA public TO {name}_handlers; \
         GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO {name}_handlers; \
         GRANT ALL ON ALL FUNCTIONS IN SCHEMA public TO {name}_handlers; \
         CREATE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql \
         AS 'BEGIN PERFORM pg_advisory_xact_lock(7); RETURN NULL; END'; \
         CREATE TRIGGER gate BEFORE INSERT ON sprag_action EXECUTE FUNCTION gate()"
    ));
    let gate = postgres.runtime.block_on(postgres.database.client());
    postgres.runtime.block_on(gate.batch_execute("SELECT pg_advisory_lock(7)")).unwrap();
    postgres.execute(&format!("ALTER DATABASE {name} SET role = {name}_handlers"));
    let counts = "SELECT (SELECT count(*) FROM sprag_message) || ' ' || (SELECT count(*) FROM node)";

    let moving = place.spawn(&["move"]);
    postgres.runtime.block_on(until_blocking(&gate));
    moving.kill();
    drop(gate);
    assert_eq!(postgres.value(counts), "0 0");

    assert!(run_move(&place, &[]).done().stdout.starts_with("moved "));
    assert!(run_move(&place, &[]).done().stdout.starts_with("already moved "));
    assert_eq!(postgres.value(counts), "2 2");
    // Numbers that the source has reserved are not used again.
    assert_eq!(postgres.value("SELECT nextval('sprag_sequence') > 10000"), "true");
}

//! Ids and names never make Sprag drop, reset or share data silently.
#![expect(clippy::unwrap_used, reason = "a failed step in a helper fails the test")]

mod renames;
mod reused_ids;

use std::fs;

use serde_json::{Value, json};
use sprag_testkit::databases::{Database, migrated_database};
use sprag_tests::{
    flow,
    host::{Ended, Place},
};

const EMBEDDED: &str = "embedded = { listen = 'off', administration = 'off' }\n";
const GRANT: &str = "grant = ['state', 'http:unused.test']";
const DATABASE: &str = "store.db = { kind = 'postgres', url = 'file:database.txt' }\n";
const POSTGRES: &str = "host.engine = 'db'\nstore.db = { kind = 'postgres', url = 'file:database.txt' }\n";

/// A project whose handler follows the steps in a message's body.
fn project() -> Place {
    Place::new("", &[("conformance-rust", "steps")])
}

fn configure(place: &Place, text: &str) {
    configure_with_grant(place, GRANT, text);
}

fn configure_with_grant(place: &Place, grant: &str, text: &str) {
    let common =
        format!("host.console = '127.0.0.1:0'\nhandler.steps = {{ {grant}, config = {{}}, limits.time = '1h' }}\n");
    fs::write(place.path().join("sprag.toml"), format!("{common}{text}")).unwrap();
}

/// Points `[store.db]` at a new database.
fn new_database(place: &Place) -> Database {
    let database = flow::runtime().block_on(migrated_database());
    flow::set_url(place, database.url());
    database
}

/// A body that stores `cents` as the balance.
fn deposit(cents: u32) -> Value {
    json!({ "steps": [{ "op": "state-set", "key": "balance", "value": cents.to_string() }] })
}

fn message(id: &str, session: &str, body: &Value) -> Value {
    json!({ "id": id, "session": session, "type": "Conformance", "body": body })
}

/// Runs `sprag send --wait --json`.
fn send(place: &Place, entity: &str, id: &str, session: &str, body: &Value) -> Ended {
    let body = body.to_string();
    let message = ["--type", "Conformance", "--id", id, "--session", session, "--body", &body];
    place.sprag(&[&["send", entity, "--wait", "--timeout", "60s", "--json"], &message[..]].concat())
}

#[track_caller]
fn assert_duplicate(sent: Ended) {
    let event = &sent.done().json()["events"][0];
    assert_eq!((&event["duplicate"], &event["outcome"]), (&json!(true), &json!("completed")), "{event}");
}

fn balance(place: &Place, endpoint: &str) -> String {
    place.sprag(&["state", "get", "balance", "--endpoint", endpoint]).done().stdout.trim().to_owned()
}

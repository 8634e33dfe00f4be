//! The host's side of `docs/reference/service-protocol.md`. `tests/services` has the libraries' side.

#![allow(clippy::unwrap_used, reason = "a failing helper fails its test")]

mod answers;
mod commands;
mod connections;
mod destinations;
mod erasure;
mod full_types;
mod hosts;
mod leases;
mod listings;
mod markers;
mod memory;
mod protocol;
mod retention;
mod scenarios;
mod waiting;

use std::fs;

use serde_json::{Value, json};
use sprag_tests::{
    host::{Ended, Host, Place},
    service::{FakeWorker, done},
};

/// One counted delivery fails a message.
const ONE_DELIVERY: &str = r#"
queue = [{ name = "jobs", requires_session = true, max_delivery_count = 1 }, { name = "out" }]
endpoint = [{ name = "jobs", source = { queue = "jobs" }, inbox = true }]
"#;
const DEFAULTS: &str = "queue = [{ name = 'out' }]\nendpoint = [{ name = 'jobs' }]";
const POSTGRES: &str = "host.engine = 'db'\nstore.db = { kind = 'postgres', url = 'file:database.txt' }";

/// `keys` go into the section of the service `billing`.
fn config(topology: &str, keys: &str) -> String {
    format!("host.console = '127.0.0.1:0'\n{topology}\n[handler.billing]\nservice = true\n{keys}")
}

/// A project without a `handlers` folder.
fn project(topology: &str, keys: &str) -> Place {
    let place = Place::new(&config(topology, keys), &[]);
    fs::remove_dir(place.path().join("handlers")).unwrap();
    place
}

/// Starts `sprag dev`, whose lease is short enough to wait for.
fn dev(place: &Place) -> Host {
    let mut host = place.spawn(&["dev", ".", "--amqp", "off", "--administration", "off"]);
    host.ready();
    host
}

/// A worker that completes every job at once.
fn completing_worker(host: &Host) -> FakeWorker {
    FakeWorker::build("billing").answer(|_| Some(done())).connect(host)
}

fn job(id: &str, session: &str) -> Value {
    json!({ "id": id, "session": session, "type": "Job", "body": {} })
}

fn output(ended: &Ended) -> String {
    format!("{}{}", ended.stdout, ended.stderr)
}

#[track_caller]
fn assert_contains(text: impl ToString, part: &str) {
    let text = text.to_string();
    assert!(text.contains(part), "{part:?} is not in {text}");
}

#[track_caller]
fn assert_refused(place: &Place, arguments: &[&str], part: &str) {
    let ended = place.sprag(arguments);
    assert_ne!(ended.code, Some(0), "{}", output(&ended));
    assert_contains(output(&ended), part);
}

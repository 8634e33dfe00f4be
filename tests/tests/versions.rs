//! Versions of a handler on running hosts: deployments, rollbacks, shadow trials and canaries.

#![allow(clippy::unwrap_used, reason = "a failing helper fails its test")]

mod canaries;
mod cluster;
mod deployments;
mod file_notices;
mod folder;
mod groups;
mod large;
mod load;
mod trials;

use std::{fs, path::Path};

use serde_json::{Value, json};
use sprag_core::ids::Digest;
use sprag_tests::{
    host::{Ended, Host, PATIENCE, Place, until},
    orders::{order, version},
};

/// `[host]` comes last, so that a test can add keys to it.
const CONFIG: &str = r#"
[[queue]]
name = "orders"
requires_session = true
lock_duration = "2s"
max_delivery_count = 2000

[[queue]]
name = "invoices"

[[queue]]
name = "idle"

[[endpoint]]
name = "orders"
source.queue = "orders"
inbox = false
host_ended_limit = 100

[handler.orders]
limits.time = "1h"
grant = ["state"]

[host]
console = "127.0.0.1:0"
"#;

/// A project whose handlers folder has the version `round-down`.
fn project(config: &str) -> Place {
    let place = Place::new(config, &[]);
    write_atomically(&place.handler("orders"), &version("round-down"));
    place
}

fn write_atomically(path: &Path, bytes: &[u8]) {
    let temporary = path.with_extension("new");
    fs::write(&temporary, bytes).unwrap();
    fs::rename(temporary, path).unwrap();
}

fn digest(behaviour: &str) -> String {
    Digest::of(&version(behaviour)).to_string()
}

fn run(place: &Place, line: &str) -> Ended {
    place.sprag(&line.split_whitespace().chain(["--json"]).collect::<Vec<_>>())
}

/// Runs `deploy`, `rollback` or `promote` for one handler, and returns that handler's result.
#[track_caller]
fn release(place: &Place, line: &str) -> Value {
    run(place, line).done().json()["handlers"][0].take()
}

#[track_caller]
fn deploy(place: &Place, behaviour: &str, flags: &str) -> Value {
    fs::write(place.path().join("orders.wasm"), version(behaviour)).unwrap();
    release(place, &format!("deploy orders.wasm {flags}"))
}

/// Polls `path` until the response satisfies `holds`, and returns it.
#[track_caller]
fn wait_for(host: &Host, path: &str, holds: impl Fn(&Value) -> bool) -> Value {
    let mut previous = Value::Null;
    until(&format!("the expected response to {path}"), PATIENCE, || {
        let response = host.api().get(path).unwrap().json;
        if response != previous {
            // Shown if the test fails.
            eprintln!("{path}: {response}");
            previous = response.clone();
        }
        holds(&response).then_some(response)
    })
}

const HISTORY: &str = "/api/handlers/orders/history";
const SHADOW_REPORT: &str = "/api/handlers/orders/shadow";

fn array(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The versions of a history, such as `2 live, 1 inactive`.
fn states(history: &Value) -> String {
    let describe = |version: &Value| format!("{} {}", version["number"], version["state"].as_str().unwrap());
    array(&history["versions"]).iter().map(describe).collect::<Vec<_>>().join(", ")
}

#[track_caller]
fn wait_for_states(host: &Host, expected: &str) -> Value {
    wait_for(host, HISTORY, |history| states(history) == expected)
}

/// Waits until this host serves the version with this number.
#[track_caller]
fn wait_for_version(host: &Host, number: u32) {
    let serves = |it: &Value| it["name"] == "orders" && it["version"] == number && it["state"] == "serving";
    wait_for(host, "/api/handlers", |handlers| array(&handlers["items"]).iter().any(serves));
}

/// Waits until the event is completed, and returns the digest of the version that processed it.
#[track_caller]
fn completed_by(host: &Host, event: &str) -> String {
    host.outcome(event, "completed")["digest"].as_str().unwrap().to_owned()
}

/// Sends the first order of a new session, and returns the digest of the version that processed it.
#[track_caller]
fn process(host: &Host, session: &str) -> String {
    host.send("orders", &[order(session, 1)]);
    completed_by(host, &format!("{session}-1"))
}

fn session_state(host: &Host, session: &str) -> Value {
    let stored = host.get(&format!("/api/state/value?endpoint=orders&key={session}"));
    serde_json::from_str(stored["value"].as_str().unwrap()).unwrap()
}

/// The state of a session whose orders were applied once and in order.
fn in_order(applied: usize, total: usize) -> Value {
    json!({ "applied": applied, "misplaced": 0, "total": total })
}

/// The audit log's entries for versions, oldest first.
fn audit(host: &Host) -> Vec<Value> {
    let verbs = ["deploy", "deploy-shadow", "deploy-canary", "promote", "rollback", "withdraw-canary"];
    let mut entries = host.all_items("/api/audit?limit=1000");
    entries.retain(|entry| verbs.iter().any(|verb| entry["verb"] == *verb));
    entries.sort_by_key(|entry| entry["id"].as_i64());
    entries
}

fn audit_verbs(host: &Host) -> Vec<Value> {
    audit(host).into_iter().map(|mut entry| entry["verb"].take()).collect()
}

/// The differences of a shadow report's only event type, sorted, such as `published total`.
fn differences(report: &Value) -> Vec<String> {
    let describe = |it: &Value| format!("{} {}", it["area"].as_str().unwrap(), it["field"].as_str().unwrap_or("*"));
    let mut found: Vec<_> = array(&report["types"][0]["differences"]).iter().map(describe).collect();
    found.sort();
    found
}

fn difference<'a>(report: &'a Value, area: &str) -> &'a Value {
    array(&report["types"][0]["differences"]).iter().find(|it| it["area"] == area).unwrap()
}

//! The `destinations` of a `welcome`, against what the host accepts in a result.

use std::fs;

use serde_json::{Value, json};
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, until},
    host_group::Broker,
    service::{FakeWorker, Socket, hello},
};

use super::{DEFAULTS, POSTGRES, config, job, project};

const QUEUES: &str = "queue = [{ name = 'out', requires_session = false }, \
                      { name = 'small', max_message_size = '64KiB', requires_session = true }]";

fn names(list: &Value) -> Vec<&str> {
    list["entities"].as_object().unwrap().keys().map(String::as_str).collect()
}

fn size(value: &Value) -> usize {
    value.as_u64().unwrap() as usize
}

/// Runs a job whose result has `effects`, and waits for the event's outcome.
#[track_caller]
fn check_result(host: &Host, worker: &FakeWorker, id: &str, mut effects: Value, outcome: &str) {
    host.send("jobs", &[job(id, id)]);
    effects["result"] = json!("done");
    worker.finish(&worker.run_of(id), effects);
    host.outcome(id, outcome);
}

/// The longest headers that the host accepts, and a body that JSON escapes completely.
fn publish(entity: &str, bytes: usize) -> Value {
    let body = format!("\"{}\"", "\\\"".repeat(bytes / 2 - 1));
    let long = "x".repeat(128);
    let message = json!({
        "entity": entity, "type": format!("Shop:{long}"), "id": long, "session": long, "correlation_id": long,
        "text": body,
    });
    json!({ "publish": [message] })
}

fn check_limits(host: &Host) {
    let worker = FakeWorker::connect(host, "billing");
    let list = worker.welcome()["destinations"]["jobs"].clone();
    assert_eq!(names(&list), ["engine:jobs", "engine:out", "engine:small", "jobs", "out", "small"]);
    assert_eq!(list["unchecked"], json!(["$caller"]));
    assert_eq!(list["needs_session"], json!(["engine:jobs", "engine:small", "jobs", "small"]));
    assert_eq!(list["needs_namespace"], false);
    assert!(list["reserved_properties"].as_array().unwrap().contains(&json!("RetryCount")), "{list}");
    assert_eq!([size(&list["entities"]["out"]), size(&list["entities"]["small"])], [(1 << 20) - 4096, 60 << 10]);
    for (index, name) in names(&list).into_iter().filter(|name| !name.ends_with("jobs")).enumerate() {
        let largest = publish(name, size(&list["entities"][name]));
        check_result(host, &worker, &format!("fits{index}"), largest, "completed");
    }
    check_result(host, &worker, "large", publish("small", 64 << 10), "failed");
    check_result(host, &worker, "misspelt", publish("outt", 2), "failed");

    let text = "x".repeat(size(&list["timer_bytes"]));
    let timer = json!({ "name": "t", "delay_ms": 3_600_000, "type": "T", "text": text });
    check_result(host, &worker, "timer", json!({ "timers": [timer] }), "completed");

    let count = size(&worker.welcome()["max_messages"]);
    let message = json!({ "entity": "out", "type": "T", "text": "x".repeat(size(&list["max_total_bytes"]) / count) });
    check_result(host, &worker, "many", json!({ "publish": vec![message; count] }), "completed");
}

#[test]
fn the_embedded_engine_accepts_what_is_listed() {
    let place = project(&format!("{QUEUES}\nendpoint = [{{ name = 'jobs' }}]"), "limits.outgoing_bytes = '4MiB'");
    check_limits(&place.run());
}

#[test]
fn the_postgres_engine_accepts_what_is_listed() {
    let database = flow::runtime().block_on(migrated_database());
    let topology = format!("{POSTGRES}\n{QUEUES}\nendpoint = [{{ name = 'jobs' }}]");
    let place = project(&topology, "limits.outgoing_bytes = '4MiB'");
    flow::set_url(&place, database.url());
    check_limits(&place.run());
}

#[test]
fn a_listed_size_leaves_room_for_the_envelope() {
    for format in ["cloudevents", "cloudevents-binary", "nimbus", "barewire", "masstransit", "nservicebus", "wolverine"]
    {
        let place = project(&format!("{QUEUES}\nendpoint = [{{ name = 'jobs', publish_format = '{format}' }}]"), "");
        let host = place.run();
        let worker = FakeWorker::connect(&host, "billing");
        let limit = size(&worker.welcome()["destinations"]["jobs"]["entities"]["small"]);
        assert_eq!(worker.welcome()["destinations"]["jobs"]["needs_namespace"], format == "masstransit");
        check_result(&host, &worker, format, publish("small", limit), "completed");
    }
}

#[test]
fn each_endpoint_has_its_own_publish_list() {
    let endpoints = "endpoint = [{ name = 'jobs', handlers = ['billing'], publish = ['engine:out'] }, \
                     { name = 'quiet', handlers = ['billing'], publish = [] }]";
    let place = project(&format!("{QUEUES}\n{endpoints}"), "");
    let host = place.run();
    let worker = FakeWorker::connect(&host, "billing");
    let lists = worker.welcome()["destinations"].clone();
    assert_eq!(names(&lists["jobs"]), ["engine:out", "out"]);
    assert_eq!(names(&lists["quiet"]), [""; 0]);
    check_result(&host, &worker, "bare", publish("out", 2), "completed");
    check_result(&host, &worker, "unlisted", publish("small", 2), "failed");
}

#[test]
fn names_on_service_bus_are_unchecked_unless_publish_lists_them() {
    let database = flow::runtime().block_on(migrated_database());
    let broker = Broker::start();
    let place = project(DEFAULTS, "");
    let endpoint = |keys: &str| format!("{{ {keys}, handlers = ['billing'], store = 'main', inbox = true }}");
    let endpoints = [
        "name = 'orders', source = { transport = 'bus', queue = 'orders' }",
        "name = 'open'",
        "name = 'closed', publish = ['bus:orders']",
    ];
    let endpoints = format!("endpoint = [{}]", endpoints.map(endpoint).join(", "));
    broker.configure(&place, &config(&endpoints, ""), "postgres", database.url());
    let host = place.run();
    let lists = FakeWorker::connect(&host, "billing").welcome()["destinations"].clone();
    assert_eq!(lists["orders"]["unchecked"], json!(["$caller", ""]));
    assert_eq!(lists["open"]["unchecked"], json!(["$caller", "bus:"]));
    assert!(names(&lists["open"]).contains(&"orders"), "{lists}");
    assert_eq!(lists["closed"]["unchecked"], json!(["$caller"]));
    assert_eq!(names(&lists["closed"]), ["bus:orders", "orders"]);
}

#[test]
fn a_later_welcome_has_the_destinations_only_after_a_change() {
    let place = project(DEFAULTS, "");
    assert_eq!(place.run().stop(), Some(0));
    fs::write(place.path().join("sprag.toml"), config("endpoint = [{ name = 'jobs' }]", "")).unwrap();
    let host = place.run();
    let mut socket = Socket::with_token(host.address(), "billing", host.token()).unwrap();
    let mut next_destinations = || {
        socket.send(hello("w", 1, 1));
        socket.expect("welcome").get("destinations").cloned()
    };
    // The queue is no longer declared, but it still takes messages.
    assert!(names(&next_destinations().unwrap()["jobs"]).contains(&"out"));
    assert_eq!(next_destinations(), None);

    place.sprag(&["entities", "delete", "out", "--yes"]).done();
    let changed = until("the destinations change", PATIENCE, &mut next_destinations);
    assert_eq!(names(&changed["jobs"]), ["engine:jobs", "jobs"]);
    assert_eq!(next_destinations(), None);
}

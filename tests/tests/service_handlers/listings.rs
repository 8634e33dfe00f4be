//! What the listings, `sprag doctor` and the health check show of a service's workers.

use serde_json::{Value, json};
use sprag_tests::{
    host::{Host, PATIENCE, until},
    service::{FakeWorker, done},
};

use super::{DEFAULTS, assert_contains, job, project};

const NO_WORKERS: &str = "service billing has no workers";

/// Health is cached for a second.
fn wait_for_check(host: &Host, reason: &str) -> Value {
    until(reason, PATIENCE, || {
        let health = host.get("/api/health");
        assert_eq!(health["ready"], true, "{health}");
        let check = health["checks"].as_array().unwrap().iter().find(|check| check["name"] == "service billing");
        check.filter(|check| check["reason"].as_str().unwrap().contains(reason)).cloned()
    })
}

fn wait_for_worker(host: &Host, field: &str, value: Value) -> Value {
    until(&format!("a worker's {field} is {value}"), PATIENCE, || {
        let worker = host.items("/api/endpoints")[0]["service"]["workers"][0].clone();
        (worker[field] == value).then_some(worker)
    })
}

#[test]
fn a_service_without_workers_is_reported_and_leaves_the_host_ready() {
    let place = project(DEFAULTS, "");
    let host = place.run();
    assert_eq!(wait_for_check(&host, NO_WORKERS)["ok"], false);
    let endpoint = &host.items("/api/endpoints")[0];
    assert_eq!([&endpoint["state"], &endpoint["service"]["workers"]], [&json!("waiting"), &json!([])]);
    for command in ["endpoints", "handlers", "doctor"] {
        assert_contains(place.sprag(&[command]).done().stdout, NO_WORKERS);
    }

    let worker = FakeWorker::connect(&host, "billing");
    assert_eq!(wait_for_check(&host, "workers: 1")["ok"], true);
    assert_eq!(host.items("/api/endpoints")[0]["state"], "running");
    worker.stop();
    wait_for_check(&host, NO_WORKERS);
}

#[test]
fn workers_are_listed_with_their_types_and_jobs() {
    let place = project(DEFAULTS, "");
    let host = place.run();
    let first = FakeWorker::build("billing").name("web-1").types(&["Job"]).concurrency(3).connect(&host);
    let _second = FakeWorker::build("billing").name("web-2").types(&["Refund"]).concurrency(2).connect(&host);
    host.send("jobs", &[job("m", "s")]);
    let run = first.run_of("m");

    let listed = wait_for_worker(&host, "jobs", json!(1));
    let fields = ["handler", "name", "state", "types", "concurrency", "stalls"].map(|field| listed[field].clone());
    assert_eq!(json!(fields), json!(["billing", "web-1", "connected", ["Job"], 3, 0]));
    let on_host = listed["host"].as_str().unwrap();
    assert!(!on_host.is_empty());
    let handler = &host.items("/api/handlers")[0];
    assert_eq!([&handler["event_types"], &handler["file"]], [&json!(["Job", "Refund"]), &Value::Null]);
    assert_eq!(handler["service"]["workers"][1]["name"], "web-2");
    wait_for_check(&host, "workers: 2, concurrency: 5, jobs: 1");

    let table = place.sprag(&["endpoints"]).done().stdout;
    let row = Vec::from_iter(table.lines().find(|line| line.contains("web-1")).unwrap().split_whitespace());
    assert_eq!([row[0], row[2], row[4], row[5], row[6], row[9]], ["billing", "connected", "3", "1", "0", "Job"]);
    let expected = format!("web-1 is connected; host: {on_host}, concurrency: 3, jobs: 1, stalls: 0, types: Job");
    assert_contains(place.sprag(&["doctor"]).done().stdout, &expected);

    first.begin_stop();
    wait_for_worker(&host, "state", json!("stopping"));
    first.finish(&run, done());
    host.outcome("m", "completed");
}

#[test]
fn a_job_that_outlasts_its_time_limit_is_a_stall_until_it_ends() {
    // The watchdog samples at a fraction of `stall_after`.
    let place = project(&format!("host.stall_after = '2s'\n{DEFAULTS}"), "limits.time = '100ms'");
    let host = place.run();
    let worker = FakeWorker::build("billing").name("web-1").connect(&host);
    host.send("jobs", &[job("m", "s")]);
    let run = worker.run_of("m");
    wait_for_worker(&host, "stalls", json!(1));
    assert_eq!(wait_for_check(&host, "jobs that continue after their time limit: 1")["ok"], false);
    let stall = until("the stall is reported", PATIENCE, || {
        let stalls = host.get("/api/health")["stalls"].as_array().unwrap().clone();
        stalls.into_iter().find(|stall| stall["cause"] == "its job continues after its time limit")
    });
    assert_eq!([&stall["session"], &stall["error"]], ["s", "event m is running on the worker web-1"]);

    worker.finish(&run, done());
    host.outcome("m", "completed");
    assert_eq!(wait_for_check(&host, "workers: 1")["ok"], true);
}

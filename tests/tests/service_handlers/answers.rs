//! Only a job's own result answers its caller.

use std::{fs, thread};

use serde_json::{Value, json};
use sprag_tests::{
    host::{Answer, Host, PATIENCE, Place, guest, until},
    service::{FakeWorker, Run},
};

use super::{DEFAULTS, assert_contains, project};

fn declined() -> Value {
    json!({ "result": "failed", "kind": "declined", "text": "no funds" })
}

/// Calls the service, and lets `finish` end the job.
fn call(host: &Host, worker: &FakeWorker, id: &str, finish: impl FnOnce(&Run)) -> Answer {
    let api = host.api();
    thread::scope(|scope| {
        let call =
            scope.spawn(|| api.post(&format!("/api/call/jobs?type=Pay&session={id}&timeout=55s"), id, &json!({})));
        finish(&worker.run_of(id));
        call.join().unwrap().unwrap()
    })
}

#[test]
fn a_caller_gets_the_jobs_own_failure_and_no_other() {
    let place = project(DEFAULTS, "");
    let host = place.run();
    let worker = FakeWorker::connect(&host, "billing");
    let own = call(&host, &worker, "own", |run| worker.finish(run, declined()));
    assert_contains(&own.json, "declined");
    assert!(!own.json.to_string().contains("outcome-unknown"), "{own:?}");

    for cause in ["timeout", "after-commit", "refused"] {
        let answer = call(&host, &worker, cause, |run| worker.finish_with_cause(run, declined(), cause));
        assert_contains(answer.json, "outcome-unknown");
        host.outcome(cause, "failed");
    }
    let unpublishable = json!({ "result": "done", "publish": [{ "entity": "missing", "type": "T" }] });
    for (id, result) in [("invalid", json!({ "result": "done", "published": [] })), ("unpublishable", unpublishable)] {
        assert_contains(call(&host, &worker, id, |run| worker.finish(run, result)).json, "outcome-unknown");
    }
}

/// The endpoint `work` runs workflows, which can call the service at `jobs`.
fn project_with_workflows() -> Place {
    let topology = "endpoint = [{ name = 'jobs', handlers = ['billing'] }, \
                    { name = 'work', handlers = ['work'], inbox.mode = 'transaction' }]";
    let place = project(topology, "[handler.work]\ngrant = ['state', 'sql:embedded', 'http:unused.test']");
    fs::create_dir(place.path().join("handlers")).unwrap();
    fs::copy(guest("workflows-rust"), place.handler("work")).unwrap();
    place
}

#[track_caller]
fn wait_for_workflow(host: &Host, status: &str) {
    until(&format!("the workflow is {status}"), PATIENCE, || {
        host.items(&format!("/api/workflows?status={status}")).pop()
    });
}

#[track_caller]
fn nth_run(worker: &FakeWorker, index: usize) -> Run {
    until("the call arrives", PATIENCE, || worker.runs().get(index).cloned())
}

fn call_step() -> Value {
    json!({ "call": "jobs", "type": "Pay", "session": "customer", "json": {} })
}

fn paid() -> Value {
    json!({ "result": "done", "reply": { "type": "Paid", "data": 1 } })
}

/// Starts a workflow whose call fails after `once` has committed, and returns the id of the call's event.
fn fail_after_commit(host: &Host, worker: &FakeWorker, script: Value) -> String {
    host.send("work", &[json!({ "id": "start", "session": "order", "type": "Script", "body": script })]);
    worker.finish_with_cause(&nth_run(worker, 0), declined(), "after-commit");
    let event = until("the call fails", PATIENCE, || host.items("/api/events?endpoint=jobs&outcome=failed").pop());
    event["event_id"].as_str().unwrap().to_owned()
}

#[test]
fn a_workflow_cannot_catch_a_failure_that_is_not_the_jobs_own() {
    let place = project_with_workflows();
    let host = place.run();
    let worker = FakeWorker::connect(&host, "billing");
    let call = fail_after_commit(&host, &worker, json!({ "try": call_step(), "catch": { "throw": "caught" } }));
    worker.answer(|_| Some(paid()));
    place.sprag(&["resubmit", &call]).done();
    wait_for_workflow(&host, "completed");
}

#[test]
fn a_call_that_is_repeated_after_a_skip_keeps_its_key() {
    let place = project_with_workflows();
    let host = place.run();
    let worker = FakeWorker::connect(&host, "billing");
    let call = fail_after_commit(&host, &worker, call_step());
    place.sprag(&["skip", &call, "--reason", "checked by hand"]).done();
    wait_for_workflow(&host, "failed");

    worker.answer(|_| Some(paid()));
    place.sprag(&["workflows", "retry", "--session", "order", "--yes"]).done();
    wait_for_workflow(&host, "completed");
    let [first, second] = [0, 1].map(|index| nth_run(&worker, index).event);
    assert_ne!(second["id"], first["id"]);
    assert_eq!(second["spragkey"], first["spragkey"]);
    assert_eq!(second["spragdigest"], first["spragdigest"]);
}

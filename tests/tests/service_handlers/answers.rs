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

#[test]
fn a_workflow_waits_for_an_operator_and_its_repeated_call_keeps_the_key() {
    let place = project_with_workflows();
    let host = place.run();
    let worker = FakeWorker::connect(&host, "billing");
    let nth_run = |index: usize| until("the call arrives", PATIENCE, || worker.runs().get(index).cloned());
    let wait_for_workflow = |status: &str| {
        until(&format!("the workflow is {status}"), PATIENCE, || {
            host.items(&format!("/api/workflows?status={status}")).pop()
        })
    };
    let script = json!({ "call": "jobs", "type": "Pay", "session": "customer", "json": {} });
    host.send("work", &[json!({ "id": "start", "session": "order", "type": "Script", "body": script })]);
    let first = nth_run(0);
    worker.finish_with_cause(&first, declined(), "after-commit");
    let event = until("the call fails", PATIENCE, || host.items("/api/events?endpoint=jobs&outcome=failed").pop());

    // The skip's reason can only reach a workflow that is still waiting.
    place.sprag(&["skip", event["event_id"].as_str().unwrap(), "--reason", "checked by hand"]).done();
    wait_for_workflow("failed");
    let detail = host.get("/api/workflows/detail?session=order").to_string();
    assert!(detail.contains("skipped") && !detail.contains("no funds"), "{detail}");

    place.sprag(&["workflows", "retry", "--session", "order", "--yes"]).done();
    let second = nth_run(1);
    assert_eq!(second.event["spragkey"], first.event["spragkey"]);
    worker.finish(&second, json!({ "result": "done", "reply": { "type": "Paid", "data": 1 } }));
    wait_for_workflow("completed");
}

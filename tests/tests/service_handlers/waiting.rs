//! A message that no worker can take waits for free, and a worker's stop costs its jobs nothing.

use serde_json::{Value, json};
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, Place, until},
    service::{FakeWorker, Run, done},
};

use super::{DEFAULTS, ONE_DELIVERY, POSTGRES, assert_contains, completing_worker, dev, job, project};

const WITHOUT_SESSIONS: &str = r#"
queue = [{ name = "jobs", requires_session = false, max_delivery_count = 1 }]
endpoint = [{ name = "jobs", source = { queue = "jobs" }, inbox = true }]
"#;

fn wait(text: &str) -> Value {
    json!({ "result": "wait", "text": text })
}

fn jobs(count: usize) -> Vec<Value> {
    (0..count).map(|number| job(&format!("m{number}"), &format!("s{number}"))).collect()
}

#[track_caller]
fn wait_for_runs(worker: &FakeWorker, count: usize) -> Vec<Run> {
    until(&format!("{count} jobs run"), PATIENCE, || Some(worker.runs()).filter(|runs| runs.len() >= count))
}

#[test]
fn without_workers_messages_stay_queued_and_the_host_is_ready() {
    let place = project(ONE_DELIVERY, "");
    let host = place.run();
    host.send("jobs", &[job("m", "s")]);
    until("the endpoint says why it waits", PATIENCE, || {
        host.items("/api/endpoints")[0].to_string().contains("no worker").then_some(())
    });
    assert_eq!(host.get("/readyz")["ready"], true);
    assert_eq!(flow::waiting(&host.api()), Some(1));
    let worker = completing_worker(&host);
    assert_eq!(host.outcome("m", "completed")["attempts"], 1);
    assert_eq!(worker.run_of("m").event["spragdelivery"], 1);
}

#[test]
fn the_workers_concurrency_is_the_endpoints() {
    let place = project(DEFAULTS, "");
    let host = place.run();
    // Their sum exceeds a component's default of 64.
    let [serial, wide] = [1, 70].map(|slots| FakeWorker::build("billing").concurrency(slots).connect(&host));
    host.send("jobs", &jobs(73));
    wait_for_runs(&wide, 70);
    let first = wait_for_runs(&serial, 1).remove(0);
    serial.finish(&first, done());
    wait_for_runs(&serial, 2);
    serial.wait_for_welcomes(2);
    assert_eq!([serial.runs().len(), wide.runs().len()], [2, 70]);
}

#[test]
fn a_configured_concurrency_is_an_upper_limit() {
    let place = project("endpoint = [{ name = 'jobs', concurrency = 2 }]", "");
    let host = place.run();
    let worker = FakeWorker::connect(&host, "billing");
    host.send("jobs", &jobs(4));
    worker.finish(&wait_for_runs(&worker, 2)[0], done());
    wait_for_runs(&worker, 3);
    worker.wait_for_welcomes(2);
    assert_eq!(worker.runs().len(), 3);
}

#[test]
fn the_services_types_are_those_of_its_workers() {
    let place = project(DEFAULTS, "");
    let host = place.run();
    let connect = |types: &[&str]| FakeWorker::build("billing").types(types).answer(|_| Some(done())).connect(&host);
    let old = connect(&["Job"]);
    let headers = json!({ "NServiceBus.MessageId": "paid", "NServiceBus.EnclosedMessageTypes": "Shop.Paid, Shop" });
    host.send("jobs", &[json!({ "id": "paid", "session": "s", "headers": headers, "body": {} })]);
    assert_eq!(host.outcome("paid", "failed")["error"]["kind"], "no-handler");

    let new = connect(&["Job", "Paid"]);
    place.sprag(&["resubmit", "paid"]).done();
    let types = new.run_of("paid").types;
    assert!(types[0] == "Shop.Paid" && types.as_array().unwrap().contains(&json!("Paid")), "{types}");
    assert_eq!(old.event_ids(), [""; 0]);
}

/// The endpoint allows one delivery. `send` reaches its source.
pub(super) fn check_wait(place: &Place, host: &Host, send: impl Fn(&[Value])) {
    let is_locked = |run: &Run| run.event["id"] == "locked" || run.event["id"] == "stuck";
    let worker = FakeWorker::build("billing")
        .concurrency(1)
        .answer(move |run| Some(if is_locked(run) { wait("its marker is locked") } else { done() }))
        .connect(host);
    send(&[job("locked", "a"), job("stuck", "b"), job("behind", "b"), job("other", "c")]);
    host.outcome("other", "completed");
    worker.runs_of("locked", 3);
    let event = host.outcome("locked", "pending");
    assert_contains(&event["reason"], "its marker is locked");

    host.outcome("stuck", "pending");
    place.sprag(&["skip", "stuck", "--reason", "it never ends"]).done();
    host.outcome("stuck", "skipped");
    host.outcome("behind", "completed");
    worker.answer(|_| Some(done()));
    let event = host.outcome("locked", "completed");
    assert_eq!((&event["attempts"], &event["reason"]), (&json!(1), &Value::Null));
    assert!(worker.runs_of("locked", 4).iter().all(|run| run.event["spragdelivery"] == 1));
    until("the queue is empty", PATIENCE, || (flow::waiting(&host.api()) == Some(0)).then_some(()));
    worker.stop();
}

fn check_engine(engine: &str, url: &str, topology: &str) {
    let place = project(&format!("{engine}\n{topology}"), "");
    flow::set_url(&place, url);
    let host = place.run();
    check_wait(&place, &host, |messages| host.send("jobs", messages));
}

#[test]
fn a_wait_uses_no_delivery_or_slot_and_can_be_skipped() {
    check_engine("", "", ONE_DELIVERY);
}

#[test]
fn a_wait_without_sessions_is_free_too() {
    check_engine("", "", WITHOUT_SESSIONS);
}

#[test]
fn a_wait_on_postgresql_is_free_too() {
    let runtime = flow::runtime();
    for topology in [ONE_DELIVERY, WITHOUT_SESSIONS] {
        check_engine(POSTGRES, runtime.block_on(migrated_database()).url(), topology);
    }
}

#[test]
fn the_caller_learns_of_the_skip_of_its_waiting_message() {
    for topology in [ONE_DELIVERY, WITHOUT_SESSIONS] {
        let place = project(topology, "");
        let host = place.run();
        let _worker = FakeWorker::build("billing").answer(|_| Some(wait("not yet"))).connect(&host);
        let call = place.sprag(&["call", "jobs", "--type", "Job", "--session", "s", "--id", "m", "--timeout", "1s"]);
        assert!(call.stderr.contains("no answer yet"), "{call:?}");
        host.outcome("m", "pending");
        place.sprag(&["skip", "m", "--reason", "it never runs"]).done();
        let resumed = place.sprag(&["call", "jobs", "--id", "m", "--resume"]);
        assert!(resumed.stderr.contains("skipped"), "{resumed:?}");
    }
}

#[test]
fn a_failed_event_can_be_skipped_while_its_retry_waits() {
    let place = project("endpoint = [{ name = 'jobs', retry = { base = '10ms', attempts = 2 } }]", "");
    let host = place.run();
    let worker = FakeWorker::connect(&host, "billing");
    worker.answer(|run| match (run.event["id"] == "m", run.event["spragattempt"] == 1) {
        (true, true) => Some(json!({ "result": "failed" })),
        (true, false) => Some(wait("not yet")),
        (false, _) => Some(done()),
    });
    host.send("jobs", &[job("m", "s"), job("next", "s")]);
    worker.runs_of("m", 2);
    host.outcome("next", "deferred");
    place.sprag(&["skip", "m", "--reason", "it never runs"]).done();
    host.outcome("next", "completed");
    assert_eq!(host.outcome("m", "skipped")["attempts"], 1);
}

#[test]
fn a_stopping_worker_ends_its_jobs_and_gets_no_more() {
    let place = project(ONE_DELIVERY, "");
    let host = place.run();
    let old = FakeWorker::connect(&host, "billing");
    host.send("jobs", &[job("quick", "a"), job("slow", "b")]);
    let [quick, slow] = ["quick", "slow"].map(|id| old.run_of(id));
    old.begin_stop();
    host.send("jobs", &[job("later", "c")]);
    old.finish(&quick, done());
    host.outcome("quick", "completed");
    old.finish(&slow, wait("the worker is stopping"));
    old.stop();
    assert_eq!(old.runs().len(), 2);

    let _new = completing_worker(&host);
    for id in ["slow", "later"] {
        assert_eq!(host.outcome(id, "completed")["attempts"], 1);
    }
}

#[test]
fn killing_a_stopping_worker_is_no_interruption() {
    let place = project(ONE_DELIVERY, "");
    let host = dev(&place);
    host.send("jobs", &[job("m", "s")]);
    for _ in 0..3 {
        let worker = FakeWorker::connect(&host, "billing");
        worker.run_of("m");
        worker.begin_stop();
    }
    let _worker = completing_worker(&host);
    host.outcome("m", "completed");
}

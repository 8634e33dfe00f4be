//! `sprag forget` has a worker erase the markers of `once`.

use std::{fs, thread};

use serde_json::{Value, json};
use sprag_core::identity::marker_scope;
use sprag_testkit::databases::{Database, migrated_database};
use sprag_tests::{
    flow,
    host::{Ended, Host, PATIENCE, Place, until},
    service::{FakeWorker, Run, done},
};

use super::{POSTGRES, assert_contains, job, output, project};

const SESSION: &str = "customer-4711";
const TWO_ENDPOINTS: &str =
    "endpoint = [{ name = 'jobs', handlers = ['billing'] }, { name = 'other', handlers = ['billing'] }]";

fn forgotten(markers: u64) -> Value {
    json!({ "result": "done", "reply": { "type": "sprag.forgotten", "data": { "markers": markers } } })
}

fn is_erasure(run: &Run) -> bool {
    run.types == json!(["sprag.forget"])
}

fn erasures(worker: &FakeWorker) -> Vec<Run> {
    worker.runs().into_iter().filter(is_erasure).collect()
}

/// It announces neither `*` nor the erasure's type.
fn erasing_worker(host: &Host) -> FakeWorker {
    let answer = |run: &Run| Some(if is_erasure(run) { forgotten(3) } else { done() });
    FakeWorker::build("billing").types(&["Job"]).concurrency(1).answer(answer).connect(host)
}

fn forget(place: &Place, more: &[&str]) -> Ended {
    place.sprag(&[&["forget", "--session", SESSION, "--reason", "asked", "--yes"][..], more].concat())
}

#[track_caller]
fn assert_not_reached(ended: &Ended, reason: &str) {
    assert_ne!(ended.code, Some(0), "{}", output(ended));
    let words = Vec::from_iter(ended.stderr.split_whitespace()).join(" ");
    for part in ["the markers of `once` were not reached", "At jobs (service billing)", reason, "run the same command"]
    {
        assert_contains(&words, part);
    }
}

/// `erasing` takes the commands, and the workers connect to `serving`. `count_copies` searches Sprag's store.
fn check_erasure(erasing: (&Place, &Host), serving: &Host, count_copies: impl Fn(&str) -> usize) {
    let (place, host) = erasing;
    let worker = erasing_worker(serving);
    host.send("jobs", &[job("m", SESSION)]);
    host.outcome("m", "completed");
    worker.stop();

    let preview = place.sprag(&["forget", "--session", SESSION]).done();
    assert_contains(preview.stdout, "The markers of `once` at jobs, because the service billing has no worker");
    assert_not_reached(&forget(place, &[]), "the service has no worker; start its application");
    assert_eq!(host.items("/api/events"), [Value::Null; 0]);
    assert_eq!(host.items("/api/jobs")[0]["state"], "failed");

    let worker = erasing_worker(serving);
    let setup = json!({ "result": "failed", "kind": "once-setup", "text": format!("{SESSION} is secret-text") });
    for (result, reason) in [(setup, "failed: once-setup: customer-4711"), (done(), "without the number of markers")] {
        worker.answer(move |_| Some(result.clone()));
        assert_not_reached(&forget(place, &["--endpoint", "jobs"]), reason);
    }
    assert_eq!(count_copies("secret-text"), 0);

    worker.answer(|_| Some(forgotten(3)));
    assert_eq!(forget(place, &["--json"]).done().json()["counts"]["markers"], 6);
    let runs = erasures(&worker);
    assert_eq!(runs.len(), 4);
    for (run, endpoint) in runs[2..].iter().zip(["jobs", "other"]) {
        assert_eq!(run.event["data"], json!({ "sessions": [SESSION], "scope": marker_scope(&endpoint.into()) }));
        assert_eq!([&run.event["type"], &run.event["spragendpoint"]], ["sprag.forget", endpoint]);
        worker.wait_for_done(run);
    }
    assert_contains(forget(place, &["--endpoint", "other"]).done().stdout, "markers in services' databases: 3");

    // Only the audit log keeps the id, and not in JSON.
    assert_eq!(count_copies(&format!("\"{SESSION}\"")), 0);
    for log in [host.log(), serving.log()] {
        let is_of_message = |line: &str| line.contains(" event=m ");
        assert!(log.lines().filter(|line| line.contains(SESSION)).all(is_of_message), "{log}");
    }
}

#[test]
fn forget_reaches_the_markers_on_the_embedded_engine() {
    let place = project(TWO_ENDPOINTS, "");
    let host = place.run();
    check_erasure((&place, &host), &host, |text| {
        let files = fs::read_dir(place.path().join(".sprag")).unwrap().map(|entry| entry.unwrap().path());
        files.filter(|path| path.is_file() && String::from_utf8_lossy(&fs::read(path).unwrap()).contains(text)).count()
    });
}

fn count_state_rows(runtime: &tokio::runtime::Runtime, database: &Database, text: &str) -> usize {
    let client = runtime.block_on(database.client());
    let sql = format!("SELECT count(*) FROM sprag_state t WHERE t::text ~ encode('{text}', 'hex')");
    flow::number(runtime, &client, &sql) as usize
}

#[test]
fn forget_reaches_the_markers_through_another_hosts_worker() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let places = [(); 2].map(|()| project(&format!("{POSTGRES}\n{TWO_ENDPOINTS}"), ""));
    places.iter().for_each(|place| flow::set_url(place, database.url()));
    let [first, second] = places.each_ref().map(Place::run);
    check_erasure((&places[0], &first), &second, |text| count_state_rows(&runtime, &database, text));

    // With workers on both hosts, one of them erases.
    let workers = [&first, &second].map(erasing_worker);
    assert_eq!(forget(&places[0], &["--endpoint", "jobs", "--json"]).done().json()["counts"]["markers"], 3);
    workers.iter().for_each(|worker| worker.wait_for_welcomes(8));
    assert_eq!(workers.iter().flat_map(erasures).count(), 1);
}

#[test]
fn the_erasure_follows_the_sessions_running_job_and_survives_a_reconnection() {
    let place = project(TWO_ENDPOINTS, "");
    let host = place.run();
    let worker = FakeWorker::connect(&host, "billing");
    host.send("jobs", &[job("m", SESSION)]);
    let running = worker.run_of("m");
    thread::scope(|scope| {
        let command = scope.spawn(|| forget(&place, &["--endpoint", "jobs", "--json"]));
        worker.wait_for_done(&running);
        worker.wait_for_welcomes(4);
        assert!(erasures(&worker).is_empty(), "the job can still commit a marker");

        worker.finish(&running, done());
        let erasure = until("the erasure runs", PATIENCE, || erasures(&worker).pop());
        worker.reconnect(&host);
        worker.finish(&erasure, forgotten(1));
        assert_eq!(command.join().unwrap().done().json()["counts"]["markers"], 1);
    });
    assert_eq!(erasures(&worker).len(), 1);
}

#[test]
fn a_message_cannot_pose_as_an_erasure() {
    let place = project(TWO_ENDPOINTS, "");
    let host = place.run();
    let worker = FakeWorker::build("billing").types(&["*", "sprag.forget"]).answer(|_| Some(done())).connect(&host);
    let data = json!({ "sessions": [SESSION], "scope": marker_scope(&"jobs".into()) });
    let envelope =
        json!({ "specversion": "1.0", "id": "alias", "source": "/shop", "type": "sprag.forget", "data": data });
    let typed = json!({ "id": "typed", "session": "s", "type": "sprag.forget", "body": data });
    let aliased = json!({
        "id": "alias", "session": "t", "type": "Job", "content_type": "application/cloudevents+json", "body": envelope,
    });
    host.send("jobs", &[typed, aliased, job("next", "u")]);
    host.outcome("next", "completed");
    for id in ["typed", "alias"] {
        assert_eq!(host.outcome(id, "failed")["error"]["kind"], "no-handler");
    }
    assert_eq!(worker.event_ids(), ["next"]);
}

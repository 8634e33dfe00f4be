//! The `keep_since_ms` of a `run`, which keeps the markers of unresolved events.

use serde_json::{Value, json};
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, Place, until},
    service::{FakeWorker, Run},
};

use super::{POSTGRES, completing_worker, job, project};

const TWO_SERVICES: &str = "
endpoint = [{ name = 'jobs', handlers = ['billing'] }, { name = 'mail', handlers = ['mailer'] }]
[handler.mailer]
service = true";
/// What the host subtracts for differences between clocks.
const MARGIN_MS: i64 = 300_000;

fn dispatched(run: &Run) -> i64 {
    run.event["spragdispatched"].as_str().unwrap().parse().unwrap()
}

fn keep_since(run: &Run) -> i64 {
    serde_json::from_str::<Value>(&run.text).unwrap()["keep_since_ms"].as_i64().unwrap()
}

/// The bound of a host that has just started. It is 0 until the host has read the events.
fn first_bound(host: &Host, name: &str) -> i64 {
    let (worker, mut count) = (completing_worker(host), 0);
    let bound = until("the host knows its oldest event", PATIENCE, || {
        count += 1;
        let id = format!("{name}{count}");
        host.send("jobs", &[job(&id, &id)]);
        host.outcome(&id, "completed");
        Some(keep_since(&worker.run_of(&id))).filter(|bound| *bound > 0)
    });
    worker.stop();
    bound
}

/// A host reads the events when it starts, so each step has a new one.
fn check_bound(first: &Place, second: &Place) {
    let host = first.run();
    let mailer = FakeWorker::connect(&host, "mailer");
    host.send("mail", &[job("m", "s")]);
    let failed = mailer.run_of("m");
    assert!(keep_since(&failed) < dispatched(&failed));
    mailer.finish(&failed, json!({ "result": "failed", "kind": "declined" }));
    host.outcome("m", "failed");
    assert_eq!(host.stop(), Some(0));

    let host = second.run();
    mailer.reconnect(&host);
    assert!(first_bound(&host, "blocked") + MARGIN_MS <= dispatched(&failed));
    second.sprag(&["skip", "m", "--reason", "checked by hand"]).done();
    host.outcome("m", "skipped");
    assert_eq!(host.stop(), Some(0));

    assert!(first_bound(&first.run(), "resolved") + MARGIN_MS > dispatched(&failed));
}

#[test]
fn another_services_unresolved_event_keeps_the_markers() {
    let place = project(TWO_SERVICES, "");
    check_bound(&place, &place);
}

#[test]
fn another_hosts_unresolved_event_keeps_the_markers() {
    let database = flow::runtime().block_on(migrated_database());
    let places = [(); 2].map(|()| project(&format!("{POSTGRES}\n{TWO_SERVICES}"), ""));
    places.iter().for_each(|place| flow::set_url(place, database.url()));
    check_bound(&places[0], &places[1]);
}

//! Services on several hosts, and on Service Bus in direct mode.

use serde_json::json;
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    host::Place,
    host_group::Broker,
    service::{FakeWorker, done},
};

use super::{DEFAULTS, ONE_DELIVERY, POSTGRES, completing_worker, config, job, project, waiting::check_wait};

fn postgres_project(url: &str) -> Place {
    let place = project(&format!("{POSTGRES}\n{ONE_DELIVERY}"), "");
    flow::set_url(&place, url);
    place
}

#[test]
fn another_host_takes_the_result_after_a_crash() {
    let database = flow::runtime().block_on(migrated_database());
    let places = [(); 2].map(|()| postgres_project(database.url()));
    let [first, second] = places.each_ref().map(Place::run);
    let created = places[0].sprag(&["token", "create", "web", "--role", "service", "--handler", "billing"]).done();
    let worker = FakeWorker::build("billing").concurrency(1).token(created.stdout.trim()).connect(&first);
    second.send("jobs", &[job("m", "s"), job("next", "s")]);
    let run = worker.run_of("m");

    first.kill();
    worker.reconnect(&second);
    let other = completing_worker(&second);
    second.send("jobs", &[job("marker", "t")]);
    second.outcome("marker", "completed");
    other.wait_for_welcomes(8);
    assert_eq!(other.event_ids(), ["marker"]);

    worker.answer(|_| Some(done()));
    worker.finish(&run, json!({ "result": "discard", "reason": "the first run" }));
    second.outcome("m", "skipped");
    second.outcome("next", "completed");
    assert_eq!([worker.runs_of("m", 1).len(), other.runs_of("m", 0).len()], [1, 0]);
}

#[test]
fn a_worker_can_move_between_running_hosts_and_be_revoked_on_either() {
    let database = flow::runtime().block_on(migrated_database());
    let places = [(); 2].map(|()| postgres_project(database.url()));
    let [first, second] = places.each_ref().map(Place::run);
    let created = places[0].sprag(&["token", "create", "web", "--role", "service", "--handler", "billing"]).done();
    let worker = FakeWorker::build("billing").token(created.stdout.trim()).connect(&first);
    first.send("jobs", &[job("m", "s"), job("next", "s")]);
    let run = worker.run_of("m");
    worker.reconnect(&second);
    worker.finish(&run, done());
    first.outcome("m", "completed");
    worker.run_of("next");
    assert_eq!(worker.event_ids(), ["m", "next"]);

    places[0].sprag(&["token", "revoke", "web"]).done();
    assert_eq!(worker.wait_for_close().0, 1008);
}

#[test]
fn on_service_bus_a_wait_is_free_and_a_job_outlives_its_host() {
    let database = flow::runtime().block_on(migrated_database());
    let broker = Broker::start();
    let place = project(DEFAULTS, "");
    let endpoint = "endpoint = [{ name = 'orders', source = { transport = 'bus', queue = 'orders' }, store = 'main', \
                    inbox = true }]";
    broker.configure(&place, &config(endpoint, ""), "postgres", database.url());
    let host = place.run();
    check_wait(&place, &host, |messages| broker.send("orders", messages));

    let worker = FakeWorker::build("billing").answer(|run| (run.event["id"] != "m").then(done)).connect(&host);
    broker.send("orders", &[job("m", "s"), job("next", "s")]);
    let run = worker.run_of("m");
    host.kill();
    let host = place.run();
    worker.reconnect(&host);
    broker.send("orders", &[job("marker", "t")]);
    host.outcome("marker", "completed");
    worker.wait_for_welcomes(4);
    worker.finish(&run, done());
    host.outcome("next", "completed");
    host.outcome("m", "completed");
    assert_eq!(worker.event_ids(), ["m", "marker", "next"]);
}

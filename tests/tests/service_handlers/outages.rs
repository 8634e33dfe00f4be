//! An outage uses no delivery, but a job that breaks its connection does.

use std::{
    fs,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use serde_json::{Value, json};
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, Place, until},
    host_group::Broker,
    receiver::SECRET,
    service::{FakeService, Response},
};

use super::{DEFAULTS, ONE_DELIVERY, assert_contains, config, job, project};

const WITHOUT_SESSIONS: &str = r#"
queue = [{ name = "jobs", requires_session = false, max_delivery_count = 1 }]
endpoint = [{ name = "jobs", source = { queue = "jobs" }, inbox = true }]
"#;
const POSTGRES: &str = "host.engine = 'db'\nstore.db = { kind = 'postgres', url = 'file:database.txt' }";

#[track_caller]
fn wait_for_check(host: &Host, is_ok: bool, part: &str) {
    until(&format!("the service's check says {part:?}"), PATIENCE, || {
        let health = host.get("/readyz");
        let check = health["checks"].as_array().unwrap().iter().find(|check| check["name"] == "service billing")?;
        (check["ok"] == is_ok && check["reason"].to_string().contains(part)).then_some(())
    });
}

/// `send` reaches the endpoint's source.
fn check_outage(service: &FakeService, host: &Host, send: impl Fn(&[Value])) {
    let statuses = [301, 307, 401, 403, 404, 405, 502, 503];
    service.answer(move |request| {
        let index = request.event["data"].as_u64().unwrap() as usize;
        Response::Http(statuses[index], "location: /login?token=hidden\r\n".into(), "<h1>No</h1>".into())
    });
    let ids = statuses.map(|status| format!("m{status}"));
    for (index, id) in ids.iter().enumerate() {
        send(&[json!({ "id": id, "session": id, "type": "Job", "body": index })]);
    }
    for (id, status) in ids.iter().zip(statuses) {
        service.requests_for(id, 3);
        let history = host.outcome(id, "pending")["history"].clone();
        assert_eq!(history.as_array().unwrap().len(), 1, "{history}");
        assert_contains(&history, &format!("answered {status}"));
    }
    assert_contains(host.outcome("m301", "pending"), "to /login;");
    wait_for_check(host, false, "answered");
    assert_contains(&host.items("/api/endpoints")[0]["reasons"], "service billing");
    assert_contains(&host.outcome("m404", "pending")["reason"], "answered 404");
    service.answer(|_| Response::status(204));
    for id in &ids {
        let event = host.outcome(id, "completed");
        assert_eq!((&event["attempts"], &event["reason"]), (&json!(1), &Value::Null));
        assert!(service.requests_for(id, 4).iter().all(|request| request.event["spragdelivery"] == 1));
    }
    wait_for_check(host, true, "");
    assert!(service.requests().iter().all(|request| request.method == "POST") && !host.log().contains("hidden"));
}

fn check_skip(service: &FakeService, place: &Place, host: &Host, send: impl Fn(&[Value])) {
    service.answer(|request| Response::status(if request.event["id"] == "refused" { 403 } else { 204 }));
    send(&[job("refused", "s"), job("next", "s"), job("other", "t")]);
    host.outcome("other", "completed");
    host.outcome("refused", "pending");
    place.sprag(&["skip", "refused", "--reason", "the firewall refuses it"]).done();
    host.outcome("refused", "skipped");
    host.outcome("next", "completed");
    until("the queue is empty", PATIENCE, || (flow::waiting(&host.api()) == Some(0)).then_some(()));
    assert_eq!(host.get("/api/events/refused")["outcome"], "skipped");
}

fn check_engine(engine: &str, url: &str, topology: &str) {
    let service = FakeService::start();
    let place = project(&service, &format!("{engine}\n{topology}"), "");
    flow::set_url(&place, url);
    let host = place.run();
    check_outage(&service, &host, |messages| host.send("jobs", messages));
    check_skip(&service, &place, &host, |messages| host.send("jobs", messages));
    assert_eq!(service.requests_for("next", 1)[0].event["spragsession"] == "s", topology == ONE_DELIVERY);
}

#[test]
fn messages_wait_and_can_be_skipped() {
    check_engine("", "", ONE_DELIVERY);
}

#[test]
fn messages_without_sessions_wait_and_can_be_skipped() {
    check_engine("", "", WITHOUT_SESSIONS);
}

#[test]
fn messages_on_postgresql_wait_and_can_be_skipped() {
    let runtime = flow::runtime();
    for topology in [ONE_DELIVERY, WITHOUT_SESSIONS] {
        check_engine(POSTGRES, runtime.block_on(migrated_database()).url(), topology);
    }
}

#[test]
fn messages_on_service_bus_wait_and_can_be_skipped() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let broker = Broker::start();
    let service = FakeService::start();
    let place = project(&service, DEFAULTS, "");
    let endpoint = "endpoint = [{ name = 'orders', source = { transport = 'bus', queue = 'orders' }, store = 'main', \
                    inbox = true }]";
    broker.configure(&place, &config(&service, endpoint, ""), "postgres", database.url());
    let host = place.run();
    check_outage(&service, &host, |messages| broker.send("orders", messages));
    check_skip(&service, &place, &host, |messages| broker.send("orders", messages));
}

#[test]
fn a_caller_keeps_waiting_while_the_secret_is_wrong() {
    let service = FakeService::start();
    service.answer(|request| match request.is_signed {
        true => Response::result(200, json!({ "result": "done", "reply": { "type": "Done", "data": 7 } })),
        false => Response::Http(401, "content-type: text/plain\r\n".into(), "wrong signature".into()),
    });
    let place = project(&service, ONE_DELIVERY, "");
    fs::write(place.path().join("secret.txt"), "whsec_C2FVsBQIhrscChlQIMV+b5sSYspob7oD").unwrap();
    let host = place.run();
    std::thread::scope(|scope| {
        let call = scope.spawn(|| host.api().post("/api/call/jobs?type=Job&session=s&timeout=55s", "m", &json!({})));
        service.requests_for("m", 2);
        wait_for_check(&host, false, "wrong signature");
        fs::write(place.path().join("secret.txt"), SECRET).unwrap();
        host.signal(libc::SIGHUP).unwrap();
        assert_eq!(call.join().unwrap().unwrap().ok(), 7);
    });
}

#[test]
fn the_caller_learns_of_the_skip_of_its_waiting_message() {
    for topology in [ONE_DELIVERY, WITHOUT_SESSIONS] {
        let service = FakeService::start();
        service.answer(|_| Response::status(403));
        let place = project(&service, topology, "");
        let host = place.run();
        let call = place.sprag(&["call", "jobs", "--type", "Job", "--session", "s", "--id", "m", "--timeout", "1s"]);
        assert!(call.stderr.contains("no answer yet"), "{call:?}");
        host.outcome("m", "pending");
        place.sprag(&["skip", "m", "--reason", "the firewall refuses it"]).done();
        let resumed = place.sprag(&["call", "jobs", "--id", "m", "--resume"]);
        assert!(resumed.stderr.contains("skipped"), "{resumed:?}");
    }
}

#[test]
fn a_failed_event_can_be_skipped_while_its_retry_waits_for_the_service() {
    let service = FakeService::start();
    service.answer(|request| match (request.event["id"] == "m", request.event["spragattempt"] == 1) {
        (true, true) => Response::status(500),
        (true, false) => Response::status(403),
        (false, _) => Response::status(204),
    });
    let place = project(&service, "endpoint = [{ name = 'jobs', retry = { base = '10ms', attempts = 2 } }]", "");
    let host = place.run();
    host.send("jobs", &[job("m", "s"), job("next", "s")]);
    service.requests_for("m", 2);
    host.outcome("next", "deferred");
    place.sprag(&["skip", "m", "--reason", "the firewall refuses it"]).done();
    host.outcome("next", "completed");
    assert_eq!(host.outcome("m", "skipped")["attempts"], 1);
}

#[test]
fn a_proxy_without_a_server_is_an_outage_after_one_delivery() {
    let service = FakeService::start();
    service.answer(|_| Response::Close);
    let place = project(&service, &ONE_DELIVERY.replace("count = 1", "count = 2"), "");
    let host = place.run();
    host.send("jobs", &[job("m", "s")]);
    until("the host has probed three times", PATIENCE, || (service.requests().len() > 3).then_some(()));
    wait_for_check(&host, false, "is unavailable");
    service.answer(|request| Response::status(if request.method == "POST" { 204 } else { 405 }));
    host.outcome("m", "completed");
    assert_eq!(Vec::from_iter(service.requests_for("m", 2).iter().map(|it| it.event["spragdelivery"].clone())), [1, 2]);
}

#[test]
fn a_job_that_kills_or_hangs_its_service_uses_up_its_deliveries() {
    let service = FakeService::start();
    let restarting = AtomicUsize::new(0);
    service.answer(move |request| match request.event["id"].as_str() {
        Some("kills") => {
            restarting.store(1, Relaxed);
            Response::Close
        }
        Some(_) => Response::Hang,
        None if restarting.swap(0, Relaxed) > 0 => Response::Close,
        None => Response::status(405),
    });
    let place = project(&service, &ONE_DELIVERY.replace("count = 1", "count = 2"), "limits.time = '1s'");
    let host = place.run();
    for (id, part) in [("kills", "deliveries-exhausted"), ("hangs", "no response within 1s (limits.time)")] {
        host.send("jobs", &[job(id, id)]);
        assert_contains(&host.outcome(id, "failed")["error"], part);
        assert_eq!(service.requests_for(id, 2).len(), 2);
    }
}

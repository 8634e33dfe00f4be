//! Services in the configuration and the CLI, and beside components.

use std::fs;

use serde_json::json;
use sprag_tests::{
    host::{Ended, Place},
    orders::{order, version, version_claiming},
    receiver::SECRET,
    service::{FakeService, Response},
};

use super::{DEFAULTS, assert_contains, config, job, project};

fn add_component(place: &Place, name: &str, bytes: Vec<u8>) {
    fs::create_dir_all(place.path().join("handlers")).unwrap();
    fs::write(place.handler(name), bytes).unwrap();
}

fn output(ended: &Ended) -> String {
    format!("{}{}", ended.stdout, ended.stderr)
}

#[track_caller]
fn assert_refused(place: &Place, arguments: &[&str], part: &str) {
    let ended = place.sprag(arguments);
    assert_ne!(ended.code, Some(0), "{}", output(&ended));
    assert_contains(output(&ended), part);
}

#[test]
fn a_service_gets_the_types_that_no_component_claims() {
    let service = FakeService::start();
    let place = project(&service, &DEFAULTS.replace("'out'", "'invoices'"), "[handler.orders]\ngrant = ['state']");
    add_component(&place, "orders", version("round-down"));
    let host = place.run();
    host.send("jobs", &[order("s", 0), job("m", "s")]);
    assert_eq!(host.outcome("m", "completed")["handler"], "billing");
    assert_eq!(host.outcome("s-0", "completed")["handler"], "orders");
    let listed = &host.items("/api/handlers")[0];
    assert_eq!(listed["service"], json!({ "url": format!("{}/sprag", service.origin()), "outage": null }));
    assert_eq!(
        [&listed["state"], &listed["limits"]["time"], &listed["file"]],
        [&json!("serving"), &json!("5m"), &json!(null)]
    );
}

#[test]
fn check_and_doctor_test_the_path_and_the_secret() {
    let service = FakeService::start();
    let place = project(&service, DEFAULTS, "");
    for (status, part) in
        [(400, "accepts signed requests"), (401, "same `secret`"), (404, "the path"), (204, "the path")]
    {
        service.answer(move |_| Response::status(status));
        assert_contains(place.sprag(&["doctor"]).done().stdout, part);
        let checked = output(&place.sprag(&["check"]).done());
        assert_eq!(checked.contains(part), status != 400, "{checked}");
    }
    assert!(service.requests().iter().all(|request| request.is_signed && request.body.is_empty()));
}

#[test]
fn a_file_takes_neither_the_name_nor_a_type_of_a_service() {
    let service = FakeService::start();
    let place = project(&service, DEFAULTS, "types = ['Order']\n[handler.orders]\ngrant = ['state']");
    add_component(&place, "orders", version("round-down"));
    add_component(&place, "billing", version_claiming("round-down", "Other"));
    assert_refused(&place, &["check"], "orders.wasm and the service billing both handle the event type `Order`");
    assert_refused(&place, &["check"], "billing is a service handler");
    let host = place.run();
    host.send("jobs", &[order("s", 0), job("m", "t")]);
    assert_eq!(host.outcome("s-0", "completed")["handler"], "billing");
    assert_eq!(host.outcome("m", "failed")["error"]["kind"], "no-handler");
}

#[test]
fn features_that_need_a_component_refuse_a_service_by_name() {
    let service = FakeService::start();
    service.answer(|_| Response::status(500));
    let place = project(&service, "endpoint = [{ name = 'jobs', queries = ['Status'] }]", "");
    fs::write(place.path().join("billing.wasm"), version("round-down")).unwrap();
    fs::write(place.path().join("state.json"), "{}").unwrap();
    let host = place.run();
    host.send("jobs", &[job("m", "s")]);
    host.outcome("m", "failed");
    for command in [
        "check",
        "query jobs --type Status",
        "replay m",
        "deploy billing.wasm",
        "handlers retire billing --reason old",
        "invoke billing --type Job",
        "invoke billing --type Job --allow-http --state state.json",
    ] {
        assert_refused(&place, &Vec::from_iter(command.split(' ')), "billing is a service handler");
    }
    assert_eq!(service.requests().iter().filter(|request| !request.body.is_empty()).count(), 1);
}

#[test]
fn invoke_runs_a_new_job_each_time_and_prints_its_effects() {
    let service = FakeService::start();
    let result = json!({ "result": "done", "publish": [{ "entity": "out", "type": "Paid", "data": { "n": 1 } }] });
    service.answer(move |_| Response::result(200, &result));
    let place = project(&service, DEFAULTS, "");
    let invoke = ["invoke", "billing", "--type", "Job", "--allow-http"];
    for _ in 0..2 {
        assert_eq!(place.sprag(&invoke).done().stdout, "published Paid to out: {\"n\":1}\nresult    completed\n");
    }
    let requests = service.requests_for("invoke", 2);
    assert_ne!(requests[0].event["spragkey"], requests[1].event["spragkey"]);
    service.answer(|_| Response::status(404));
    assert_refused(&place, &invoke, "answered 404");
}

#[test]
fn a_secret_url_is_shown_without_its_path_and_query() {
    let service = FakeService::start();
    service.answer(|_| Response::Http(400, String::new(), "Cannot POST /hunter2?code=hunter3".into()));
    let place = project(&service, DEFAULTS, "");
    let text = config(&service, DEFAULTS, "").replace(&format!("{}/sprag", service.origin()), "file:url.txt");
    fs::write(place.path().join("sprag.toml"), text).unwrap();
    fs::write(place.path().join("url.txt"), format!("{}/hunter2?code=hunter3\n", service.origin())).unwrap();
    let host = place.run();
    host.send("jobs", &[job("m", "s")]);
    let event = host.outcome("m", "failed");
    let shown = format!("{event}{}{}{}", host.log(), host.get("/api/handlers"), place.sprag(&["doctor"]).done().stdout);
    assert_contains(&shown, "Cannot POST");
    assert!(!shown.contains("hunter") && !shown.contains(SECRET), "{shown}");
}

#[test]
fn a_wrong_section_is_refused_with_its_remedy() {
    let service = FakeService::start();
    let place = project(&service, DEFAULTS, "");
    fs::write(place.path().join("weak.txt"), "hunter2").unwrap();
    let valid = config(&service, DEFAULTS, "");
    let second = "[handler.mail]\nurl = 'http://127.0.0.1:1/'\nsecret = 'file:secret.txt'";
    for (text, part) in [
        (valid.replace("secret = 'file:secret.txt'", ""), "has no `secret`"),
        (valid.replace("file:secret.txt", SECRET), "inline secrets are not allowed"),
        (valid.replace("secret.txt", "weak.txt"), "24 to 64 bytes"),
        (valid.replace("http://", ""), "not an http or https URL"),
        (valid.replace("http://", "http://me:hunter2@"), "must not contain a user name"),
        (valid.replace("url =", "# url ="), "requires `url`"),
        (format!("{valid}grant = ['state']"), "`grant` needs a component"),
        (format!("{valid}limits.memory = '1GiB'"), "`limits.memory` needs a component"),
        (format!("{valid}types = ['']"), "it is empty"),
        (format!("{valid}{second}"), "the services billing and mail both handle the event type `*`"),
    ] {
        fs::write(place.path().join("sprag.toml"), text).unwrap();
        assert_refused(&place, &["check"], part);
    }
}

//! The commands that need a component.

use std::fs;

use serde_json::json;
use sprag_tests::{orders::version, service::FakeWorker};

use super::{DEFAULTS, assert_refused, job, project};

#[test]
fn features_that_need_a_component_refuse_a_service_by_name() {
    let place = project("endpoint = [{ name = 'jobs', queries = ['Status'] }]", "");
    fs::write(place.path().join("billing.wasm"), version("round-down")).unwrap();
    let host = place.run();
    let failed = json!({ "result": "failed", "kind": "declined", "text": "no funds" });
    let worker = FakeWorker::build("billing").answer(move |_| Some(failed.clone())).connect(&host);
    host.send("jobs", &[job("m", "s")]);
    host.outcome("m", "failed");
    for command in [
        "check",
        "query jobs --type Status",
        "replay m",
        "deploy billing.wasm",
        "handlers retire billing --reason old",
        "invoke billing --type Job --allow-http",
    ] {
        assert_refused(&place, &Vec::from_iter(command.split(' ')), "billing is a service handler");
    }
    assert_eq!(worker.event_ids(), ["m"]);
}

#[test]
fn invoke_names_the_call_that_reaches_a_service() {
    assert_refused(&project(DEFAULTS, ""), &["invoke", "billing", "--type", "Job"], "`sprag call jobs`");
}

#[test]
fn check_accepts_a_service_that_has_no_worker() {
    let checked = project(DEFAULTS, "").sprag(&["check", "--json"]).done().json();
    assert_eq!(checked["items"], json!([]));
}

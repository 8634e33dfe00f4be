//! The job that moves more waiting workflows than one batch holds.

#![allow(clippy::unwrap_used, reason = "a failing helper fails its test")]

use std::fs;

use serde_json::{Value, json};
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, guest, until},
};

use super::{
    fixture::{Engine, Project, RUST, deploy, digest, go, message, original, renamed, start, with_section},
    hosts::{finishing_version, fragile},
};

fn waiting_on(host: &Host, component: &[u8]) -> usize {
    host.items(&format!("/api/workflows?status=waiting&limit=200&digest={}", digest(component))).len()
}

/// The result of the newest job, once there are this many.
fn job_result(host: &Host, jobs: usize) -> Value {
    let id = until("the job completes", PATIENCE, || {
        let all = host.items("/api/jobs");
        (all.len() == jobs && all[0]["state"] == "completed").then(|| all[0]["id"].as_str().unwrap().to_owned())
    });
    host.get(&format!("/api/jobs/{id}?result=true"))["result"].clone()
}

#[test]
fn a_move_survives_a_crash_and_rewrites_only_the_exceptions() {
    let project = Project::new(Engine::Postgres, RUST, "");
    let client = project.runtime.block_on(project.database.as_ref().unwrap().client());
    let number = |sql: &str| project.runtime.block_on(client.query_one(sql, &[])).unwrap().get::<_, i64>(0);
    let first = with_section(renamed(), 13);
    let second = renamed();
    fs::write(project.handler("work"), &first).unwrap();
    let host = project.run();
    start(&host, &[("fit", go()), ("unfit", fragile())]);
    host.send("work", &Vec::from_iter((0..100).map(|number| message(&format!("s{number}"), "Script", go()))));
    until("all workflows wait", PATIENCE, || (waiting_on(&host, &first) == 102).then_some(()));
    let records = "sprag_state WHERE key LIKE '$sprag/call/workflow/%'";
    let newest = number(&format!("SELECT max(version) FROM {records}"));
    let rewritten = || number(&format!("SELECT count(*) FROM {records} AND version > {newest}"));

    let refuse = "ALTER TABLE sprag_state ADD CONSTRAINT refuse CHECK (key <> '$sprag/call/workflow-data/moves')";
    flow::execute(&project.runtime, &client, refuse);
    deploy(&project, &second, &[]).done();
    let job = until("the first batch is saved", PATIENCE, || {
        host.items("/api/jobs").pop().filter(|job| job["error"].is_string())
    });
    assert_eq!([&job["done"], &job["total"]], [100, 102]);
    host.kill();
    flow::execute(
        &project.runtime,
        &client,
        "ALTER TABLE sprag_state DROP CONSTRAINT refuse; DELETE FROM sprag_state WHERE key LIKE 'release-status/%'",
    );
    let host = project.run();
    assert_eq!(job_result(&host, 1), json!({ "moved": 102, "kept": 0, "is_superseded": false }));
    assert_eq!(waiting_on(&host, &second), 102);
    assert_eq!(rewritten(), 0);

    deploy(&project, &original(), &[]).done();
    assert_eq!(job_result(&host, 2)["kept"], 1);
    assert_eq!([waiting_on(&host, &second), waiting_on(&host, &original())], [1, 101]);
    assert_eq!(rewritten(), 1);

    // This version has no workflow, so each continues on the last one that it has moved to.
    deploy(&project, &fs::read(guest("test-noop")).unwrap(), &[]).done();
    assert_eq!(finishing_version(&host, "fit"), digest(&original()));
    assert_eq!(finishing_version(&host, "unfit"), digest(&second));
}

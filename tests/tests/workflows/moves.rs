//! The job that moves more waiting workflows than one batch holds.

#![allow(clippy::unwrap_used, reason = "a failing helper fails its test")]

use std::fs;

use serde_json::{Value, json};
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, guest, until},
};

use super::{
    fixture::{
        COMMON, ENDPOINT, Engine, Project, RUST, deploy, digest, go, message, on_postgres, original, project, renamed,
        sprag, start, with_section,
    },
    hosts::{finishing_version, fragile},
};

fn waiting_on(host: &Host, component: &[u8]) -> usize {
    host.items(&format!("/api/workflows?status=waiting&limit=300&digest={}", digest(component))).len()
}

fn start_many(host: &Host, component: &[u8], count: usize) {
    let total = waiting_on(host, component) + count;
    host.send("work", &Vec::from_iter((0..count).map(|number| message(&format!("customer{number}"), "Script", go()))));
    until("all workflows wait", PATIENCE, || (waiting_on(host, component) == total).then_some(()));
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
fn a_shared_move_outlasts_a_backup_and_a_change_of_engine_until_a_rollback() {
    let place = project("");
    let host = place.run();
    start_many(&host, &original(), 101);
    deploy(&place, &renamed(), &[]).done();
    assert_eq!(job_result(&host, 1)["moved"], 101);
    let backup = place.path().join("backup.db");
    place.sprag(&["backup", backup.to_str().unwrap()]).done();
    host.kill();

    let restored = project("");
    restored.sprag(&["restore", backup.to_str().unwrap()]).done();
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let config = on_postgres(&format!("{COMMON}{ENDPOINT}"), &runtime.block_on(database.role()));
    fs::write(restored.path().join("sprag.toml"), config).unwrap();
    flow::set_url(&restored, database.url());
    sprag(&restored, "move").done();
    fs::remove_file(restored.path().join(".sprag/engine.db")).unwrap();
    let host = restored.run();
    assert_eq!(waiting_on(&host, &renamed()), 101);

    sprag(&restored, "rollback work").done();
    until("all workflows have moved back", PATIENCE, || (waiting_on(&host, &original()) == 101).then_some(()));
    assert_eq!(host.items("/api/jobs").len(), 1);
}

mod stress {
    use super::*;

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
        start_many(&host, &first, 199);
        let records = "sprag_state WHERE key LIKE '$sprag/call/workflow/%'";
        let newest = number(&format!("SELECT max(version) FROM {records}"));
        let rewritten = || number(&format!("SELECT count(*) FROM {records} AND version > {newest}"));

        let refuse = "ALTER TABLE sprag_state ADD CONSTRAINT refuse CHECK (key <> '$sprag/call/workflow-data/moves')";
        flow::execute(&project.runtime, &client, refuse);
        deploy(&project, &second, &[]).done();
        let job = until("the last batch fails", PATIENCE, || {
            host.items("/api/jobs").pop().filter(|job| job["error"].is_string())
        });
        assert_eq!([&job["done"], &job["total"]], [199, 201]);
        let with_session = "key LIKE 'job/%' AND encode(value, 'escape') ~ 'fit/|customer'";
        assert_eq!(number(&format!("SELECT count(*) FROM sprag_state WHERE {with_session}")), 0);
        let read_job = "SELECT value FROM sprag_state WHERE key LIKE 'job/open/%'";
        let stored = project.runtime.block_on(client.query_one(read_job, &[])).unwrap();
        let mut abandoned: Value = serde_json::from_slice(stored.get(0)).unwrap();
        host.kill();
        flow::execute(
            &project.runtime,
            &client,
            "ALTER TABLE sprag_state DROP CONSTRAINT refuse; DELETE FROM sprag_state WHERE key LIKE 'release-status/%'",
        );
        let host = project.run();
        assert_eq!(job_result(&host, 1), json!({ "moved": 201, "kept": 0, "is_superseded": false }));
        assert_eq!(waiting_on(&host, &second), 201);
        assert_eq!(rewritten(), 0);

        abandoned["id"] = json!("abandoned");
        abandoned["request"]["endpoint"] = json!("removed");
        for time in ["created_at", "updated_at", "held_until"] {
            abandoned[time] = json!(0);
        }
        let insert = "INSERT INTO sprag_state (endpoint, key, version, value) \
                      SELECT endpoint, 'job/open/abandoned', 1, $1 FROM sprag_state WHERE key LIKE 'job/ended/%'";
        project.runtime.block_on(client.execute(insert, &[&abandoned.to_string().into_bytes()])).unwrap();
        let job = until("a job without a host fails", PATIENCE, || {
            Some(host.get("/api/jobs/abandoned")).filter(|job| job["state"] == "failed")
        });
        assert!(job["error"].as_str().unwrap().starts_with("no host serves"), "{job}");

        deploy(&project, &original(), &[]).done();
        assert_eq!(job_result(&host, 3)["kept"], 1);
        assert_eq!([waiting_on(&host, &second), waiting_on(&host, &original())], [1, 200]);
        assert_eq!(rewritten(), 1);

        // This version has no workflow, so each continues on the last one that it has moved to.
        deploy(&project, &fs::read(guest("test-noop")).unwrap(), &[]).done();
        assert_eq!(finishing_version(&host, "fit"), digest(&original()));
        assert_eq!(finishing_version(&host, "unfit"), digest(&second));
    }
}

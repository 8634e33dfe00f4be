//! A step has one key, and a key one step, through deployments, rollbacks, restores and crashes.

#![allow(clippy::unwrap_used, reason = "a failing helper fails its test")]

use std::{collections::BTreeSet, fs, process::Command};

use serde_json::{Value, json};
use sprag_tests::host::{Ended, Host, PATIENCE, until};

use super::fixture::{
    Engine, Project, RUST, answer, call, call_node, count, deploy, digest, go, message, original, patched, sprag,
    start, until_status,
};

#[test]
fn keys_survive_a_new_version_on_the_embedded_engine() {
    change_versions(Engine::Embedded);
}

#[test]
fn keys_and_ids_survive_a_restore_on_postgresql() {
    run_again_after_a_restore(Engine::Postgres);
}

#[test]
fn a_child_outlasts_host_crashes_on_the_embedded_engine() {
    crash_during_a_child(Engine::Embedded);
}

/// Each path got this many requests, all with one key that no other path got.
fn assert_own_keys(project: &Project, requests: &[(&str, usize)]) {
    let mut seen = BTreeSet::new();
    for (path, count) in requests {
        let mut keys = project.provider.keys(path);
        assert_eq!(keys.len(), *count, "{path}");
        keys.dedup();
        assert!(keys.len() <= 1, "{path} has the keys {keys:?}");
        assert!(keys.into_iter().all(|key| seen.insert(key)), "{path} has the key of another step");
    }
}

/// The order charges after its approval. The second version puts another step before the charge.
fn approve_order(project: &Project, host: &Host, session: &str) {
    let screening = json!({ "version": "version-2", "do": project.step(session, "screen") });
    start(host, &[(session, json!({ "seq": [go(), screening, project.step(session, "charge")] }))]);
    host.send("work", &[message(session, "Go", json!(1))]);
}

fn repair(project: &Project, host: &Host, session: &str, step: &str) {
    project.provider.accept(&format!("{session}/{step}"));
    sprag(project, &format!("workflows retry --session {session} --yes")).done();
    until_status(host, session, "completed");
}

fn change_versions(engine: Engine) {
    let project = Project::new(engine, RUST, "");
    let host = project.run();
    project.provider.refuse("failed/charge");
    approve_order(&project, &host, "failed");
    until_status(&host, "failed", "failed");
    project.provider.hold("in-flight/charge");
    approve_order(&project, &host, "in-flight");
    project.provider.wait_for_requests("in-flight/charge", 1);

    deploy(&project, &patched(b"version-1", b"version-2"), &[]).done();
    let host = project.crash(host);
    project.provider.accept("in-flight/charge");
    until_status(&host, "in-flight", "completed");
    repair(&project, &host, "failed", "charge");

    project.provider.refuse("rolled-back/screen");
    approve_order(&project, &host, "rolled-back");
    until_status(&host, "rolled-back", "failed");
    // The command would wait for the killed host.
    sprag(&project, "rollback work --no-wait").done();
    let first = digest(&original());
    until("the first version serves", PATIENCE, || (host.items("/api/handlers")[0]["digest"] == first).then_some(()));
    repair(&project, &host, "rolled-back", "screen");

    assert_own_keys(
        &project,
        &[
            ("in-flight/screen", 0),
            ("in-flight/charge", 2),
            ("failed/screen", 0),
            ("failed/charge", 2),
            ("rolled-back/screen", 2),
            ("rolled-back/charge", 1),
        ],
    );
}

fn run_tool(project: &Project, program: &str, arguments: &[&str]) {
    let mut command = Command::new(program);
    command.args(arguments).current_dir(project.path());
    Ended::of(command).done();
}

fn back_up(project: &Project) {
    if let Some(database) = &project.database {
        run_tool(project, "pg_dump", &["--format=custom", "--file=backup", database.url()]);
    } else {
        project.sprag(&["backup", project.path().join("backup").to_str().unwrap()]).done();
    }
}

fn restore(project: &Project) {
    fs::remove_dir_all(project.path().join(".sprag")).unwrap();
    if let Some(database) = &project.database {
        run_tool(project, "pg_restore", &["--clean", "--if-exists", "--dbname", database.url(), "backup"]);
    } else {
        sprag(project, "restore backup").done();
    }
}

fn run_again_after_a_restore(engine: Engine) {
    let project = Project::new(engine, RUST, "queue = [{ name = 'out' }]");
    let charge = |path: &str| json!({ "step": "charge", "post": project.provider.url(path), "publish": "Charged" });
    let child = call_node("child", &charge("child"));
    let script = json!({ "seq": [charge("first"), charge("second"), child, { "restart": charge("restarted") }] });
    let run_order = |host: &Host| -> Vec<Value> {
        sprag(&project, "endpoints resume work").done();
        until_status(host, "order", "completed");
        let published = until("all steps have published", PATIENCE, || {
            Some(host.items("/api/peek?entity=out")).filter(|messages| messages.len() == 4)
        });
        published.iter().map(|message| message["message_id"].clone()).collect()
    };
    let host = project.run();
    sprag(&project, "endpoints pause work --reason backup").done();
    host.send("work", &[message("order", "Script", script)]);
    back_up(&project);
    let ids = run_order(&host);
    assert_eq!(BTreeSet::from_iter(ids.iter().map(|id| id.as_str().unwrap())).len(), 4, "{ids:?}");
    assert_eq!(host.stop(), Some(0));

    restore(&project);
    let host = project.run();
    assert_eq!(run_order(&host), ids);

    // The session's next order is not a repeat.
    call(&host, "order", &charge("next"), "50s").ok();
    assert_own_keys(&project, &[("first", 2), ("second", 2), ("child", 2), ("restarted", 2), ("next", 1)]);
}

/// The child's function never sees `host-ended`, so its parent's `catch` must not end it.
fn crash_during_a_child(engine: Engine) {
    const CRASHES: usize = 2;
    let project = Project::new(engine, RUST, "");
    project.configure("name = 'work',", &format!("name = 'work', host_ended_limit = {CRASHES},"));
    let work = json!({ "seq": [project.step("child", "reserve"), project.step("child", "charge")] });
    let child = json!({ "try": work, "catch": project.step("child", "release"), "rethrow": true });
    let parent = json!({ "try": call_node("child", &child), "catch": project.step("parent", "apologise") });
    let mut host = project.run();
    project.provider.hold("child/charge");
    call(&host, "parent", &parent, "1ms");
    for crash in 1..=CRASHES {
        project.provider.wait_for_requests("child/charge", crash);
        host = project.crash(host);
    }
    until_status(&host, "child", "failed");
    assert_eq!(host.items("/api/events?session=child&outcome=failed")[0]["error"]["kind"], "host-ended");

    repair(&project, &host, "child", "charge");
    assert_eq!(answer(&host, "parent").ok(), json!([null, null]));
    assert_eq!(count(&host, "child/charge"), 1);
    let requests = [("child/reserve", 1), ("child/charge", CRASHES + 1), ("child/release", 0), ("parent/apologise", 0)];
    assert_own_keys(&project, &requests);
}

mod variants {
    use super::*;

    #[test]
    fn keys_survive_a_new_version_on_postgresql() {
        change_versions(Engine::Postgres);
    }

    #[test]
    fn keys_and_ids_survive_a_restore_on_the_embedded_engine() {
        run_again_after_a_restore(Engine::Embedded);
    }

    #[test]
    fn a_child_outlasts_host_crashes_on_postgresql() {
        crash_during_a_child(Engine::Postgres);
    }
}

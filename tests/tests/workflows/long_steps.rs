//! Steps that wait for long: their limits and progress, and what erasures, shutdowns and stall checks do with them.

#![allow(clippy::unwrap_used, reason = "a failing helper fails its test")]

use std::fs;

use serde_json::{Value, json};
use sprag_tests::host::{Api, Host, PATIENCE, Place, until};

use super::fixture::{Engine, Project, RUST, answer, call, message, sprag, until_status};

/// A step that reports its session, and then waits for the provider.
fn held_step(project: &Project, session: &str) -> Value {
    project.provider.hold(session);
    json!({ "step": "draft", "progress": session, "post": project.provider.url(session), "value": "done" })
}

fn start_held_step(project: &Project, host: &Host, session: &str) {
    host.send("work", &[message(session, "Script", held_step(project, session))]);
    project.provider.wait_for_requests(session, 1);
}

fn reports(api: &Api, session: &str) -> Value {
    let path = format!("/api/query/work?type=Progress&session={session}");
    api.post(&path, session, &json!({ "uncommitted": true })).unwrap().ok()
}

fn first_report(session: &str) -> Value {
    json!([{ "step": "draft", "attempt": 1, "value": session }])
}

#[test]
fn a_timeout_names_its_limit() {
    let project = Project::new(Engine::Embedded, RUST, "");
    project.configure("limits.time = \"1h\"", "limits.time = '2s'");
    let host = project.run();
    call(&host, "patient", &held_step(&project, "patient"), "1ms");
    project.provider.wait_for_requests("patient", 1);
    let mut hasty = held_step(&project, "hasty");
    hasty["timeout"] = json!(200);
    let busy = json!({ "step": "think", "spin": true });
    for (session, mut step, limit) in
        [("hasty", hasty, "200ms (the step's `timeout`)"), ("busy", busy, "2s (limits.time)")]
    {
        step["maxAttempts"] = json!(1);
        let failure = call(&host, session, &step, "50s").json.to_string();
        assert!(failure.contains(limit), "{failure}");
    }
    project.provider.wait_until_closed("hasty");

    // It began before the busy step, so it has outlasted `limits.time`.
    project.provider.accept("patient");
    assert_eq!(answer(&host, "patient").ok(), "done");
    assert_eq!(project.provider.keys("patient").len(), 1);
}

#[test]
fn a_waiting_step_is_no_stall_and_holds_up_no_erasure_or_shutdown() {
    let settings = "host.stall_after = '1s'\nhost.shutdown_grace = '200ms'\nhost.mask = ['$.card']";
    let project = Project::new(Engine::Embedded, RUST, settings);
    let host = project.run();
    for session in ["erased", "stopped"] {
        start_held_step(&project, &host, session);
        assert_eq!(reports(&host.api(), session), first_report(session));
    }
    let token = sprag(&project, "token create operator --role operator").done().stdout;
    assert_eq!(reports(&host.api().with_token(token.trim()), "erased"), json!([]));

    // This stall is younger than the steps.
    sprag(&project, "endpoints pause work --reason test").done();
    host.send("work", &[message("paused", "Plain", json!({}))]);
    let stalls = until("the pause is a stall", PATIENCE, || {
        host.get("/api/health")["stalls"].as_array().filter(|stalls| !stalls.is_empty()).cloned()
    });
    assert!(stalls.iter().all(|stall| stall["kind"] == "endpoint"), "{stalls:?}");
    sprag(&project, "endpoints resume work").done();

    sprag(&project, "forget --session erased --force --reason test --yes").done();
    project.provider.wait_until_closed("erased");
    assert_eq!(reports(&host.api(), "erased"), Value::Null);

    assert_eq!(host.stop(), Some(0));
    let host = project.run();
    project.provider.wait_for_requests("stopped", 2);
    assert_eq!(reports(&host.api(), "stopped"), first_report("stopped"), "the aborted try does not count");
    project.provider.accept("stopped");
    until_status(&host, "stopped", "completed");
    assert_eq!(reports(&host.api(), "stopped"), json!([]));
}

#[test]
fn another_host_shows_progress_until_the_try_or_its_host_ends() {
    let project = Project::new(Engine::Postgres, RUST, "");
    let other = Place::new(&fs::read_to_string(project.path().join("sprag.toml")).unwrap(), &[(RUST, "work")]);
    fs::copy(project.path().join("database.txt"), other.path().join("database.txt")).unwrap();
    let host = project.run();
    let sessions = ["finished", "cancelled", "erased", "killed"];
    for session in sessions {
        start_held_step(&project, &host, session);
    }
    let watcher = other.run();
    let expect = |session, expected: Value| {
        let what = format!("{session} has the reports {expected}");
        until(&what, PATIENCE, || (reports(&watcher.api(), session) == expected).then_some(()));
    };
    for session in sessions {
        expect(session, first_report(session));
    }

    project.provider.accept("finished");
    expect("finished", json!([]));
    sprag(&other, "workflows cancel --session cancelled --force --reason test --yes").done();
    sprag(&other, "forget --session erased --force --reason test --yes").done();
    let rows = project.runtime.block_on(async {
        let client = project.database.as_ref().unwrap().client().await;
        client.query("SELECT FROM sprag_step WHERE position('erased'::bytea IN steps) > 0", &[]).await.unwrap()
    });
    assert_eq!(rows.len(), 0);
    project.provider.wait_until_closed("erased");
    project.provider.wait_until_closed("cancelled");
    expect("cancelled", json!([]));

    // The pause keeps the watcher from trying the step itself.
    sprag(&other, "endpoints pause work --reason test").done();
    host.kill();
    expect("killed", json!([]));
}

//! Steps that are open together overlap their requests, and each commits once, in each language and on both engines.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use sprag_tests::host::{Host, PATIENCE, until};

use super::fixture::{Engine, JAVASCRIPT, PYTHON, Project, RUST, answer, call, count};

const NAMES: [&str; 3] = ["a", "b", "c"];

#[test]
fn javascript_on_the_embedded_engine() {
    check_overlap(Engine::Embedded, JAVASCRIPT);
}

#[test]
fn rust_on_postgresql() {
    check_overlap(Engine::Postgres, RUST);
}

fn check_overlap(engine: Engine, component: &str) {
    let project = Project::new(engine, component, "queue = [{ name = 'out' }]");
    let host = project.run();
    results_keep_their_places_in_any_order_of_responses(&project, &host);
    a_failed_try_leaves_nothing(&project, &host);
    a_caught_failure_follows_the_other_commits(&project, &host);
    a_kill_repeats_only_the_unanswered_request(&project, host);
}

fn paths(session: &str) -> [String; 3] {
    NAMES.map(|name| format!("{session}/{name}"))
}

/// Three steps of one name. Each posts to its path, counts under it, and publishes a message of that type.
fn steps(project: &Project, session: &str) -> [Value; 3] {
    paths(session).map(|path| {
        json!({ "step": "quote", "post": project.provider.url(&path), "count": path, "publish": path, "value": path })
    })
}

/// Returns when the provider has all three requests, and has answered none.
fn start_held(project: &Project, host: &Host, session: &str, script: &Value) {
    for path in paths(session) {
        project.provider.hold(&path);
    }
    call(host, session, script, "1ms");
    for path in paths(session) {
        project.provider.wait_for_requests(&path, 1);
    }
}

fn commit(project: &Project, host: &Host, path: &str) {
    project.provider.accept(path);
    until(&format!("{path} has committed"), PATIENCE, || (count(host, path) > 0).then_some(()));
}

/// Also checks that each step has one key of its own.
fn assert_effects(project: &Project, host: &Host, session: &str, requests: [usize; 3], commits: [u64; 3]) {
    let keys = paths(session).map(|path| project.provider.keys(&path));
    assert_eq!(keys.each_ref().map(Vec::len), requests, "{session}");
    assert!(keys.iter().all(|own| own.iter().all(|key| *key == own[0])), "{keys:?}");
    assert_eq!(BTreeSet::from_iter(keys.iter().flatten()).len(), 3, "{keys:?}");
    assert_eq!(paths(session).map(|path| count(host, &path)), commits, "{session}");
    let messages = host.items("/api/peek?entity=out");
    let published = paths(session).map(|path| messages.iter().filter(|it| it["event_type"] == path).count() as u64);
    assert_eq!(published, commits, "{session}: {messages:?}");
}

fn results_keep_their_places_in_any_order_of_responses(project: &Project, host: &Host) {
    // The sleep follows a replay or a kept instance.
    let script = json!({ "seq": [{ "all": steps(project, "join") }, { "sleep": 1 }] });
    start_held(project, host, "join", &script);
    for path in ["join/c", "join/a", "join/b"] {
        commit(project, host, path);
    }
    assert_eq!(answer(host, "join").ok()[0], json!(paths("join")));
    assert_effects(project, host, "join", [1; 3], [1; 3]);
}

fn a_failed_try_leaves_nothing(project: &Project, host: &Host) {
    let mut steps = steps(project, "retry");
    steps[1]["errors"] = json!(1);
    start_held(project, host, "retry", &json!({ "all": steps }));
    for path in paths("retry") {
        project.provider.accept(&path);
    }
    assert_eq!(answer(host, "retry").ok(), json!(paths("retry")));
    assert_effects(project, host, "retry", [1, 2, 1], [1; 3]);
}

fn a_caught_failure_follows_the_other_commits(project: &Project, host: &Host) {
    let mut steps = steps(project, "failure");
    steps[0]["fail"] = json!("declined");
    let script = json!({ "try": { "all": steps }, "catch": project.step("failure", "undo") });
    start_held(project, host, "failure", &script);
    project.provider.accept("failure/a");
    commit(project, host, "failure/b");
    assert!(project.provider.keys("failure/undo").is_empty());
    commit(project, host, "failure/c");
    assert_eq!(answer(host, "failure").ok()["error"], "declined");
    assert_effects(project, host, "failure", [1; 3], [0, 1, 1]);
    assert_eq!(count(host, "failure/undo"), 1);
}

fn a_kill_repeats_only_the_unanswered_request(project: &Project, host: Host) {
    start_held(project, &host, "kill", &json!({ "all": steps(project, "kill") }));
    commit(project, &host, "kill/c");
    commit(project, &host, "kill/a");
    let host = project.crash(host);
    project.provider.accept("kill/b");
    assert_eq!(answer(&host, "kill").ok(), json!(paths("kill")));
    assert_effects(project, &host, "kill", [1, 2, 1], [1; 3]);
}

mod variants {
    use super::*;

    #[test]
    fn javascript_on_postgresql() {
        check_overlap(Engine::Postgres, JAVASCRIPT);
    }

    #[test]
    fn python_on_the_embedded_engine() {
        check_overlap(Engine::Embedded, PYTHON);
    }

    #[test]
    fn python_on_postgresql() {
        check_overlap(Engine::Postgres, PYTHON);
    }

    #[test]
    fn rust_on_the_embedded_engine() {
        check_overlap(Engine::Embedded, RUST);
    }
}

//! The workflows that `workflows.py` left in a release's data finish on the component that it built and stored.
//!
//! A step returns the provider's response, which was `old NAME` during the recording and is `new NAME` now. A
//! workflow's result therefore shows which of its steps came from the journal.

mod provider;

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::{Value, json};
use sprag_tests::host::{Host, PATIENCE, Place, until};

use self::provider::{Provider, Requests};
use super::{
    fixtures::{Postgres, Release, read_json},
    interruption::{kill_stalled, migrate_without_host, stall_postgres_writes},
    moving::move_to_postgres,
    operator::assert_includes,
};

/// The release sent these requests, and got an error or was killed before the response.
const REPEATED_REQUESTS: [&str; 4] = ["failed/charge", "interrupted/charge", "join/charge", "retrying/charge"];
const NEW_REQUESTS: [&str; 8] = [
    "child/ship",
    "failed/ship",
    "join/ship",
    "parent/ship",
    "retrying/ship",
    "signal/ship",
    "timeout/ship",
    "timer/ship",
];

#[derive(Deserialize)]
struct Recorded {
    /// The release's responses to `/api/workflows/detail`, by session.
    workflows: BTreeMap<String, Value>,
    requests: Requests,
    /// From the 202 response to the call that started `parent`.
    parent_location: String,
}

fn expected_results() -> BTreeMap<&'static str, Value> {
    BTreeMap::from([
        ("completed", json!(["old reserve", "old ship"])),
        ("signal", json!(["old reserve", "approved", "new ship"])),
        ("timer", json!(["old reserve", null, "new ship"])),
        ("timeout", json!(["old reserve", null, "new ship"])),
        ("early", json!(["old reserve", null, "first", "second"])),
        ("unstarted", json!(["first", "second"])),
        ("retrying", json!(["old reserve", "new charge", "new ship"])),
        ("join", json!([["new charge", "old reserve"], "new ship"])),
        ("failed", json!(["old reserve", "new charge", "new ship"])),
        ("interrupted", json!(["old reserve", "first", "new charge"])),
        ("child", json!(["old reserve", "approved", "new ship"])),
        ("parent", json!(["old reserve", ["old reserve", "approved", "new ship"], "new ship"])),
        ("random", json!([true, true, "approved"])),
        ("long", (1..=40).map(Value::from).chain([json!("approved"), json!(41)]).collect()),
    ])
}

fn detail(host: &Host, session: &str) -> Value {
    host.get(&format!("/api/workflows/detail?session={session}"))
}

pub(super) fn wait_for_status(host: &Host, session: &str, status: &str) -> Value {
    until(&format!("the workflow {session} is {status}"), PATIENCE, || {
        let workflow = detail(host, session);
        (workflow["status"] == status).then_some(workflow)
    })
}

/// Checks the listing, its filter and the counts. `expected` has the sorted sessions of each status.
fn assert_listed(host: &Host, expected: &[(&str, &[&str])]) {
    let counts = host.get("/api/workflows/counts");
    for (status, sessions) in expected {
        let workflows = host.all_items(&format!("/api/workflows?status={status}"));
        let mut listed = Vec::from_iter(workflows.iter().map(|it| it["session"].as_str().expect("a session")));
        listed.sort_unstable();
        assert_eq!(listed, *sessions, "{status}");
        // The counts omit a status that no workflow has.
        let count = if sessions.is_empty() { Value::Null } else { sessions.len().into() };
        assert_eq!(counts["by_status"][*status], count, "{status}");
    }
    let total: usize = expected.iter().map(|(_, sessions)| sessions.len()).sum();
    assert_eq!(host.all_items("/api/workflows?endpoint=checkout").len(), total);
}

/// Compares the workflow and its timeline with the release's response.
fn assert_unchanged(host: &Host, recorded: &Recorded, session: &str) {
    let mut expected = recorded.workflows[session].clone();
    for operation in expected["timeline"].as_array_mut().expect("a timeline") {
        // The duration of an open operation depends on today's date.
        if operation["ended_at"].is_null() {
            operation.as_object_mut().expect("an operation").remove("duration_ms");
        }
    }
    assert_includes(&detail(host, session), &expected, session);
}

fn check_paused_workflows(release: Release, host: &Host, recorded: &Recorded) {
    let mut waiting = vec!["child", "early", "future", "long", "parent", "random", "signal", "timeout", "timer"];
    let mut running = Vec::new();
    // Release 0.4.0 would have committed the signal of `interrupted` only with the step during which it was killed.
    let (interrupted, waiting_for_approval) =
        if release == Release::V0_4 { (&mut waiting, 6) } else { (&mut running, 5) };
    interrupted.push("interrupted");
    waiting.sort_unstable();
    assert_listed(
        host,
        &[
            ("waiting", &waiting),
            ("running", &running),
            ("failing", &["join", "retrying"]),
            ("failed", &["failed"]),
            ("not-started", &["unstarted"]),
            ("completed", &["completed"]),
        ],
    );
    assert_eq!(host.items("/api/workflows/failing")[0]["count"], 2);
    assert_eq!(host.items("/api/groups?outcome=failed")[0]["count"], 1);
    assert_eq!(host.get("/api/workflows/counts?waiting_for=Approved")["total"], waiting_for_approval);
    for session in recorded.workflows.keys() {
        assert_unchanged(host, recorded, session);
    }
}

/// Overdue timers and retries need only the resumption.
fn unblock_workflows(place: &Place, host: &Host) {
    place.sprag(&["endpoints", "resume", "checkout"]).done();
    place.sprag(&["workflows", "retry", "--session", "failed", "--yes"]).done();
    for session in ["signal", "child", "random", "long"] {
        host.send("checkout", &[json!({ "session": session, "type": "Approved", "body": "\"approved\"" })]);
    }
    host.send("checkout", &[json!({ "session": "unstarted", "type": "Checkout", "body": ["receive", "receive"] })]);
}

fn check_results(host: &Host, recorded: &Recorded) {
    let results = expected_results();
    for (session, expected) in &results {
        let workflow = wait_for_status(host, session, "completed");
        let output = workflow["output"]["text"].as_str().expect("a result");
        assert_eq!(serde_json::from_str::<Value>(output).expect("a JSON result"), *expected, "{session}");
    }
    assert_eq!(host.get(&recorded.parent_location), results["parent"]);
    // Its timer is not due yet.
    assert_unchanged(host, recorded, "future");
    assert_listed(host, &[("completed", &Vec::from_iter(results.into_keys())), ("waiting", &["future"])]);
}

/// No finished step has sent its request again, each step has one key, and each key has one step.
fn check_requests(old: &Requests, new: &Requests) {
    let mut steps = Vec::from_iter(new.iter().map(|(step, _)| step.as_str()));
    steps.sort_unstable();
    let mut expected = Vec::from_iter(REPEATED_REQUESTS.into_iter().chain(NEW_REQUESTS));
    expected.sort_unstable();
    assert_eq!(steps, expected);

    let mut keys = BTreeSet::from_iter(old.iter().map(|(_, key)| key));
    for request @ (step, key) in new {
        if REPEATED_REQUESTS.contains(&step.as_str()) {
            assert!(old.contains(request), "{step} has the new key {key}; the release sent {old:?}");
        } else {
            assert!(keys.insert(key), "{step} has another step's key {key}");
        }
    }
}

/// Each try increments its session's counter, and only one try of each step may commit.
fn check_commits(host: &Host) {
    for (session, steps) in [("signal", "2"), ("retrying", "3"), ("join", "3"), ("failed", "3"), ("interrupted", "2")] {
        assert_eq!(host.get(&format!("/api/state/value?endpoint=checkout&key={session}"))["value"], steps, "{session}");
    }
}

/// The first step of the join fails. With the SDK of 0.4.0, steps run one at a time, so the second sends no request.
fn check_overlap_of_steps(release: Release, host: &Host, provider: &Provider) {
    let earlier = provider.requests().len();
    host.send("checkout", &[json!({ "session": "declined", "type": "Checkout", "body": ["join"] })]);
    until("the workflow has failed", PATIENCE, || host.items("/api/workflows?session=declined&status=failed").pop());
    let mut steps = Vec::from_iter(provider.requests().into_iter().skip(earlier).map(|(step, _)| step));
    steps.sort_unstable();
    let expected: &[&str] =
        if release == Release::V0_4 { &["declined/charge"] } else { &["declined/charge", "declined/reserve"] };
    assert_eq!(steps, expected);
}

fn resume(release: Release, place: &Place, provider: &Provider) {
    let recorded: Recorded = read_json(place, "recorded.json");
    let host = place.run();
    check_paused_workflows(release, &host, &recorded);
    unblock_workflows(place, &host);
    check_results(&host, &recorded);
    check_requests(&recorded.requests, &provider.requests());
    check_commits(&host);
    check_overlap_of_steps(release, &host, provider);
}

fn resume_from_data_directory(release: Release, language: &str) {
    let place = release.unpack_workflows(language, "embedded");
    resume(release, &place, &Provider::start(&place));
}

fn resume_from_moved_backup(release: Release, language: &str) {
    let place = release.unpack_workflows(language, "backup");
    let provider = Provider::start(&place);
    place.sprag(&["restore", "backup.db"]).done();
    let _postgres = move_to_postgres(&place);
    resume(release, &place, &provider);
}

fn resume_from_postgresql(release: Release, language: &str) {
    let place = release.unpack_workflows(language, "postgres");
    let postgres = Postgres::restore(&place);
    if release == Release::V0_4 {
        postgres.restore_component(&place);
    }
    resume(release, &place, &Provider::start(&place));
}

#[test]
fn rust_resumes_from_a_0_4_0_data_directory() {
    resume_from_data_directory(Release::V0_4, "rust");
}

#[test]
fn rust_resumes_from_a_0_4_0_postgresql_engine_after_a_kill_during_the_backfills() {
    let release = Release::V0_4;
    let place = release.unpack_workflows("rust", "postgres");
    let postgres = Postgres::restore(&place);
    postgres.restore_component(&place);
    let provider = Provider::start(&place);
    migrate_without_host(&place, &postgres);
    kill_stalled(stall_postgres_writes(&place, &postgres, &[("sprag_failure", 0), ("sprag_workflow", 0)]), &postgres);
    resume(release, &place, &provider);
}

#[test]
fn rust_resumes_from_a_0_5_0_data_directory() {
    resume_from_data_directory(Release::V0_5, "rust");
}

#[test]
fn rust_resumes_after_restoring_and_moving_a_0_5_0_backup() {
    resume_from_moved_backup(Release::V0_5, "rust");
}

#[test]
fn rust_resumes_from_a_0_5_0_postgresql_engine() {
    resume_from_postgresql(Release::V0_5, "rust");
}

mod variants {
    use super::*;

    #[test]
    fn rust_resumes_after_restoring_and_moving_a_0_4_0_backup() {
        resume_from_moved_backup(Release::V0_4, "rust");
    }

    #[test]
    fn javascript_resumes_after_restoring_and_moving_a_0_4_0_backup() {
        resume_from_moved_backup(Release::V0_4, "javascript");
    }

    #[test]
    fn javascript_resumes_from_a_0_4_0_postgresql_engine() {
        resume_from_postgresql(Release::V0_4, "javascript");
    }

    #[test]
    fn python_resumes_from_a_0_4_0_data_directory() {
        resume_from_data_directory(Release::V0_4, "python");
    }

    #[test]
    fn python_resumes_after_restoring_and_moving_a_0_4_0_backup() {
        resume_from_moved_backup(Release::V0_4, "python");
    }

    #[test]
    fn python_resumes_from_a_0_4_0_postgresql_engine() {
        resume_from_postgresql(Release::V0_4, "python");
    }
}

mod services {
    use super::*;

    #[test]
    fn javascript_resumes_from_a_0_4_0_data_directory() {
        resume_from_data_directory(Release::V0_4, "javascript");
    }
}

//! The workflows that `workflows.py` left in a release's data finish after the upgrade.
//!
//! A step returns the provider's response, which was `old NAME` during the recording and is `new NAME` now. A
//! workflow's result therefore shows which of its steps came from the journal.

pub(super) mod provider;

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::{Value, json};
use sprag_tests::host::{Host, PATIENCE, Place, until};

use self::provider::{Provider, Requests};
use super::{
    fixtures::{Postgres, Release, read_json, rebuild_checkout},
    interruption::{kill_embedded_conversion, kill_postgres_conversion},
    moving::move_to_postgres,
    operator::assert_includes,
    upgrading::{apply, assert_start_refused, report, sessions_with},
};

/// The release sent these requests, and got an error or was killed before the response.
const REPEATED_REQUESTS: [&str; 6] =
    ["arguments/pay", "cancelled/refund", "failed/charge", "interrupted/charge", "join/charge", "retrying/charge"];
/// These workflows have yet to run their step `ship`.
const SHIPPING: [&str; 11] =
    ["answered", "arguments", "child", "failed", "join", "parent", "retrying", "scoped", "signal", "timeout", "timer"];
/// These repeat a step's name without arguments, so they move to another build only with an operator's consent.
pub(super) const LOOPING: [&str; 2] = ["long", "random"];

/// How a recording's workflows get to the current release.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    /// They have edition 2026, and the handler is rebuilt.
    Rebuilt,
    /// They have edition 2026, and the release has already deployed a build of edition 2027.
    Mixed,
    /// They have edition 2027, and continue on their stored component.
    Unchanged,
    /// They have edition 2027, and move to a new build, because the recording omits their component.
    Moved,
}

#[derive(Clone, Copy)]
struct Recording {
    release: Release,
    language: &'static str,
    kind: Kind,
}

impl Recording {
    fn rebuilt(release: Release, language: &'static str) -> Self {
        Self { release, language, kind: Kind::Rebuilt }
    }

    fn of_0_6_0(language: &'static str, kind: Kind) -> Self {
        Self { release: Release::V0_6, language, kind }
    }

    fn is_converted(self) -> bool {
        matches!(self.kind, Kind::Rebuilt | Kind::Mixed)
    }

    fn unpack(self, storage: &str) -> Place {
        let suffix = match self.kind {
            Kind::Rebuilt if self.release == Release::V0_6 => "-2026",
            Kind::Mixed => "-mixed",
            _ => "",
        };
        let place = self.release.unpack_engine(&format!("workflows-{}{suffix}", self.language), storage);
        if matches!(self.kind, Kind::Rebuilt | Kind::Moved) {
            rebuild_checkout(&place, self.language);
        }
        place
    }
}

#[derive(Deserialize)]
struct Recorded {
    /// The release's responses to `/api/workflows/detail`, by session.
    workflows: BTreeMap<String, Value>,
    requests: Requests,
    /// From the 202 response to the call that started `parent`.
    parent_location: String,
}

impl Recorded {
    /// Only the recordings of 0.6.0 have all sessions.
    fn has(&self, session: &str) -> bool {
        self.workflows.contains_key(session)
    }

    /// The sorted sessions that the upgrade must hold for a review.
    fn held(&self, recording: Recording) -> Vec<&'static str> {
        let sessions = ["cancelled"].into_iter().chain(LOOPING);
        sessions.filter(|session| recording.is_converted() && self.has(session)).collect()
    }
}

fn expected_results(recorded: &Recorded) -> BTreeMap<&'static str, Value> {
    let results = [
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
        ("arguments", json!(["old reserve", "new pay", "new ship"])),
        ("answered-child", json!(["old reserve", "first"])),
        ("answered", json!(["old reserve", ["old reserve", "first"], "new ship"])),
        ("scoped", json!(["old reserve", "approved", "new ship"])),
    ];
    results.into_iter().filter(|(session, _)| recorded.has(session)).collect()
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

/// The listing, its filter and the counts agree with each workflow's own status.
fn assert_listed(host: &Host, recorded: &Recorded) {
    let counts = host.get("/api/workflows/counts");
    let statuses = Vec::from_iter(recorded.workflows.keys().map(|it| (it.as_str(), detail(host, it)["status"].take())));
    for status in ["not-started", "running", "waiting", "failing", "failed", "completed", "cancelled"] {
        let sessions = Vec::from_iter(statuses.iter().filter(|it| it.1 == status).map(|it| it.0));
        let workflows = host.all_items(&format!("/api/workflows?status={status}"));
        let mut listed = Vec::from_iter(workflows.iter().map(|it| it["session"].as_str().expect("a session")));
        listed.sort_unstable();
        assert_eq!(listed, sessions, "{status}");
        // The counts omit a status that no workflow has.
        let count = if sessions.is_empty() { Value::Null } else { sessions.len().into() };
        assert_eq!(counts["by_status"][status], count, "{status}");
    }
    assert_eq!(host.all_items("/api/workflows?endpoint=checkout").len(), statuses.len());
}

/// Compares the workflow and its timeline with the release's response.
fn assert_unchanged(recording: Recording, host: &Host, recorded: &Recorded, session: &str) {
    let mut expected = recorded.workflows[session].clone();
    if recording.kind != Kind::Unchanged && expected["status"] != "completed" {
        expected.as_object_mut().expect("a workflow").remove("digest");
    }
    for operation in expected["timeline"].as_array_mut().expect("a timeline") {
        // The duration of an open operation depends on today's date.
        if operation["ended_at"].is_null() {
            operation.as_object_mut().expect("an operation").remove("duration_ms");
        }
    }
    assert_includes(&detail(host, session), &expected, session);
}

fn check_paused_workflows(recording: Recording, host: &Host, recorded: &Recorded) {
    assert_listed(host, recorded);
    let failing: u64 = host.items("/api/workflows/failing").iter().filter_map(|it| it["count"].as_u64()).sum();
    assert_eq!(failing, host.get("/api/workflows/counts")["by_status"]["failing"]);
    let groups = host.items("/api/groups?outcome=failed");
    assert_eq!(groups.iter().find(|group| group["kind"] == "declined").expect("a group")["count"], 1);
    let is_waiting = |workflow: &&Value| workflow["waiting_for"] == json!(["receive Approved"]);
    let waiting = recorded.workflows.values().filter(is_waiting).count();
    assert_eq!(host.get("/api/workflows/counts?waiting_for=Approved")["total"], waiting);
    for session in recorded.workflows.keys() {
        assert_unchanged(recording, host, recorded, session);
    }
}

pub(super) fn approve(host: &Host, session: &str) {
    host.send("checkout", &[json!({ "session": session, "type": "Approved", "body": "\"approved\"" })]);
}

/// Overdue timers and retries need only the resumption.
fn unblock_workflows(recording: Recording, place: &Place, host: &Host, recorded: &Recorded) {
    place.sprag(&["endpoints", "resume", "checkout"]).done();
    place.sprag(&["workflows", "retry", "--session", "failed", "--yes"]).done();
    if recorded.has("answered") {
        place.sprag(&["skip", "second-block", "--reason", "lets the wake run", "--no-wait"]).done();
    }
    for session in ["signal", "child", "random", "long", "scoped"].into_iter().filter(|it| recorded.has(it)) {
        approve(host, session);
    }
    host.send("checkout", &[json!({ "session": "unstarted", "type": "Checkout", "body": ["receive", "receive"] })]);

    let stopped = if recording.kind == Kind::Moved { LOOPING.to_vec() } else { recorded.held(recording) };
    for session in stopped {
        assert_eq!(wait_for_status(host, session, "failed")["error"]["kind"], "workflow-unavailable", "{session}");
        place.sprag(&["workflows", "retry", "--session", session, "--yes"]).done();
    }
}

fn check_results(recording: Recording, host: &Host, recorded: &Recorded) {
    let results = expected_results(recorded);
    for (session, expected) in &results {
        let workflow = wait_for_status(host, session, "completed");
        let output = workflow["output"]["text"].as_str().expect("a result");
        assert_eq!(serde_json::from_str::<Value>(output).expect("a JSON result"), *expected, "{session}");
    }
    if recorded.has("cancelled") {
        let refund = &wait_for_status(host, "cancelled", "cancelled")["timeline"][2];
        assert_eq!(refund["result"]["text"], "\"new refund\"");
    }
    assert_eq!(host.get(&recorded.parent_location), results["parent"]);
    // Its timer is not due yet.
    assert_unchanged(recording, host, recorded, "future");
    assert_listed(host, recorded);
}

/// No finished step has sent its request again, each step has one key, and each key has one step.
fn check_requests(recorded: &Recorded, new: &Requests) {
    let old = &recorded.requests;
    let mut steps = Vec::from_iter(new.iter().map(|(step, _)| step.as_str()));
    steps.sort_unstable();
    let mut expected = Vec::from_iter(REPEATED_REQUESTS.map(String::from));
    expected.extend(SHIPPING.map(|session| format!("{session}/ship")));
    expected.retain(|step| recorded.has(step.split_once('/').expect("a session and a step").0));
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

/// A new workflow runs too. The first step of its join fails, and both steps send their requests.
fn check_new_workflow(host: &Host, provider: &Provider) {
    let earlier = provider.requests().len();
    host.send("checkout", &[json!({ "session": "declined", "type": "Checkout", "body": ["join"] })]);
    until("the workflow has failed", PATIENCE, || host.items("/api/workflows?session=declined&status=failed").pop());
    let mut steps = Vec::from_iter(provider.requests().into_iter().skip(earlier).map(|(step, _)| step));
    steps.sort_unstable();
    assert_eq!(steps, ["declined/charge", "declined/reserve"]);
}

/// `kill` stops a first conversion when it has converted some of the workflows.
fn upgrade(recording: Recording, place: &Place, kill: impl FnOnce()) {
    let recorded: Recorded = read_json(place, "recorded.json");
    let before = report(place);
    if !recording.is_converted() {
        assert_eq!(before["workflows"], json!([]));
        apply(place, &[]);
        return;
    }
    let held = recorded.held(recording);
    let is_running = |workflow: &Value| workflow["status"] != "completed" && workflow["status"] != "not-started";
    let running = recorded.workflows.iter().filter(|(_, workflow)| is_running(workflow)).map(|it| it.0.as_str());
    let continuing = Vec::from_iter(running.filter(|session| !held.contains(session)));
    assert_eq!(sessions_with(&before, "needs-review"), held, "{before:#}");
    assert_eq!(sessions_with(&before, "continues"), continuing, "{before:#}");

    kill();
    let remaining = sessions_with(&report(place), "continues").len();
    assert!((1..continuing.len()).contains(&remaining), "{remaining} workflows are left");
    apply(place, &["--hold"]);
}

fn resume(recording: Recording, place: &Place, provider: &Provider) {
    let recorded: Recorded = read_json(place, "recorded.json");
    assert_eq!(provider.requests(), [], "the upgrade has run a step");
    let host = place.run();
    check_paused_workflows(recording, &host, &recorded);
    unblock_workflows(recording, place, &host, &recorded);
    check_results(recording, &host, &recorded);
    check_requests(&recorded, &provider.requests());
    check_commits(&host);
    check_new_workflow(&host, provider);
}

fn resume_from_data_directory(recording: Recording) {
    let place = recording.unpack("embedded");
    let provider = Provider::start(&place);
    upgrade(recording, &place, || {
        assert_start_refused(&place);
        kill_embedded_conversion(&place);
    });
    resume(recording, &place, &provider);
}

fn resume_from_moved_backup(recording: Recording) {
    let place = recording.unpack("backup");
    let provider = Provider::start(&place);
    place.sprag(&["restore", "backup.db", "--tokens", "keep"]).done();
    upgrade(recording, &place, || kill_embedded_conversion(&place));
    let _postgres = move_to_postgres(&place);
    resume(recording, &place, &provider);
}

fn resume_from_postgresql(recording: Recording) {
    let place = recording.unpack("postgres");
    let postgres = Postgres::restore(&place);
    if recording.release == Release::V0_4 {
        postgres.restore_component(&place);
    }
    let provider = Provider::start(&place);
    upgrade(recording, &place, || kill_postgres_conversion(&place, &postgres));
    resume(recording, &place, &provider);
}

#[test]
fn rust_resumes_from_a_0_4_0_data_directory() {
    resume_from_data_directory(Recording::rebuilt(Release::V0_4, "rust"));
}

#[test]
fn rust_resumes_from_a_0_4_0_postgresql_engine() {
    resume_from_postgresql(Recording::rebuilt(Release::V0_4, "rust"));
}

#[test]
fn rust_resumes_from_a_0_5_0_postgresql_engine() {
    resume_from_postgresql(Recording::rebuilt(Release::V0_5, "rust"));
}

#[test]
fn rebuilt_rust_resumes_from_a_0_6_0_data_directory() {
    resume_from_data_directory(Recording::rebuilt(Release::V0_6, "rust"));
}

#[test]
fn rebuilt_rust_resumes_from_a_0_6_0_postgresql_engine() {
    resume_from_postgresql(Recording::rebuilt(Release::V0_6, "rust"));
}

#[test]
fn unchanged_rust_resumes_from_a_0_6_0_data_directory() {
    resume_from_data_directory(Recording::of_0_6_0("rust", Kind::Unchanged));
}

mod services {
    use super::*;

    #[test]
    fn rebuilt_javascript_resumes_from_a_0_6_0_data_directory() {
        resume_from_data_directory(Recording::rebuilt(Release::V0_6, "javascript"));
    }
}

mod variants {
    use super::*;

    #[test]
    fn rust_resumes_after_restoring_and_moving_a_0_4_0_backup() {
        resume_from_moved_backup(Recording::rebuilt(Release::V0_4, "rust"));
    }

    #[test]
    fn rust_resumes_from_a_0_5_0_data_directory() {
        resume_from_data_directory(Recording::rebuilt(Release::V0_5, "rust"));
    }

    #[test]
    fn rust_resumes_after_restoring_and_moving_a_0_5_0_backup() {
        resume_from_moved_backup(Recording::rebuilt(Release::V0_5, "rust"));
    }

    #[test]
    fn rebuilt_rust_resumes_after_restoring_and_moving_a_0_6_0_backup() {
        resume_from_moved_backup(Recording::rebuilt(Release::V0_6, "rust"));
    }

    #[test]
    fn unchanged_rust_resumes_from_a_0_6_0_postgresql_engine() {
        resume_from_postgresql(Recording::of_0_6_0("rust", Kind::Unchanged));
    }

    #[test]
    fn unchanged_rust_resumes_after_restoring_and_moving_a_0_6_0_backup() {
        resume_from_moved_backup(Recording::of_0_6_0("rust", Kind::Unchanged));
    }

    #[test]
    fn mixed_rust_resumes_from_a_0_6_0_data_directory() {
        resume_from_data_directory(Recording::of_0_6_0("rust", Kind::Mixed));
    }

    #[test]
    fn mixed_rust_resumes_from_a_0_6_0_postgresql_engine() {
        resume_from_postgresql(Recording::of_0_6_0("rust", Kind::Mixed));
    }

    #[test]
    fn javascript_resumes_from_a_0_4_0_data_directory() {
        resume_from_data_directory(Recording::rebuilt(Release::V0_4, "javascript"));
    }

    #[test]
    fn javascript_resumes_from_a_0_4_0_postgresql_engine() {
        resume_from_postgresql(Recording::rebuilt(Release::V0_4, "javascript"));
    }

    #[test]
    fn javascript_resumes_after_restoring_and_moving_a_0_4_0_backup() {
        resume_from_moved_backup(Recording::rebuilt(Release::V0_4, "javascript"));
    }

    #[test]
    fn rebuilt_javascript_resumes_from_a_0_6_0_postgresql_engine() {
        resume_from_postgresql(Recording::rebuilt(Release::V0_6, "javascript"));
    }

    #[test]
    fn moved_javascript_resumes_from_a_0_6_0_data_directory() {
        resume_from_data_directory(Recording::of_0_6_0("javascript", Kind::Moved));
    }

    #[test]
    fn moved_javascript_resumes_from_a_0_6_0_postgresql_engine() {
        resume_from_postgresql(Recording::of_0_6_0("javascript", Kind::Moved));
    }

    #[test]
    fn python_resumes_from_a_0_4_0_data_directory() {
        resume_from_data_directory(Recording::rebuilt(Release::V0_4, "python"));
    }

    #[test]
    fn python_resumes_from_a_0_4_0_postgresql_engine() {
        resume_from_postgresql(Recording::rebuilt(Release::V0_4, "python"));
    }

    #[test]
    fn python_resumes_after_restoring_and_moving_a_0_4_0_backup() {
        resume_from_moved_backup(Recording::rebuilt(Release::V0_4, "python"));
    }

    #[test]
    fn rebuilt_python_resumes_from_a_0_6_0_data_directory() {
        resume_from_data_directory(Recording::rebuilt(Release::V0_6, "python"));
    }

    #[test]
    fn rebuilt_python_resumes_from_a_0_6_0_postgresql_engine() {
        resume_from_postgresql(Recording::rebuilt(Release::V0_6, "python"));
    }

    #[test]
    fn moved_python_resumes_from_a_0_6_0_data_directory() {
        resume_from_data_directory(Recording::of_0_6_0("python", Kind::Moved));
    }

    #[test]
    fn moved_python_resumes_from_a_0_6_0_postgresql_engine() {
        resume_from_postgresql(Recording::of_0_6_0("python", Kind::Moved));
    }
}

//! Every accepted signal is received or becomes a dead letter, on both engines.

#![allow(clippy::unwrap_used, reason = "a failing helper fails its test")]

use std::fs;

use serde_json::{Value, json};
use sprag_tests::{
    host::{Host, PATIENCE, until, until_none_is_left},
    random::is_soak,
};

use super::fixture::{Engine, Project, RUST, answer, call, dead_letters, finish, go, message, start, until_status};

/// The limits per workflow and signal type.
const KEPT_SIGNALS: usize = 20_000;
const KEPT_BYTES: usize = 256 << 20;

#[test]
fn on_the_embedded_engine() {
    check_signals(Engine::Embedded);
}

fn check_signals(engine: Engine) {
    let project = Project::new(engine, RUST, "");
    let host = project.run();
    a_signal_during_the_last_step_becomes_a_dead_letter(&project, &host);
    an_early_signal_is_kept_for_each_workflow(&host);
    a_resubmitted_signal_reaches_only_the_workflow_that_rejected_it(&project, &host);
    a_large_dead_letter_keeps_its_body_and_headers(&project, &host);
    large_kept_signals_are_limited_and_not_loaded_at_once(&host);
    a_full_type_does_not_keep_out_another(&host);
}

fn output(host: &Host, session: &str, event_type: &str) -> String {
    let path = format!("/api/workflows/detail?session={session}&type={event_type}");
    until(&format!("{event_type} of {session} completes"), PATIENCE, || {
        host.api().get(&path).unwrap().json["output"]["text"].as_str().map(str::to_owned)
    })
}

fn send_with_header(host: &Host, session: &str, event_type: &str, body: &str) {
    host.send("work", &[json!({ "session": session, "type": event_type, "body": body, "headers": { "tenant": "a" } })]);
}

fn assert_is_unchanged(host: &Host, letter: &Value, body: &str) {
    let path = format!("/api/peek?entity=work&part=dead-letters&session={}", letter["session"].as_str().unwrap());
    let stored = host.items(&path).into_iter().find(|it| it["sequence_number"] == letter["sequence_number"]).unwrap();
    assert_eq!(stored["headers"]["tenant"], "a");
    assert!(stored["body"] == body, "the body has {} bytes", stored["body_bytes"]);
}

fn resubmit(project: &Project, letter: &Value, flags: &[&str]) {
    project.sprag(&[&["resubmit", letter["event_id"].as_str().unwrap()][..], flags].concat()).done();
}

fn a_signal_during_the_last_step_becomes_a_dead_letter(project: &Project, host: &Host) {
    project.provider.hold("last/ship");
    call(host, "last", &json!({ "seq": [project.step("last", "ship")] }), "1ms");
    project.provider.wait_for_requests("last/ship", 1);
    send_with_header(host, "last", "Go", "1");
    project.provider.accept("last/ship");
    assert_eq!(answer(host, "last").ok(), json!([null]));
    let letter = dead_letters(host, "last", 1).remove(0);
    assert_eq!(letter["reason"], "not-received");
    assert_is_unchanged(host, &letter, "1");
}

fn two_items() -> Value {
    json!({ "seq": [{ "receive": ["Item"] }, { "receive": ["Item"] }] })
}

fn an_early_signal_is_kept_for_each_workflow(host: &Host) {
    let messages = [("Item", json!(1)), ("Script", two_items()), ("Other", two_items()), ("Item", json!(2))];
    host.send("work", &messages.map(|(event_type, body)| message("early", event_type, body)));
    assert_eq!(["Script", "Other"].map(|event_type| output(host, "early", event_type)), ["[1,2]"; 2]);
}

fn a_resubmitted_signal_reaches_only_the_workflow_that_rejected_it(project: &Project, host: &Host) {
    host.send("work", &["Script", "Other"].map(|event_type| message("both", event_type, two_items())));
    send_with_header(host, "both", "Item", "not JSON");
    for (letter, corrected) in dead_letters(host, "both", 2).iter().zip(["1", "2"]) {
        assert_is_unchanged(host, letter, "not JSON");
        resubmit(project, letter, &["--body", corrected]);
    }
    host.send("work", &[message("both", "Item", json!(3))]);
    let mut outputs = ["Script", "Other"].map(|event_type| output(host, "both", event_type));
    outputs.sort();
    assert_eq!(outputs, ["[1,3]", "[2,3]"]);
}

/// The second workflow does not receive the signal either, so its dead letter shows the resubmitted headers.
fn a_large_dead_letter_keeps_its_body_and_headers(project: &Project, host: &Host) {
    // Headers count towards the queue's limit, so this leaves no room for the host's own.
    let payload = Value::from("x".repeat((1 << 20) - 80));
    let body = payload.to_string();
    let end_workflow = |previous: &Value| {
        host.send("work", &[message("large", "Go", json!(0))]);
        let letter = until("the signal becomes a dead letter", PATIENCE, || {
            let mut letters = host.items("/api/dead-letters?session=large").into_iter();
            letters.find(|letter| letter["sequence_number"] != previous["sequence_number"])
        });
        assert_eq!(letter["reason"], "not-received");
        assert_is_unchanged(host, &letter, &body);
        letter
    };
    host.send("work", &[message("large", "Script", go())]);
    send_with_header(host, "large", "Stop", &body);
    let first = end_workflow(&Value::Null);

    host.send("work", &[message("large", "Script", go())]);
    until_status(host, "large", "waiting");
    resubmit(project, &first, &[]);
    let second = end_workflow(&first);

    call(host, "large", &json!({ "receive": ["Stop"] }), "1ms");
    until_status(host, "large", "waiting");
    resubmit(project, &second, &[]);
    assert!(answer(host, "large").ok() == payload);
}

/// Starts a workflow that waits for `Go`, and returns when it has kept or refused these `Stop` signals.
fn fill(host: &Host, session: &str, count: usize, body_bytes: usize) {
    start(host, &[(session, go())]);
    let stop = message(session, "Stop", json!("x".repeat(body_bytes)));
    let batch = (4_000_000 / body_bytes).min(500);
    for sent in (0..count).step_by(batch) {
        host.send("work", &vec![stop.clone(); batch.min(count - sent)]);
        let marker = format!("{session}-{sent}");
        host.send(
            "work",
            &[json!({ "id": marker, "session": session, "type": "Plain", "body": { "discard": "marker" } })],
        );
        host.outcome(&marker, "skipped");
    }
}

fn count_dead_letters(host: &Host) -> usize {
    host.items("/api/endpoints")[0]["dead_letters"].as_u64().unwrap() as usize
}

/// Ends the workflow, and waits until the endpoint has `total` dead letters.
fn drain(host: &Host, session: &str, total: usize) {
    assert_eq!(finish(host, session), json!({ "text": "go" }));
    until_none_is_left("kept signals", || total - count_dead_letters(host), || host.log());
}

/// How many of the session's signals were kept until the end, and how many were refused.
fn count_reasons(host: &Host, session: &str) -> [usize; 2] {
    let letters = host.all_items(&format!("/api/dead-letters?session={session}&limit=100"));
    ["not-received", "workflow-limit"].map(|reason| letters.iter().filter(|letter| letter["reason"] == reason).count())
}

fn peak_memory(host: &Host) -> usize {
    let status = fs::read_to_string(format!("/proc/{}/status", host.pid())).unwrap();
    let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next()).unwrap();
    kib.parse::<usize>().unwrap() << 10
}

/// Only the soak reaches the limit.
fn large_kept_signals_are_limited_and_not_loaded_at_once(host: &Host) {
    const BODY_BYTES: usize = 1_000_000;
    let count = if is_soak() { 600 } else { 6 };
    let earlier = count_dead_letters(host);
    fill(host, "bytes", count, BODY_BYTES);
    let before = peak_memory(host);
    drain(host, "bytes", earlier + count);
    let after = peak_memory(host);
    eprintln!("the peak memory went from {} to {} MiB", before >> 20, after >> 20);
    assert!(after < before + KEPT_BYTES / 2);
    let kept = count.min(KEPT_BYTES / BODY_BYTES);
    assert_eq!(count_reasons(host, "bytes"), [kept, count - kept]);
}

/// Only the soak reaches the limit.
fn a_full_type_does_not_keep_out_another(host: &Host) {
    let count = if is_soak() { KEPT_SIGNALS + 1 } else { 20 };
    let earlier = count_dead_letters(host);
    fill(host, "count", count, 1);
    drain(host, "count", earlier + count);
    let kept = count.min(KEPT_SIGNALS);
    assert_eq!(count_reasons(host, "count"), [kept, count - kept]);
}

mod variants {
    use super::*;

    #[test]
    fn on_postgresql() {
        check_signals(Engine::Postgres);
    }
}

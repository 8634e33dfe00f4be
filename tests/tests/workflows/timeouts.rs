//! A signal that was durable before its timeout wins, even if no host was running.
//!
//! Signals that are in time are sent before their workflows start, so the results do not depend on the machine's speed.

use std::time::Duration;

use serde_json::{Value, json};
use sprag_clock::now;
use sprag_core::time::Timestamp;
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, until},
};

use super::fixture::{Engine, Project, RUST, answer, call, sprag};

const TIMEOUT: Duration = Duration::from_secs(2);

fn approval() -> Value {
    json!({ "approved": true })
}

/// Returns a time by which all of their timeouts have passed.
fn start_waiting(host: &Host, sessions: &[&str]) -> Timestamp {
    let script = json!({ "seq": [{ "receive": ["Go"], "timeout": TIMEOUT.as_millis() as u64 }] });
    for session in sessions {
        call(host, session, &script, "1ms");
        until("the workflow has started", PATIENCE, || host.items(&format!("/api/workflows?session={session}")).pop());
    }
    now().after(TIMEOUT + Duration::from_millis(100))
}

fn wait_until(time: Timestamp) {
    until("the timeouts have passed", PATIENCE, || (now() > time).then_some(()));
}

fn schedule(host: &Host, session: &str, at: Timestamp) {
    let body = approval();
    host.send("work", &[json!({ "session": session, "type": "Go", "body": body, "at": at.to_string() })]);
}

#[track_caller]
fn assert_result(host: &Host, session: &str, expected: &Value) {
    let answer = answer(host, session);
    assert_eq!(answer.status, 200, "{session}: {answer:?}\n{}", host.log());
    assert_eq!(answer.json, json!([expected]), "{session}");
}

fn a_scheduled_signal_counts_from_its_due_time(engine: Engine) {
    let project = Project::new(engine, RUST, "");
    let host = project.run();
    let in_time = now().after(TIMEOUT - Duration::from_millis(100));
    schedule(&host, "in-time", in_time);
    let too_late = start_waiting(&host, &["in-time", "late", "backdated"]);
    schedule(&host, "late", too_late);
    sprag(&project, "endpoints pause work --reason test").done();
    assert_eq!(host.stop(), Some(0));
    wait_until(too_late);

    let host = project.run();
    schedule(&host, "backdated", in_time);
    sprag(&project, "endpoints resume work").done();
    assert_result(&host, "in-time", &approval());
    assert_result(&host, "late", &Value::Null);
    assert_result(&host, "backdated", &Value::Null);
}

#[test]
fn a_scheduled_signal_counts_from_its_due_time_on_the_embedded_engine() {
    a_scheduled_signal_counts_from_its_due_time(Engine::Embedded);
}

#[test]
fn a_scheduled_signal_counts_from_its_due_time_on_postgresql() {
    a_scheduled_signal_counts_from_its_due_time(Engine::Postgres);
}

#[test]
fn a_staged_signal_counts_from_sprag_send_on_postgresql() {
    let project = Project::new(Engine::Postgres, RUST, "");
    let client = project.runtime.block_on(project.database.as_ref().unwrap().client());
    let execute = |sql: &str| flow::execute(&project.runtime, &client, sql);
    let send = |session: &str| format!("SELECT sprag_send('work', '{}'::jsonb, 'Go', '{session}')", approval());
    let host = project.run();
    // The retry time keeps hosts from routing these rows.
    execute(&format!("{}; {}; UPDATE sprag_staged SET retry_at = 1e15", send("in-time"), send("delayed")));
    let too_late = start_waiting(&host, &["delayed", "in-time", "late"]);
    assert_eq!(host.stop(), Some(0));
    wait_until(too_late);
    execute(&send("late"));
    execute("UPDATE sprag_staged SET retry_at = NULL WHERE header LIKE '%in-time%'");

    let host = project.run();
    assert_result(&host, "in-time", &approval());
    assert_result(&host, "late", &Value::Null);
    execute("UPDATE sprag_staged SET retry_at = NULL");
    assert_result(&host, "delayed", &approval());
}

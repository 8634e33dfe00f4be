//! A signal that was durable before its timeout wins, even if no host was running.
//!
//! Scheduled and staged signals that are in time are sent before their workflows start, so that the results do not
//! depend on the machine's speed. The RabbitMQ cases run on the servers of `rabbitmq.rs`.

use std::{fs, time::Duration};

use serde_json::{Value, json};
use sprag_clock::now;
use sprag_core::time::Timestamp;
use sprag_testkit::databases::rabbitmq::RabbitMq;
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, until},
};

use super::fixture::{Engine, Project, RUST, answer, call, sprag, until_status};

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

pub(crate) fn check_quorum_queue_on_the_embedded_engine(server: &RabbitMq) {
    check_rabbitmq_signals(server, Engine::Embedded, "'x-queue-type': 'quorum', 'x-single-active-consumer': True");
}

pub(crate) fn check_classic_queue_on_postgresql(server: &RabbitMq) {
    check_rabbitmq_signals(server, Engine::Postgres, "'x-queue-type': 'classic'");
}

fn check_rabbitmq_signals(server: &RabbitMq, engine: Engine, queue_arguments: &str) {
    // The host has to stop within this time.
    const TIMEOUT_MILLIS: u64 = 4_000;
    let project = Project::new(engine, RUST, "rabbitmq.main = { url = 'file:url.txt', prefetch = 2 }");
    let source = "source = { transport = 'main', queue = 'signals', session_from = 'key', max_backlog = 2 }";
    project.configure("name = 'work',", &format!("name = 'work', {source},"));
    fs::write(project.path().join("url.txt"), server.url()).expect("write the URL");
    server.pika(&format!("channel.queue_declare('signals', durable=True, arguments={{{queue_arguments}}})"));
    let publish = |code: &str| {
        server.pika(&format!(
            "def go(key, **more): channel.basic_publish('', 'signals', '7', \
             pika.BasicProperties(type='Go', headers={{'key': key}}, **more))\n{code}"
        ))
    };
    let output = |host: &Host, session: &str| -> Value {
        until_status(host, session, "completed");
        let detail = host.get(&format!("/api/workflows/detail?session={session}&type=Script"));
        serde_json::from_str(detail["output"]["text"].as_str().expect("it has an output")).expect("JSON")
    };
    let host = project.run();
    let start = |sessions: &[&str], nodes: Value| {
        let message = |session| json!({ "session": session, "type": "Script", "body": { "seq": nodes } });
        host.send("work.inbound", &Vec::from_iter(sessions.iter().map(|session| message(session.to_string()))));
        sessions.iter().for_each(|session| until_status(&host, session, "waiting"));
    };
    start(&["slow-clock", "no-clock"], json!([{ "receive": ["Go"] }, { "elapsed": true }]));
    let in_time = now().0 / 1_000;
    start(&["in-time", "undated", "late"], json!([{ "receive": ["Go"], "timeout": TIMEOUT_MILLIS }]));
    let too_late = now().after(Duration::from_millis(TIMEOUT_MILLIS));
    assert_eq!(host.stop(), Some(0));
    // The first messages make the connector pause before it reaches the signals.
    publish(&format!(
        "for _ in range(10): go('other')\ngo('late', timestamp={})\ngo('in-time', timestamp={in_time})\ngo('undated')",
        too_late.0 / 1_000 + 1
    ));
    wait_until(too_late);

    let host = project.run();
    for (session, expected) in [("in-time", json!([7])), ("undated", json!([7])), ("late", json!([null]))] {
        assert_eq!(output(&host, session), expected, "{session}");
    }
    // The next sleep or timeout would count from the workflow's clock.
    publish("go('slow-clock', timestamp=1)\ngo('no-clock')");
    for session in ["slow-clock", "no-clock"] {
        let output = output(&host, session);
        assert!(output[1].as_u64() >= Some(TIMEOUT_MILLIS), "{session}: {output}");
    }
}

mod variants {
    use super::*;

    #[test]
    fn a_scheduled_signal_counts_from_its_due_time_on_postgresql() {
        a_scheduled_signal_counts_from_its_due_time(Engine::Postgres);
    }
}

//! A change in `env` or `config` stops exactly the loops whose function has read the value, in each language.

use std::fs;

use serde_json::{Value, json};
use sprag_tests::host::Host;

use super::fixture::{
    Engine, JAVASCRIPT, PYTHON, Project, RUST, answer, finish, go, is_on_disk, signal, sprag, start, until_status,
};

const VARIABLES: &str = "env = { REGIONS = 'file:regions', KEY = 'file:key' }, grant =";
const SECRETS: [&str; 4] = ["oslo,riga", "riga,oslo", "key-hunter2", "key-hunter3"];

/// Evaluates `read`, and repeats `operation` with a wait in between.
fn rounds(read: Value, operation: impl Fn(u32) -> Value) -> Value {
    json!({ "seq": [read, operation(1), go(), operation(2)] })
}

/// Discards the value, which the workflow's result would otherwise store.
fn read(source: &str) -> Value {
    json!({ "try": { "seq": [] }, "finally": { "setting": source } })
}

fn step(_round: u32) -> Value {
    json!({ "step": "ship" })
}

fn call(_round: u32) -> Value {
    json!({ "call": "work", "type": "Plain", "session": "callee", "json": { "value": 1 } })
}

fn with_args(operation: fn(u32) -> Value) -> impl Fn(u32) -> Value {
    move |round| {
        let mut node = operation(round);
        node["args"] = json!([round]);
        node
    }
}

fn write(project: &Project, name: &str, value: &str) {
    fs::write(project.path().join(name), value).expect("the project is writable");
}

/// Continues the workflow, which must stop with an error about this subject.
fn expect_stop(host: &Host, session: &str, subject: &str) {
    signal(host, session, "Go", "go");
    until_status(host, session, "failed");
    let error = &host.items(&format!("/api/workflows?session={session}"))[0]["error"];
    assert_eq!(error["kind"], "environment-changed", "{session}: {error}");
    assert!(error["text"].as_str().is_some_and(|text| text.starts_with(subject)), "{session}: {error}");
}

fn retry(project: &Project, host: &Host, session: &str) {
    sprag(project, &format!("workflows retry --session {session} --yes")).done();
    until_status(host, session, "completed");
    assert_eq!(answer(host, session).status, 200, "{session}");
}

fn only_read_values_stop_a_loop(engine: Engine, component: &str) {
    let reads_whole_environment = component == RUST;
    let subject = |name| if reads_whole_environment { "a value in `env`".into() } else { format!("`{name}` in `env`") };
    let project = Project::new(engine, component, "");
    project.configure("grant =", VARIABLES);
    write(&project, "regions", SECRETS[0]);
    write(&project, "key", SECRETS[2]);
    let mut host = project.run();
    let workflows = [
        ("rotated", rounds(read("env"), step)),
        ("copied", rounds(read("all"), step)),
        ("steps", rounds(read("env"), step)),
        ("calls", rounds(read("env"), call)),
        ("step-args", rounds(read("env"), with_args(step))),
        ("call-args", rounds(read("env"), with_args(call))),
        ("in-a-step", rounds(json!({ "step": "settings", "reads": "env" }), step)),
        ("unread", rounds(json!({ "seq": [] }), step)),
    ];
    start(&host, &workflows);

    write(&project, "key", SECRETS[3]);
    host = project.crash(host);
    expect_stop(&host, "copied", &subject("KEY"));
    retry(&project, &host, "copied");
    if reads_whole_environment {
        expect_stop(&host, "rotated", &subject("KEY"));
    } else {
        finish(&host, "rotated");
    }

    write(&project, "regions", SECRETS[1]);
    host = project.crash(host);
    for session in ["step-args", "call-args", "in-a-step", "unread"] {
        finish(&host, session);
    }
    for session in ["steps", "calls"] {
        expect_stop(&host, session, &subject("REGIONS"));
        retry(&project, &host, session);
    }
    for secret in SECRETS {
        assert!(!host.log().contains(secret) && !is_on_disk(&project, secret), "{secret}");
    }
}

#[test]
fn in_javascript() {
    only_read_values_stop_a_loop(Engine::Embedded, JAVASCRIPT);
}

#[test]
fn in_python() {
    only_read_values_stop_a_loop(Engine::Embedded, PYTHON);
}

#[test]
fn in_rust_on_postgresql() {
    only_read_values_stop_a_loop(Engine::Postgres, RUST);
}

#[test]
fn a_new_key_in_config_stops_the_loops_that_have_asked_for_it() {
    let project = Project::new(Engine::Embedded, JAVASCRIPT, "");
    let host = project.run();
    start(&host, &[("config", rounds(read("config"), step)), ("env", rounds(read("env"), step))]);
    project.configure("config = {}", "config = { regions = 'eu' }");
    let host = project.crash(host);
    finish(&host, "env");
    expect_stop(&host, "config", "`regions` in `config`");

    project.configure("config = { regions = 'eu' }", "config = {}");
    retry(&project, &project.crash(host), "config");
}

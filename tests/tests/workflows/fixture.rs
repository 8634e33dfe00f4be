//! Projects with a handler of `guests/workflows`, whose README describes the scripts, and requests to their hosts.

#![allow(clippy::unwrap_used, reason = "a failing helper fails its test")]

use std::{fs, ops::Deref};

use serde_json::{Value, json};
use sprag_core::ids::Digest;
use sprag_testkit::databases::{Database, migrated_database};
use sprag_tests::{
    flow,
    host::{Answer, Ended, Host, PATIENCE, Place, guest, until},
};
use tokio::runtime::Runtime;

use super::provider::Provider;

pub(super) const JAVASCRIPT: &str = "workflows-javascript";
pub(super) const PYTHON: &str = "workflows-python";
pub(super) const RUST: &str = "workflows-rust";
pub(super) const COMMON: &str = r#"
host.console = "127.0.0.1:0"
handler.work = { limits.time = "1h", grant = ["state", "sql:embedded", "http:127.0.0.1"] }
"#;
/// The handler imports SQL, and that grant needs this inbox.
pub(super) const ENDPOINT: &str =
    "endpoint = [{ name = 'work', queries = ['Progress'], inbox.mode = 'transaction' }]\n";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Engine {
    Embedded,
    Postgres,
}

/// A project with the endpoint and handler `work`, which may send requests to `provider`.
pub(super) struct Project {
    place: Place,
    pub(super) provider: Provider,
    pub(super) database: Option<Database>,
    pub(super) runtime: Runtime,
}

impl Project {
    /// `settings` is appended to `sprag.toml`.
    pub(super) fn new(engine: Engine, component: &str, settings: &str) -> Self {
        let runtime = flow::runtime();
        let provider = Provider::start();
        let database = (engine == Engine::Postgres).then(|| runtime.block_on(migrated_database()));
        let mut config = COMMON.replace("http:127.0.0.1", &format!("http:{}", provider.address)) + ENDPOINT;
        if component != RUST {
            config = config.replace("\"sql:embedded\", ", "").replace("grant =", "config = {}, grant =");
        }
        if let Some(database) = &database {
            config = on_postgres(&config, &runtime.block_on(database.role()));
        }
        let place = Place::new(&(config + settings), &[(component, "work")]);
        if let Some(database) = &database {
            flow::set_url(&place, database.url());
        }
        Self { place, provider, database, runtime }
    }

    /// Replaces text in `sprag.toml`.
    pub(super) fn configure(&self, old: &str, new: &str) {
        let path = self.path().join("sprag.toml");
        let config = fs::read_to_string(&path).unwrap();
        assert!(config.contains(old), "{config}");
        fs::write(path, config.replace(old, new)).unwrap();
    }

    /// A step node that posts to the provider's path `SESSION/NAME`, and counts its commits under the same text. It
    /// gives up after one failed try.
    pub(super) fn step(&self, session: &str, name: &str) -> Value {
        let path = format!("{session}/{name}");
        json!({ "step": name, "post": self.provider.url(&path), "count": path, "giveUpAfter": 0 })
    }

    /// Kills the host, and starts another that does not have to wait for its leases.
    pub(super) fn crash(&self, host: Host) -> Host {
        host.kill();
        if let Some(database) = &self.database {
            self.runtime.block_on(async { database.client().await.batch_execute(flow::EXPIRE_LEASES).await }).unwrap();
        }
        self.run()
    }
}

impl Deref for Project {
    type Target = Place;

    fn deref(&self) -> &Place {
        &self.place
    }
}

/// Changes a configuration to the PostgreSQL engine, whose URL is in `database.txt`.
pub(super) fn on_postgres(config: &str, sql_role: &str) -> String {
    let store = format!("store.db = {{ kind = 'postgres', url = 'file:database.txt', sql_role = '{sql_role}' }}");
    format!("{config}host.engine = 'db'\n{store}\n").replace("sql:embedded", "sql:db")
}

/// The Rust handler on the embedded engine, without a provider.
pub(super) fn project(settings: &str) -> Place {
    Place::new(&format!("{COMMON}{ENDPOINT}{settings}"), &[(RUST, "work")])
}

pub(super) fn sprag(place: &Place, line: &str) -> Ended {
    place.sprag(&Vec::from_iter(line.split(' ')))
}

pub(super) fn original() -> Vec<u8> {
    fs::read(guest(RUST)).unwrap()
}

/// A version whose `random` node names its second step `recall` instead of `record`.
pub(super) fn renamed() -> Vec<u8> {
    patched(b"record", b"recall")
}

/// A version of the Rust handler with one string constant replaced.
pub(super) fn patched<const N: usize>(old: &[u8; N], new: &[u8; N]) -> Vec<u8> {
    let mut component = original();
    for start in 0..component.len() {
        if component[start..].starts_with(old) {
            component[start..start + N].copy_from_slice(new);
        }
    }
    component
}

/// The same code with another digest, because a custom section is appended.
pub(super) fn with_section(mut component: Vec<u8>, number: u8) -> Vec<u8> {
    component.extend([0, 3, 1, b'v', number]);
    component
}

pub(super) fn digest(component: &[u8]) -> String {
    Digest::of(component).to_string()
}

pub(super) fn deploy(place: &Place, component: &[u8], flags: &[&str]) -> Ended {
    fs::write(place.path().join("work.wasm"), component).unwrap();
    place.sprag(&[&["deploy", "work.wasm"][..], flags].concat())
}

pub(super) fn go() -> Value {
    json!({ "receive": ["Go"] })
}

/// The call's id is the session, so a repeat waits for the same workflow.
pub(super) fn call(host: &Host, session: &str, script: &Value, timeout: &str) -> Answer {
    let path = format!("/api/call/work?type=Script&session={session}&timeout={timeout}");
    host.api().post(&path, session, script).unwrap()
}

pub(super) fn progress(host: &Host, session: &str) -> Value {
    host.api().post(&format!("/api/query/work?type=Progress&session={session}"), session, &json!({})).unwrap().ok()
}

/// Starts the workflows with calls, and returns when all of them wait for `Go`.
pub(super) fn start(host: &Host, workflows: &[(&str, Value)]) {
    for (session, script) in workflows {
        assert_eq!(call(host, session, script, "1ms").status, 202, "{}", host.log());
    }
    for (session, _) in workflows {
        until(&format!("{session} waits for Go"), PATIENCE, || {
            (progress(host, session)["waitingFor"] == json!(["receive Go"])).then_some(())
        });
    }
}

/// Returns when the signal is stored in its workflow.
pub(super) fn signal(host: &Host, session: &str, event_type: &str, body: &str) {
    let id = format!("{session}-{event_type}-{}", &digest(body.as_bytes())[..8]);
    host.send("work", &[json!({ "id": id, "session": session, "type": event_type, "body": { "text": body } })]);
    host.outcome(&id, "completed");
}

/// Sends `Go`, and returns the result that the starting call gets.
pub(super) fn finish(host: &Host, session: &str) -> Value {
    signal(host, session, "Go", "go");
    let answer = call(host, session, &json!({}), "50s");
    assert_eq!(answer.status, 200, "{answer:?}\n{}", host.log());
    answer.json
}

/// Whether a file of the data directory contains the text.
pub(super) fn is_on_disk(place: &Place, text: &str) -> bool {
    let paths = fs::read_dir(place.path().join(".sprag")).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.is_file()).any(|path| String::from_utf8_lossy(&fs::read(path).unwrap()).contains(text))
}

/// Starts a workflow with a call, and returns when it waits for the operation, such as `receive Go`.
pub(super) fn start_at(host: &Host, session: &str, script: &Value, operation: &str) {
    call(host, session, script, "1ms");
    let path = format!("/api/workflows?session={session}&waiting_for={}", operation.replace(' ', "+"));
    until(&format!("{session} waits for {operation}"), PATIENCE, || host.items(&path).pop());
}

pub(super) fn until_status(host: &Host, session: &str, status: &str) {
    let path = format!("/api/workflows?session={session}&status={status}");
    until(&format!("{session} is {status}"), PATIENCE, || host.items(&path).pop());
}

/// Waits for the answer to the call that started the session's workflow.
pub(super) fn answer(host: &Host, session: &str) -> Answer {
    call(host, session, &json!({}), "50s")
}

/// A node that calls `Script` in another session.
pub(super) fn call_node(session: &str, script: &Value) -> Value {
    json!({ "call": "work", "type": "Script", "session": session, "json": script })
}

/// How many steps with this `count` have committed.
pub(super) fn count(host: &Host, key: &str) -> u64 {
    let answer = host.api().get(&format!("/api/state/value?endpoint=work&key={key}")).unwrap();
    if answer.status == 404 {
        return 0;
    }
    answer.ok()["value"].as_str().unwrap().parse().unwrap()
}

/// A string is sent as the body's text, and any other value as JSON.
pub(super) fn message(session: &str, event_type: &str, body: Value) -> Value {
    json!({ "session": session, "type": event_type, "body": body })
}

/// Waits until the session has exactly this many dead letters.
pub(super) fn dead_letters(host: &Host, session: &str, count: usize) -> Vec<Value> {
    let path = format!("/api/dead-letters?session={session}");
    until(&format!("{session} has {count} dead letters"), PATIENCE, || {
        Some(host.items(&path)).filter(|letters| letters.len() == count)
    })
}

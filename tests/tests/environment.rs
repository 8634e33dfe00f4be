//! Environment variables of a JavaScript handler, which is built once and loaded with different values.

mod changes;

use std::{fs, path::Path, process::Command};

use serde_json::{Value, json};
use sprag_tests::host::{Answer, Host, PATIENCE, Place, until};

const CONFIG: &str = r#"
host.console = "127.0.0.1:0"
endpoint = [{ name = "work", inbox.mode = "transaction" }]

[handler.work]
grant = ["state", "config", "http:api.invalid"]
# Less than the engine's snapshot.
limits = { time = "1h", memory = "4MiB" }

[handler.work.env]
MAIL_KEY = "file:key"
REGION = "file:region"
NODE_ENV = "staging"
PORT = 25
ASSIGNED = "host"
REGIONS = "file:regions"
"#;
const SCENARIO: &str = r#"
faults = []
given.env.work.MAIL_KEY = "key-of-the-scenario"

[[step]]
send = { type = "Ship", session = "a" }

[[step]]
send = { type = "Go", session = "a" }
expect.workflows = [{ session = "a", phase = "completed", result = ["file:region 19", "file:region 19"] }]
"#;
const FIRST_KEY: &str = "key-hunter2";
const VALUES: [(&str, &str); 3] = [("key", FIRST_KEY), ("region", "eu"), ("regions", "eu,us")];
const RELOADED: &str = "secrets and certificates reloaded";

#[test]
fn variables_reach_top_level_code_and_can_change() {
    let directory = tempfile::tempdir().unwrap();
    let place = build(directory.path());
    let host = place.run();
    messages_start_from_the_loaded_memory(&host);
    only_the_host_can_initialize(&host);
    a_retry_accepts_a_rotated_secret_in_arguments(&place, &host);
    a_changed_argument_stops_a_workflow_until_it_is_restored(&place, &host);
    changes::a_new_reference_stops_the_loops_that_have_read_it(&place, &host);
    an_invalid_value_leaves_the_previous_one(&place, &host);
    secrets_are_neither_logged_nor_stored(&place, host);
    changes::a_written_value_stops_only_loops_without_arguments(&place);
}

fn build(parent: &Path) -> Place {
    Place::of(parent).sprag(&["new", "work", "--lang", "javascript", "--with", "state,config,http"]).done();
    let place = Place::of(&parent.join("work"));
    let sources = [
        ("sprag.toml", CONFIG),
        ("handler.js", include_str!("environment/handler.js")),
        ("defaults.js", "process.env.ASSIGNED = 1;"),
        ("node_modules/library/package.json", "{}"),
        ("node_modules/library/index.js", include_str!("environment/library.cjs")),
        ("loops.js", include_str!("environment/loops.js")),
    ];
    for (name, text) in sources.into_iter().chain(VALUES) {
        write(&place, name, text);
    }
    let warnings = place.sprag(&["build"]).done().stderr;
    assert!(warnings.contains("top-level code fails without environment variables"), "{warnings}");
    place
}

fn write(place: &Place, name: &str, text: &str) {
    let path = place.path().join(name);
    fs::create_dir_all(path.parent().expect("a file has a directory")).expect("the directory is created");
    fs::write(path, text).expect("the file is written");
}

fn change(place: &Place, host: &Host, file: &str, value: &str, expected: &str) {
    write(place, file, value);
    let start = host.log().len();
    host.signal(libc::SIGHUP).expect("the host runs");
    until(expected, PATIENCE, || host.log()[start..].contains(expected).then_some(()));
}

/// A repeat waits for the same answer.
fn call(host: &Host, event_type: &str, session: &str, timeout: &str) -> Answer {
    let path = format!("/api/call/work?type={event_type}&session={session}&timeout={timeout}");
    host.api().post(&path, &format!("{session}-{}", host.pid()), &json!({})).expect("the host responds")
}

fn read(host: &Host, session: &str) -> Value {
    call(host, "Read", session, "50s").ok()
}

fn wait_for_workflow(host: &Host, session: &str, filter: &str) -> Value {
    until(filter, PATIENCE, || host.items(&format!("/api/workflows?session={session}&{filter}")).pop())
}

fn start_workflow(host: &Host, session: &str) {
    call(host, "Ship", session, "1ms");
    wait_for_workflow(host, session, "waiting_for=receive+Go");
}

fn send(host: &Host, event_type: &str, session: &str) {
    let id = format!("{session}-{event_type}");
    host.send("work", &[json!({ "id": id, "session": session, "type": event_type, "body": { "text": "" } })]);
}

fn messages_start_from_the_loaded_memory(host: &Host) {
    let expected = json!({
        "key": FIRST_KEY.to_uppercase(),
        "text": "a;\nb;\nc",
        "all": {
            "ASSIGNED": "1", "MAIL_KEY": true, "NODE_ENV": "staging", "PORT": "25", "REGION": "eu",
            "REGIONS": "eu,us",
        },
        "unset": "default",
        "guarded": "eu",
        "mode": "staging",
        "library": { "isNode": false, "regions": ["eu", "eu", "eu", "eu", "eu"], "mode": "production" },
    });
    let first = read(host, "first");
    let second = read(host, "second");
    assert_eq!(first["settings"], expected);
    assert_eq!(second["settings"], expected);
    assert_eq!(first["loadedAt"], second["loadedAt"]);
    assert_ne!(first["random"], second["random"]);
}

fn only_the_host_can_initialize(host: &Host) {
    assert_eq!(call(host, "$sprag/initialize", "imitation", "50s").ok(), "$sprag/initialize");
    assert_eq!(host.log().matches("top level with [env:MAIL_KEY]").count(), 1, "{}", host.log());
}

fn a_retry_accepts_a_rotated_secret_in_arguments(place: &Place, host: &Host) {
    start_workflow(host, "rotated");
    change(place, host, "key", "key-hunter2-new", RELOADED);
    send(host, "Go", "rotated");
    wait_for_workflow(host, "rotated", "status=failed");
    place.sprag(&["workflows", "retry", "--session", "rotated", "--yes"]).done();
    wait_for_workflow(host, "rotated", "status=completed");
    assert_eq!(call(host, "Ship", "rotated", "50s").ok(), json!(["eu 11", "eu 15"]));
    assert_eq!(read(host, "reloaded")["loadedAt"], read(host, "first")["loadedAt"]);
}

fn a_changed_argument_stops_a_workflow_until_it_is_restored(place: &Place, host: &Host) {
    start_workflow(host, "changed");
    change(place, host, "region", "us", RELOADED);
    send(host, "Go", "changed");
    let failed = wait_for_workflow(host, "changed", "status=failed").to_string();
    assert!(failed.contains("with other arguments"), "{failed}");
    change(place, host, "region", "eu", RELOADED);
    place.sprag(&["workflows", "retry", "--session", "changed", "--yes"]).done();
    wait_for_workflow(host, "changed", "status=completed");
    assert_eq!(call(host, "Ship", "changed", "50s").ok(), json!(["eu 15", "eu 15"]));
}

fn an_invalid_value_leaves_the_previous_one(place: &Place, host: &Host) {
    change(place, host, "key", "bad-hunter2", "MAIL_KEY is invalid: [env:MAIL_KEY]");
    assert_eq!(read(host, "kept")["settings"]["key"], "KEY-HUNTER2-NEW");
}

fn secrets_are_neither_logged_nor_stored(place: &Place, host: Host) {
    send(&host, "Fail", "failing");
    let event = host.outcome("failing-Fail", "failed").to_string();
    assert!(event.contains("the provider refused [env:MAIL_KEY]"), "{event}");
    let refusal = format!("{:?}", call(&host, "Refuse", "refusing", "50s"));
    assert!(refusal.contains("401 /SEND?KEY=[ENV:MAIL_KEY] with [env:MAIL_KEY]"), "{refusal}");
    assert!(!host.log().contains("hunter2"), "{}", host.log());
    host.stop();
    let mut search = Command::new("grep");
    search.args(["-rlF", "hunter2", ".sprag", "handlers"]).current_dir(place.path());
    assert_eq!(search.status().expect("grep runs").code(), Some(1));
}

fn commands_load_the_handler_with_its_variables(place: &Place) {
    place.sprag(&["check"]).done();
    let output = place.sprag(&["invoke", "work", "--type", "Fail", "--body", "{}"]).stdout;
    assert!(output.contains("the provider refused [env:MAIL_KEY]") && !output.contains("hunter2"), "{output}");
    write(place, "scenarios/ship.toml", SCENARIO);
    place.sprag(&["test", "scenarios/ship.toml", "--no-build"]).done();

    write(place, "sprag.toml", &CONFIG.replace("MAIL_KEY", "OTHER"));
    let checked = place.sprag(&["check"]);
    assert_ne!(checked.code, Some(0));
    let output = checked.stdout + &checked.stderr;
    for part in ["`env` of [handler.work]: Error: MAIL_KEY is invalid: undefined", "handler.js:12"] {
        assert!(output.contains(part), "{output}");
    }
    write(place, "sprag.toml", CONFIG);
}

fn top_level_entropy_is_drawn_for_each_message(place: &Place) {
    for kind in ["direct", "cached", "alias", "callback"] {
        let repeated = if kind == "direct" { "that statement" } else { "all top-level" };
        let mut host = place.spawn_with(&["run"], [("SPRAG_HANDLER__WORK__ENV__SEEDED", kind)]);
        host.ready();
        let first = read(&host, &format!("first-{kind}"));
        let second = read(&host, &format!("second-{kind}"));
        assert_ne!(first["seed"], second["seed"], "{kind}");
        // The place's hosts append to one log.
        let whole_log = host.log();
        let log = whole_log.rsplit_once("INFO stopped").map_or(whole_log.as_str(), |(_, latest)| latest);
        assert!(log.contains("top-level code calls crypto.randomUUID()") && log.contains(repeated), "{log}");
        // The statements before that call still run once, unless a callback hides which one made it.
        assert!(kind == "callback" || log.matches("top level with").count() == 1, "{log}");
        host.stop();
    }
}

fn stored_versions_get_new_values(place: &Place) {
    let host = place.run();
    let mut component = fs::read(place.handler("work")).expect("the component is built");
    // The file's last JSON ends with the mark's seed, `…,N]}`. Another seed changes the digest, but no code.
    let digit = component.windows(2).rposition(|end| end == b"]}").expect("the component has a mark") - 1;
    component[digit] ^= 1;
    fs::write(place.path().join("work.wasm"), component).expect("the file is written");
    place.sprag(&["deploy", "work.wasm"]).done();
    change(place, &host, "key", "key-of-version-2", RELOADED);
    let mut sessions = 0..;
    until("the version has the new key", PATIENCE, || {
        (read(&host, &sessions.next()?.to_string())["settings"]["key"] == "KEY-OF-VERSION-2").then_some(())
    });
    host.stop();
}

mod variants {
    use super::*;

    #[test]
    fn commands_and_other_hosts() {
        let directory = tempfile::tempdir().unwrap();
        let place = build(directory.path());
        commands_load_the_handler_with_its_variables(&place);
        top_level_entropy_is_drawn_for_each_message(&place);
        stored_versions_get_new_values(&place);

        write(&place, "key", FIRST_KEY);
        let mut portable = place.spawn_with(&["run"], [("SPRAG_PORTABLE", "1")]);
        portable.ready();
        messages_start_from_the_loaded_memory(&portable);
        portable.stop();

        let run = place.command(&["run"]);
        let mut limited = Command::new("sh");
        limited.args(["-c", "ulimit -v 4000000 && exec \"$0\" run"]).arg(run.get_program()).current_dir(place.path());
        limited.envs(run.get_envs().filter_map(|(name, value)| Some((name, value?))));
        let mut limited = place.start(limited);
        // The engine is compiled again, with bounds checks.
        until("the host is ready", 10 * PATIENCE, || {
            (limited.found() && limited.api().get("/readyz").ok()?.status == 200).then_some(())
        });
        assert!(limited.log().contains("without the instance pool"));
        messages_start_from_the_loaded_memory(&limited);
    }
}

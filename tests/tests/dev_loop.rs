//! The development loop: rebuilding on save, configuration changes, `send --wait`, failure logs and printed hints.

use std::{env, fs, path::Path, process::Command, time::Duration};

use serde_json::{Value, json};
use sprag_testkit::databases::migrated_database;
use sprag_tests::host::{Ended, Host, PATIENCE, Place, binary, until};

/// The hang guard of a build.
pub(crate) const BUILD: Duration = Duration::from_secs(150);
const PORTS: [(&str, &str); 3] = [
    ("SPRAG_HOST__CONSOLE", "127.0.0.1:0"),
    ("SPRAG_EMBEDDED__LISTEN", "off"),
    ("SPRAG_EMBEDDED__ADMINISTRATION", "off"),
];
const WORK: &str = r#"
[[queue]]
name = "work"
requires_session = true

[[endpoint]]
name = "work"
source = { queue = "work" }
inbox = { mode = "record" }
"#;
const GRANTS: &str = r#"
[handler.guest]
grant = ["state", "http:127.0.0.1"]
config = { key = "hunter2" }
limits.time = "1h"
"#;
const GUEST: [(&str, &str); 1] = [("conformance-rust", "guest")];

fn shell(place: &Place, script: &str) -> Command {
    let mut shell = Command::new("sh");
    for (name, value) in place.command(&[]).get_envs() {
        match value {
            Some(value) => shell.env(name, value),
            None => shell.env_remove(name),
        };
    }
    let tools = env::var("SPRAG_TOOLS").unwrap_or(concat!(env!("CARGO_MANIFEST_DIR"), "/../.work/tools").to_owned());
    let path = format!("{}:{}", binary().with_file_name("").display(), env::var("PATH").unwrap_or_default());
    shell.args(["-ec", script]).current_dir(place.path()).env("SPRAG_TOOLS", tools).env("PATH", path).envs(PORTS);
    shell
}

#[track_caller]
pub(crate) fn paste(place: &Place, script: &str, code: i32) -> Ended {
    let output = shell(place, script).output().expect("sh runs");
    let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    assert_eq!(output.status.code(), Some(code), "{script}\n{stdout}\n{stderr}");
    Ended { code: Some(code), stdout, stderr }
}

pub(crate) fn start(place: &Place, command: &str) -> Host {
    let mut host = place.start(shell(place, &format!("exec {command}")));
    until("the host starts", PATIENCE, || host.found().then_some(()));
    host
}

/// Saves a file and waits until the host prints `expected` once more.
pub(crate) fn save(host: &Host, file: &Path, content: &str, expected: &str) {
    let before = host.log().matches(expected).count();
    fs::write(file, content).expect("the file is writable");
    until(expected, BUILD, || (host.log().matches(expected).count() > before).then_some(()));
}

fn suggested_send(host: &Host) -> String {
    until("a hint", BUILD, || Some(host.log().split_once("; try: ")?.1.split_once('\n')?.0.to_owned()))
}

fn quoted_hint(output: &Ended) -> &str {
    output.stderr.split('`').nth(1).unwrap_or_else(|| panic!("no hint: {output:?}"))
}

#[test]
fn configuration_changes_are_applied_or_reported() {
    let place = Place::new("", &GUEST);
    let file = place.path().join("sprag.toml");
    fs::remove_file(&file).unwrap();
    fs::write(place.path().join("app.py"), "print('not a handler')").unwrap();
    let host = start(&place, "sprag dev");
    until("the application is not built", PATIENCE, || host.log().contains("no Sprag SDK").then_some(()));
    let link = paste(&place, "sprag console", 0).stdout;
    let ticket = json!({ "ticket": link.trim().split_once("#ticket=").unwrap().1 });
    let sign_in = host.api().post("/api/session", "key", &ticket).unwrap().ok();

    assert_eq!(host.items("/api/handlers")[0]["state"], "refused");
    save(&host, &file, GRANTS, "ready in");
    paste(&place, &suggested_send(&host), 0);

    let send = "sprag send work --session s --type Conformance --body {} --wait";
    let queue = host.items("/api/endpoints")[0]["source"].as_str().unwrap().to_owned();
    assert!(paste(&place, send, 1).stderr.contains(&format!("existing entities: {queue} [SPR0201]")));
    let valid = format!("{WORK}start_without = ['endpoint:{queue}']\n{GRANTS}");
    save(&host, &file, &valid, "ready in");
    paste(&place, send, 0);

    save(&host, &file, &valid.replace("source", "sorce"), "not applied");
    assert!(host.log().contains("sprag.toml:8:1"), "{}", host.log());
    paste(&place, host.log().lines().find(|line| line.starts_with("  sprag explain")).unwrap(), 0);
    paste(&place, send, 0);

    // This file is valid, but the host cannot start with it.
    save(&host, &file, &format!("[host]\nhandlers = \"app.py/x\"\n{valid}"), "not applied");
    paste(&place, send, 0);

    let browser = host.api().with_token(sign_in["token"].as_str().unwrap());
    let events = until("a new connection", PATIENCE, || browser.get("/api/events?endpoint=work").ok()).ok();
    assert_eq!(events["items"].as_array().unwrap().len(), 3);
    assert_eq!(host.stop(), Some(0));
    assert!(!place.path().join(".sprag/host.json").exists());
}

#[test]
fn failed_restarts_lose_nothing() {
    let valid = format!("{WORK}store = 'memory'\n{GRANTS}[[queue]]\nname = 'hold'\n");
    let place = Place::new(&valid, &GUEST);
    let file = place.path().join("sprag.toml");
    let host = start(&place, "sprag dev");
    paste(&place, &format!("{} --id kept; sprag send hold --id held --body x", suggested_send(&host)), 0);
    save(&host, &file, &format!("{valid}# a comment"), "unchanged");

    // With an empty signing key, neither the new configuration nor the previous one starts.
    let key = place.path().join(".sprag/control.key");
    fs::write(&key, "").unwrap();
    save(&host, &file, &format!("{valid}forward_to = 'void'\n[[topic]]\nname = 'void'"), "not serving");
    fs::remove_file(key).unwrap();
    save(&host, &file, &valid, "ready in");
    assert!(paste(&place, "sprag peek hold", 0).stdout.contains("held"));
    paste(&place, "sprag send void --body x", 1);
    paste(&place, "sprag events show kept", 0);
}

#[test]
fn send_waits_for_every_subscriber_that_gets_the_message() {
    let topic = r#"
        [[queue]]
        name = "unread"
        [[topic]]
        name = "shop"
        subscriptions = [
            { name = "all", requires_session = false },
            { name = "eu", requires_session = false, filter = "region = 'eu'" },
        ]
    "#;
    let endpoints = ["all", "eu"].map(|name| {
        format!(
            "[[endpoint]]\nname = '{name}'\nsource = {{ topic = 'shop', subscription = '{name}' }}\n\
                 handlers = ['guest']\ninbox = {{ mode = 'record' }}\n"
        )
    });
    let place = Place::new(&format!("{topic}{}{GRANTS}", endpoints.concat()), &GUEST);
    fs::write(place.path().join("app.py"), "").unwrap();
    let mut host = start(&place, "sprag dev --no-build");
    host.ready();
    let send =
        |rest: &str, code| paste(&place, &format!("sprag send --type Conformance --body {{}} --wait {rest}"), code);
    assert_eq!(send("shop --id a --header region=eu", 0).stdout, "completed a at all\ncompleted a at eu\n");
    assert_eq!(send("shop --id b", 0).stdout, "completed b at all\n");
    assert_eq!(send("shop --id b", 0).stdout, "duplicate b at all: already completed\n");
    assert!(send("unread", 1).stderr.contains("no endpoint of this host recorded it"));

    let lines = r#"{"type": "Other"} {"type": "Conformance", "body": {}}"#.replace("} {", "}\n{");
    let reports = paste(&place, &format!("echo '{lines}' | sprag send shop --file - --wait --json"), 1).stdout;
    let outcome = |line| serde_json::from_str::<Value>(line).unwrap()["events"][0]["outcome"].clone();
    assert_eq!(reports.lines().map(outcome).collect::<Vec<_>>(), ["unsupported", "completed"]);

    paste(&place, "sprag endpoints pause eu --reason test", 0);
    let late = send("shop --header region=eu --timeout 100ms", 75);
    assert!(paste(&place, quoted_hint(&late), 0).stdout.contains("paused"));
    assert!(!host.log().contains("no Sprag SDK"), "--no-build does not look for projects");
}

#[test]
fn send_reports_each_message_of_a_large_file_in_order() {
    let place = Place::new(&format!("{WORK}{GRANTS}"), &GUEST);
    let mut host = start(&place, "sprag dev --no-build");
    host.ready();
    let line = |id: &str, session: usize, body: Value| {
        json!({ "type": "Conformance", "id": id, "session": format!("s{session}"), "body": body }).to_string()
    };
    // Each of the last two would be the abbreviation of this id.
    let long_id = "abcdef0123456789abcdef0123456789";
    paste(&place, &format!("sprag send work --type Conformance --session s --id {long_id} --body {{}} --wait"), 0);
    paste(&place, "sprag send work --type Conformance --session s3 --id m3 --body {} --wait", 0);
    paste(&place, "sprag send work --type Conformance --session s0 --id m7 --body '{\"other\": 1}' --wait", 0);
    let ids = Vec::from_iter((0..120).map(|n| format!("m{n}")).chain([8, 9].map(|end| long_id[..end].to_owned())));
    let lines = Vec::from_iter(ids.iter().enumerate().map(|(n, id)| line(id, n % 7, json!({}))));
    fs::write(place.path().join("messages.jsonl"), lines.join("\n")).unwrap();
    let reports = paste(&place, "sprag send work --file messages.jsonl --wait --json", 1).stdout;
    let summarize = |line| {
        let report = serde_json::from_str::<Value>(line).unwrap();
        json!([report["message_id"], report["events"][0]["outcome"], report["events"][0]["duplicate"]])
    };
    let expected = ids.iter().map(|id| json!([id, if id == "m7" { "dead-lettered" } else { "completed" }, id == "m3"]));
    assert_eq!(Vec::from_iter(reports.lines().map(summarize)), Vec::from_iter(expected));
}

#[test]
fn an_unknown_type_lists_the_known_ones_to_tokens_that_may_read_them() {
    let other = "[[queue]]\nname = 'other'\nrequires_session = false\n[[endpoint]]\nname = 'other'\n\
                 source = { queue = 'other' }\nhandlers = ['guest']\ninbox = false\n";
    let place = Place::new(&format!("{WORK}handlers = ['guest']\nqueries = ['Status']\n{other}{GRANTS}"), &GUEST);
    let mut host = start(&place, "sprag run");
    host.ready();
    let call = "sprag call work --session s --type conformance --body {}";
    let query = "sprag query work --session s --type Status --body {}";
    let send = "sprag send work --session blocked --type conformance --body {} --id typo --wait";
    for command in [call, query, send] {
        let errors = paste(&place, command, 1).stderr;
        assert!(errors.contains("endpoint work handles: Conformance\n"), "{command}: {errors}");
        assert!(!errors.contains("endpoint other"), "{command}: {errors}");
    }
    assert_eq!(host.get("/api/events/typo")["error"]["text"], "no handler for conformance");

    paste(&place, "sprag token create web --role app --entity work > token", 0);
    for command in [call, query] {
        let errors = paste(&place, &format!("SPRAG_TOKEN=$(cat token) {command}"), 1).stderr;
        assert!(errors.contains("no-handler") && errors.contains("with a reader's token"), "{command}: {errors}");
        assert!(!errors.contains("Conformance"), "{command}: {errors}");
    }
}

#[test]
fn send_follows_envelope_ids_and_reused_ids() {
    let place = Place::new(&format!("{}{GRANTS}", WORK.replace("inbox =", "inbox = false #")), &GUEST);
    let _host = start(&place, "sprag run");
    let send = |rest: &str, code| paste(&place, &format!("sprag send work --wait {rest}"), code).stdout;
    for (source, expected) in [("/a", "completed ce at work"), ("/b", "completed ce~")] {
        let event = json!({ "specversion": "1.0", "type": "Conformance", "source": source, "id": "ce", "data": {} });
        let output = send(&format!("--session s --body '{event}'"), 0);
        assert!(output.starts_with(expected), "{output}");
    }
    let fails = r#"{"end": {"as": "exception", "text": "declined"}}"#;
    for (id, session, body, code, expected) in [
        ("x", "a", fails, 1, "failed x at"),
        ("x", "b", "{}", 0, "completed x~"),
        ("y", "c", "{}", 0, "completed y at"),
        ("y", "c", "{}", 0, "completed y at"),
        ("y", "c", fails, 1, "failed y"),
    ] {
        let output = send(&format!("--type Conformance --id {id} --session {session} --body '{body}'"), code);
        assert!(output.starts_with(expected), "{output}");
    }
}

#[test]
fn a_failed_attempt_keeps_its_masked_log() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let database = runtime.block_on(migrated_database());
    for store in ["", "store = 'db'\n[store.db]\nkind = 'postgres'\nurl = 'file:url.txt'"] {
        let place = Place::new(&format!("[host]\nmask = ['$.steps[0].text']\n{WORK}{store}{GRANTS}"), &GUEST);
        fs::write(place.path().join("url.txt"), database.url()).unwrap();
        let mut host = start(&place, "sprag run");
        host.ready();
        let steps = ["4111222", "hunter2 charging 4111222\0\u{1b}[2J"]
            .map(|text| json!({ "op": "log", "level": "debug", "text": text }));
        let send = |id: &str, end: Value, code| {
            let body = json!({ "steps": steps, "end": end });
            paste(
                &place,
                &format!("sprag send work --id {id} --session {id} --type Conformance --body '{body}' --wait"),
                code,
            )
        };
        for output in [
            send("dead", json!({ "as": "dead-letter", "reason": "r", "text": "t" }), 1),
            send("trap", json!({ "as": "exception", "text": "declined" }), 1),
            paste(&place, "sprag events show trap", 0),
        ] {
            assert!(output.stdout.contains("\n  DEBUG *** charging ***\u{fffd}\u{fffd}[2J\n"), "{output:?}");
        }
        let attempt = |event: Value| event["history"][0].clone();
        let log = attempt(host.get("/api/events/trap"))["log"].to_string();
        assert!(log.contains("lib.rs:") && log.contains("declined") && log.contains("at core::panicking"), "{log}");
        send("good", json!({ "as": "done" }), 0);
        assert_eq!(attempt(host.get("/api/events/good"))["why_no_log"], Value::Null);

        let token = paste(&place, "sprag token create viewer --role reader --json", 0).json();
        let as_reader = host.api().with_token(token["token"].as_str().unwrap()).get("/api/events/trap").unwrap().ok();
        paste(&place, "sprag resubmit trap --body {}", 0);
        for (event, why) in [(as_reader, "operator role"), (host.get("/api/events/trap"), "edited")] {
            let entry = attempt(event);
            assert!(entry["log"].is_null() && entry["why_no_log"].to_string().contains(why), "{entry}");
        }
    }
}

#[test]
fn check_warns_about_settings_without_effect() {
    let place = Place::new("[handler.gret]", &[("test-noop", "greet")]);
    let warnings = paste(&place, "sprag check", 0).stderr;
    for expected in ["warning: [handler.gret] has no component", "did you mean [handler.greet]?", "no [[endpoint]]"] {
        assert!(warnings.contains(expected), "{warnings}");
    }
    fs::write(place.path().join("sprag.toml"), format!("{WORK}[handler.greet]")).unwrap();
    assert!(!paste(&place, "sprag check", 0).stderr.contains('['));
}

mod builds {
    use super::*;

    #[test]
    fn first_steps_and_hints_work_when_pasted() {
        let directory = tempfile::tempdir().unwrap();
        let parent = Place::of(directory.path());
        let help = paste(&parent, "sprag --help", 0).stdout;
        let section = help.split_once("First steps:\n").unwrap().1.split_once("\n\n").unwrap().0;
        let steps: Vec<_> = section.lines().filter_map(|line| line.strip_prefix("  ")).collect();
        let [new, cd, dev, send, events] = steps[..] else { panic!("{steps:?}") };
        let created = paste(&parent, new, 0).stderr;
        let next: Vec<_> = created.lines().filter_map(|line| line.strip_prefix("  ")).collect();
        let destination = |cd: &str| paste(&parent, &format!("{cd}; pwd"), 0).stdout;
        assert_eq!((destination(next[0]), &next[1..]), (destination(cd), &[dev][..]));
        let project = Place::of(Path::new(destination(cd).trim()));
        assert_eq!(quoted_hint(&paste(&project, events, 75)), dev);

        let host = start(&project, dev);
        for command in [&suggested_send(&host), send, events] {
            assert!(paste(&project, command, 0).stdout.contains("completed"), "{command}");
        }
        let failed = paste(&project, &format!("{} --id \"it's 1\"", send.replace("world", "")), 1);
        let parked = paste(&project, &format!("{send} --id second"), 75);
        assert!(paste(&project, quoted_hint(&parked), 0).stdout.contains("c1"));

        let file = project.path().join("src/lib.rs");
        let source = fs::read_to_string(&file).unwrap();
        save(&host, &file, &format!("{source} typo"), "not built");
        paste(&project, &suggested_send(&host), 0);
        save(&host, &file, &source.replace("name.is_empty()", "name.len() > 99"), "reloaded");
        paste(&project, quoted_hint(&failed), 0);
        host.outcome("second", "completed");
        assert_eq!(host.stop(), Some(0));

        assert_eq!(paste(&project, "sprag check", 0).stderr, "");
        let mut host = start(&project, "sprag run");
        host.ready();
        assert!(!host.log().contains("WARN"), "{}", host.log());
    }
}

//! `sprag replay` against a running host. The ledger handler fails on any JSON body, and the conformance handler, which
//! executes such a body, is its fix.

use std::{fs, io::ErrorKind, net::TcpListener};

use serde_json::{Value, json};
use sprag_tests::host::{Ended, Host, Place, guest};

const CONFIG: &str = r#"
embedded = { listen = "off", administration = "off" }
queue = [{ name = "work", requires_session = true }, { name = "kept", requires_session = false }, { name = "tally" }]
endpoint = [
    { name = "work", source = { queue = "work" }, handlers = ["app"], inbox = false },
    { name = "kept", source = { queue = "kept" }, handlers = ["app"], inbox = false, keep_bodies = true },
]
handler.app = { grant = ["state", "http:127.0.0.1"], config = { token = "file:token" }, limits.time = "1h" }

[host]
console = "127.0.0.1:0"
"#;

fn project(config: &str) -> Place {
    let project = Place::new(config, &[("test-ledger", "app")]);
    fs::copy(guest("conformance-rust"), project.path().join("new.wasm")).expect("a writable directory");
    fs::write(project.path().join("token"), "topsecret").expect("a writable directory");
    project
}

fn process(host: &Host, queue: &str, id: &str, body: &Value, outcome: &str) {
    host.send(queue, &[json!({ "id": id, "session": id, "type": "Conformance", "body": body })]);
    host.outcome(id, outcome);
}

fn replay(project: &Place, arguments: &str) -> Ended {
    project.sprag(&format!("replay {arguments}").split(' ').collect::<Vec<_>>())
}

fn verdicts(ended: &Ended) -> Value {
    ended.json()["items"].as_array().expect("a listing").iter().map(|item| item["report"]["verdict"].clone()).collect()
}

#[test]
fn a_fix_is_tried_on_a_group_without_effects() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    server.set_nonblocking(true).unwrap();
    let address = server.local_addr().unwrap();
    let project = project(&CONFIG.replace("http:127.0.0.1", &format!("http:{address}")));
    let host = project.run();
    let body = json!({ "steps": [{ "op": "state-set", "key": "paid", "value": "yes" }], "report": "tally" });
    for id in ["a", "b", "c"] {
        process(&host, "work", id, &body, "failed");
    }
    let group = host.items("/api/groups")[0]["key"].as_str().unwrap().to_owned();
    let deployed = replay(&project, "--last 2 --json");
    assert_eq!((deployed.code, verdicts(&deployed)), (Some(1), json!(["still-fails", "still-fails"])));
    let fixed = replay(&project, &format!("--group {group} --component new.wasm")).done();
    assert!(fixed.stderr.starts_with("3 fixed;"), "{fixed:?}");
    for text in ["a at work: fixed", "state paid\n    + yes", "published"] {
        assert!(fixed.stdout.contains(text), "{text}: {fixed:?}");
    }

    let url = format!("http://{address}/charge");
    let request = json!({ "op": "http", "method": "POST", "url": url, "headers": {}, "body": "1" });
    process(&host, "work", "d", &json!({ "steps": [request] }), "failed");
    let report = &replay(&project, "d --component new.wasm --json").json()["items"][0]["report"];
    assert!(report["conclusive"] == false && report["unrecorded"].to_string().contains("/charge"), "{report}");
    assert_eq!(server.accept().unwrap_err().kind(), ErrorKind::WouldBlock);

    for path in ["/api/state", "/api/outbox", "/api/peek?entity=tally"] {
        assert_eq!(host.get(path)["items"], json!([]), "{path}");
    }
    assert!(host.items("/api/events").iter().all(|event| event["outcome"] == "failed" && event["attempts"] == 1));
    let audit = host.items("/api/audit?verb=replay-component&target=d");
    assert!(audit[0]["target"].as_str().unwrap().contains(report["digest"].as_str().unwrap()), "{audit:?}");
}

#[test]
fn completed_events_replay_on_recorded_or_current_state() {
    let project = project(CONFIG);
    let host = project.run();
    for (queue, id) in [("kept", "a"), ("kept", "b"), ("work", "unkept")] {
        process(&host, queue, id, &json!("ok"), "completed");
    }
    host.stop();
    let _host = project.run();
    assert_eq!(
        verdicts(&replay(&project, "--last 9 --endpoint kept --json").done()),
        json!(["unchanged", "unchanged"])
    );
    fs::write(project.path().join("cut.wasm"), b"\0asm\x0d").unwrap();
    for (arguments, code, text) in [
        ("a --current-state", 0, "state count\n    - 1\n    + 3"),
        ("a --component new.wasm", 1, "broken"),
        ("unkept", 1, "keep_bodies"),
        ("unknown", 1, "there is no event"),
        ("--group 0000", 1, "no recorded events"),
        ("a --component sprag.toml", 2, "not a WebAssembly component"),
        ("a --component cut.wasm", 2, "cannot load"),
    ] {
        let ended = replay(&project, arguments);
        assert!(ended.code == Some(code) && (ended.stdout.contains(text) || ended.stderr.contains(text)), "{ended:?}");
    }
}

#[test]
fn roles_and_masks_apply() {
    let project = project(&format!("{CONFIG}mask = ['$.card']"));
    let host = project.run();
    project.sprag(&["state", "set", "stored", r#"{"card":"fromstate"}"#, "--endpoint", "work"]).done();
    let steps = json!([
        { "op": "log", "level": "info", "text": "charging frombody" },
        { "op": "state-set", "key": "by/frombody", "value": r#"{"card":"computed","copy":"frombody","n":"visible"}"# },
        { "op": "state-get", "key": "stored" },
        { "op": "config-get", "key": "token" },
    ]);
    process(&host, "work", "a", &json!({ "card": "frombody", "steps": steps, "report": "tally" }), "failed");
    let ended = replay(&project, "a --component new.wasm --current-state --json");
    assert!(ended.code == Some(1) && ended.stderr.contains("1 fixed (inconclusive)"), "{ended:?}");
    let shown = ended.stdout;
    assert!(shown.contains("charging ***") && shown.contains("visible"), "{shown}");
    for hidden in ["frombody", "fromstate", "computed", "topsecret"] {
        assert!(!shown.contains(hidden), "{hidden}: {shown}");
    }
    process(&host, "work", "b", &json!("notjson"), "failed");
    let opaque = replay(&project, "b --json");
    assert!(verdicts(&opaque) == json!(["still-fails"]) && !opaque.stdout.contains("notjson"), "{opaque:?}");

    for (role, endpoint, status) in [("reader", None, 403), ("operator", None, 200), ("owner", Some("kept"), 404)] {
        let token = host.api().post("/api/tokens", role, &json!({ "name": role, "role": role, "endpoint": endpoint }));
        let token = token.unwrap().ok()["token"].as_str().unwrap().to_owned();
        let preview = host.api().with_token(&token).post("/api/replay", role, &json!({ "event": "a" }));
        assert_eq!(preview.unwrap().status, status, "{role}");
        let upload = project.command(&["replay", "a", "--component", "new.wasm"]).env("SPRAG_TOKEN", token).output();
        assert!(String::from_utf8_lossy(&upload.as_ref().unwrap().stderr).contains("SPR0219"), "{upload:?}");
    }
}

/// Sends messages to the session `s`, and waits until the last one is parked.
fn park(host: &Host, messages: &[(&str, Value)]) {
    for (id, body) in messages {
        host.send("work", &[json!({ "id": id, "session": "s", "type": "Conformance", "body": body })]);
    }
    host.outcome(messages.last().expect("a message").0, "deferred");
}

#[test]
fn stubs_take_a_fix_past_an_unrecorded_request() {
    let project = project(&CONFIG.replace("http:127.0.0.1", "http:pay.invalid"));
    let host = project.run();
    let charge = json!({ "steps": [{ "op": "http-json", "url": "https://pay.invalid/charge" }], "report": "tally" });
    park(&host, &[("a", charge.clone()), ("b", charge.clone()), ("c", charge)]);
    let stub = "[[http]]\nurl = 'https://pay.invalid/*'\nbody = { id = 'ch_1' }\n";
    for (name, text) in [
        ("scenario", format!("faults = []\n{stub}[[step]]\nadvance = '1s'")),
        ("once", format!("{stub}times = 1")),
        ("typo", format!("{stub}stauts = 200")),
        ("empty", String::new()),
    ] {
        fs::write(project.path().join(name), text).unwrap();
    }
    for (arguments, code, text) in [
        ("a", 1, "a at work: gets-further\n  passed the original failure"),
        ("a", 1, "at the unrecorded request GET https://pay.invalid/charge;"),
        ("a --stubs scenario", 0, "ch_1"),
        ("a --stubs scenario", 0, "stubbed: GET https://pay.invalid/charge"),
        ("--session s --stubs scenario", 0, "the session would be unblocked"),
        ("--session s --stubs once", 1, "stopped at b, whose request needs a stub; 1 parked message not reached"),
        ("a --stubs typo", 2, "line 4: unknown field `stauts`"),
        ("a --stubs empty", 2, "no [[http]] table"),
    ] {
        let ended = replay(&project, &format!("{arguments} --component new.wasm"));
        assert!(ended.code == Some(code) && (ended.stdout.contains(text) || ended.stderr.contains(text)), "{ended:?}");
    }
    assert_eq!(verdicts(&replay(&project, "a --stubs scenario --json")), json!(["still-fails"]));
    assert_eq!(host.items("/api/audit?verb=replay-stubs").len(), 1);

    let token = host.api().post("/api/tokens", "t", &json!({ "name": "ann", "role": "operator" })).unwrap().ok();
    let operator = host.api().with_token(token["token"].as_str().unwrap());
    for (key, path, body, status) in [
        ("1", "/api/replay", json!({ "event": "a", "stubs": stub }), 403),
        ("2", "/api/replay/session", json!({ "session": "s", "stubs": stub }), 403),
        ("3", "/api/replay/session", json!({ "session": "s" }), 200),
        ("4", "/api/replay/session/component?session=s", json!({}), 403),
    ] {
        assert_eq!(operator.post(path, key, &body).unwrap().status, status, "{path} {body}");
    }
}

#[test]
fn a_rehearsal_predicts_the_repair() {
    let project = project(&CONFIG.replace("inbox = false }", "inbox = true }"));
    let host = project.run();
    let bodies = [("a", "once"), ("b", "dead"), ("c", "ok"), ("c", "ok"), ("d", "ok"), ("e", "never"), ("f", "ok")];
    park(&host, &bodies.map(|(id, body)| (id, json!(body))));
    let ended = replay(&project, "--session s --json");
    assert_eq!(verdicts(&ended), json!(["fixed", "dead-lettered", "completed", null, "completed", "failed"]));
    let rehearsal = ended.json();
    assert_eq!((ended.code, &rehearsal["end"], &rehearsal["remaining"]), (Some(1), &json!("blocked"), &json!(1)));
    let effects = rehearsal["items"][4]["report"]["differences"].as_array().unwrap();
    let log = effects.iter().find(|effect| effect["subject"] == "log/s").unwrap();
    assert_eq!(log["after"], "a\nc\nd\n");
    for path in ["/api/state", "/api/outbox", "/api/peek?entity=tally"] {
        assert_eq!(host.get(path)["items"], json!([]), "{path}");
    }
    for (arguments, code, text) in [
        ("--session other", 1, "no session"),
        ("--session s --endpoint kept", 1, "no session"),
        ("a --session s", 2, "cannot be used with"),
    ] {
        let ended = replay(&project, arguments);
        assert!(ended.code == Some(code) && ended.stderr.contains(text), "{ended:?}");
    }

    project.sprag(&["resubmit", "a"]).done();
    host.outcome("e", "failed");
    assert_eq!(host.get("/api/state/value?endpoint=work&key=log/s")["value"], log["after"]);
}

#[test]
fn a_rehearsal_masks_earlier_messages_and_stops_at_a_handoff() {
    let project =
        project(&format!("{CONFIG}mask = ['$.card']").replace("limits.time", "limits.recording = '0B', limits.time"));
    let host = project.run();
    let write =
        json!({ "card": "frombody", "steps": [{ "op": "state-set", "key": "k", "value": "frombody visible" }] });
    let read = json!({ "steps": [{ "op": "state-get", "key": "k" }], "report": "tally" });
    let handoff = json!({ "steps": [], "end": { "as": "handoff", "reason": "later" } });
    park(&host, &[("a", write), ("b", read.clone()), ("c", handoff), ("d", read)]);
    let ended = replay(&project, "--session s --component new.wasm --json");
    assert_eq!(verdicts(&ended), json!(["completed", "completed", "handoff"]));
    assert_eq!((ended.code, &ended.json()["remaining"]), (Some(1), &json!(1)));
    assert!(ended.json()["items"][1].to_string().contains("*** visible"), "{ended:?}");
    assert!(!ended.stdout.contains("frombody"), "{ended:?}");
    let audit = host.items("/api/audit?verb=replay-component");
    assert!(audit[0]["target"].as_str().unwrap().starts_with("session s on "), "{audit:?}");

    fs::copy(guest("test-http"), project.path().join("other.wasm")).unwrap();
    let other = replay(&project, "--session s --component other.wasm");
    assert!(other.code == Some(2) && other.stderr.contains("no message ran on the upload"), "{other:?}");
}

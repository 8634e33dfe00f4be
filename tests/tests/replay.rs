//! `sprag replay` against a running host. The ledger handler fails on any JSON body, and the conformance handler, which
//! executes such a body, is its fix.

use std::{fs, io::ErrorKind, net::TcpListener};

use serde_json::{Value, json};
use sprag_tests::host::{Ended, Host, Place, guest};

const CONFIG: &str = r#"
embedded = { listen = "off", administration = "off" }
queue = [{ name = "work", requires_session = true }, { name = "kept" }, { name = "tally" }]
endpoint = [
    { name = "work", source = { queue = "work" } },
    { name = "kept", source = { queue = "kept" }, keep_bodies = true },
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

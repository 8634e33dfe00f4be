//! `sprag state` and its routes, against a running host.

use std::{fs, thread, time::Duration};

use serde_json::{Value, json};
use sprag_tests::host::{Ended, Place, until};

const CONFIG: &str = r#"
embedded = { listen = "off", administration = "off" }
queue = [{ name = "work", requires_session = true }, { name = "other", requires_session = false }, { name = "tally" }]
endpoint = [
  { name = "work", source = { queue = "work" }, handlers = ["ledger"], inbox = false },
  { name = "other", source = { queue = "other" }, handlers = ["ledger"], inbox = false },
]
handler.ledger = { grant = ["state"], limits.time = "1h" }

[host]
console = "127.0.0.1:0"
"#;

fn project(host_settings: &str) -> Place {
    Place::new(&format!("{CONFIG}{host_settings}"), &[("test-ledger", "ledger")])
}

fn state(project: &Place, arguments: &str) -> Ended {
    project.sprag(&format!("state {arguments}").split(' ').collect::<Vec<_>>())
}

#[track_caller]
fn assert_fails(ended: Ended, code: i32, text: &str) {
    assert!(ended.code == Some(code) && ended.stderr.contains(text), "{ended:?}");
}

#[test]
fn writes_are_conditional_audited_and_seen_by_handlers() {
    let project = project("");
    let host = project.run();
    let count = |id: &str| {
        host.send("work", &[json!({ "id": id, "session": "s", "type": "Work", "body": "ok" })]);
        host.outcome(id, "completed");
        state(&project, "get count --json").done().json()
    };
    let (stale, current) = (count("a"), count("b"));
    assert_fails(state(&project, "set count 40"), 1, "--if-version");
    assert_fails(state(&project, &format!("set count 40 --if-version {}", stale["version"])), 1, "has version");
    assert_fails(state(&project, &format!("delete count --if-version {}", stale["version"])), 1, "has version");
    state(&project, &format!("set count 40 --if-version {} --reason repair", current["version"])).done();
    let current = count("c");
    assert_eq!(current["value"], "41");

    let input = &json!({ "key": "count", "version": current["version"], "value": "7" });
    let mut statuses = thread::scope(|scope| {
        let writers = ["1", "2", "3", "4"].map(|key| {
            let api = host.api();
            scope.spawn(move || api.post("/api/state/set", key, input).unwrap().status)
        });
        writers.map(|writer| writer.join().unwrap())
    });
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 409, 409, 409]);

    state(&project, "delete count --force").done();
    assert_fails(state(&project, "get count"), 1, "there is no key");
    assert_eq!(count("d")["value"], "1");
    let audit = host.items("/api/audit?target=count");
    let audit: Value = audit.iter().map(|entry| json!([entry["verb"], entry["reason"]])).collect();
    assert_eq!(audit, json!([["state-delete", null], ["state-set", null], ["state-set", "repair"]]));
}

#[test]
fn values_keep_their_bytes_and_their_expiry() {
    let project = project("");
    let _host = project.run();
    let bytes: Vec<u8> = (0..=255).collect();
    fs::write(project.path().join("bytes"), &bytes).unwrap();
    state(&project, "set ../k?é @bytes --binary --endpoint work --ttl 1h").done();
    assert_eq!(project.command(&["state", "get", "../k?é"]).output().unwrap().stdout, bytes);
    for (option, expires) in [("", true), (" --ttl none", false)] {
        state(&project, &format!("set ../k?é -1 --force{option}")).done();
        assert_eq!(state(&project, "get ../k?é --json").done().json()["expires_at"].is_string(), expires);
    }
    state(&project, "set ../k?é 2 --force --ttl 1ms").done();
    until("the key expires", Duration::from_secs(60), || (state(&project, "get ../k?é").code == Some(1)).then_some(()));
    state(&project, "set ../k?é 3 --endpoint work").done();
    state(&project, "set ../k?é 4 --endpoint other").done();

    fs::write(project.path().join("large"), "x".repeat((1 << 20) + 1)).unwrap();
    for (arguments, text) in [
        ("get ../k?é", "--endpoint"),
        ("set new 1", "work, other"),
        ("set new @large --endpoint work", "limit"),
        ("set new 1 --endpoint work --ttl 0s", "time to live"),
        ("set new 1 --endpoint work --ttl soon", "not a duration"),
        ("set $sprag/timer/s/t 1 --endpoint work", "timers"),
    ] {
        assert_fails(state(&project, arguments), 2, text);
    }
}

#[test]
fn pages_cover_every_endpoint_once() {
    let project = project("");
    let host = project.run();
    let mut expected = Vec::new();
    for (endpoint, number) in (0..33).map(|number| ("work", number)).chain([("other", 0), ("other", 1)]) {
        let key = format!("k:{number:02}");
        let input = json!({ "endpoint": endpoint, "key": key, "version": 0, "value": "" });
        host.api().post("/api/state/set", &format!("{endpoint}{key}"), &input).unwrap().ok();
        expected.push(json!([endpoint, key]));
    }
    for limit in [1, 32, 33, 35] {
        let (mut listed, mut after) = (Vec::new(), Some("0:".to_owned()));
        while let Some(cursor) = after {
            let page = host.get(&format!("/api/state?limit={limit}&after={cursor}"));
            listed.extend(page["items"].as_array().unwrap().iter().map(|it| json!([it["endpoint"], it["key"]])));
            after = page["next"].as_str().map(str::to_owned);
        }
        assert_eq!(listed, expected, "{limit}");
    }
    assert_eq!(state(&project, "list --prefix k:3").done().stdout.matches("k:").count(), 3);
}

#[test]
fn roles_and_masks_apply() {
    let project = project("mask = ['$.card']");
    let host = project.run();
    let value = r#"{"card":"4111","n":1}"#;
    state(&project, &format!("set k {value} --endpoint work")).done();
    let masked = state(&project, "get k").done().stdout;
    assert_eq!(masked, r#"{"card":"***","n":1}"#);
    assert_fails(state(&project, &format!("set k {masked} --force")), 2, "placeholder");
    assert_eq!(state(&project, "get k --unmasked").done().stdout, value);
    assert_eq!(host.items("/api/audit?verb=state-get-unmasked").len(), 1);

    for (role, endpoint, previews, expected) in [
        ("reader", "work", json!([null]), [403, 403, 403, 403]),
        ("operator", "work", json!([masked]), [200, 403, 409, 409]),
        ("owner", "other", json!([]), [403, 403, 403, 403]),
    ] {
        let token = host.api().post("/api/tokens", role, &json!({ "name": role, "role": role, "endpoint": endpoint }));
        let api = host.api().with_token(token.unwrap().ok()["token"].as_str().unwrap());
        let listed = api.get("/api/state").unwrap().ok();
        assert_eq!(
            listed["items"].as_array().unwrap().iter().map(|it| it["preview"].clone()).collect::<Value>(),
            previews
        );
        let responses = [
            api.get("/api/state/value?endpoint=work&key=k"),
            api.get("/api/state/value?endpoint=work&key=k&unmasked=true"),
            api.post("/api/state/set", "1", &json!({ "endpoint": "work", "key": "k", "version": 0, "value": "1" })),
            api.post("/api/state/delete", "2", &json!({ "endpoint": "work", "key": "k", "version": 0 })),
        ];
        assert_eq!(responses.map(|response| response.unwrap().status), expected, "{role}");
    }
}

#[test]
fn timers_are_listed_separately_and_can_be_deleted() {
    let config = CONFIG.replace(r#"["state"]"#, r#"["state", "http:127.0.0.1"], config = {}"#);
    let project = Place::new(&config, &[("conformance-rust", "ledger")]);
    let host = project.run();
    let timer =
        |n| json!({ "op": "set-timer", "name": format!("t{n}"), "delay": 3_600_000, "event_type": "T", "body": "" });
    // These keys sort directly before and after the timers.
    let keys = ["$a", "$z"].map(|key| json!({ "op": "state-set", "key": key, "value": "1" }));
    let steps: Value = (0..40).map(timer).chain(keys).collect();
    host.send("work", &[json!({ "id": "a", "session": "s", "type": "Conformance", "body": { "steps": steps } })]);
    host.outcome("a", "completed");
    assert_eq!(host.items("/api/state").iter().map(|entry| &entry["key"]).collect::<Vec<_>>(), ["$a", "$z"]);
    state(&project, "delete $sprag/timer/s/t7 --force").done();
    assert_eq!(state(&project, "list --timers --prefix s/").done().stdout.matches("$sprag/timer/s/").count(), 39);
}

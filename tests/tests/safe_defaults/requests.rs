//! Requests stay within the memory budget and their permissions, and secrets stay hidden.
#![expect(clippy::unwrap_used, reason = "a failed request in a helper fails the test")]

mod amqp;
mod memory;

use std::fs::{self, File};

use serde_json::{Value, json};
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    host::{Host, Place},
};

const HOST: &str = "host.console = '127.0.0.1:0'\nembedded = { listen = 'off', administration = 'off' }\n";
const WORK: &str = "endpoint = [{ name = 'work' }]\n";
const CONFORMANCE: [(&str, &str); 1] = [("conformance-rust", "guest")];

fn conformance(id: &str, body: &Value) -> Value {
    json!({ "id": id, "session": id, "type": "Conformance", "body": body })
}

fn guest_settings(more: &str) -> String {
    format!("[handler.guest]\ngrant = ['state', 'config', 'http:unused.test']\n{more}")
}

#[test]
fn a_value_in_config_that_is_not_written_in_the_file_is_a_secret() {
    let values = "config = { key = 'env:KEY', db = 'file:db.txt', replaced = 'unused', region = 'eu-west-1' }";
    let place = Place::new(&format!("{HOST}{WORK}{}", guest_settings(values)), &CONFORMANCE);
    fs::write(place.path().join("db.txt"), "postgres://shop:hunter2-password@db/shop\n").unwrap();
    let variables = [("KEY", "hunter2/key"), ("SPRAG_HANDLER__GUEST__CONFIG__REPLACED", "hunter2-override")];
    let mut host = place.spawn_with(&["run"], variables);
    host.ready();

    let text = "eu-west-1 refused /pay?key=hunter2%2Fkey with hunter2-password and hunter2-override";
    let hidden = "eu-west-1 refused /pay?key=[config:key] with [config:db] and [config:replaced]";
    let body = |end: &str| {
        let steps = [json!({ "op": "log", "level": "warn", "text": text })];
        json!({ "steps": steps, "end": { "as": end, "kind": "declined", "reason": "declined", "text": text } })
    };
    for (end, outcome) in [("failed", "failed"), ("dead-letter", "dead-lettered"), ("exception", "failed")] {
        host.send("work", &[conformance(end, &body(end))]);
        let mut event = host.outcome(end, outcome);
        assert!(event["error"]["text"].as_str().unwrap().contains(hidden), "{event}");
        // The test's own message has the values too.
        event.as_object_mut().unwrap().remove("message");
        assert!(!event.to_string().contains("hunter2"), "{event}");
    }
    assert!(host.log().contains(hidden) && !host.log().contains("hunter2"), "{}", host.log());

    let body = body("failed").to_string();
    let mut invoke = place.command(&["invoke", "guest", "--type", "Conformance", "--session", "s", "--body", &body]);
    let output = invoke.envs(variables).output().unwrap();
    let output = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.contains(hidden) && !output.contains("hunter2"), "{output}");
}

#[test]
fn too_many_bytes_of_output_name_their_setting() {
    let settings = guest_settings("limits.outgoing_bytes = '1KiB'");
    let place = Place::new(&format!("{HOST}{WORK}queue = [{{ name = 'out' }}]\n{settings}"), &CONFORMANCE);
    let host = place.run();
    let large = "x".repeat(2_000);
    for (id, step) in [
        ("publish", json!({ "op": "publish", "entity": "out", "event_type": "A", "body": large })),
        ("state", json!({ "op": "state-set", "key": "k", "value": large })),
    ] {
        host.send("work", &[conformance(id, &json!({ "steps": [step] }))]);
        let error = &host.outcome(id, "failed")["error"];
        assert!(error["text"].as_str().unwrap().contains("(limits.outgoing_bytes)"), "{error}");
    }
}

#[test]
fn a_component_of_absurd_size_is_refused_by_its_size() {
    let place = Place::new(&format!("{HOST}{WORK}"), &[]);
    File::create(place.handler("huge")).unwrap().set_len(3 << 30).unwrap();
    for (command, limit) in
        [(&["check"][..], 1_024), (&["invoke", "huge", "--type", "A"], 1_024), (&["deploy", "handlers/huge.wasm"], 256)]
    {
        let ended = place.sprag(command);
        let output = format!("{}{}", ended.stdout, ended.stderr);
        assert!(output.contains(&format!("exceeds the limit of {limit} MiB")), "{command:?}: {output}");
    }
}

fn check_waits_for_sent_messages(place: &Place, host: &Host) {
    let token = place.sprag(&["token", "create", "shop", "--role", "app", "--entity", "work"]).done().stdout;
    let app = host.api().with_token(token.trim());
    let wait = |id: &str, timeout: &str| app.get(&format!("/api/call/work?id={id}&timeout={timeout}")).unwrap();
    let failure = json!({ "end": { "as": "failed", "kind": "declined", "text": "no funds" } });
    host.send("work", &[conformance("done", &json!({})), conformance("failed", &failure)]);
    for _ in 0..2 {
        assert_eq!(wait("done", "50s").status, 204);
        let failed = wait("failed", "50s");
        assert_eq!(
            (failed.status, &failed.json["kind"], &failed.json["text"]),
            (422, &json!("declined"), &json!("no funds"))
        );
    }

    host.send("work", &[json!({ "id": "behind", "session": "failed", "type": "Conformance", "body": {} })]);
    host.outcome("behind", "deferred");
    assert_eq!(wait("behind", "0s").json["status"], "parked");
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| wait("behind", "50s"));
        place.sprag(&["skip", "failed", "--reason", "paid by hand"]).done();
        assert_eq!(waiting.join().unwrap().status, 204);
    });
    assert_eq!(wait("failed", "50s").json["outcome"], "skipped");
    assert_eq!(wait("never-sent", "0s").json["status"], "pending");

    // A queued copy may be a duplicate, or a different message under the same id.
    host.send("work", &[conformance("twice", &json!({})), conformance("moved", &json!({}))]);
    assert_eq!(["twice", "moved"].map(|id| wait(id, "50s").status), [204, 204]);
    place.sprag(&["endpoints", "pause", "work", "--reason", "copies stay queued"]).done();
    let in_other_session = json!({ "id": "moved", "session": "other", "type": "Conformance", "body": {} });
    host.send("work", &[conformance("twice", &json!({})), conformance("done", &failure), in_other_session]);
    for id in ["done", "moved"] {
        let answer = wait(id, "0s");
        // A pause can take a moment to reach the endpoint.
        assert!([202, 409].contains(&answer.status), "{answer:?}");
    }
    place.sprag(&["endpoints", "resume", "work"]).done();
    assert_eq!(wait("twice", "50s").status, 204);
    for id in ["done", "moved"] {
        let answer = wait(id, "50s");
        assert!(answer.status == 409 && answer.json.to_string().contains("several messages have it"), "{answer:?}");
    }
}

#[test]
fn a_wait_for_an_id_that_id_from_replaces_names_the_remedy() {
    let endpoint = "endpoint = [{ name = 'work', id_from = 'x-event-id' }]\n";
    let place = Place::new(&format!("{HOST}{endpoint}{}", guest_settings("")), &CONFORMANCE);
    let host = place.run();
    let mut message = conformance("own", &json!({}));
    message["headers"] = json!({ "x-event-id": "selected" });
    host.send("work", &[message]);
    let wait = |id: &str| host.api().get(&format!("/api/call/work?id={id}&timeout=50s")).unwrap();
    let refused = wait("own");
    assert!(refused.status == 409 && refused.json.to_string().contains("`id_from`"), "{refused:?}");
    assert_eq!(wait("selected").status, 204);
}

#[test]
fn a_wait_gives_the_outcome_of_a_sent_message() {
    let place = Place::new(&format!("{HOST}{WORK}{}", guest_settings("")), &CONFORMANCE);
    check_waits_for_sent_messages(&place, &place.run());
}

#[test]
fn a_wait_gives_the_outcome_of_a_sent_message_on_postgresql() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let engine =
        "host.console = '127.0.0.1:0'\nhost.engine = 'db'\nstore.db = { kind = 'postgres', url = 'file:db.txt' }\n";
    let place = Place::new(&format!("{engine}{WORK}{}", guest_settings("")), &CONFORMANCE);
    fs::write(place.path().join("db.txt"), database.url()).unwrap();
    check_waits_for_sent_messages(&place, &place.run());
}

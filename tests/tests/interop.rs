//! Other producers' formats through the real process: retries, parking, resubmission and publishing.
//! `tests/sdk/python/interop.py` sends every format over AMQP.

use serde_json::{Value, json};
use sprag_tests::host::{PATIENCE, Place, until};

/// The conformance handler executes its payload, and dead-letters a payload that is not a command.
fn project(endpoints: &str) -> Place {
    let host = "embedded = { listen = 'off', administration = 'off' }\nhost = { console = '127.0.0.1:0' }";
    let handler = "[handler.echo]\nlimits.time = '1h'\ngrant = ['state', 'http:127.0.0.1']\nconfig = { unused = 1 }";
    Place::new(&format!("{host}\n{handler}\n{endpoints}"), &[("conformance-rust", "echo")])
}

fn endpoint(name: &str, settings: &str) -> String {
    format!(
        "[[queue]]\nname = '{name}'\nrequires_session = true\n\
         [[endpoint]]\nname = '{name}'\nsource = {{ queue = '{name}' }}\nhandlers = ['echo']\n\
         inbox = {{ mode = 'record' }}\n{settings}\n"
    )
}

fn discard(reason: &str) -> Value {
    json!({ "end": { "as": "discard", "reason": reason } })
}

/// A message without a transport id, in the session named after its format.
fn message(format: &str, id: &str, payload: &Value) -> Value {
    let (headers, body) = match format {
        "cloudevents" => (
            json!({}),
            json!({ "specversion": "1.0", "id": id, "source": "/a", "type": "Conformance", "data": payload }),
        ),
        "masstransit" => {
            (json!({}), json!({ "messageId": id, "messageType": ["urn:message:A:Conformance"], "message": payload }))
        }
        "nservicebus" => (
            json!({ "NServiceBus.MessageId": id, "NServiceBus.EnclosedMessageTypes": "A.Conformance, A" }),
            payload.clone(),
        ),
        _ => (json!({ "MessageType": "Conformance", "x-id": id }), payload.clone()),
    };
    json!({ "session": format, "headers": headers, "body": body })
}

#[test]
fn formats_survive_retries_parking_and_resubmission() {
    let settings =
        "type_from = 'MessageType'\nid_from = 'x-id'\nretry = { strategy = 'fixed', base = '10ms', attempts = 2 }";
    let project = project(&endpoint("in", settings));
    let host = project.run();
    let fail = json!({ "end": { "as": "failed", "kind": "from-payload", "text": "no" } });
    for format in ["cloudevents", "masstransit", "nservicebus", "custom"] {
        let [first, second, last] = ["first", "second", "last"].map(|name| format!("{format}-{name}"));
        let assert_failed = |attempts: u32| {
            let event = until(&first, PATIENCE, || {
                Some(host.outcome(&first, "failed")).filter(|it| it["attempts"] == attempts)
            });
            assert_eq!(event["error"]["kind"], "from-payload", "{event}");
        };
        let parked = message(format, &second, &discard("ran"));
        host.send("in", &[message(format, &first, &fail), parked.clone(), parked, message(format, &last, &json!({}))]);
        assert_failed(2);
        host.outcome(&last, "deferred");

        let fixed = message(format, &first, &json!({}))["body"].to_string();
        project.sprag(&["resubmit", &first, "--body", &fixed]).done();
        host.outcome(&first, "completed");
        host.outcome(&last, "completed");
        let event = project.sprag(&["events", "show", &second, "--json"]).done().json();
        assert_eq!([&event["reason"], &event["attempts"], &event["duplicates"]], [&json!("ran"), &json!(1), &json!(1)]);
    }
}

#[test]
fn unreadable_messages_are_kept_with_a_reason() {
    let project = project(&endpoint("in", ""));
    let host = project.run();
    let malformed =
        json!({ "id": "cut", "session": "a", "content_type": "application/cloudevents+json", "body": "{\"id\":" });
    host.send("in", &[malformed, json!({ "id": "untyped", "session": "b", "headers": { "x-kind": "A" }, "body": {} })]);

    let untyped = host.outcome("untyped", "failed").to_string();
    assert!(untyped.contains("x-kind") && untyped.contains("type_from"), "{untyped}");
    let malformed = host.outcome("cut", "failed").to_string();
    assert!(malformed.contains("invalid cloudevents message: not valid JSON"), "{malformed}");
    assert_eq!(project.sprag(&["events", "show", "cut", "--json"]).done().json()["message"]["body"], "{\"id\":");

    project.sprag(&["resubmit", "cut", "--body", &message("cloudevents", "1", &json!({}))["body"].to_string()]).done();
    host.outcome("cut", "completed");
}

#[test]
fn published_formats_reach_the_next_handler() {
    let formats = ["cloudevents", "cloudevents-binary", "nimbus", "barewire", "masstransit", "nservicebus"];
    let publishers = formats.map(|name| endpoint(name, &format!("publish = ['out']\npublish_format = '{name}'")));
    let project = project(&(publishers.concat() + &endpoint("out", "")));
    let host = project.run();
    for format in formats {
        let event_type = if format == "masstransit" { "Shop.Conformance" } else { "Conformance" };
        let publish =
            json!({ "op": "publish", "entity": "out", "event_type": event_type, "body": discard(format).to_string() });
        host.send(
            format,
            &[json!({ "id": format, "session": "s", "type": "Conformance", "body": { "steps": [publish] } })],
        );
        host.outcome(format, "completed");
        let event = project.sprag(&["events", "show", format, "--json"]).done().json();
        let id = event["history"][0]["published"][0]["message_id"].as_str().expect("a published message");
        let received = host.outcome(id, "skipped");
        assert_eq!(received["reason"], format);
        assert_eq!(received["event_type"] == "urn:message:Shop:Conformance", format == "masstransit");
    }
}

/// The conformance handler catches the error, so its run completes only if the call itself was refused.
#[test]
fn publishing_to_masstransit_without_a_namespace_fails_at_the_call() {
    let project = project(&(endpoint("in", "publish_format = 'masstransit'") + "[[queue]]\nname = 'out'"));
    let host = project.run();
    let publish = |event_type| json!({ "op": "publish", "entity": "out", "event_type": event_type, "body": "{}" });
    let body = json!({ "steps": [publish("LabelPrinted"), publish("Depot.Events.LabelPrinted")] });
    host.send("in", &[json!({ "id": "m", "session": "s", "type": "Conformance", "body": body })]);
    host.outcome("m", "completed");
    let event = project.sprag(&["events", "show", "m", "--json"]).done().json();
    let published = event["history"][0]["published"].as_array().expect("a list");
    assert_eq!(Vec::from_iter(published.iter().map(|it| &it["event_type"])), ["Depot.Events.LabelPrinted"]);
}

//! No sender can take the id of a webhook, a schedule or a published message, on either engine.
#![expect(clippy::unwrap_used, reason = "a failed request in a helper fails the test")]

use std::{fs, time::Duration};

use ring::hmac;
use serde_json::{Value, json};
use sprag_core::{identity::outgoing_id, reserved_ids::suffixed};
use sprag_testkit::databases::{Database, migrated_database};
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, Place, until},
};

const EMBEDDED: &str = "embedded = { listen = 'off', administration = 'off' }";
const POSTGRES: &str = "host.engine = 'db'\nstore.db = { kind = 'postgres', url = 'file:database.txt' }";
/// Messages go from `front` through a topic to `events`, and pass a duplicate window and an inbox.
const ENTITIES: &str = r#"
host.console = "127.0.0.1:0"
queue = [
    { name = "front", forward_to = "all" },
    { name = "events", requires_session = false },
    { name = "commands", requires_session = false },
]
topic = [{ name = "all", duplicate_window = "7d", subscriptions = [{ name = "s", forward_to = "events" }] }]
endpoint = [
    { name = "events", source.queue = "events", handlers = ["noop"], inbox = {}, id_from = "$.key" },
    { name = "commands", source.queue = "commands", inbox = false, handlers = ["commands"] },
]
handler.noop.limits.time = "1h"
handler.commands = { limits.time = "1h", grant = ["state", "http:unused.test"], config = {} }
"#;
const ORIGINS: &str = r#"
ingress = [
    { name = "git", entity = "front", verify = "github", secret = "file:secret.txt" },
    { name = "other", entity = "front", verify = "github", secret = "file:secret.txt", headers = ["rbs2-msg-id"] },
]
schedule = [{ name = "tick", cron = "* * * * * *", entity = "front", type = "Tick", missed = "all" }]
"#;
const SECRET: &str = "the secret";

fn deliver(host: &Host, ingress: &str, id: &str) {
    let body = r#"{"key": "git:other"}"#;
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes()), body.as_bytes());
    let signature: String = tag.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    let request = ureq::post(format!("{}/ingress/{ingress}", host.address()));
    let request = request.config().proxy(None).timeout_global(Some(PATIENCE)).build();
    let request = request.header("x-hub-signature-256", format!("sha256={signature}")).header("x-github-event", "push");
    request.header("x-github-delivery", id).header("rbs2-msg-id", "git:other").send(body).unwrap();
}

/// A message that the endpoint decodes to `id`.
fn disguised(kind: &str, id: &str) -> Value {
    let envelope = json!({ "messageId": id, "messageType": ["urn:message:Shop:Fake"], "message": {} });
    let mut message = match kind {
        "rebus" => json!({ "headers": { "rbs2-msg-id": id, "rbs2-msg-type": "Fake" } }),
        "nservicebus" => json!({ "headers": { "NServiceBus.MessageId": id } }),
        "barewire" => json!({ "headers": { "message-id": id, "BW-MessageType": "Fake" } }),
        "raw" => json!({ "headers": { "MessageId": id, "MT-MessageType": "urn:message:Shop:Fake" }, "body": {} }),
        "envelope" => json!({ "body": envelope }),
        "selector" => json!({ "body": { "key": id } }),
        "event" => json!({ "headers": { "EventId": id } }),
        _ => panic!("unknown kind {kind}"),
    };
    message["type"] = json!("Fake");
    message["id"] = json!(format!("own-{}", id.replace([':', '@'], "-")));
    message
}

/// Waits for the other sender's event, then checks that the webhook still runs under its own id.
#[track_caller]
fn assert_both_run(host: &Host, name: &str) {
    let id = format!("git:{name}");
    host.outcome(&suffixed(&id), "completed");
    deliver(host, "git", name);
    assert_eq!(host.outcome(&id, "completed")["event_type"], "push", "{name}");
}

fn check_applications(place: &Place, host: &Host) {
    let token = place.sprag(&["token", "create", "shop", "--role", "app", "--entity", "front"]).done().stdout;
    let app = host.api().with_token(token.trim());
    let kinds = ["rebus", "nservicebus", "barewire", "raw", "envelope", "selector", "event"];
    app.send("front", &kinds.map(|kind| disguised(kind, &format!("git:{kind}")))).unwrap().ok();
    kinds.iter().for_each(|kind| assert_both_run(host, kind));

    // The sender's own copies are still duplicates.
    let mut copy = disguised("rebus", "git:rebus");
    copy["id"] = json!("copy");
    app.send("front", &[copy]).unwrap().ok();
    wait_for_duplicate(host, &suffixed("git:rebus"));

    let time = sprag_clock::now().after(Duration::from_secs(2)).to_string();
    let id = format!("tick@{}Z", time.split_once('.').unwrap().0);
    app.send("front", &[disguised("rebus", &id)]).unwrap().ok();
    host.outcome(&suffixed(&id), "completed");
    assert_eq!(host.outcome(&id, "completed")["event_type"], "Tick");
}

fn check_other_senders(place: &Place, host: &Host) {
    host.send("front", &[json!({ "id": "git:owner", "type": "push", "headers": { "SpragIngress": "git" } })]);
    assert_both_run(host, "owner");
    place.sprag(&["send", "events", "--id", "git:cli", "--type", "Fake", "--wait"]).done();
    assert_both_run(host, "cli");

    let properties = json!([{ "name": "SpragIngress", "type": "text", "value": "git" }]);
    let publish = json!({ "op": "publish", "entity": "all", "event_type": "push", "message_id": "git:handler", "properties": properties });
    host.send("commands", &[json!({ "id": "git:elsewhere", "type": "Conformance", "body": { "steps": [publish] } })]);
    // No webhook reaches this endpoint, so the id is not reserved there.
    host.outcome("git:elsewhere", "completed");
    assert_both_run(host, "handler");

    deliver(host, "other", "git:other");
    host.outcome("other:git:other", "completed");
    deliver(host, "git", "other");
    host.outcome("git:other", "completed");

    let call = host.api().post("/api/call/front?type=Fake", "git:call", &json!({})).unwrap();
    assert!(call.status == 400 && call.json["detail"].as_str().unwrap().contains("is reserved"), "{call:?}");
}

/// A sender uses the id that follows from what it knows: the endpoint, the handler and the id of the cause.
fn check_published_messages(host: &Host) {
    let guess = outgoing_id(&"commands".into(), "cause", "commands", 0);
    host.send("front", &[json!({ "id": guess, "type": "Fake" })]);
    host.outcome(guess.as_str(), "completed");
    let publish = json!({ "op": "publish", "entity": "all", "event_type": "Published" });
    host.send("commands", &[json!({ "id": "cause", "type": "Conformance", "body": { "steps": [publish] } })]);
    let has_run = || host.items("/api/events?endpoint=events&outcome=completed&type=Published").pop();
    until("the published message has run", PATIENCE, has_run);
}

fn wait_for_duplicate(host: &Host, id: &str) {
    until("the duplicate is counted", PATIENCE, || (host.outcome(id, "completed")["duplicates"] == 1).then_some(()));
}

fn webhooks_and_schedules_keep_their_ids(engine: &str, database: Option<&Database>) -> (Place, Host) {
    let place = Place::new(&format!("{engine}{ENTITIES}"), &[("test-noop", "noop"), ("conformance-rust", "commands")]);
    database.into_iter().for_each(|database| flow::set_url(&place, database.url()));
    fs::write(place.path().join("secret.txt"), SECRET).unwrap();

    // A message that was processed before its id became reserved is still recognised afterwards.
    let host = place.run();
    let earlier = [json!({ "id": "git:earlier", "type": "Fake" })];
    host.send("events", &earlier);
    host.outcome("git:earlier", "completed");
    assert_eq!(host.stop(), Some(0));
    fs::write(place.path().join("sprag.toml"), format!("{engine}{ENTITIES}{ORIGINS}")).unwrap();
    let host = place.run();
    host.send("events", &earlier);
    wait_for_duplicate(&host, "git:earlier");

    check_applications(&place, &host);
    check_other_senders(&place, &host);
    check_published_messages(&host);
    (place, host)
}

#[test]
fn on_the_embedded_engine() {
    webhooks_and_schedules_keep_their_ids(EMBEDDED, None);
}

mod variants {
    use super::*;

    #[test]
    fn on_the_postgresql_engine() {
        let runtime = flow::runtime();
        let database = runtime.block_on(migrated_database());
        let (_place, host) = webhooks_and_schedules_keep_their_ids(POSTGRES, Some(&database));
        let sql = r#"SELECT sprag_send('front', '{}'::jsonb, type => 'push', id => 'git:sql', properties => '{"SpragIngress": "git"}')"#;
        flow::execute(&runtime, &runtime.block_on(database.client()), sql);
        assert_both_run(&host, "sql");
    }
}

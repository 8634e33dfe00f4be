//! A masked value that a handler quotes in an error is hidden from everyone but owners and the calling application.
#![expect(clippy::unwrap_used, reason = "a failed request in a helper fails the test")]

use std::io::{BufRead as _, BufReader};

use serde_json::{Value, json};
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, Place},
};

const EMBEDDED: &str = "embedded = { listen = 'off', administration = 'off' }";
const POSTGRES: &str = "host.engine = 'db'\nstore.db = { kind = 'postgres', url = 'file:database.txt' }";
const CONFIG: &str = r#"
host.console = "127.0.0.1:0"
host.mask = ["$.card"]
queue = [{ name = "orders", requires_session = true }]
endpoint = [{ name = "orders", source.queue = "orders", inbox = false }]
handler.orders = { limits.time = "1h", grant = ["state", "http:unused.test"], config = {} }
"#;
/// Failure groups replace the digits, which must not expose the rest.
const CARD: &str = "visa4111secret";
const ENDS: [&str; 5] = ["failed", "dead-letter", "discard", "handoff", "transient"];

fn body(end: &str) -> Value {
    let text = format!("card {CARD} was declined");
    let reason = if end == "dead-letter" { "declined" } else { &text };
    json!({ "card": CARD, "end": { "as": end, "kind": "declined", "reason": reason, "text": text, "retry_after": 3_600_000 } })
}

/// The text also stands in the handler's command, which `mask` does not cover.
fn without_bodies(mut value: Value) -> Value {
    match &mut value {
        Value::Object(members) => {
            members.remove("body");
            members.values_mut().for_each(|member| *member = without_bodies(member.take()));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| *item = without_bodies(item.take())),
        _ => {}
    }
    value
}

/// Sends a message for each kind of result, and reads the live events until each has had its own.
fn check_live_events(host: &Host, token: &str) {
    let request = ureq::get(format!("{}/api/live", host.address())).config().proxy(None);
    let request = request.timeout_global(Some(PATIENCE)).build().header("authorization", format!("Bearer {token}"));
    let mut lines = BufReader::new(request.call().unwrap().into_body().into_reader()).lines();
    for (end, kind) in ENDS.into_iter().zip(["failed", "dead_lettered", "skipped", "handoff", "put_back"]) {
        host.send("orders", &[json!({ "id": end, "session": end, "type": "Conformance", "body": body(end) })]);
        loop {
            let line = lines.next().unwrap().unwrap();
            assert!(!line.contains("secret"), "{line}");
            if line.contains(&format!(r#""kind":"{kind}""#)) {
                assert!(line.contains("***"), "{line}");
                break;
            }
        }
    }
}

fn errors_are_masked(engine: &str, url: &str) {
    let place = Place::new(&format!("{engine}{CONFIG}"), &[("conformance-rust", "orders")]);
    flow::set_url(&place, url);
    let host = place.run();
    let [reader, operator, app] =
        ["reader --role reader", "operator --role operator", "app --role app --entity orders"].map(|arguments| {
            let arguments = Vec::from_iter("token create".split(' ').chain(arguments.split(' ')));
            place.sprag(&arguments).done().stdout.trim().to_owned()
        });
    check_live_events(&host, &reader);
    // Its long delay parks the message with the transient result.
    host.outcome("transient", "deferred");
    let reader = host.api().with_token(&reader);

    let mut paths = Vec::from(ENDS.map(|end| format!("events/{end}")));
    let listings =
        ["events", "events?error=declined", "events/failed/flow", "groups", "dead-letters", "parked/failed/check"];
    paths.extend(listings.map(str::to_owned));
    for path in paths {
        let text = without_bodies(reader.get(&format!("/api/{path}")).unwrap().ok()).to_string();
        assert!(text.contains("card *** was declined") && !text.contains("secret"), "{path}: {text}");
    }
    for path in ["/api/events?error=visa4&limit=1", "/api/groups?error=visa4&limit=1"] {
        assert_eq!(reader.get(path).unwrap().ok(), json!({ "items": [], "next": null }), "{path}");
        assert!(!host.items(path).is_empty(), "{path}");
    }
    assert_eq!(host.get("/api/events/failed")["error"]["text"], format!("card {CARD} was declined"));

    let resubmitted = host.api().post("/api/events/failed/resubmit?wait=60", "again", &json!({})).unwrap().ok();
    assert_eq!(resubmitted["text"], format!("the event failed again: declined: card {CARD} was declined"));
    let action = reader.get(&format!("/api/actions/{}", resubmitted["id"])).unwrap().ok();
    assert_eq!(action["text"], "the event failed again: declined: card *** was declined");

    for (token, shown) in [(app, CARD), (operator, "***")] {
        let call = host.api().with_token(&token).post(
            "/api/call/orders?type=Conformance&session=call",
            "call",
            &body("failed"),
        );
        assert_eq!(call.unwrap().json["text"], format!("card {shown} was declined"));
    }
}

#[test]
fn on_the_embedded_engine() {
    errors_are_masked(EMBEDDED, "");
}

mod variants {
    use super::*;

    #[test]
    fn on_the_postgresql_engine() {
        let runtime = flow::runtime();
        let database = runtime.block_on(migrated_database());
        errors_are_masked(POSTGRES, database.url());
    }
}

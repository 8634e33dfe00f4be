//! Each way in which a request can end tells its requester once. The messages have the form of captured ones.

use serde_json::{Value, json};
use sprag_tests::host::{Host, PATIENCE, Place, until};

const CONFIG: &str = "
embedded = { listen = 'off', administration = 'off' }
host.console = '127.0.0.1:0'
handler.echo = { limits.time = '1h', grant = ['state', 'http:127.0.0.1'], config = { unused = 1 } }
queue = [{ name = 'replies' }, { name = 'payroll' }, { name = 'loose', requires_session = false }]
endpoint = [
    { name = 'orders', handlers = ['echo'], reply_queues = ['replies', 'gone'] },
    { name = 'loose', handlers = ['echo'], reply_queues = ['replies'] },
]";
const OPERATORS_REASON: &str = "only for the audit log";

fn start() -> (Place, Host) {
    let place = Place::new(CONFIG, &[("conformance-rust", "echo")]);
    let host = place.run();
    (place, host)
}

fn failing() -> Value {
    json!({ "as": "failed", "kind": "declined", "text": "no price" })
}

fn dead_letter() -> Value {
    json!({ "as": "dead-letter", "reason": "invalid", "text": "no such trip" })
}

fn masstransit(id: &str, session: &str, end: &Value) -> Value {
    let body = json!({
        "messageId": id,
        "requestId": "762ff95c-f13b-431c-9ad9-a9dfc978821d",
        "responseAddress": "queue:replies",
        "messageType": ["urn:message:Depot:Conformance"],
        "message": { "request": id, "end": end },
    });
    json!({ "id": id, "session": session, "body": body })
}

fn wolverine_id(number: u8) -> String {
    format!("00000000-0000-0000-0000-0000000000{number:02}")
}

fn wolverine(number: u8, end: &Value) -> Value {
    let headers =
        json!({ "wolverine-protocol-version": "1.0", "ack-requested": "true", "reply-uri": "asb://queue/replies" });
    let id = wolverine_id(number);
    json!({ "id": id, "session": id, "subject": "Conformance", "headers": headers, "body": { "end": end } })
}

/// Returns when the action has been applied.
fn act(host: &Host, event: &str, verb: &str, request: &Value) {
    let path = format!("/api/events/{event}/{verb}");
    let action = host.api().post(&path, &format!("{verb}-{event}"), request).expect("a response").ok();
    host.get(&format!("/api/actions/{}?wait=60s", action["id"]));
}

fn skip(host: &Host, event: &str) {
    act(host, event, "skip", &json!({ "reason": OPERATORS_REASON }));
    host.outcome(event, "skipped");
}

/// The request and the kind of error of each fault. A message to the engine arrives within its commit.
fn faults(host: &Host) -> Vec<String> {
    let describe = |message: &Value| {
        let body = message["body"].as_str().expect("a text body");
        assert!(!body.contains(OPERATORS_REASON), "{body}");
        let fault = serde_json::from_str::<Value>(body).expect("JSON")["message"].take();
        let texts = [&fault["message"]["request"], &fault["exceptions"][0]["exceptionType"]];
        texts.map(|text| text.as_str().expect("a string")).join(" ")
    };
    let mut faults = Vec::from_iter(host.items("/api/peek?entity=replies&limit=200").iter().map(describe));
    faults.sort();
    faults
}

#[test]
fn a_dead_letter_or_a_discard_sends_one_fault() {
    let (_place, host) = start();
    let discard = json!({ "as": "discard", "reason": "not ours" });
    let first = masstransit("dead", "a", &dead_letter());
    host.send("orders", &[first.clone(), first, masstransit("dropped", "a", &discard)]);
    host.send("orders", &[masstransit("fine", "a", &json!({ "as": "done" }))]);
    host.outcome("fine", "completed");
    let mut unordered = masstransit("exhausted", "a", &failing());
    unordered["session"] = Value::Null;
    host.send("loose", &[unordered]);
    host.outcome("exhausted", "dead-lettered");
    let expected = ["dead invalid", "dropped discarded", "exhausted declined"];
    assert_eq!(faults(&host), expected);

    act(&host, "dead", "resubmit", &json!({}));
    assert_eq!(host.outcome("dead", "dead-lettered")["attempts"], 2);
    assert_eq!(faults(&host), expected);
}

#[test]
fn each_way_to_skip_a_request_sends_one_fault() {
    let (place, host) = start();
    let done = json!({ "as": "done" });
    let parked = masstransit("parked", "a", &done);
    host.send("orders", &[masstransit("blocker", "a", &failing()), parked.clone()]);
    host.send("orders", &[masstransit("first", "b", &failing()), masstransit("second", "b", &done)]);
    host.outcome("parked", "deferred");
    host.outcome("second", "deferred");
    assert_eq!(faults(&host), [""; 0], "an operator can still repair both sessions");

    skip(&host, "parked");
    skip(&host, "blocker");
    host.send("orders", &[parked, masstransit("last", "a", &done)]);
    host.outcome("last", "completed");
    place.sprag(&["skip-session", "b", "--endpoint", "orders", "--reason", OPERATORS_REASON]).done();
    host.outcome("second", "skipped");
    assert_eq!(faults(&host), ["blocker skipped", "first skipped", "parked skipped", "second skipped"]);
}

#[test]
fn a_request_that_the_broker_dead_letters_sends_a_fault() {
    let (place, host) = start();
    place.sprag(&["endpoints", "pause", "orders", "--reason", "test"]).done();
    let mut request = masstransit("late", "a", &failing());
    request["ttl_ms"] = 1.into();
    // The response to a request with an id has the request's time to live, and would expire too.
    request["body"]["requestId"] = Value::Null;
    host.send("orders", &[request]);
    host.outcome("late", "dead-lettered");
    // This notice leaves through the outbox.
    let sent = until("the fault has arrived", PATIENCE, || Some(faults(&host)).filter(|faults| !faults.is_empty()));
    assert_eq!(sent, ["late TTLExpiredException"]);
}

#[test]
fn a_queue_that_is_forbidden_or_missing_gets_no_fault_and_the_request_still_ends() {
    let (_place, host) = start();
    for queue in ["payroll", "gone"] {
        let mut request = masstransit(queue, "a", &dead_letter());
        request["body"]["responseAddress"] = format!("queue:{queue}").into();
        host.send("orders", &[request]);
        host.outcome(queue, "dead-lettered");
    }
    assert_eq!(host.items("/api/peek?entity=payroll"), [Value::Null; 0]);
    assert_eq!(host.items("/api/outbox"), [Value::Null; 0]);
    until("the log names the remedy", PATIENCE, || host.log().contains("`reply_queues`").then_some(()));
}

#[test]
fn wolverine_gets_one_acknowledgement_for_each_outcome() {
    let (place, host) = start();
    let done = json!({ "as": "done" });
    let mut unknown = wolverine(4, &done);
    unknown["subject"] = "Depot.Unknown".into();
    let handoff = wolverine(3, &json!({ "as": "handoff", "reason": "printing" }));
    let mut follower = wolverine(5, &done);
    follower["session"] = wolverine_id(1).into();
    host.send("orders", &[wolverine(1, &done), wolverine(1, &done), follower, wolverine(2, &dead_letter()), handoff]);
    unknown["session"] = Value::Null;
    host.send("loose", &[unknown]);
    for (number, outcome) in [(5, "completed"), (2, "dead-lettered"), (3, "handoff"), (4, "unsupported")] {
        host.outcome(&wolverine_id(number), outcome);
    }
    let notices = || {
        let describe = |message: &Value| {
            let id = message["headers"]["conversation-id"].as_str().expect("a conversation");
            let class = message["subject"].as_str().and_then(|name| name.rsplit('.').next()).expect("a type");
            format!("{} {class}", &id[id.len() - 1..])
        };
        let mut notices = Vec::from_iter(host.items("/api/peek?entity=replies").iter().map(describe));
        notices.sort();
        notices
    };
    let mut expected =
        vec!["1 Acknowledgement", "2 FailureAcknowledgement", "4 FailureAcknowledgement", "5 Acknowledgement"];
    assert_eq!(notices(), expected);

    skip(&host, &wolverine_id(4));
    place.sprag(&["handoff", "complete", &wolverine_id(3)]).done();
    expected.insert(2, "3 Acknowledgement");
    assert_eq!(notices(), expected);
}

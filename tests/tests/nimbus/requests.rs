//! Requests follow NimBus's `PublisherClient`, and replies its `RequestJsonHandler` and `ReplyDispatcher`.

use std::time::Duration;

use serde_json::{Value as Json, json};
use sprag_core::message::{Message, Value, property};

use super::system::{Received, System, event, with};

/// All requests share one reply session, so that a surplus reply takes the place of the next expected one.
const REPLY_SESSION: &str = "0b6f6a53-6c0e-4a5e-9d55-3f1f4f0c7a11";

fn replying(end: &Json) -> Json {
    json!({ "steps": [{ "op": "reply", "event_type": "Conformance", "body": r#"{"Price":10.5}"# }], "end": end })
}

fn request(id: &str, end: &Json) -> Message {
    Message {
        correlation_id: Some(id.into()),
        reply_to: Some("shop".into()),
        reply_to_session_id: Some(REPLY_SESSION.into()),
        ..event(id, &replying(end))
    }
}

fn from_handler(mut message: Message) -> Message {
    message.subject = Some("Conformance".into());
    message.set_property(property::HOP_COUNT, Value::Long(1));
    message
}

#[track_caller]
fn expect_reply(system: &System, id: &str, status: &str) -> Received {
    let reply = system.receive_in("shop/shop-reply", REPLY_SESSION);
    assert_eq!((reply.0.correlation_id.as_deref(), &*reply.get("ReplyStatus")), (Some(id), status));
    assert_eq!(reply.0.time_to_live, Some(Duration::from_secs(300)));
    reply
}

#[test]
fn a_request_gets_one_reply() {
    let system = System::new(
        "retry = { attempts = 2, base = '10ms' }\npublish_format = 'nimbus'\n\
         routing_keys = [{ types = ['Conformance'], accept = ['01'] }]",
    );
    system.add_subscription("shop", "shop-reply");
    let host = system.place.run();
    let done = json!({ "as": "done" });

    // Until it has replied, the endpoint may only be an observer.
    system.exchange("shop", request("observed", &json!({ "as": "discard", "reason": "no" })), "SkipResponse");
    let id = system.exchange("shop", request("a", &done), "ResolutionResponse").get("EventId");
    let reply = expect_reply(&system, "a", "Success");
    assert_eq!(reply.content(), json!({ "Price": 10.5 }));
    let names: Vec<_> = reply.0.properties.keys().map(|name| &**name).collect();
    assert_eq!(names, ["ReplyStatus", "To"]);

    // No reply to a second delivery, a second publish, or another endpoint's request.
    let delivered = with(request("a", &done), &[("To", "billing"), ("From", "shop"), ("EventId", &id)]);
    system.exchange("billing", delivered, "ResolutionResponse");
    system.exchange("shop", request("a", &done), "SkipResponse");
    assert!(host.log().contains("a NimBus request gets no reply"), "{}", host.log());
    system.exchange("shop", with(request("b", &done), &[("RoutingKey", "02")]), "ErrorResponse");

    let mut as_event = replying(&done);
    as_event["report"] = json!("billing");
    system.exchange("shop", event("c", &as_event), "ResolutionResponse");
    assert_eq!(system.receive("crm/crm").payload()["results"], json!([{ "ok": null }]));
    assert!(host.log().contains("the reply is discarded"), "{}", host.log());
    system.exchange("shop", from_handler(event("no address", &as_event)), "ResolutionResponse");
    assert_eq!(system.receive("crm/crm").payload()["results"], json!([{ "error": "invalid" }]));

    let invalid = json!({ "as": "dead-letter", "reason": "schema", "text": "no" });
    system.exchange("shop", Message { reply_to: Some("missing".into()), ..request("d", &invalid) }, "ErrorResponse");
    let failures = [
        (invalid, "schema", "ErrorResponse"),
        (json!({ "as": "discard", "reason": "no" }), "discarded", "SkipResponse"),
        (json!({ "as": "failed", "kind": "credit", "text": "no" }), "credit", "ErrorResponse"),
    ];
    let [.., blocker] = failures.map(|(end, kind, response)| {
        let response = system.exchange("shop", request(kind, &end), response);
        let reply = expect_reply(&system, kind, "Error");
        assert_eq!([reply.get("ErrorType"), reply.get("ErrorText")], [kind, "no"]);
        assert_eq!(reply.0.body.len(), 0);
        response.get("EventId")
    });

    // The retry sends no second error, and a parked request keeps its reply address.
    system.response(&blocker, "ErrorResponse");
    system.exchange("shop", request("parked", &done), "DeferralResponse");
    system.place.sprag(&["skip", &blocker, "--reason", "test"]).done();
    expect_reply(&system, "parked", "Success");
}

#[test]
fn a_listed_requester_gets_the_first_error_and_a_handler_gets_an_envelope() {
    let system = System::new("publish = ['shop', 'crm']\npublish_format = 'nimbus'");
    system.add_subscription("shop", "shop-reply");
    system.add_subscription("crm", "Conformance");
    let _host = system.place.run();
    system.exchange("shop", request("a", &json!({ "as": "discard", "reason": "no" })), "SkipResponse");
    expect_reply(&system, "a", "Error");

    let request = Message { reply_to: Some("crm".into()), ..request("b", &json!({ "as": "done" })) };
    system.exchange("shop", from_handler(request), "ResolutionResponse");
    assert_eq!(system.receive_in("crm/Conformance", REPLY_SESSION).payload(), json!({ "Price": 10.5 }));
}

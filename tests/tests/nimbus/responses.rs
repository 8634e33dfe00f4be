//! Sprag's messages, and those of the fakes, compared with the captured ones.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};
use sprag_core::message::{Body, Message, Value};
use sprag_tests::host::{PATIENCE, until};

use super::{
    captured::{self, Shop},
    system::{Received, command, event},
};

/// The next message that the Resolver gets from the endpoint.
pub(super) fn next_response(shop: &Shop, session: &str) -> Received {
    loop {
        let received = shop.system.receive_in("Resolver/Resolver", session);
        if received.get("To") == "Resolver" {
            return received;
        }
    }
}

#[test]
fn captured_requests_get_the_captured_responses() {
    let shop = Shop::new(true);
    let _host = shop.run();
    let scenarios = "resubmit skip retry_succeeds dead_letter discard unsupported duplicate handoff_complete \
                     handoff_fail_stays heartbeat request ce_binary-full ce_edit_structured-full";
    for scenario in scenarios.split(' ') {
        let mut sent = Vec::new();
        for message in captured::messages(scenario) {
            let message = Received(message.into());
            let is_drained = message.get("From") == "Shop" && message.0.property("RuleName").is_none();
            match &*message.get("To") {
                "Billing" if !is_drained => {
                    sent.extend(message.0.message_id.as_ref().map(ToString::to_string));
                    shop.system.send("Billing", Message::clone(&message.0));
                }
                "Retry" => {
                    let is_due = |retry: &Message| retry.property("RetryCount") == message.0.property("RetryCount");
                    let find = || shop.system.scheduled(scenario).into_iter().find(is_due);
                    shop.system.release(until("the retry is scheduled", PATIENCE, find));
                }
                "Resolver" => assert_same_response(&next_response(&shop, scenario), &message, &sent),
                _ => {}
            }
        }
    }
}

#[track_caller]
fn assert_same_response(actual: &Received, expected: &Received, sent: &[String]) {
    let mut names = vec!["MessageType", "EventId", "EventTypeId", "OriginatingMessageId", "RetryCount"];
    names.extend(["HandoffReason", "ExternalJobId", "CloudEventId", "CloudEventSource", "CloudEventSubject"]);
    // Retries and drained messages have ids of their own in either system.
    if sent.contains(&expected.get("ParentMessageId")) {
        names.extend(["ParentMessageId", "OriginatingFrom"]);
    }
    for name in names {
        // NimBus's Manager drops the CloudEvent's attributes, whereas Sprag keeps them.
        if expected.0.property(name).is_some() || !name.starts_with("CloudEvent") {
            assert_eq!(actual.0.property(name), expected.0.property(name), "{name} of {expected:?}");
        }
    }
    for name in ["ExpectedBy", "DeadLetterReason", "DeadLetterErrorDescription"] {
        assert_eq!(actual.get(name).is_empty(), expected.get(name).is_empty(), "{name} of {expected:?}");
    }
    let content = &expected.content()["EventContent"];
    if !content.is_null() && expected.get("EventTypeId") != "NimBus.Platform.Heartbeat" {
        assert_eq!(&actual.content()["EventContent"], content, "{expected:?}");
    }
}

#[test]
fn later_responses_keep_the_type_and_the_handoffs_details() {
    let shop = Shop::new(true);
    let _host = shop.run();
    let [handed_off, _, completion, _] = captured::messages("handoff_complete").try_into().expect("four messages");
    let details = |response: &Received| ["HandoffReason", "ExternalJobId", "ExpectedBy"].map(|name| response.get(name));
    shop.system.send("Billing", handed_off);
    let first = next_response(&shop, "handoff_complete");
    shop.system.send("Billing", Message { session_id: Some("other".into()), ..completion.clone() });
    let refusal = next_response(&shop, "other");
    assert_eq!(details(&first)[..2], ["told to hand off", "job-handoff_complete"]);
    assert_eq!((details(&refusal), refusal.payload()), (details(&first), first.payload()));
    for _ in 0..2 {
        shop.system.send("Billing", completion.clone());
        assert_eq!(next_response(&shop, "handoff_complete").payload(), json!({ "Imported": 3 }));
    }

    let session = "ce_edit_structured-full";
    shop.system.send("Billing", captured::messages(session).remove(0));
    let id = next_response(&shop, session).get("EventId");
    shop.system.place.sprag(&["skip", &id, "--reason", "test"]).done();
    assert_eq!(next_response(&shop, session).get("EventTypeId"), "OrderPlaced");
}

/// The properties with their types, and the members of the body.
pub(super) fn form(message: &Message) -> (BTreeMap<String, std::mem::Discriminant<Value>>, Vec<String>) {
    let properties = message.properties.iter().map(|(name, value)| (name.to_string(), std::mem::discriminant(value)));
    let Body::Data(body) = &message.body else { panic!("no data: {message:?}") };
    let body: BTreeMap<String, Json> = serde_json::from_slice(body).expect("an envelope");
    (properties.collect(), body.into_keys().collect())
}

#[test]
fn the_fakes_messages_have_the_captured_form() {
    let [mut published, _, skip, _] = captured::messages("skip").try_into().expect("four messages");
    assert_eq!(form(&command("SkipRequest", "id", &Json::Null)), form(&skip));
    // The forwarding rule has set these.
    published.properties.retain(|name, _| !["From", "RuleName"].contains(&&**name));
    published.set_property("EventId", Value::Null);
    assert_eq!(form(&event("id", &json!({}))), form(&published));
}

//! Switching an endpoint between NimBus and Sprag, with a blocked session and parked messages.

use serde_json::{Value as Json, json};
use sprag_core::{
    ids::SequenceNumber,
    message::{Body, Message},
};
use sprag_tests::host::{Host, PATIENCE, until};
use sprag_transport::{MessageBrowser as _, Part};

use super::{
    captured::{self, Shop},
    responses::{form, next_response},
    system::with,
};

const SESSION: &str = "resubmit";
const BLOCKER: &str = "68439690-93bb-4fcc-95e3-14a998a3e933";
const PARKED: [&str; 2] = ["c8292e93-3cfe-4c83-ae2d-213758ba7113", "3af0c5cc-6bee-4bac-8751-86270b0b1ccd"];

/// A captured message of the scenario `resubmit`, about another event.
fn captured_as(index: usize, event_id: &str, tag: &str) -> Message {
    let payload = json!({ "Key": SESSION, "Tag": tag, "Do": "ok" }).to_string();
    let content = json!({ "EventTypeId": "OrderPlaced", "EventJson": payload });
    let body = Body::Data(json!({ "EventContent": content, "ErrorContent": null }).to_string().into());
    // NimBus leaves the ids of its copies and commands to the broker.
    let message = Message { body, message_id: None, ..captured::messages(SESSION).remove(index) };
    with(message, &[("EventId", event_id)])
}

fn command(kind: &str, event_id: &str, tag: &str) -> Message {
    with(captured_as(5, event_id, tag), &[("MessageType", kind)])
}

/// NimBus has failed `a`, and has parked `b` and `c`.
fn inherit(state: &str) -> (Shop, Host) {
    let shop = Shop::new(true);
    shop.system.set_state_of(SESSION, &captured::session_state(state));
    for (number, (id, tag)) in (0..).zip(PARKED.into_iter().zip(["b", "c"])) {
        let mut copy = captured_as(4, id, tag);
        copy.set_property("DeferralSequence", sprag_core::message::Value::Int(number));
        shop.system.send("Billing", copy);
    }
    let host = shop.run();
    (shop, host)
}

/// Shows that the session has nothing else to run.
fn runs_until_marker(shop: &Shop, host: &Host) -> String {
    shop.system.send("Billing", Message { message_id: Some("marker".into()), ..captured_as(0, "marker", "z") });
    host.outcome("marker", "completed");
    shop.runs(SESSION)
}

#[test]
fn an_inherited_session_is_shown_and_skipped_like_any_other() {
    let (shop, host) = inherit("fail_stays");
    let sprag = |args: &[&str]| shop.system.place.sprag(args);
    let blocked_by = until("the block has a time", PATIENCE, || {
        let sessions = sprag(&["sessions", "--blocked", "--json"]).done().json();
        Some(sessions["items"][0]["blocked_by"].clone()).filter(|block| block["since"].is_string())
    });
    assert_eq!(blocked_by["event_id"], BLOCKER);
    assert!(!blocked_by["since"].as_str().unwrap().starts_with("1970"), "{blocked_by}");
    let shown = sprag(&["sessions", "show", SESSION, "--json"]).done().json();
    assert_eq!(shown["waiting"][0]["event_id"], BLOCKER);
    assert_eq!(shown["waiting"][0]["error"]["kind"], "left-by-nimbus");
    assert_eq!(shown["parked"]["items"].as_array().map(Vec::len), Some(2));
    let refusal = sprag(&["resubmit", BLOCKER]);
    assert!(refusal.stderr.contains("resubmit it from NimBus's web application"), "{}", refusal.stderr);

    sprag(&["skip-session", SESSION, "--reason", "test"]).done();
    for id in [BLOCKER, PARKED[0], PARKED[1]] {
        let response = next_response(&shop, SESSION);
        assert_eq!([response.get("EventId"), response.get("MessageType")], [id, "SkipResponse"]);
    }
    assert_eq!(runs_until_marker(&shop, &host), "z:ok");
}

#[test]
fn inherited_parked_events_are_skipped_or_run_once() {
    let (shop, host) = inherit("fail_stays");
    for (kind, id, tag, response) in [
        ("SkipRequest", PARKED[0], "b", "SkipResponse"),
        ("ResubmissionRequest", PARKED[1], "c", "DeferralResponse"),
        ("ResubmissionRequest", BLOCKER, "a", "ResolutionResponse"),
    ] {
        shop.system.send("Billing", command(kind, id, tag));
        assert_eq!(next_response(&shop, SESSION).get("MessageType"), response);
    }
    assert_eq!(runs_until_marker(&shop, &host), "a:ok c:ok z:ok");
    host.outcome(PARKED[0], "skipped");
}

#[test]
fn a_retry_that_nimbus_scheduled_runs() {
    let (shop, host) = inherit("fail_stays");
    let mut retry = with(command("RetryRequest", BLOCKER, "a"), &[("To", "Retry"), ("OriginatingFrom", "Shop")]);
    retry.properties.remove("From");
    shop.system.send("Billing", retry);
    host.outcome(BLOCKER, "completed");
    assert_eq!(runs_until_marker(&shop, &host), "a:ok b:ok c:ok z:ok");
}

#[test]
fn a_drain_that_nimbus_left_unfinished_needs_no_message() {
    let (shop, host) = inherit("resubmit");
    host.outcome(PARKED[1], "completed");
    assert_eq!(shop.runs(SESSION), "b:ok c:ok");
}

#[test]
fn a_dead_letter_of_nimbus_runs_ahead_of_the_block_and_leaves_it() {
    let (shop, host) = inherit("fail_stays");
    let payload = json!({ "Key": SESSION, "Tag": "old", "Do": "fail" }).to_string();
    let content = json!({ "EventContent": { "EventTypeId": "OrderRetried", "EventJson": payload } });
    let resubmission = with(command("ResubmissionRequest", "old", "old"), &[("EventTypeId", "OrderRetried")]);
    shop.system.send("Billing", Message { body: Body::Data(content.to_string().into()), ..resubmission });
    assert_eq!(next_response(&shop, SESSION).get("MessageType"), "ErrorResponse");
    shop.system.send("Billing", command("ResubmissionRequest", BLOCKER, "a"));
    host.outcome(BLOCKER, "completed");
    assert_eq!(runs_until_marker(&shop, &host), "old:fail a:ok b:ok c:ok z:ok");
    assert_eq!(shop.system.scheduled(SESSION), []);
}

#[test]
fn nimbus_can_take_back_a_blocked_session_and_return_it() {
    let shop = Shop::new(true);
    let host = shop.run();
    let captured = captured::messages(SESSION);
    for event in [&captured[0], &captured[2]] {
        shop.system.send("Billing", event.clone());
    }
    host.outcome(PARKED[0], "deferred");
    let system = &shop.system;
    let source = "Billing/Billing".into();
    let copy = until("the copy is parked", PATIENCE, || {
        let peek = system.client.peek(&source, Part::Parked, None, SequenceNumber(0), 1);
        system.runtime.block_on(peek).expect("the broker answers").pop()
    });
    host.stop();
    // NimBus's `MessageContext` treats `RetryCount` as optional.
    let missing = form(&captured[4]).0.into_keys().filter(|name| copy.message.property(name).is_none());
    assert_eq!(Vec::from_iter(missing), ["RetryCount"]);
    assert_eq!(copy.message.text_property("MessageType"), Some("EventRequest"));
    let state = system.state_of(SESSION);
    assert_eq!(state["BlockedByEventId"], "99883802-e2e3-4f7b-b29a-c6209dc2cc01");
    assert_eq!([&state["DeferredCount"], &state["NextDeferralSequence"]], [1, 1]);

    // NimBus resolves `a`, drains `b`, and fails it.
    system.receive_in("Billing/Deferred", SESSION);
    let mut state: Json = captured::session_state("fail_stays");
    state["BlockedByEventId"] = PARKED[0].into();
    system.set_state_of(SESSION, &state);
    let host = shop.run();
    system.send("Billing", command("ResubmissionRequest", PARKED[0], "b"));
    host.outcome(PARKED[0], "completed");
    assert_eq!(runs_until_marker(&shop, &host), "a:fail b:ok z:ok");
}

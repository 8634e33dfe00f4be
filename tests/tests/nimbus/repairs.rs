//! The Manager's commands for events that are parked, or that NimBus has run since Sprag recorded them.

use serde_json::json;
use sprag_core::message::{Body, Message, Value};

use super::{
    captured::{Shop, fault},
    responses::{form, next_response},
    system::{self, Received, with},
};

/// The session of the captured resubmission of a parked event.
const EDITED: &str = "A-edit_parked";

/// A captured message with another event and payload. `script` lists the results of the payload's runs.
fn about(captured: Message, session: &str, tag: &str, script: &str) -> Message {
    let message = Message { session_id: Some(session.into()), ..captured };
    with_payload(with(message, &[("EventId", &format!("{session}-{tag}"))]), "OrderPlaced", tag, script)
}

fn with_payload(message: Message, event_type: &str, tag: &str, script: &str) -> Message {
    let session = message.session_id.as_ref().map(|session| session.as_str());
    let payload = json!({ "Key": session, "Tag": tag, "Do": script }).to_string();
    let content = json!({ "EventTypeId": event_type, "EventJson": payload });
    let body = Body::Data(format!(r#"{{"EventContent":{content},"ErrorContent":null}}"#).into());
    with(Message { body, ..message }, &[("EventTypeId", event_type)])
}

fn event(session: &str, tag: &str, script: &str) -> Message {
    let message_id = Some(format!("OrderPlaced-{session}-{tag}").into());
    Message { message_id, ..about(fault("3", "event"), session, tag, script) }
}

fn resubmission(session: &str, tag: &str, script: &str) -> Message {
    Message { message_id: None, ..about(fault("3", "edited resubmission"), session, tag, script) }
}

/// Sends a request, and checks the type of the session's next response.
#[track_caller]
fn exchange(shop: &Shop, request: Message, kind: &str) -> Received {
    let session = request.session_id.clone().expect("a session");
    shop.system.send("Billing", request);
    let response = next_response(shop, session.as_str());
    assert_eq!(response.get("MessageType"), kind, "{response:?}");
    response
}

/// Writes the state with which NimBus leaves a blocked session, and parks `b` as NimBus does.
fn block_as_nimbus(shop: &Shop, session: &str, blocker: &str) {
    let state = json!({
        "DeferredSequenceNumbers": [], "BlockedByEventId": blocker, "BlockedByMessageId": "resubmission",
        "DeferredCount": 1, "NextDeferralSequence": 1,
    });
    shop.system.set_state_of(session, &state);
    let copy = about(fault("2", "first message in Billing/Deferred"), session, "b", "ok");
    let mut copy = with(copy, &[("OriginalSessionId", session), ("InboxMessageId", &format!("{session}-b-original"))]);
    copy.set_property("DeferralSequence", Value::Int(0));
    shop.system.send("Billing", Message { message_id: None, ..copy });
}

#[test]
fn a_parked_event_runs_the_resubmitted_payload_in_its_turn() {
    let shop = Shop::new(true);
    let host = shop.run();
    exchange(&shop, event(EDITED, "a", "fail,ok"), "ErrorResponse");
    let id = exchange(&shop, fault("3", "event"), "DeferralResponse").get("EventId");
    exchange(&shop, event(EDITED, "c", "ok"), "DeferralResponse");
    let command = fault("3", "edited resubmission");
    assert_eq!(exchange(&shop, command.clone(), "DeferralResponse").payload()["Tag"], "b2");
    assert_eq!(host.items("/api/audit")[0]["by"], "nimbus:Manager");
    host.stop();

    let host = shop.run();
    shop.system.send("Billing", resubmission(EDITED, "a", "fail,ok"));
    // The restart may have repeated earlier responses.
    let is_result = |it: &Received| it.get("EventId") == id && it.get("MessageType") != "DeferralResponse";
    let response = std::iter::repeat_with(|| next_response(&shop, EDITED)).find(is_result).expect("a response");
    assert_eq!(response.get("MessageType"), "ResolutionResponse");
    assert_eq!(response.payload()["Tag"], "b2");
    assert_eq!(response.get("ParentMessageId"), command.message_id.expect("an id").as_str());
    assert_eq!(response.get("OriginatingMessageId"), "OrderPlaced-d5d55b670847ba20");
    host.outcome(&format!("{EDITED}-c"), "completed");
    assert_eq!(shop.runs(EDITED), "a:fail a:ok b2:ok c:ok");
}

#[test]
fn the_last_correction_of_a_parked_event_runs_although_the_inbox_has_the_original() {
    let shop = Shop::new(true);
    let host = shop.run();
    let first = event("s", "a", "fail,ok");
    exchange(&shop, first.clone(), "ErrorResponse");
    exchange(&shop, with(first, &[("EventId", "s-b")]), "DeferralResponse");
    exchange(&shop, resubmission("s", "b", "ok"), "DeferralResponse");
    let retyped = with_payload(resubmission("s", "b", "ok"), "OrderSlow", "b2", "fail,ok");
    exchange(&shop, retyped, "DeferralResponse");
    exchange(&shop, resubmission("s", "a", "fail,ok"), "ResolutionResponse");
    let failure = next_response(&shop, "s");
    assert_eq!([failure.get("MessageType"), failure.get("EventTypeId")], ["ErrorResponse", "OrderSlow"]);

    // The failure has stored the corrected message.
    shop.system.place.sprag(&["resubmit", "s-b"]).done();
    host.outcome("s-b", "completed");
    assert_eq!(shop.runs("s"), "a:fail a:ok b2:fail b2:ok");
}

#[test]
fn a_deferred_event_without_a_parked_message_runs_at_once() {
    let shop = Shop::new(true);
    let _host = shop.run();
    exchange(&shop, event("s", "a", "fail,ok"), "ErrorResponse");
    exchange(&shop, event("s", "b", "ok"), "DeferralResponse");
    shop.system.receive_in("Billing/Deferred", "s");
    exchange(&shop, event("s", "c", "ok"), "DeferralResponse");
    exchange(&shop, resubmission("s", "b", "ok"), "ResolutionResponse");
    exchange(&shop, resubmission("s", "a", "fail,ok"), "ResolutionResponse");
    assert_eq!(next_response(&shop, "s").get("EventId"), "s-c");
    assert_eq!(shop.runs("s"), "a:fail b:ok a:ok c:ok");
}

#[test]
fn repairs_apply_to_events_that_nimbus_has_run_since() {
    let shop = Shop::new(true);
    let host = shop.run();
    let completion = fault("7", "completion");
    let (dead, dead_id) = ("B-dead_then_handoff", Received(completion.clone().into()).get("EventId"));
    exchange(&shop, with(event(dead, "a", "dead"), &[("EventId", &dead_id)]), "ErrorResponse");
    exchange(&shop, with_payload(event("unsupported", "a", "ok"), "OrderUnknown", "a", "ok"), "UnsupportedResponse");
    for session in ["rewritten", "untouched"] {
        exchange(&shop, event(session, "a", "handoff,ok"), "PendingHandoffResponse");
    }
    exchange(&shop, event("untouched", "b", "ok"), "DeferralResponse");
    exchange(&shop, event("replayed", "a", "fail"), "ErrorResponse");
    exchange(&shop, event("replayed", "b", "ok"), "DeferralResponse");
    exchange(&shop, event("completed", "a", "ok"), "ResolutionResponse");
    host.stop();

    // NimBus runs resubmissions that hand off.
    block_as_nimbus(&shop, dead, &dead_id);
    block_as_nimbus(&shop, "unsupported", "unsupported-a");
    block_as_nimbus(&shop, "completed", "completed-a");
    // It fails those of `completed` and two of Sprag's, and writes a state only if it also parks a message.
    block_as_nimbus(&shop, "rewritten", "rewritten-a");
    // It skips a blocker, and dead-letters the replay of the parked event.
    shop.system.receive_in("Billing/Deferred", "replayed");
    shop.system.set_state_of("replayed", &json!({ "BlockedByEventId": null, "DeferredCount": 1 }));

    let host = shop.run();
    host.outcome("rewritten-b", "deferred");
    // Its job could still be running.
    host.outcome("rewritten-a", "handoff");
    let other_completion = Message { session_id: Some("unsupported".into()), message_id: None, ..completion.clone() };
    let cases = [
        (completion, "a:dead b:ok"),
        (with(other_completion, &[("EventId", "unsupported-a")]), "b:ok"),
        (resubmission("rewritten", "a", "handoff,ok"), "a:handoff a:ok b:ok"),
        (resubmission("untouched", "a", "handoff,ok"), "a:handoff a:ok b:ok"),
        (resubmission("completed", "a", "ok"), "a:ok a:ok b:ok"),
        (resubmission("replayed", "b", "ok"), "a:fail b:ok"),
    ];
    for (command, runs) in cases {
        let session = command.session_id.clone().expect("a session");
        shop.system.send("Billing", command.clone());
        host.outcome(&format!("{session}-b"), "completed");
        host.outcome(&Received(command.into()).get("EventId"), "completed");
        assert_eq!(shop.runs(session.as_str()), runs, "{session}");
    }
}

#[test]
fn the_fake_manager_sends_the_properties_of_nimbus_4_7() {
    let fake = system::command("ResubmissionRequest", "id", &json!({}));
    for (item, name) in [("3", "edited resubmission"), ("7", "resubmission that hands off"), ("7", "completion")] {
        assert_eq!(form(&fake), form(&fault(item, name)), "{name}");
    }
}

/// NimBus's `PublisherClient.PublishFromContext` throws if one of these is blank.
#[test]
fn the_guides_wrapper_sets_the_context_that_the_publisher_needs() {
    let guide = include_str!("../../../docs/from-nimbus.md");
    let (_, rest) = guide.split_once("new EventHandlerContext").expect("the wrapper");
    let (initializer, _) = rest.split_once("};").expect("its end");
    for member in ["MessageId", "SessionId", "CorrelationId"] {
        assert!(initializer.contains(&format!(" {member} = delivery.")), "{member} is not set: {initializer}");
    }
}

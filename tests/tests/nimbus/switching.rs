//! Handoffs, dead letters and interrupted drains, with the messages that were captured from NimBus 4.7.

use serde_json::Value as Json;
use sprag_core::{
    ids::SequenceNumber,
    message::{Body, Message, Value},
};
use sprag_transport::{MessageBrowser as _, MessageSender as _, Part, SCAN_LIMIT};

use super::{
    captured::{self, Shop, fault},
    responses::{form, next_response},
    system::{Received, command, event, with},
};

fn session_of(message: &Message) -> String {
    message.session_id.as_ref().expect("a session").to_string()
}

fn event_id(message: &Message) -> String {
    Received(message.clone().into()).get("EventId")
}

fn edit_body(message: Message, from: &str, to: &str) -> Message {
    let Body::Data(body) = &message.body else { panic!("no data: {message:?}") };
    let body = str::from_utf8(body).expect("text").replace(from, to);
    Message { body: Body::Data(body.into()), ..message }
}

#[track_caller]
fn exchange(shop: &Shop, request: Message, kind: &str) -> Received {
    let session = session_of(&request);
    shop.system.send("Billing", request);
    let response = next_response(shop, &session);
    assert_eq!(response.get("MessageType"), kind, "{response:?}");
    response
}

/// Waits until the session's earlier messages are settled, and checks that they have caused no further response.
#[track_caller]
fn assert_no_response(shop: &Shop, session: &str) {
    let probe = captured::messages("heartbeat").remove(0);
    let probe = Message { message_id: None, session_id: Some(session.into()), ..probe };
    assert_eq!(exchange(shop, probe, "ResolutionResponse").get("EventTypeId"), "NimBus.Platform.Heartbeat");
}

/// Blocks a session with the event `z`, and returns its id.
fn block(shop: &Shop, session: &str) -> String {
    let original = fault("8", "event");
    let failing = edit_body(original.clone(), &session_of(&original), session);
    let failing = edit_body(edit_body(failing, "handoff", "fail"), r#"\"a\""#, r#"\"z\""#);
    exchange(shop, Message { session_id: Some(session.into()), ..failing }, "ErrorResponse").get("EventId")
}

#[test]
fn a_handoff_has_no_deadline_and_a_rule_for_its_type_does_not_repeat_it() {
    let shop = Shop::new(true);
    let _host = shop.run();
    let session = session_of(&fault("1", "event"));
    let pending = exchange(&shop, fault("1", "event"), "PendingHandoffResponse");
    for name in fault("5", "NimBus's last response until the job completes").properties.keys() {
        assert!(pending.0.property(name).is_some(), "{name} is missing: {pending:?}");
    }
    assert_no_response(&shop, &session);
    assert_eq!(shop.system.scheduled(&session), []);

    exchange(&shop, fault("1", "handoff failure"), "ErrorResponse");
    assert_no_response(&shop, &session);
    assert_eq!(shop.system.scheduled(&session), []);
    assert_eq!(shop.runs(&session), "a:handoff");
}

#[test]
fn a_second_copy_of_the_event_that_nimbus_handed_off_gets_no_response() {
    let shop = Shop::new(true);
    let copy = fault("8", "second copy (constructed)");
    let session = session_of(&copy);
    let mut state = captured::session_state("fail_stays");
    state["BlockedByEventId"] = event_id(&copy).into();
    state["DeferredCount"] = 0.into();
    shop.system.set_state_of(&session, &state);
    let _host = shop.run();
    for message in [copy, fault("8", "event")] {
        shop.system.send("Billing", message);
        assert_no_response(&shop, &session);
    }
    assert_eq!(shop.runs(&session), "");
}

#[test]
fn a_dead_letter_that_is_sent_again_runs_in_its_turn() {
    let shop = Shop::new(true);
    let host = shop.run();
    let letter = edit_body(fault("9", "dead letter, sent again"), "dead,ok", "dead,dead,ok");
    let session = session_of(&letter);
    let mut without_sender = letter.clone();
    without_sender.properties.remove("From");
    for message in [letter.clone(), without_sender] {
        assert_eq!(exchange(&shop, message, "ErrorResponse").get("DeadLetterReason"), "FormatException");
    }
    assert_eq!(shop.runs(&session), "a:dead a:dead");

    let blocker = block(&shop, &session);
    exchange(&shop, letter.clone(), "DeferralResponse");
    shop.system.place.sprag(&["skip", &blocker, "--reason", "test"]).done();
    host.outcome(&event_id(&letter), "completed");
    assert_eq!(shop.runs(&session), "a:dead a:dead z:fail a:ok");
}

/// Sends a copy of the endpoint's last dead letter to its topic, as a broker tool does.
fn send_dead_letter_again(shop: &Shop) {
    let (system, source) = (&shop.system, "Billing/Billing".into());
    let peek = system.client.peek(&source, Part::DeadLetters, None, SequenceNumber(0), 100);
    let mut letter = system.runtime.block_on(peek).expect("the broker answers").pop().expect("a dead letter").message;
    letter.properties.retain(|name, _| !name.starts_with("DeadLetter"));
    letter.rare_mut().dead_letter_source = None;
    system.release(letter);
}

#[test]
fn the_dead_letter_of_a_retry_runs_when_it_is_sent_again_but_a_second_copy_of_the_retry_does_not() {
    let shop = Shop::new(true);
    let host = shop.run();
    let event = edit_body(fault("9", "dead letter, sent again"), "dead,ok", "fail,dead,ok");
    let event = with(edit_body(event, "OrderPlaced", "OrderRetried"), &[("EventTypeId", "OrderRetried")]);
    let session = session_of(&event);
    exchange(&shop, event.clone(), "ErrorResponse");
    assert_no_response(&shop, &session);
    host.stop();

    let retry = shop.system.scheduled(&session).remove(0);
    shop.system.release(retry.clone());
    shop.system.release(retry);
    let host = shop.run();
    assert_eq!(next_response(&shop, &session).get("DeadLetterReason"), "FormatException");
    // The heartbeat is answered after both copies are settled.
    let probe = captured::messages("heartbeat").remove(0);
    shop.system.send("Billing", Message { message_id: None, session_id: event.session_id.clone(), ..probe });
    while next_response(&shop, &session).get("EventTypeId") != "NimBus.Platform.Heartbeat" {}
    assert_eq!(shop.runs(&session), "a:fail a:dead");

    send_dead_letter_again(&shop);
    host.outcome(&event_id(&event), "completed");
    assert_eq!(shop.runs(&session), "a:fail a:dead a:ok");
}

#[test]
fn the_dead_letter_of_a_resubmission_runs_when_it_is_sent_again() {
    let shop = Shop::new(true);
    let host = shop.run();
    let event = edit_body(fault("9", "dead letter, sent again"), "dead,ok", "dead,dead,ok");
    let session = session_of(&event);
    exchange(&shop, event.clone(), "ErrorResponse");
    shop.system.place.sprag(&["resubmit", &event_id(&event)]);
    assert_eq!(next_response(&shop, &session).get("DeadLetterReason"), "FormatException");
    assert_no_response(&shop, &session);

    send_dead_letter_again(&shop);
    host.outcome(&event_id(&event), "completed");
    assert_eq!(shop.runs(&session), "a:dead a:dead a:ok");
}

/// A crash between parking a message and completing it leaves both the original and its copy.
#[test]
fn the_original_of_a_dead_lettered_copy_does_not_run() {
    let shop = Shop::new(true);
    let original = fault("9", "dead letter, sent again");
    let (session, id) = (session_of(&original), event_id(&original));
    let source = original.message_id.as_ref().expect("an id").as_str();
    let headers = [("EventId", &*id), ("InboxMessageId", source), ("OriginalSessionId", &*session)];
    let copy = Message { session_id: original.session_id.clone(), body: original.body.clone(), ..fault("2", PARKED) };
    shop.system.send("Billing", original.clone());
    shop.system.send("Billing", with(copy, &headers));
    let _host = shop.run();
    for _ in 0..2 {
        assert_eq!(next_response(&shop, &session).get("DeadLetterReason"), "FormatException");
    }
    assert_eq!(shop.runs(&session), "a:dead");
}

const DRAINED: &str = "C-drainS672";
const REPLAY: &str = "last replay in Billing/Billing";
const PARKED: &str = "first message in Billing/Deferred";

/// A captured message of the interrupted drain, about the event with this tag.
fn drained(name: &str, tag: char) -> Message {
    let id = format!("39275ff1-c4d3-4e9f-ad1e-0ff50853aa{:x}", u32::from(tag));
    let message = edit_body(fault("2", name), "e55", &tag.to_string());
    let message = with(message, &[("EventId", &id), ("InboxMessageId", &format!("OrderPlaced-{tag}"))]);
    Message { message_id: None, ..message }
}

/// NimBus has sent `queued` to the subscription, and has left `c`, `d` and `e` parked.
fn interrupt_drain(queued: Vec<Message>) -> Shop {
    let shop = Shop::new(true);
    let state = captured::fault_entry("2", "session state");
    shop.system.set_state_of(DRAINED, &serde_json::from_str(state.as_str().expect("a state")).expect("JSON"));
    for (number, tag) in (54..).zip(['c', 'd', 'e']) {
        let mut copy = drained(PARKED, tag);
        copy.set_property("DeferralSequence", Value::Int(number));
        shop.system.send("Billing", copy);
    }
    for message in queued.into_iter().chain([fault("2", "request in Billing/DeferredProcessor")]) {
        shop.system.send("Billing", message);
    }
    shop
}

#[test]
fn replays_run_before_the_parked_messages_and_new_ones_after() {
    let mut new = drained(REPLAY, 'x');
    new.properties.remove("InboxMessageId");
    let shop = interrupt_drain(vec![drained(REPLAY, 'a'), new.clone(), drained(REPLAY, 'b'), drained(REPLAY, 'c')]);
    let host = shop.run();
    host.outcome(&event_id(&new), "completed");
    assert_eq!(shop.runs(DRAINED), "a:ok b:ok c:ok d:ok e:ok x:ok");
}

#[test]
fn replays_keep_their_place_when_one_of_them_fails() {
    let failing = edit_body(drained(REPLAY, 'a'), "ok", "fail,ok");
    let shop = interrupt_drain(vec![failing.clone(), drained(REPLAY, 'b'), drained(REPLAY, 'c')]);
    let host = shop.run();
    host.outcome(&event_id(&failing), "failed");
    shop.system.place.sprag(&["resubmit", &event_id(&failing)]).done();
    host.outcome(&event_id(&drained(PARKED, 'e')), "completed");
    assert_eq!(shop.runs(DRAINED), "a:fail a:ok b:ok c:ok d:ok e:ok");
}

/// A fake of NimBus's `DeferredMessageProcessor.CreateRepublishedMessage`.
fn republish(parked: &Message) -> Message {
    let mut properties = parked.properties.clone();
    properties.retain(|name, _| !["OriginalSessionId", "DeferralSequence"].contains(&&**name));
    let message = Message {
        message_id: Some("6e10691f-4886-40c9-8733-fd3bae21d2c1".into()),
        session_id: parked.session_id.clone(),
        correlation_id: parked.correlation_id.clone(),
        body: parked.body.clone(),
        properties,
        ..Message::default()
    };
    with(message, &[("To", "Billing")])
}

#[test]
fn a_parked_structured_cloud_event_survives_the_replay_of_nimbus() {
    let shop = Shop::new(true);
    let host = shop.run();
    let cloud_event = fault("6", "event");
    let session = session_of(&cloud_event);
    block(&shop, &session);
    exchange(&shop, cloud_event.clone(), "DeferralResponse");
    assert_no_response(&shop, &session);
    host.stop();

    let replay = Received(republish(&shop.system.receive_in("Billing/Deferred", &session).0).into());
    // Without a content type, NimBus's `CloudEventsServiceBusBinding` reads only binary mode.
    let attributes = Received(cloud_event.clone().into()).content();
    for name in ["specversion", "id", "source", "type", "time", "correlationid", "sessionid"] {
        assert_eq!(attributes[name], replay.get(&format!("cloudEvents:{name}")), "{name}");
    }
    let own_replay = Received(fault("6", "NimBus's replay of its own parked copy").into());
    assert_eq!(replay.content(), own_replay.payload());

    // NimBus resolves the blocker and replays the event, but is stopped before it runs it.
    shop.system.set_state_of(&session, &Json::Null);
    shop.system.send("Billing", Message::clone(&replay.0));
    let host = shop.run();
    host.outcome(&event_id(&cloud_event), "completed");
    assert_eq!(shop.runs(&session), "z:fail b:ok");
}

#[test]
fn the_fakes_messages_have_the_form_of_nimbus_4_7() {
    let mut published = fault("8", "event");
    // The forwarding rule has set these.
    published.properties.retain(|name, _| !["From", "RuleName"].contains(&&**name));
    published.set_property("EventId", Value::Null);
    assert_eq!(form(&event("id", &Json::Null)), form(&published));
    for (case, name) in [("1", "handoff failure"), ("3", "edited resubmission"), ("7", "completion")] {
        assert_eq!(form(&command("SkipRequest", "id", &Json::Null)), form(&fault(case, name)), "{name}");
    }
    let (faked, replay) = (republish(&fault("2", PARKED)), fault("2", REPLAY));
    assert_eq!(Message { message_id: replay.message_id.clone(), ..faked }, replay);
}

mod stress {
    use super::*;

    #[test]
    fn replays_keep_their_place_behind_more_parked_messages_than_a_drain_keeps_in_memory() {
        let failing = edit_body(drained(REPLAY, 'a'), "ok", "fail,ok");
        let shop = interrupt_drain(vec![failing.clone(), drained(REPLAY, 'b')]);
        let (template, mut last_id) = (fault("2", PARKED), String::new());
        let mut expected = "a:fail a:ok b:ok c:ok d:ok e:ok".to_owned();
        let end = 57 + i32::try_from(SCAN_LIMIT).expect("a small number");
        let mut copies = Vec::new();
        for number in 57..end {
            let tag = format!("n{number}");
            last_id = format!("39275ff1-c4d3-4e9f-ad1e-{number:012}");
            let copy = Message { message_id: None, ..edit_body(template.clone(), "e55", &tag) };
            let mut copy = with(copy, &[("EventId", &last_id), ("InboxMessageId", &tag)]);
            copy.set_property("DeferralSequence", Value::Int(number));
            copies.push(copy);
            expected.extend([" ", &tag, ":ok"]);
        }
        for page in copies.chunks(50) {
            let (system, topic) = (&shop.system, "Billing".into());
            system.runtime.block_on(system.client.send(&topic, page.to_vec())).expect("the copies are sent");
        }
        let host = shop.run();
        host.outcome(&event_id(&drained(REPLAY, 'b')), "deferred");
        shop.system.place.sprag(&["resubmit", &event_id(&failing)]).done();
        // Each wait is limited, so the test follows the drain's progress.
        for copy in copies.iter().step_by(100) {
            host.outcome(&event_id(copy), "completed");
        }
        host.outcome(&last_id, "completed");
        assert_eq!(shop.runs(DRAINED), expected);
    }
}

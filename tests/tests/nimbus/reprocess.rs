//! NimBus's Reprocess button. States and requests follow its `AdminService` and `DeferredMessageDispatcher`.

use serde_json::{Value as Json, json};
use sprag_core::message::{Message, Value};

use super::{
    done, failing,
    system::{System, command, event, with},
};

fn request() -> Message {
    let message = Message { message_id: None, ..event("", &Json::Null) };
    with(message, &[("To", "DeferredProcessor"), ("MessageType", "ProcessDeferredRequest"), ("EventTypeId", "")])
}

fn parked_copy() -> Message {
    let headers = [("To", "Deferred"), ("From", "shop"), ("OriginalSessionId", "customer-1")];
    let mut copy = with(command("EventRequest", "parked", &done()), &headers);
    copy.set_property("DeferralSequence", Value::Int(7));
    copy
}

#[test]
fn a_request_drains_the_session_after_either_reset() {
    let system = System::new("");
    let host = system.place.run();
    system.send("billing", Message { session_id: None, ..request() });
    let counts = json!({
        "DeferredSequenceNumbers": [], "BlockedByEventId": null, "BlockedByMessageId": null, "DeferredCount": 2,
        "NextDeferralSequence": 2, "ReplayedThroughSequence": null, "DrainRequestedForSequence": null,
        "DrainRequestedAtUtc": null,
    });
    for (state, blocker, parked) in [(Json::Null, "a", ["b", "c"]), (counts, "d", ["e", "f"])] {
        system.exchange("shop", event(blocker, &failing()), "ErrorResponse");
        let parked = parked.map(|id| system.exchange("shop", event(id, &done()), "DeferralResponse").get("EventId"));
        system.set_session_state(&state);
        system.send("billing", request());
        for id in parked {
            system.response(&id, "ResolutionResponse");
        }
    }
    assert!(host.log().contains("names no session"), "{}", host.log());
}

#[test]
fn messages_that_nimbus_parked_go_first_without_a_state_or_a_request() {
    let system = System::new("");
    system.send("billing", parked_copy());
    system.send("shop", event("new", &done()));
    let new = system.receive("Resolver/Resolver").get("EventId");
    let host = system.place.run();
    system.response("parked", "ResolutionResponse");
    system.response(&new, "ResolutionResponse");
    assert!(!host.log().contains("fewer messages were parked"), "{}", host.log());
}

#[test]
fn a_running_host_repeats_no_handoff_and_overtakes_nothing_that_nimbus_parks() {
    let system = System::new("");
    let host = system.place.run();
    let handoff = event("job", &json!({ "end": { "as": "handoff", "reason": "import" } }));
    let id = system.exchange("shop", handoff.clone(), "PendingHandoffResponse").get("EventId");
    system.set_session_state(&Json::Null);
    let redelivery = with(handoff, &[("To", "billing"), ("From", "shop"), ("EventId", &id)]);
    system.exchange("billing", redelivery, "PendingHandoffResponse");
    assert_eq!(host.outcome(&id, "handoff")["attempts"], 1);

    system.set_session_state(&json!({ "BlockedByEventId": "other", "DeferredCount": 1, "NextDeferralSequence": 8 }));
    system.send("billing", parked_copy());
    system.set_session_state(&Json::Null);
    system.send("shop", event("new", &done()));
    let new = system.receive("Resolver/Resolver").get("EventId");
    system.response("parked", "ResolutionResponse");
    system.response(&new, "ResolutionResponse");
}

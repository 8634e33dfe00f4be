//! An endpoint in a NimBus system, behind NimBus's forwarding rules on a strict broker. Expected responses follow
//! NimBus's `StrictMessageHandler`, `ResponseService` and `ResolverService`.

mod captured;
mod outcomes;
mod pauses;
mod repairs;
mod reprocess;
mod requests;
mod responses;
mod routing_keys;
mod switching;
pub(crate) mod system;
mod takeover;

use serde_json::{Value as Json, json};
use sprag_core::message::{Body, Message};
use sprag_tests::host::Place;

use self::system::{HANDLER, System, command, event, with};

const UNKNOWN: &str = "6f1c2a9e-0000-4000-8000-000000000064";

fn done() -> Json {
    json!({ "steps": [] })
}

fn failing() -> Json {
    json!({ "end": { "as": "failed", "kind": "credit", "text": "no credit" } })
}

fn text(name: &str, value: &str) -> Json {
    json!({ "name": name, "type": "text", "value": value })
}

#[test]
fn published_events_reach_a_nimbus_subscriber() {
    let system = System::new("");
    let _host = system.place.run();
    let invoice = r#"{"Total": 10.50}"#;
    let wrapped = json!({ "EventContent": { "EventTypeId": "Report", "EventJson": invoice } }).to_string();
    let copied_headers = vec![text("To", "billing"), text("From", "shop"), text("OriginatingFrom", "self")];
    let steps = [(invoice, vec![]), (&wrapped, vec![]), (invoice, copied_headers)].map(|(body, properties)| {
        json!({ "op": "publish", "entity": "billing", "event_type": "Report", "body": body, "properties": properties })
    });
    system.exchange("shop", event("order", &json!({ "steps": steps })), "ResolutionResponse");
    for _ in steps {
        let received = system.receive("crm/crm");
        let headers = ["MessageType", "From", "OriginatingFrom", "ParentMessageId"].map(|name| received.get(name));
        assert_eq!(headers, ["EventRequest", "billing", "billing", "order"]);
        assert_eq!(received.content()["EventContent"], json!({ "EventTypeId": "Report", "EventJson": invoice }));
        assert_eq!(received.0.correlation_id.as_deref(), Some("conversation-1"));
    }
}

/// NimBus derives the message id from the payload, so the id alone would make the second report a duplicate.
#[test]
fn each_event_with_one_message_id_runs_once_and_publishes_under_its_own_ids() {
    let system = System::new("inbox = false");
    let _host = system.place.run();
    let reporting = event("on", &json!({ "report": "billing" }));
    let ids = [(); 2].map(|()| system.exchange("shop", reporting.clone(), "ResolutionResponse").get("EventId"));
    let redelivery = with(reporting, &[("To", "billing"), ("From", "shop"), ("EventId", &ids[0])]);
    system.exchange("billing", redelivery, "ResolutionResponse");
    system.exchange("shop", event("marker", &json!({ "report": "billing" })), "ResolutionResponse");
    let reports = [(); 3].map(|()| system.receive("crm/crm"));
    assert_eq!(reports.each_ref().map(|report| report.get("ParentMessageId")), ["on", "on", "marker"]);
    assert_ne!(reports[0].0.message_id, reports[1].0.message_id);
}

#[test]
fn the_resolver_gets_a_response_to_every_request() {
    let system = System::new("retry = { attempts = 2, base = '10ms' }");
    let host = system.place.run();
    let first = system.exchange("shop", event("a", &done()), "ResolutionResponse");
    assert_eq!((first.payload(), first.0.correlation_id.as_deref()), (done(), Some("a")));
    let duplicate = system.exchange("shop", event("a", &done()), "SkipResponse");
    assert_eq!(duplicate.content()["ErrorContent"]["ErrorText"], "DuplicateDetected");
    let same_id = with(event("a", &done()), &[("To", "billing"), ("From", "shop"), ("EventId", &first.get("EventId"))]);
    system.exchange("billing", same_id, "ResolutionResponse");

    let cloud_event =
        json!({ "specversion": "1.0", "id": "7", "source": "/erp", "type": "com.erp.Conformance", "data": done() });
    let external = Message {
        content_type: Some("application/cloudevents+json".into()),
        body: Body::Data(cloud_event.to_string().into()),
        ..with(event("ce", &done()), &[("To", "billing"), ("From", "erp"), ("EventId", "7"), ("EventTypeId", "")])
    };
    let response = system.exchange("billing", external, "ResolutionResponse");
    assert_eq!((response.get("CloudEventSource"), response.payload()), ("/erp".to_owned(), done()));

    let blocker = system.exchange("shop", event("b", &failing()), "ErrorResponse").get("EventId");
    system.response(&blocker, "ErrorResponse");
    let same_payload = system.exchange("shop", event("b", &failing()), "DeferralResponse").get("EventId");
    let parked = [(); 2].map(|()| system.exchange("shop", event("c", &done()), "DeferralResponse"));
    assert_ne!(parked[0].0.message_id, parked[1].0.message_id);

    let events = host.items("/api/events").len();
    let probe = command("EventRequest", "probe", &json!({ "ForwardSendTime": "2026-08-12T09:00:00Z" }));
    let probe =
        Message { message_id: Some("beat".into()), ..with(probe, &[("EventTypeId", "NimBus.Platform.Heartbeat")]) };
    let beat = system.exchange("billing", probe, "ResolutionResponse");
    assert_eq!(
        (&*beat.get("EventTypeId"), beat.0.correlation_id.as_deref()),
        ("NimBus.Platform.Heartbeat", Some("beat"))
    );
    assert_eq!([&beat.payload()["Endpoint"], &beat.payload()["ForwardSendTime"]], ["billing", "2026-08-12T09:00:00Z"]);
    system.send("billing", with(command("ContinuationRequest", UNKNOWN, &Json::Null), &[("To", "Continuation")]));
    system.send("billing", with(command("RetryRequest", UNKNOWN, &done()), &[("To", "Retry")]));
    for (kind, payload) in [("SkipRequest", Json::Null), ("ResubmissionRequest", done())] {
        let unchanged = system.exchange("billing", command(kind, &blocker, &payload), "ErrorResponse");
        assert_eq!(
            (unchanged.payload(), &unchanged.content()["ErrorContent"]["ErrorText"]),
            (failing(), &json!("no credit"))
        );
    }
    assert_eq!(host.items("/api/events").len(), events, "platform messages are not events");
    for line in ["ContinuationRequest without a run", "RetryRequest without a run", "nimbus_commands is off"] {
        assert!(host.log().contains(line), "{line}: {}", host.log());
    }

    system.place.sprag(&["skip", &blocker, "--reason", "test"]).done();
    system.response(&blocker, "SkipResponse");
    for _ in 0..2 {
        system.response(&same_payload, "ErrorResponse");
    }
    system.place.sprag(&["skip", &same_payload, "--reason", "test"]).done();
    system.response(&same_payload, "SkipResponse");
    system.response(&parked[0].get("EventId"), "ResolutionResponse");
    system.response(&parked[1].get("EventId"), "SkipResponse");
}

#[test]
fn the_managers_commands_are_applied() {
    let system = System::new("nimbus_commands = true");
    let host = system.place.run();
    let manage =
        |kind, id: &str, payload: &Json, response| system.exchange("billing", command(kind, id, payload), response);

    let failed = system.exchange("shop", event("a", &failing()), "ErrorResponse").get("EventId");
    let parked = system.exchange("shop", event("b", &failing()), "DeferralResponse").get("EventId");
    manage("ResubmissionRequest", &parked, &failing(), "DeferralResponse");
    manage("ResubmissionRequest", &failed, &failing(), "ErrorResponse");
    manage("ResubmissionRequest", &failed, &done(), "ResolutionResponse");
    system.response(&parked, "ErrorResponse");
    manage("SkipRequest", &parked, &Json::Null, "SkipResponse");
    // Late commands and a late copy change nothing.
    manage("SkipRequest", &failed, &Json::Null, "ResolutionResponse");
    manage("ResubmissionRequest", &failed, &failing(), "ResolutionResponse");
    system.exchange("shop", event("a", &failing()), "SkipResponse");
    assert_eq!(host.outcome(&failed, "completed")["attempts"], 3);
    assert_eq!(host.items("/api/audit")[0]["by"], "nimbus:Manager");

    let end =
        json!({ "as": "handoff", "reason": "import", "external_id": "job-7", "expected_by": 4_102_444_800_000_u64 });
    let handoff = json!({ "end": end });
    let pending = system.exchange("shop", event("c", &handoff), "PendingHandoffResponse");
    let details = ["HandoffReason", "ExternalJobId", "ExpectedBy"].map(|name| pending.get(name));
    assert_eq!(details, ["import", "job-7", "2100-01-01T00:00:00.000Z"]);
    let id = pending.get("EventId");
    let body = Body::Data(r#"{"EventContent":null,"ErrorContent":{"ErrorText":"disk full","ErrorType":"Io"}}"#.into());
    let failure = Message { body, ..command("HandoffFailedRequest", &id, &Json::Null) };
    assert_eq!(
        system.exchange("billing", failure, "ErrorResponse").content()["ErrorContent"]["ErrorText"],
        "disk full"
    );
    manage("ResubmissionRequest", &id, &Json::Null, "PendingHandoffResponse");
    manage("HandoffCompletedRequest", &id, &json!({ "Rows": 3 }), "ResolutionResponse");

    let poison = json!({ "end": { "as": "dead-letter", "reason": "schema", "text": "no total" } });
    let dead = system.exchange("shop", event("d", &poison), "ErrorResponse");
    assert_eq!(dead.get("DeadLetterErrorDescription"), "no total");
    manage("SkipRequest", &dead.get("EventId"), &Json::Null, "SkipResponse");
    manage("SkipRequest", UNKNOWN, &Json::Null, "SkipResponse");

    let blocker = system.exchange("shop", event("e", &failing()), "ErrorResponse").get("EventId");
    let not_from_manager = with(command("SkipRequest", &blocker, &Json::Null), &[("From", "shop")]);
    system.exchange("billing", not_from_manager, "UnsupportedResponse");
    system.exchange("shop", event("f", &done()), "DeferralResponse");
}

/// NimBus's `StaleWriteGuard` would otherwise let a delayed copy of the command reset the event to Pending.
#[test]
fn responses_name_the_command_also_after_its_retry() {
    let system = System::new("nimbus_commands = true\nretry = { attempts = 2, base = '10ms' }");
    let _host = system.place.run();
    let id = system.exchange("shop", event("a", &failing()), "ErrorResponse").get("EventId");
    assert_eq!(system.response(&id, "ErrorResponse").get("OriginatingMessageId"), "a");
    let resubmit =
        Message { message_id: Some("operation-1".into()), ..command("ResubmissionRequest", &id, &failing()) };
    let responses = [system.exchange("billing", resubmit, "ErrorResponse"), system.response(&id, "ErrorResponse")];
    assert_ne!(responses[0].0.message_id, responses[1].0.message_id);
    for response in responses {
        let names = ["ParentMessageId", "OriginatingMessageId", "OriginatingFrom"];
        assert_eq!(names.map(|name| response.get(name)), ["operation-1", "a", "Manager"]);
    }
}

#[test]
fn the_manager_resolves_a_block_left_by_nimbus() {
    let system = System::new("nimbus_commands = true");
    system.set_session_state(&json!({
        "DeferredSequenceNumbers": [], "BlockedByEventId": UNKNOWN, "BlockedByMessageId": "a",
        "DeferredCount": 1, "NextDeferralSequence": 1,
    }));
    let headers = [("To", "Deferred"), ("From", "shop"), ("OriginalSessionId", "customer-1"), ("InboxMessageId", "b")];
    let mut copy = with(command("EventRequest", "deferred", &done()), &headers);
    copy.set_property("DeferralSequence", sprag_core::message::Value::Int(0));
    system.send("billing", copy);
    let _host = system.place.run();
    system.exchange("billing", command("ResubmissionRequest", UNKNOWN, &done()), "ResolutionResponse");
    system.response("deferred", "ResolutionResponse");
    for original in ["a", "b"] {
        system.exchange("shop", event(original, &done()), "SkipResponse");
    }
}

#[test]
fn a_message_that_the_broker_dead_letters_is_reported() {
    let system = System::new("");
    system.send("shop", event("a", &done()));
    let id = system.receive("Resolver/Resolver").get("EventId");
    system.exhaust_deliveries();
    let _host = system.place.run();
    assert_eq!(system.response(&id, "ErrorResponse").get("DeadLetterReason"), "MaxDeliveryCountExceeded");
}

#[test]
fn a_skip_frees_a_session_whose_blocker_the_broker_dead_lettered() {
    let system = System::new("nimbus_commands = true");
    system.send("shop", event("a", &done()));
    let id = system.receive("Resolver/Resolver").get("EventId");
    system.exhaust_deliveries();
    let host = system.place.run();
    system.response(&id, "ErrorResponse");
    system.set_session_state(&json!({ "BlockedByEventId": id, "BlockedByMessageId": "a" }));
    system.send("billing", command("SkipRequest", &id, &done()));
    system.send("billing", command("EventRequest", UNKNOWN, &done()));
    host.outcome(UNKNOWN, "completed");
}

fn publish(entity: &str, member: &str, value: Json) -> Json {
    json!({ "op": "publish", "entity": entity, "event_type": "Note", member: value })
}

/// Publishes an overlong id and a bytes property, then a report of both results.
fn invalid_publishes(entity: &str) -> Json {
    let bytes = json!([{ "name": "hash", "type": "bytes", "value": "00ff" }]);
    let steps = [publish(entity, "message_id", json!("m".repeat(129))), publish(entity, "properties", bytes)];
    json!({ "steps": steps, "report": entity })
}

#[test]
fn service_bus_limits_are_checked_at_publish() {
    let system = System::new("");
    let _host = system.place.run();
    system.exchange("shop", event("a", &invalid_publishes("billing")), "ResolutionResponse");
    assert_eq!(system.receive("crm/crm").payload()["results"], json!([{ "error": "invalid" }, { "error": "invalid" }]));
    let oversized = json!({ "steps": [publish("billing", "properties", json!([text("note", &"x".repeat(33_000))]))] });
    let failure = system.exchange("shop", event("b", &oversized), "ErrorResponse");
    assert_eq!(failure.content()["ErrorContent"]["ErrorType"], "output-limit");
}

#[test]
fn embedded_endpoints_have_these_limits_only_with_emulate() {
    for (emulate, expected) in [("emulate = 'standard'", 1), ("", 3)] {
        let config = format!(
            "host = {{ console = '127.0.0.1:0' }}\n\
             queue = [{{ name = 'in', requires_session = false }}, {{ name = 'out' }}]\n\
             endpoint = [{{ name = 'in', source = {{ queue = 'in' }}, inbox = false }}]\n\
             [embedded]\nlisten = 'off'\nadministration = 'off'\n{emulate}\n{HANDLER}"
        );
        let place = Place::new(&config, &[("conformance-rust", "echo")]);
        let host = place.run();
        let body = invalid_publishes("out");
        host.send("in", &[json!({ "id": "a", "type": "Conformance", "body": body })]);
        host.outcome("a", "completed");
        let sent = place.sprag(&["peek", "out", "--json"]).done().json();
        assert_eq!(sent["items"].as_array().map(Vec::len), Some(expected), "{emulate}");
    }
}

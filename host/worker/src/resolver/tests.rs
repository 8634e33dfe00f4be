use std::sync::Arc;

use sprag_core::{
    message::{Delivery, LockToken, Origin},
    outcome::Failure,
    seal::Seal,
};

use super::*;

fn arrival(message: Message) -> Arrival {
    let delivery = Delivery {
        message: Arc::new(message),
        sequence: sprag_core::ids::SequenceNumber(7),
        lock: LockToken(1),
        origin: Origin::Main,
        delivery_count: 1,
        max_delivery_count: 10,
        enqueued_at: Timestamp(1_000),
        parked_as: None,
        id_assigned: false,
    };
    Arrival::read(&"orders".into(), &delivery, &Seal::new(b"key"), &Default::default())
}

fn write(outcome: Outcome, error: Option<Failure>) -> OutcomeWrite {
    OutcomeWrite {
        event_id: "E1".into(),
        message_id: Some("m-1".into()),
        source_id: Some("m-1".into()),
        session: Some("s".into()),
        event_type: "OrderPlaced".into(),
        correlation_id: None,
        payload_digest: None,
        outcome,
        guard: OutcomeGuard::Newer,
        reason: None,
        reason_kind: None,
        error,
        attempts: 2,
        handler: None,
        digest: None,
        enqueued_at: Timestamp(1_000),
        at: Timestamp(5_000),
        keep: None,
    }
}

/// A NimBus publisher's message: its body of two parts, `self` where nothing comes before it.
fn published() -> Arrival {
    let mut message =
        Message {
            message_id: Some("m-1".into()),
            session_id: Some("s".into()),
            body:
                Body::Data(
                    r#"{"EventContent":{"EventTypeId":"OrderPlaced","EventJson":"{\"Id\":1}"},"ErrorContent":null}"#
                        .as_bytes()
                        .into(),
                ),
            ..Message::default()
        };
    for (name, text) in [
        ("EventId", "E1"),
        ("EventTypeId", "OrderPlaced"),
        ("MessageType", "EventRequest"),
        ("From", "Shop"),
        ("OriginatingMessageId", "self"),
    ] {
        message.set_property(name, Value::string(text));
    }
    arrival(message)
}

fn sent(outcome: Outcome, error: Option<Failure>) -> (Message, Json) {
    respond(&published(), &write(outcome, error))
}

fn respond(arrival: &Arrival, write: &OutcomeWrite) -> (Message, Json) {
    let response = Response { took: Duration::from_millis(1_500), ..Response::of_write(arrival, write) };
    let message =
        response.into_message(&"billing".into(), arrival, limits::STANDARD_MESSAGE_BYTES).expect("a response");
    let Body::Data(bytes) = &message.body else { panic!("a body of data") };
    let body = serde_json::from_slice(bytes).expect("JSON");
    (message, body)
}

#[test]
fn a_completed_event_as_the_resolver_reads_it() {
    let (message, body) = sent(Outcome::Completed, None);
    let text = |name: &str| message.text_property(name).map(str::to_owned);
    for (name, expected) in [
        ("To", "Resolver"),
        ("From", "billing"),
        ("MessageType", "ResolutionResponse"),
        ("EventId", "E1"),
        ("EventTypeId", "OrderPlaced"),
        ("ParentMessageId", "m-1"),
        ("OriginatingMessageId", "m-1"),
        ("OriginatingFrom", "Shop"),
    ] {
        assert_eq!(text(name).as_deref(), Some(expected), "{name}");
    }
    assert_eq!(message.property("RetryCount"), Some(&Value::Int(0)), "it is not the response to a retry");
    assert_eq!(message.property("ProcessingTimeMs"), Some(&Value::Long(1_500)));
    assert_eq!(message.property("QueueTimeMs"), Some(&Value::Long(2_500)));
    assert_eq!(
        (message.session_id.as_ref().map(|it| it.as_str()), message.correlation_id.as_deref()),
        (Some("s"), Some("m-1"))
    );
    assert_eq!(body["EventContent"]["EventJson"], "{\"Id\":1}", "the event is kept as it came");
    assert_eq!(body["ErrorContent"], Json::Null);
}

#[test]
fn what_went_wrong_is_told() {
    let (message, body) = sent(Outcome::Failed, Some(Failure::new("timeout", "too slow")));
    assert_eq!(message.text_property("MessageType"), Some("ErrorResponse"));
    assert_eq!(message.property("DeadLetterErrorDescription"), None, "with it, the event would count as dead-lettered");
    assert_eq!(
        (&body["ErrorContent"]["ErrorText"], &body["ErrorContent"]["ErrorType"]),
        (&json!("too slow"), &json!("timeout"))
    );
    let (message, _) = sent(Outcome::DeadLettered, Some(Failure::new("never", "no use")));
    assert_eq!(message.text_property("DeadLetterErrorDescription"), Some("no use"));
    let (message, _) = sent(Outcome::Deferred, None);
    assert_eq!(message.text_property("MessageType"), Some("DeferralResponse"));
}

/// The same decision is told under the same id, another one under another.
#[test]
fn ids_follow_from_the_decision() {
    let id = |outcome| sent(outcome, None).0.message_id;
    assert_eq!(id(Outcome::Completed), id(Outcome::Completed));
    assert_ne!(id(Outcome::Completed), id(Outcome::Skipped));
}

/// A body that is not NimBus's is wrapped as its publisher would have.
#[test]
fn another_body_is_wrapped() {
    let plain = arrival(Message {
        message_id: Some("m".into()),
        body: Body::Data("{\"a\":1}".as_bytes().into()),
        ..Message::default()
    });
    let (message, body) = respond(&plain, &write(Outcome::Completed, None));
    assert_eq!(body["EventContent"], json!({ "EventTypeId": "OrderPlaced", "EventJson": "{\"a\":1}" }));
    assert_eq!(message.session_id, Some("E1".into()), "the Resolver requires a session");
}

#[test]
fn a_payload_that_outgrows_the_limit_when_escaped_is_omitted() {
    let quotes = arrival(Message { body: Body::Data(vec![b'"'; 200_000].into()), ..Message::default() });
    let (message, body) = respond(&quotes, &write(Outcome::Failed, Some(Failure::new("timeout", "too slow"))));
    assert_eq!(limits::check_service_bus(&message, limits::STANDARD_MESSAGE_BYTES), Ok(()));
    assert_eq!(body["EventContent"], json!({ "EventTypeId": "OrderPlaced", "EventJson": null }));
    assert_eq!(body["ErrorContent"]["ErrorText"], "too slow");
}

//! Reserved ids, correlation ids, and messages that have the id of a call.

use super::*;
use crate::{
    call::{self, Progress, Record, Ticket},
    format::FormatConfig,
    reserved_ids::{ReservedIds, suffixed},
    run::Version,
};

/// Reads a message at an endpoint where the ids that start with `pay:` belong to a webhook.
fn read_beside_webhook(change: impl FnOnce(&mut Message)) -> Arrival {
    let formats = FormatConfig { reserved_ids: ReservedIds::from_iter(["pay:".into()]), ..FormatConfig::default() };
    let delivery = delivery(Origin::Main, change);
    Arrival::read(&"q".into(), &delivery, &Seal::new(b"k"), &formats)
}

#[test]
fn a_reserved_event_id_gets_a_suffix() {
    assert!(read_beside_webhook(|_| {}).unsubstituted().is_none());
    let read = read_beside_webhook(|it| it.set_property(property::EVENT_ID, Value::string("pay:1")));
    assert_eq!(read.event_id.as_str(), suffixed("pay:1"));
    assert_eq!(read.unsubstituted().expect("it has a reserved id").event_id.as_str(), "pay:1");
}

#[test]
fn a_reserved_message_id_is_restored_only_once() {
    let read = read_beside_webhook(|it| it.message_id = Some("pay:1".into()));
    assert_eq!(read.message_id, Some(suffixed("pay:1").into()));
    let sent = Arrival { has_decoded_ids: true, ..read }.unsubstituted().expect("it has a reserved id");
    assert_eq!(sent.message_id, Some("pay:1".into()));
    assert!(sent.reserved_ids.is_empty());
    assert!(sent.unsubstituted().is_none() && sent.undecoded().is_none());
}

#[test]
fn only_the_events_own_message_gives_it_a_correlation_id() {
    let stored = |kind, id: &str| {
        let read = arrival(Origin::Main, |it| it.correlation_id = Some(id.into()));
        Arrival { kind, ..read }.undecided(Timestamp(1)).correlation_id
    };
    assert_eq!(stored(MessageType::Event, "order-1").as_deref(), Some("order-1"));
    assert_eq!(stored(MessageType::Event, " "), None);
    assert_eq!(stored(MessageType::Skip, "order-1"), None);
}

#[test]
fn only_a_message_without_a_session_can_meet_an_unresolved_call() {
    for (sessions, kind, outcome, expected) in [
        (false, MessageType::Event, Outcome::Failed, Some("m1")),
        (true, MessageType::Event, Outcome::Failed, None),
        (false, MessageType::Retry, Outcome::Failed, None),
        (false, MessageType::Event, Outcome::Completed, None),
    ] {
        let read = Arrival { kind, ..arrival(Origin::Main, |_| {}) };
        let answer = Answer { outcome: Some(StoredOutcome { outcome, attempts: 1 }), ..Answer::default() };
        assert_eq!(rival_call_id(&rules(sessions), &read, &answer), expected, "{sessions} {kind:?} {outcome:?}");
    }
}

#[test]
fn a_call_holds_the_event_that_it_has_decided_until_it_is_answered() {
    let holds = |change: fn(&mut Record)| {
        let mut record = Record::new(Ticket { fingerprint: "f", nonce: "n", id: "m1" }, "E1".into(), None);
        change(&mut record);
        let call = StoredCall {
            key: call::key("m1"),
            record: Some(record),
            version: Version(1),
            retention: Duration::from_secs(60),
        };
        holds_event(&call, &arrival(Origin::Main, |_| {}))
    };
    assert!(holds(|_| {}));
    assert!(!holds(|it| it.progress = Progress::Completed));
    assert!(!holds(|it| it.queued_since = Some(1)));
    assert!(!holds(|it| it.event_id = "E2".into()));
}

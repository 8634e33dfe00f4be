//! Events on NimBus's topology, whose message ids can repeat (P44).

use super::{table::block, *};
use crate::{format::nimbus::TO, identity};

const UUID: &str = "0f8fad5b-d9cb-469f-a165-70867728950e";

fn on_topology(origin: Origin, change: impl FnOnce(&mut Message)) -> Arrival {
    Arrival { on_nimbus_topology: true, ..arrival(origin, change) }
}

fn with_event_id(id: &str) -> impl FnOnce(&mut Message) {
    move |message| message.set_property(property::EVENT_ID, Value::string(id))
}

#[test]
fn the_event_id_keys_a_decision_if_the_message_id_may_be_shared() {
    let event = on_topology(Origin::Main, |_| {});
    assert_eq!(event.decision_id(), Some(identity::decision_id(&"E1".into())));
    assert_eq!(event.queried_source_id(), Some(&"m1".into()));
    assert_eq!(Arrival { kind: MessageType::Retry, ..event }.decision_id(), Some("m1".into()));
    for unshared in [on_topology(Origin::Main, with_event_id("m1")), arrival(Origin::Main, |_| {})] {
        assert_eq!((unshared.decision_id(), unshared.queried_source_id()), (Some("m1".into()), None));
    }
}

#[test]
fn a_final_source_id_counts_only_for_an_event_that_has_run() {
    let event = on_topology(Origin::Main, |_| {});
    for (stored, is_source_final, is_final) in [
        (None, true, false),
        (Some((Outcome::Completed, 1)), false, true),
        (Some((Outcome::Unsupported, 1)), true, false),
        (Some((Outcome::Failed, 1)), true, true),
        (Some((Outcome::Failed, 1)), false, false),
        (Some((Outcome::Deferred, 0)), true, false),
    ] {
        let outcome = stored.map(|(outcome, attempts)| StoredOutcome { outcome, attempts });
        let answer = Answer { outcome, is_final: is_source_final, ..Answer::default() };
        assert_eq!(event.own_answer(answer.clone()), Answer { is_final, ..answer.clone() });
        assert_eq!(arrival(Origin::Main, |_| {}).own_answer(answer.clone()), answer);
    }
}

#[test]
fn the_inbox_knows_an_event_by_its_source_id() {
    for (kind, own_recorded, source_recorded, is_recorded) in [
        (MessageType::Event, false, false, false),
        (MessageType::Event, false, true, true),
        (MessageType::Retry, false, true, false),
        (MessageType::Retry, true, false, true),
    ] {
        let answer = Answer { own_recorded, source_recorded, ..Answer::default() };
        let read = Arrival { kind, ..on_topology(Origin::Main, |_| {}) };
        assert_eq!(read.own_answer(answer.clone()).own_recorded, is_recorded, "{kind:?} {answer:?}");
    }
}

#[test]
fn a_copy_under_a_new_message_id_owns_the_row_of_its_unique_event_id() {
    let ownership = |read: Arrival, session: &str| {
        let owner = EventOwner {
            source_id: Some("m0".into()),
            session: Some(session.into()),
            event_type: "T".into(),
            payload_digest: None,
        };
        read.ownership(&Answer { owner: Some(owner), ..Answer::default() })
    };
    let numbered = |message: &mut Message| message.set_property(property::DEFERRAL_SEQUENCE, Value::Uint(1));
    assert_eq!(ownership(on_topology(Origin::Parked, with_event_id(UUID)), "s"), Ownership::Own);
    assert_eq!(ownership(on_topology(Origin::Parked, numbered), "s"), Ownership::Own);

    let without_event_id = on_topology(Origin::Parked, |message| {
        numbered(message);
        message.properties.remove(property::EVENT_ID);
    });
    assert_eq!(ownership(without_event_id, "s"), Ownership::Other);
    assert_eq!(ownership(on_topology(Origin::Parked, with_event_id(UUID)), "t"), Ownership::Other);
    assert_eq!(ownership(on_topology(Origin::Parked, |_| {}), "s"), Ownership::Other);
    assert_eq!(ownership(on_topology(Origin::Main, with_event_id(UUID)), "s"), Ownership::Other);
    assert_eq!(ownership(arrival(Origin::Parked, with_event_id(UUID)), "s"), Ownership::Other);
}

#[test]
fn another_event_with_the_blockers_message_id_is_no_copy() {
    let event = on_topology(Origin::Main, |_| {});
    assert!(event.is_copy_of(&block("E1~0123456789abcdef", "m1")));
    assert!(!event.is_copy_of(&block("E0", "m1")));
}

#[test]
fn a_drain_request_needs_no_signature() {
    let kind = |origin, change: fn(&mut Message)| {
        let read = arrival(origin, |message| {
            set_kind(message, MessageType::DrainTrigger);
            change(message);
        });
        read.kind
    };
    let routed = |message: &mut Message| message.set_property(TO, Value::string("e"));
    let untyped = |message: &mut Message| drop(message.properties.remove(property::EVENT_TYPE_ID));
    assert_eq!(kind(Origin::Main, routed), MessageType::DrainTrigger);
    assert_eq!(kind(Origin::Main, untyped), MessageType::DrainTrigger);
    assert_eq!(kind(Origin::Main, |_| {}), MessageType::Event);
    assert_eq!(kind(Origin::Parked, routed), MessageType::Event);
}

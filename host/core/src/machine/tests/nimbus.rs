//! Events on NimBus's topology, whose message ids can repeat (P44).

use super::{table::block, *};
use crate::{
    effect::{HistoryKind, HistoryLine},
    format::nimbus::TO,
    identity,
    message::Body,
};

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

fn stored(outcome: Outcome, attempts: u32) -> Answer {
    Answer { outcome: Some(StoredOutcome { outcome, attempts }), ..Answer::default() }
}

#[test]
fn a_handoff_has_no_deadline_and_an_earlier_one_is_ignored() {
    let end = || End::Handoff { reason: "job".into(), external_id: None, expected_by: Some(Timestamp(3_000)) };
    let commit = Case::default().conclude(&on_topology(Origin::Main, |_| {}), end());
    assert_eq!(words(&commit)[1..], ["block E1 handoff attempt 1", "complete"]);

    let earlier = Case::default().conclude(&arrival(Origin::Main, |_| {}), end());
    let [_, Effect::Enqueue(deadline), Effect::SetState(state), _] = &earlier.effects[..] else {
        panic!("no deadline: {earlier:?}");
    };
    let case = Case { state: state.clone(), answer: stored(Outcome::Handoff, 1), ..Case::default() };
    let deadline = on_topology(Origin::Main, |message| *message = Message::clone(deadline));
    assert_eq!(deadline.kind, MessageType::HandoffExpired);
    assert_eq!(words(&committed(case.decide(&deadline))), ["store - record [] final []", "complete"]);
}

#[test]
fn a_dead_letter_that_is_sent_again_runs_but_its_redelivery_does_not() {
    for event_id in ["E1", "m1"] {
        let [sent, parked] = [Origin::Main, Origin::Parked].map(|origin| on_topology(origin, with_event_id(event_id)));
        let next = |read: &Arrival, answer: Answer| {
            Case { answer: read.own_answer(Answer { is_final: true, ..answer }), ..Case::default() }.decide(read)
        };
        let dead = || stored(Outcome::DeadLettered, 1);
        assert_eq!(next(&sent, dead()), Next::Run { attempt: 1 }, "{event_id}");
        assert_eq!(next(&parked, stored(Outcome::Deferred, 0)), Next::Run { attempt: 1 }, "{event_id}");
        assert_eq!(outcome(&committed(next(&parked, dead()))).reason.as_deref(), Some(DUPLICATE));

        let first = Case::default().conclude(&sent, End::DeadLetter { reason: "bad".into(), text: "bad".into() });
        let decision = first.write().and_then(|write| write.decision.clone());
        assert_eq!(words(&committed(next(&sent, Answer { decision, ..dead() }))), ["dead-letter bad"]);
    }
}

/// A retry or resubmission of `m1`, whose own id is `r1`.
fn control(kind: MessageType) -> Arrival {
    on_topology(Origin::Main, |message| {
        message.message_id = Some("r1".into());
        set_kind(message, kind);
        message.set_property(property::INBOX_MESSAGE_ID, Value::string("m1"));
        message.set_property(property::RETRY_COUNT, Value::Int((kind == MessageType::Retry).into()));
        Seal::new(b"k").sign(message);
    })
}

#[test]
fn a_retry_is_sent_again_only_after_its_own_dead_letter() {
    let retry = control(MessageType::Retry);
    let line = |id: &str, at| HistoryLine {
        message_id: Some(id.into()),
        outcome: Some(Outcome::DeadLettered),
        ..HistoryLine::new("E1".into(), HistoryKind::Run, Timestamp(at))
    };
    assert!(retry.follows_own_dead_letter(&[line("r1", 0)]));
    assert!(!retry.follows_own_dead_letter(&[line("r1", 2)]), "it was scheduled twice");
    assert!(!retry.follows_own_dead_letter(&[line("r2", 0)]), "it is outdated");
    assert!(!retry.follows_own_dead_letter(&[line("r1", 0), line("m1", 2)]), "the event has run since");

    let dead = stored(Outcome::DeadLettered, 2);
    assert!(retry.may_be_sent_again(&dead) && retry.may_be_sent_again(&stored(Outcome::Deferred, 0)));
    assert!(!retry.may_be_sent_again(&stored(Outcome::Completed, 2)));
    let first = Case::default().conclude(&retry, End::DeadLetter { reason: "bad".into(), text: "bad".into() });
    let decision = first.write().and_then(|write| write.decision.clone());
    assert!(!retry.may_be_sent_again(&Answer { decision, ..dead.clone() }), "it is a redelivery");
    assert!(!Arrival { on_nimbus_topology: false, ..retry }.may_be_sent_again(&dead));
}

#[test]
fn a_retry_or_resubmission_that_is_sent_again_is_parked_as_its_event() {
    for kind in [MessageType::Retry, MessageType::Resubmission] {
        let sent = Arrival { is_sent_again: true, ..control(kind) };
        let dead = Answer { is_final: true, ..stored(Outcome::DeadLettered, 2) };
        // The second answer is that of a redelivery after the store's write.
        for answer in [dead.clone(), stored(Outcome::Deferred, 0)] {
            let commit = committed(Case { answer, ..Case::default() }.decide(&sent));
            assert_eq!((outcome(&commit).outcome, outcome(&commit).attempts), (Outcome::Deferred, 0));
            let [_, Effect::Enqueue(trigger), Effect::SetState(_), Effect::Park { copy, .. }, Effect::Complete] =
                &commit.effects[..]
            else {
                panic!("nothing is parked: {commit:?}");
            };
            assert_eq!(trigger.message_type(), MessageType::DrainTrigger);
            let drained = on_topology(Origin::Parked, |message| *message = Message::clone(copy));
            assert_eq!((drained.kind, drained.source_id()), (MessageType::Event, Some(&"m1".into())));
            let case = Case { answer: stored(Outcome::Deferred, 0), ..Case::default() };
            assert_eq!(case.decide(&drained), Next::Run { attempt: 1 });
        }
        let state = SessionState { block: Some(block("E1", "m1")), ..SessionState::default() };
        let case = Case { state, answer: dead, ..Case::default() };
        assert_eq!(case.decide(&sent), Next::Run { attempt: 3 });
        assert_eq!(outcome(&case.conclude(&sent, End::Done)).guard, OutcomeGuard::Resubmitted);
    }
}

fn as_replay(message: &mut Message) {
    message.set_property(TO, Value::string("e"));
    message.set_property(property::INBOX_MESSAGE_ID, Value::string("m0"));
}

#[test]
fn a_replay_precedes_the_parked_messages() {
    let (replay, new) = (on_topology(Origin::Main, as_replay), on_topology(Origin::Main, |_| {}));
    let state = SessionState { parked: 2, next_sequence: 4, ..SessionState::default() };
    let case = Case { state: state.clone(), ..Case::default() };
    assert_eq!([case.decide(&replay), case.decide(&new)], [Next::Run { attempt: 1 }, Next::Drain]);
    assert_eq!(case.decide(&arrival(Origin::Main, as_replay)), Next::Drain);

    let waiting = await_replays(state.clone(), "E0".into(), "trigger".into(), Timestamp(10));
    let case = Case { state: waiting, ..Case::default() };
    assert_eq!(case.decide(&replay), Next::Run { attempt: 1 });
    assert_eq!(words(&committed(case.decide(&new)))[2], "park 4");

    for (attempt, expected) in [(1, "park 0"), (0, "park 4")] {
        let block = Some(Block { attempt, ..block("E0", "other") });
        let case = Case { state: SessionState { block, ..state.clone() }, ..Case::default() };
        assert_eq!(words(&committed(case.decide(&replay)))[2], expected);
    }
}

#[test]
fn a_replay_owns_the_row_of_its_event_id() {
    let owner = EventOwner {
        source_id: Some("parked".into()),
        session: Some("s".into()),
        event_type: "T".into(),
        payload_digest: None,
    };
    let answer = Answer { owner: Some(owner), ..stored(Outcome::Deferred, 0) };
    assert_eq!(on_topology(Origin::Main, as_replay).ownership(&answer), Ownership::Own);
}

#[test]
fn a_structured_cloud_event_is_parked_in_binary_mode_and_restored() {
    for (data, payload) in [(r#"{"Total": 10.50}"#, r#"{"Total": 10.50}"#), (r#""a \"b\"""#, r#"a "b""#)] {
        let body = format!(r#"{{"specversion":"1.0", "data": {data} ,"id":"7","source":"/s","type":"T","n":5}}"#);
        let event = on_topology(Origin::Main, |message| {
            message.content_type = Some("application/cloudevents+json; charset=utf-8".into());
            message.body = Body::Data(body.into());
        });
        let [_, Effect::Park { copy, .. }, _] = build::parking(&rules(true), &event, SessionState::default()) else {
            panic!("nothing is parked");
        };
        assert_eq!(copy.body, Body::Data(payload.into()));
        let attributes = ["cloudEvents:specversion", "cloudEvents:type", "cloudEvents:n"];
        assert_eq!(attributes.map(|name| copy.text_property(name)), ["1.0", "T", "5"].map(Some));

        let drained = on_topology(Origin::Parked, |message| *message = *copy);
        assert_eq!(build::plain(&drained).body, event.message.body);
        assert_eq!(drained.message.content_type, event.message.content_type);
        assert!(attributes.iter().all(|name| drained.message.property(name).is_none()));
    }
}

#[test]
fn a_replay_waits_behind_one_that_is_parked_for_its_next_try() {
    let replay = on_topology(Origin::Main, as_replay);
    let case = |until| {
        let ended_by = "wake".into();
        let backoff = Backoff { event_id: "E0".into(), failures: 0, until, ended_by, awaits_replays: false };
        let backoff = Some(Box::new(backoff));
        Case {
            state: SessionState { parked: 1, next_sequence: 1, backoff, ..SessionState::default() },
            ..Case::default()
        }
    };
    assert_eq!(words(&committed(case(Timestamp(20)).decide(&replay)))[2], "park 0");
    assert_eq!(case(Timestamp(5)).decide(&replay), Next::Drain);
}

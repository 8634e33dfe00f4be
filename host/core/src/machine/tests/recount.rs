//! The correction of a session state that another program has reset (P42).

use super::{table::block, *};
use crate::{call::Ticket, format::nimbus::TO, machine::recount::with_current_counts};

fn counts(parked: u32, next_sequence: u32) -> SessionState {
    SessionState { parked, next_sequence, ..SessionState::default() }
}

#[test]
fn a_recount_needs_evidence_that_the_count_is_wrong() {
    for (state, is_foreign, expected, is_needed) in [
        (counts(0, 0), false, 0, false),
        (counts(0, 0), true, 0, false),
        (counts(1, 1), true, 0, true),
        (counts(1, 1), false, 1, false),
        (counts(1, 1), false, 2, true),
        (counts(2, 2), false, 1, false),
        (counts(2, 1), false, 0, false),
        (counts(3, 1), false, 0, true),
    ] {
        let evidence = StateEvidence { is_foreign, expected };
        assert_eq!(needs_recount(&state, evidence), is_needed, "{state:?} {evidence:?}");
    }
}

#[test]
fn a_repair_and_another_programs_trigger_request_a_recount() {
    for (kind, origin, properties, is_request) in [
        (MessageType::MendSession, Origin::Main, &[property::SIGNATURE][..], true),
        (MessageType::MendSession, Origin::Parked, &[property::SIGNATURE], false),
        (MessageType::DrainTrigger, Origin::Main, &[], true),
        (MessageType::DrainTrigger, Origin::Main, &[property::SIGNATURE, TO], true),
        (MessageType::DrainTrigger, Origin::Main, &[property::SIGNATURE], false),
        (MessageType::Event, Origin::Main, &[], false),
    ] {
        let read = arrival(origin, |it| properties.iter().for_each(|name| it.set_property(name, Value::string("x"))));
        assert_eq!(requests_recount(&Arrival { kind, ..read }), is_request, "{kind:?} {origin:?} {properties:?}");
    }
}

#[test]
fn a_recount_lowers_only_a_foreign_count() {
    let mut found = ParkedCopies::default();
    for number in [Some(6), None] {
        found.add(number);
    }
    assert_eq!(found, ParkedCopies { count: 2, next_sequence: 7 });
    let foreign = StateEvidence { is_foreign: true, expected: 0 };
    assert_eq!(after_recount(&counts(3, 4), foreign, found), counts(2, 7));
    assert_eq!(after_recount(&counts(3, 4), StateEvidence::default(), found), counts(3, 7));
}

#[test]
fn a_backoff_ends_if_a_recount_finds_nothing_that_waits() {
    let backoff = Backoff {
        event_id: "E1".into(),
        failures: 1,
        until: Timestamp(20),
        ended_by: "wake".into(),
        awaits_replays: false,
    };
    let keeps_backoff = |count, block| {
        let state = SessionState { backoff: Some(Box::new(backoff.clone())), block, ..counts(1, 1) };
        let evidence = StateEvidence { is_foreign: true, expected: 0 };
        after_recount(&state, evidence, ParkedCopies { count, next_sequence: 0 }).backoff.is_some()
    };
    assert!(keeps_backoff(1, None));
    assert!(keeps_backoff(0, Some(block("E1", "m1"))));
    assert!(!keeps_backoff(0, None));
}

#[test]
fn former_blockers_are_the_unresolved_events_that_have_run() {
    let events = [
        ("current", Outcome::Failed, 1),
        ("failed", Outcome::Failed, 1),
        ("handed-off", Outcome::Handoff, 1),
        ("parked-retry", Outcome::Deferred, 1),
        ("parked", Outcome::Deferred, 0),
        ("completed", Outcome::Completed, 1),
    ]
    .map(|(id, outcome, attempts)| OutcomeWrite {
        outcome,
        attempts,
        ..OutcomeWrite::pending(id.into(), Timestamp(1))
    });
    let state = SessionState { block: Some(block("current", "m0")), ..SessionState::default() };
    let blockers = former_blockers(&state, &events);
    assert_eq!(
        Vec::from_iter(blockers.iter().map(|block| (block.event_id.as_str(), block.kind))),
        [("failed", BlockKind::Failure), ("handed-off", BlockKind::Handoff), ("parked-retry", BlockKind::Failure)]
    );
}

#[test]
fn a_former_blockers_message_does_not_start_a_second_event() {
    let runs = |case: &Case, read: &Arrival, blocker: Block| {
        matches!(decide(&case.rules, read, &Known { former_blockers: &[blocker], ..case.known() }), Next::Run { .. })
    };
    let event = arrival(Origin::Main, |_| {});
    let mut case = Case::default();
    assert!(!runs(&case, &event, block("E0", "m1")));
    assert!(runs(&case, &event, block("E0", "m0")));
    assert!(runs(&case, &event, block("E1", "m1")));
    let call = arrival(Origin::Main, |it| Ticket::attach(it, &"m1".into(), "nonce"));
    assert!(runs(&case, &call, block("E0", "m1")));
    // An event that has run is no second one.
    case.answer.outcome = Some(StoredOutcome { outcome: Outcome::Deferred, attempts: 1 });
    assert!(runs(&case, &event, block("E0", "m1")));
}

#[test]
fn a_stored_decision_keeps_only_the_messages_parked_after_it() {
    for (current, written) in [(counts(3, 5), counts(3, 5)), (counts(0, 5), counts(1, 4)), (counts(2, 4), counts(1, 4))]
    {
        assert_eq!(with_current_counts(&[Effect::SetState(counts(1, 4))], &current), [Effect::SetState(written)]);
    }
}

//! The limits on loops, conflicts and crashes, and the conditions for a batch.

use super::*;
use crate::{
    effect::{ActionResult, ActionWrite, HistoryKind, HistoryLine},
    format::{Decoded, Format},
    ids::ActionId,
    outcome::{Failure, kind},
    sql::TransactionId,
};

fn event() -> Arrival {
    arrival(Origin::Main, |_| {})
}

#[test]
fn a_chain_ends_after_32_handlers() {
    let after = |hops| {
        next_hop(&arrival(Origin::Main, |it| it.set_property(property::HOP_COUNT, Value::Long(hops))).message).ok()
    };
    assert_eq!([next_hop(&event().message).ok(), after(31), after(32)], [Some(1), Some(32), None]);
}

#[test]
fn the_tenth_conflict_is_a_transient_result() {
    let delays: Vec<_> = (1..10).map(|count| after_conflict(count, false).expect("repeated").as_millis()).collect();
    assert_eq!(delays, [2, 4, 8, 16, 32, 64, 64, 64, 64]);
    for (in_sql, cause) in [(false, "state was modified"), (true, "waiting for a lock")] {
        assert!(matches!(after_conflict(10, in_sql), Err(End::Transient { text, .. }) if text.contains(cause)));
    }
}

#[test]
fn a_note_that_creates_an_events_row_stores_the_payloads_digest() {
    let (event, now) = (event(), Timestamp(1));
    assert!(event.payload_digest().is_some());
    for (is_first, digest) in [(true, event.payload_digest()), (false, None)] {
        for note in [isolation_note(&event, is_first, now), uncommitted_note(&event, is_first, now, "outage".into())] {
            assert_eq!(note.outcome.expect("a row").payload_digest, digest);
        }
    }
}

#[test]
fn only_a_crash_in_isolation_or_the_last_delivery_reaches_the_crash_limit() {
    let isolated = isolation_note(&event(), false, Timestamp(1));
    let explained = uncommitted_note(&event(), false, Timestamp(1), "outage".into());
    assert!(explained.claims_event && explained.outcome == Some(event().undecided(Timestamp(1))));
    let (isolated, explained) = (isolated.history.expect("a line"), explained.history.expect("a line"));
    assert_eq!(explained.error, Some(Failure::new("not-committed", "outage")));
    let crashed = HistoryLine { error: Some(Failure::new(kind::HOST_ENDED, "")), ..explained.clone() };
    let shared = crate::machine::sharing_note(&event(), false, Timestamp(2)).history.expect("a line");
    let of_a_copy = HistoryLine::new("E1".into(), HistoryKind::Run, Timestamp(1));
    for (recorded, recorded_alone, deliveries, last_delivery, history, count, is_last_try) in [
        (1, false, None, false, vec![], 1, false),
        (5, false, None, true, vec![], 2, true),
        (3, true, None, false, vec![], 3, true),
        (0, false, Some(5), false, vec![], 2, true),
        (0, false, Some(5), true, vec![], 5, true),
        (0, false, Some(3), false, vec![isolated.clone(), shared.clone()], 2, true),
        (0, false, Some(3), false, vec![isolated.clone(), shared, isolated.clone()], 3, true),
        (0, false, Some(3), false, vec![isolated], 3, true),
        (0, false, Some(3), false, vec![explained.clone()], 2, true),
        (0, false, Some(1), false, vec![explained], 0, false),
        (0, false, Some(1), false, vec![], 0, false),
        (0, false, Some(1), true, vec![], 1, false),
        (0, false, Some(2), false, vec![crashed, of_a_copy], 2, true),
    ] {
        let evidence = CrashEvidence { recorded, recorded_alone, deliveries, inherited: 0 };
        assert!(!evidence.is_empty());
        let crashes = evidence.weigh(&rules(true), &Arrival { last_delivery, ..event() }, history);
        assert_eq!((crashes.count, crashes.is_last_try), (count, is_last_try), "{evidence:?}");
    }
    let shared = CrashEvidence { recorded: 5, ..CrashEvidence::default() };
    assert_eq!(shared.weigh(&rules(true), &event(), vec![]), Crashes { count: 2, is_last_try: true, unattributed: 3 });
    let none = CrashEvidence::default();
    assert!(none.is_empty());
    assert_eq!(none.weigh(&Rules { host_ended_limit: 1, ..rules(true) }, &event(), vec![]), Crashes::default());
}

#[test]
fn only_a_new_event_of_an_idle_session_runs_ahead() {
    let idle = SessionState::default();
    assert!(may_run_ahead(&event(), &idle));
    let retry = Arrival { kind: MessageType::Retry, ..event() };
    for other in [retry, Arrival { repeated: true, ..event() }, arrival(Origin::Parked, |_| {})] {
        assert!(!may_run_ahead(&other, &idle), "{other:?}");
    }
    assert!(!may_run_ahead(&event(), &SessionState { parked: 1, ..idle.clone() }));
    assert!(!may_run_ahead(&event(), &SessionState { block: Some(table::block("E0", "m0")), ..idle }));
}

#[test]
fn only_a_plain_write_and_completion_share_a_commit() {
    let shares = |change: fn(&mut StoreWrite)| {
        let mut commit = Case::default().conclude(&event(), End::Done);
        let Effect::Store(write) = &mut commit.effects[0] else { panic!("the write comes first") };
        change(write);
        may_share_commit(&commit)
    };
    assert!(shares(|_| {}));
    assert!(!shares(|it| it.unit.transaction = Some(TransactionId(1))));
    assert!(!shares(|it| it.lease = Some(LeaseEnd { id: "m1".into(), owner: None, how: LeaseEnding::Over })));
    assert!(!shares(|it| {
        let result = ActionResult::Applied { text: String::new() };
        it.action = Some(ActionWrite { id: ActionId(1), result, at: Timestamp(1) });
    }));
    assert!(!may_share_commit(&Case::default().conclude(&event(), End::failed("kind", "text"))));
}

#[test]
fn a_copy_of_the_blocker_has_its_source_id_or_its_nimbus_uuid() {
    const UUID: &str = "0f8fad5b-d9cb-469f-a165-70867728950e";
    assert!(event().is_copy_of(&table::block("E0", "m1")));
    let blocker = table::block(&UUID.to_uppercase(), "m0");
    let plain = Arrival { producer_id: UUID.into(), ..event() };
    let nimbus =
        Arrival { decoded: Arc::new(Decoded { format: Format::NimBus, ..Decoded::default() }), ..plain.clone() };
    assert!(
        nimbus.is_copy_of(&blocker) && !plain.is_copy_of(&blocker) && !nimbus.is_copy_of(&table::block("E0", "m0"))
    );
    assert!(!Arrival { unsigned_control: Some(MessageType::Skip), ..nimbus }.is_copy_of(&blocker));
}

#[test]
fn only_the_hosts_suffix_is_removed_from_an_event_id() {
    assert_eq!(without_suffix(event().renamed().event_id.as_str()), Some("E1"));
    assert_eq!(["E1", "E1~abc", "E1~notahexadecimal!"].map(without_suffix), [None; 3]);
}

#[test]
fn the_transports_ids_replace_all_decoded_ones() {
    let decoded = Arrival { has_decoded_ids: true, stands_for: Some("q#7@1".into()), ..event() };
    assert_eq!(decoded.undecoded().expect("it has other ids").source_id(), Some(&"m1".into()));
}

#[test]
fn a_long_error_is_stored_clipped() {
    let failure = Failure { text: "x".repeat(1 << 20), ..Failure::new("kind", "") };
    let clipped = crate::outcome::clip(&failure.text);
    let commit = Case::default().conclude(&event(), End::Failed { failure, retry_after: None });
    let stored = commit.write().and_then(|write| write.outcome.clone()?.error).expect("an error");
    assert!(stored.text == clipped && clipped.len() < 1 << 20);
}

use std::{collections::BTreeMap, time::Duration};

use super::{control::*, *};
use crate::{
    ids::{EventType, SessionId},
    message::{Message, MessageType, Value, property},
    outcome::Failure,
    run::{End, UnitOfWork, Version},
    seal::Seal,
    time::Timestamp,
};

const HOUR: Duration = Duration::from_secs(3_600);

fn message(event_type: &str, at: i64) -> StoredMessage {
    StoredMessage {
        event_type: event_type.into(),
        event_id: "e".into(),
        message_id: None,
        enqueued_at: Timestamp(at),
        header: Blob::default(),
        body: Blob::default(),
    }
}

fn stored(workflow: Option<Workflow>) -> StoredWorkflow {
    StoredWorkflow { key: "k".into(), workflow, version: Version(1), source: "orders".into(), retention: HOUR }
}

fn start(stored: &StoredWorkflow) -> Result<Turn, End> {
    let version =
        PinnedVersion { handler: "h".into(), digest: "1".into(), receives: vec!["A".into(), "B".into()], unfit: None };
    let start = Start {
        session: "s".into(),
        message: message("Order", 0),
        seed: "seed",
        payload_digest: None,
        is_repeated: false,
        version,
        caller: None,
        hops: 0,
        correlation_id: None,
        limit_key: None,
    };
    Turn::start(stored, start, Timestamp(0))
}

/// Puts each operation into the workflow's scope, unless the commands have its membership.
fn with_memberships(commands: Vec<Command>) -> Vec<Command> {
    let mut all = Vec::new();
    for (index, command) in commands.iter().enumerate() {
        all.push(command.clone());
        if let Command::Open(id, _) = command
            && !matches!(commands.get(index + 1), Some(Command::Join(..)))
        {
            all.push(Command::Join(*id, Membership::default()));
        }
    }
    all
}

fn apply(turn: &mut Turn, commands: Vec<Command>) {
    let commands = with_memberships(commands);
    turn.check(&commands, None).unwrap();
    let mut history = History::default();
    history.note_commands(&commands);
    let seal = Seal::new(b"key");
    let destinations = BTreeMap::from_iter((1..10).map(|id| (id, Ok("shipping".into()))));
    turn.apply(commands, &CallRoutes { seal: &seal, destinations }, &history);
}

fn shielded(id: OperationId, operation: Operation) -> Vec<Command> {
    vec![Command::Open(id, operation), Command::Join(id, Membership { scope: WORKFLOW_SCOPE, is_shielded: true })]
}

/// Stores a cancellation, and lets it take effect.
fn cancel(turn: &mut Turn) {
    assert!(turn.cancel("no", turn.now()));
    turn.cancel_scope(WORKFLOW_SCOPE, turn.now());
}

/// A workflow that has opened these operations at time zero, with ids from 1.
fn waiting_for(operations: Vec<Operation>) -> Turn {
    let mut turn = start(&stored(None)).unwrap();
    apply(&mut turn, (1..).zip(operations).map(|(id, operation)| Command::Open(id, operation)).collect());
    turn
}

/// Commits a turn, and begins the next from the stored bytes.
fn commit(turn: Turn, now: i64) -> (Turn, UnitOfWork) {
    let mut unit = UnitOfWork::default();
    let workflow = Workflow::decode(&turn.finish(&mut unit).encode()).unwrap();
    (Turn::resume(&stored(Some(workflow)), Timestamp(now)).unwrap(), unit)
}

fn next(turn: &Turn, horizon: i64) -> Option<(OperationId, Source)> {
    turn.workflow().next_due(Timestamp(horizon)).map(|due| (due.id, due.source))
}

fn finish_next(turn: &mut Turn, resolution: Resolution) {
    let due = turn.workflow().next_due(Timestamp(i64::MAX)).unwrap();
    turn.record(&due, resolution);
}

fn keep(turn: &mut Turn, event_type: &str, at: i64) {
    turn.keep_signal(message(event_type, at), Timestamp(at), BTreeMap::new()).unwrap();
}

/// Lets the receives look at the signals that this turn has kept. A signal's payload has its number.
fn search(turn: &mut Turn) {
    let unit = commit(turn.clone(), 0).1;
    while let Some(slot) = turn.workflow().next_unsearched() {
        let write = unit.writes.iter().find(|write| write.key == turn.workflow().signal_key(&slot)).unwrap();
        let signal = serde_json::from_slice(write.value.as_ref().unwrap()).unwrap();
        turn.search_signal(&slot, &signal, Some(&serde_json::json!({ "number": slot.number, "other": true })));
    }
}

fn signal(event_type: &str, number: u64) -> Source {
    Source::Signal(SignalSlot { event_type: event_type.into(), number })
}

fn step(name: &str, give_up_after: Option<u64>) -> Operation {
    Operation::Step {
        limits: Default::default(),
        name: name.into(),
        give_up_after: give_up_after.map(Duration::from_secs),
        is_cancellable: true,
        arguments: None,
    }
}

fn receive(timeout: u64) -> Operation {
    Operation::Receive { event_types: vec!["A".into()], timeout: Some(Duration::from_millis(timeout)), key: None }
}

fn call() -> Operation {
    Operation::Call(Call {
        entity: "shipping".into(),
        event_type: "Ship".into(),
        session: None,
        input: None,
        is_cancellable: true,
        arguments: None,
    })
}

fn controls(unit: &UnitOfWork) -> Vec<Control> {
    unit.outgoing.iter().filter_map(|outgoing| Control::of(&outgoing.message)).collect()
}

fn call_failure(kind: &str, is_repairable: bool) -> CallFailure {
    let event = FailedEvent { event_id: "shipment".into(), attempts: 2 };
    CallFailure::new(Failure::new(kind, "text"), is_repairable.then_some(event))
}

#[test]
fn a_signal_wins_if_it_arrived_by_the_timeout() {
    for (arrived_at, expected) in [(999, signal("A", 0)), (1_000, signal("A", 0)), (1_001, Source::Timer)] {
        let (mut turn, _) = commit(waiting_for(vec![receive(1_000)]), 9_000);
        keep(&mut turn, "A", arrived_at);
        search(&mut turn);
        assert_eq!(next(&turn, 9_000), Some((1, expected)));
    }
}

#[test]
fn a_timer_waits_for_a_wake_that_was_sent_after_its_time() {
    let (mut turn, _) = commit(waiting_for(vec![receive(1_000), step("a", None)]), 9_000);
    let horizon = turn.wake();
    assert_eq!(next(&turn, horizon.0), Some((2, Source::FirstTry)));
    finish_next(&mut turn, Resolution::Returned(None));
    apply(&mut turn, vec![]);
    // A signal from before the timeout may still be in the queue.
    assert_eq!(next(&turn, horizon.0), None);
    let (mut turn, unit) = commit(turn, 9_000);
    assert_eq!(unit.outgoing[0].message.scheduled_for, None);
    let horizon = turn.wake();
    assert_eq!(next(&turn, horizon.0), Some((1, Source::Timer)));
}

#[test]
fn signals_replace_only_a_wake_that_comes_too_late() {
    let (mut turn, first) = commit(waiting_for(vec![receive(1_000)]), 10);
    assert_eq!(first.outgoing[0].message.scheduled_for, Some(Timestamp(1_000)));
    keep(&mut turn, "B", 10);
    let (mut turn, unit) = commit(turn, 20);
    assert_eq!(unit.outgoing, []);
    keep(&mut turn, "A", 20);
    let (mut turn, unit) = commit(turn, 30);
    assert_eq!(unit.outgoing.len(), 1);
    assert_eq!(unit.workflow.unwrap().superseded_wakes, Vec::from_iter(first.outgoing[0].message.message_id.clone()));
    keep(&mut turn, "A", 30);
    assert_eq!(commit(turn, 40).1.outgoing, []);
}

#[test]
fn tries_back_off_and_the_last_is_at_the_deadline() {
    let mut turn = waiting_for(vec![step("pay", Some(100))]);
    let mut times = Vec::new();
    let failure = loop {
        let now = turn.wake();
        times.push(now.0 / 1_000);
        if let Err(failure) = turn.retry_step(1, now, "503", None) {
            break failure;
        }
        turn = commit(turn, 0).0;
    };
    assert_eq!(times, [0, 1, 3, 7, 15, 31, 61, 91, 100]);
    assert_eq!(failure, Failure::new("gave-up", "step pay: gave up at try 9: 503"));
}

#[test]
fn a_cancelled_call_waits_for_its_callee_and_keeps_a_success() {
    let (mut turn, _) = commit(waiting_for(vec![call()]), 10);
    cancel(&mut turn);
    assert_eq!(next(&turn, 10), Some((1, Source::Callee)));
    turn.cancel_callees(&[1], &Seal::new(b"key"));
    assert_eq!(next(&turn, 10), None);
    let (mut turn, unit) = commit(turn, 20);
    assert!(matches!(controls(&unit)[..], [Control::Wake { .. }, Control::Cancel { .. }]));
    turn.keep_answer(1, Err(call_failure("exception", true)), Timestamp(20));
    assert_eq!(next(&turn, 20), None, "its compensation may need a repair");
    turn.keep_answer(1, Ok(None), Timestamp(20));
    assert_eq!(turn.call_resolution(1), Ok(Resolution::Returned(None)));
    finish_next(&mut turn, Resolution::Returned(None));
    apply(&mut turn, vec![Command::Open(2, call())]);
    assert_eq!(next(&turn, 20), Some((2, Source::Cancellation)));
    assert!(!controls(&commit(turn, 30).1).iter().any(|control| matches!(control, Control::Call(_))));
}

#[test]
fn a_dismissed_call_fails_with_its_own_error() {
    let seal = Seal::new(b"key");
    let (mut turn, _) = commit(waiting_for(vec![call()]), 10);
    turn.keep_answer(1, Err(call_failure("no-address", true)), Timestamp(10));
    assert!(turn.is_repairable(1));
    turn.dismiss(1, &seal);
    assert_eq!(next(&turn, 10), None);
    let (mut turn, unit) = commit(turn, 20);
    let dismissal = &unit.outgoing[0].message;
    assert!(seal.holds(dismissal) && dismissal.message_type() == MessageType::Skip);
    assert_eq!(dismissal.property(property::RETRY_COUNT), Some(&Value::Long(3)));
    turn.keep_answer(1, Err(call_failure("skipped", false)), Timestamp(20));
    assert!(!turn.is_repairable(1));
    assert_eq!(turn.call_resolution(1), Ok(Resolution::Failed(Failure::new("no-address", "text").into())));
}

#[test]
fn a_compensating_call_is_sent_during_a_cancellation() {
    let mut turn = waiting_for(vec![step("pay", None)]);
    cancel(&mut turn);
    apply(&mut turn, shielded(2, call()));
    assert!(matches!(controls(&commit(turn, 0).1)[..], [Control::Wake { .. }, Control::Call(_)]));
}

#[test]
fn a_call_is_not_sent_again_during_a_cancellation() {
    let Operation::Call(ship) = call() else { unreachable!() };
    let (mut turn, _) = commit(waiting_for(vec![call()]), 10);
    turn.keep_answer(1, Err(call_failure("skipped", false)), Timestamp(10));
    cancel(&mut turn);
    let destinations = BTreeMap::from([(1, Ok("shipping".into()))]);
    turn.repeat_call(1, &ship, None, &CallRoutes { seal: &Seal::new(b"key"), destinations });
    assert_eq!(next(&turn, 10), Some((1, Source::Cancellation)));
    assert!(matches!(controls(&commit(turn, 20).1)[..], [Control::Wake { .. }]));
}

#[test]
fn a_job_that_may_have_taken_effect_waits_for_an_operator() {
    let seal = Seal::new(b"key");
    let (mut turn, _) = commit(waiting_for(vec![call()]), 10);
    turn.keep_answer(1, Err(call_failure("outcome-unknown", true)), Timestamp(10));
    assert_eq!(next(&turn, 10), None);
    cancel(&mut turn);
    turn.cancel_callees(&[1], &seal);
    turn.dismiss_obstacles(&seal);
    assert_eq!(next(&turn, 10), None, "a cancellation does not end the wait");
    let (mut turn, unit) = commit(turn, 20);
    assert!(!controls(&unit).contains(&Control::Dismiss));
    turn.keep_answer(1, Ok(None), Timestamp(20));
    assert_eq!(turn.call_resolution(1), Ok(Resolution::Returned(None)));
}

#[test]
fn a_repeated_call_names_the_first_unless_it_is_new_work() {
    let (Operation::Call(ship), seal) = (call(), Seal::new(b"key")) else { unreachable!() };
    let (mut turn, unit) = commit(waiting_for(vec![call()]), 10);
    let first = unit.outgoing[0].message.message_id.clone();
    for (kind, expected) in [("skipped", &first), ("no-handler", &first), ("discarded", &None), ("id-used", &None)] {
        turn.keep_answer(1, Err(call_failure(kind, false)), Timestamp(10));
        let first_call = turn.workflow().call(1).unwrap().first_call();
        let destinations = BTreeMap::from([(1, Ok("shipping".into()))]);
        turn.repeat_call(1, &ship, first_call, &CallRoutes { seal: &seal, destinations });
        let (next_turn, unit) = commit(turn, 10);
        let address = unit.outgoing.iter().find_map(|it| ReturnAddress::of(&it.message, &seal)).unwrap();
        assert_eq!(address.first_call(), expected.as_ref(), "{kind}");
        assert_ne!(Some(address.call()), first);
        turn = next_turn;
    }
}

#[test]
fn a_return_address_counts_only_with_its_signature() {
    let seal = Seal::new(b"key");
    let (turn, unit) = commit(waiting_for(vec![call()]), 0);
    let sent = &unit.outgoing[0].message;
    let seen_by_callee = sent.message_id.as_ref().unwrap().as_str().strip_prefix("call-").unwrap();
    assert_eq!(turn.workflow().call_answered_by(&format!("wf-slot-{seen_by_callee}-0")), None);
    let answer = ReturnAddress::of(sent, &seal).unwrap().answer(Ok(None), "first");
    assert_eq!(turn.workflow().call_answered_by(answer.message.message_id.unwrap().as_str()), Some(1));
    assert_eq!(ReturnAddress::of(sent, &Seal::new(b"other")), None);
    assert!(ReturnAddress::of(sent, &Seal::new(b"other").with_address_key(b"key")).is_some());
    let mut forged = Message::default();
    let text = sent.text_property(property::WORKFLOW).unwrap().replace("orders", "payroll");
    forged.set_property(property::WORKFLOW, Value::string(text));
    assert_eq!(ReturnAddress::of(&forged, &seal), None);
}

#[test]
fn a_second_start_is_refused_and_a_later_one_gets_other_keys() {
    let (mut turn, _) = commit(waiting_for(vec![step("a", None)]), 0);
    let key = History::default().step_key(turn.workflow(), 1);
    assert!(start(&stored(Some(turn.workflow().clone()))).is_err());
    turn.complete(None);
    let again = start(&stored(Some(turn.workflow().clone()))).unwrap();
    assert_ne!(History::default().step_key(again.workflow(), 1), key);
}

#[test]
fn commands_beyond_the_limits_are_refused() {
    let kind = |turn: &Turn, commands: &[Command]| turn.check(commands, None).err().map(|failure| failure.kind);
    let sleeps = |count| Vec::from_iter((1..=count).map(|id| Command::Open(id, Operation::Sleep(HOUR))));
    let mut turn = start(&stored(None)).unwrap();
    assert_eq!(kind(&turn, &sleeps(1_000)), None);
    assert_eq!(kind(&turn, &sleeps(1_001)).as_deref(), Some("workflow-limit"));
    assert_eq!(kind(&turn, &[]).as_deref(), Some("workflow-invalid"));
    let undeclared = Operation::Receive { event_types: vec!["C".into()], timeout: None, key: None };
    assert_eq!(kind(&turn, &[Command::Open(1, undeclared)]).as_deref(), Some("workflow-invalid"));
    for id in 1..=MAX_OPERATIONS {
        apply(&mut turn, vec![Command::Open(id, Operation::Sleep(HOUR))]);
        finish_next(&mut turn, Resolution::Elapsed);
    }
    assert_eq!(kind(&turn, &sleeps(1)).as_deref(), Some("workflow-limit"));
    assert_eq!(kind(&turn, &[Command::End(Ending::Restarted(None))]), None);
}

#[test]
fn a_replay_names_its_first_difference() {
    let opened = |id, name: &str| Entry::Opened { id, name: format!("step {name}"), arguments: None, scope: None };
    let finished = Entry::Finished { id: 1, at: Timestamp(0), resolution: Resolution::Returned(None), details: None };
    let replay = |second: Vec<Command>| {
        let mut check = ReplayCheck::default();
        check.respond(vec![Command::SetStatus(None), Command::Open(1, step("reserve", None))]);
        check.entry(&opened(1, "reserve"))?;
        check.entry(&finished)?;
        check.respond(second);
        check.entry(&opened(2, "pay"))?;
        check.finish()
    };
    let text = |second| replay(second).unwrap_err().to_string();
    assert_eq!(replay(vec![Command::Open(2, step("pay", Some(5)))]), Ok(()));
    assert_eq!(
        text(vec![Command::Open(2, step("check", None))]),
        "after `step reserve`, the journal has `step pay`, but the function has `step check`"
    );
    assert!(text(vec![Command::End(Ending::Returned(None))]).ends_with("the function has ended"));
    let extra = vec![Command::Open(2, step("pay", None)), Command::Open(3, Operation::Sleep(HOUR))];
    assert!(text(extra).ends_with("the journal has no further operation, but the function has `sleep`"));
}

#[test]
fn blobs_keep_every_byte() {
    for bytes in [&b"{\"a\": \"\xc3\xa9\"}"[..], b"\xff\x00", b"\x00", b""] {
        let blob = Blob(bytes.to_vec().into());
        assert_eq!(serde_json::from_slice::<Blob>(&serde_json::to_vec(&blob).unwrap()).unwrap(), blob);
    }
}

#[test]
fn keys_of_different_sessions_never_share_a_prefix() {
    let record = |session: &str| keys::record(&SessionId::from(session), &keys::slot(&EventType::from("Order")));
    assert!(!record("a/b").starts_with(&keys::records_of(&"a".into())));
    assert_ne!(record("a/b"), record("a%2Fb"));
    assert!(crate::call::is_key(&record("a")) && record("a").as_str() < crate::call::LAST_KEY);
}

/// Fails the next try of step 1, and returns the next turn.
fn fail_try(mut turn: Turn) -> Turn {
    let now = turn.wake();
    let number = turn.workflow().next_try(1);
    turn.note_try(1, now, format!("try-{number}").into(), Some("503"));
    turn.retry_step(1, now, "503", None).unwrap();
    let (turn, unit) = commit(turn, now.0);
    assert_eq!(unit.workflow.as_ref().unwrap().keeps_recording, number <= 10 || number == 20, "{number}");
    turn
}

#[test]
fn a_step_is_failing_from_its_third_try_and_keeps_its_last_ten() {
    let mut turn = commit(waiting_for(vec![step("pay", None)]), 0).0;
    for number in 1..=21 {
        turn = fail_try(turn);
        let expected = if number < 3 { WorkflowStatus::Running } else { WorkflowStatus::Failing };
        assert_eq!(turn.workflow().overall_status(), expected);
    }
    let now = turn.wake();
    turn.note_try(1, now, "try-22".into(), None);
    finish_next(&mut turn, Resolution::Returned(None));
    let (turn, _) = commit(turn, now.0);
    let Some(Entry::Finished { details: Some(Details::Tries(tries)), .. }) = turn.workflow().journal.tail.last() else {
        panic!("the step has no tries")
    };
    assert_eq!(Vec::from_iter(tries.iter().map(|tried| tried.number)), Vec::from_iter(13..=22));
}

#[test]
fn a_retry_now_replaces_the_wake_and_keeps_the_count_of_tries() {
    let mut turn = commit(waiting_for(vec![step("pay", None), Operation::Sleep(HOUR)]), 0).0;
    assert!(!turn.retry_now());
    turn = fail_try(turn);
    let scheduled = turn.workflow().wake.clone().unwrap();
    assert_eq!(scheduled.at, Timestamp(1_000));
    assert!(turn.retry_now());
    let (mut turn, unit) = commit(turn, 0);
    assert_eq!(unit.outgoing[0].message.scheduled_for, None);
    assert_eq!(unit.workflow.unwrap().superseded_wakes, [scheduled.id]);
    let horizon = turn.wake();
    assert_eq!(next(&turn, horizon.0), Some((1, Source::Retry)));
    assert_eq!(turn.workflow().next_try(1), 2);
}

#[test]
fn signals_can_be_taken_by_key_in_any_order() {
    for stride in 1..7 {
        let mut turn = start(&stored(None)).unwrap();
        for _ in 0..7 {
            keep(&mut turn, "A", 0);
        }
        for id in 1..=7 {
            let number = u64::from(id * stride % 7);
            let key = Some(serde_json::json!({ "number": number as f64 }));
            apply(
                &mut turn,
                vec![Command::Open(id, Operation::Receive { event_types: vec!["A".into()], timeout: None, key })],
            );
            search(&mut turn);
            assert_eq!(next(&turn, 0), Some((id, signal("A", number))));
            finish_next(&mut turn, Resolution::Received(message("A", 0)));
            assert_eq!(turn.workflow().kept_signals().values().sum::<u64>(), u64::from(7 - id));
            assert_eq!(turn.workflow().signal_keys(&"A".into()).len(), 7 - id as usize);
        }
    }
}

#[test]
fn a_full_queue_refuses_only_its_own_type() {
    let mut turn = waiting_for(vec![receive(1_000)]);
    keep(&mut turn, "B", 0);
    let large = StoredMessage { body: Blob(vec![b' '; 1_000].into()), ..message("B", 0) };
    let mut by_count = turn.clone();
    by_count.workflow.signals.insert("B".into(), 0..20_000);
    turn.workflow.queues.get_mut(&EventType::from("B")).unwrap().bytes = (256 << 20) - 999;
    for mut full in [turn, by_count] {
        assert_eq!(full.keep_signal(large.clone(), Timestamp(0), BTreeMap::new()).unwrap_err().kind, "workflow-limit");
        keep(&mut full, "A", 0);
        search(&mut full);
        assert_eq!(next(&full, 0), Some((1, signal("A", 0))));
    }
}

#[test]
fn a_key_follows_its_step_when_another_is_inserted() {
    let workflow = start(&stored(None)).unwrap().workflow;
    let keys = |names: &[&str]| {
        let mut history = History::default();
        history.note_commands(&Vec::from_iter((1..).zip(names).map(|(id, name)| Command::Open(id, step(name, None)))));
        Vec::from_iter((1..).zip(names).map(|(id, _)| history.step_key(&workflow, id)))
    };
    let before = keys(&["charge", "charge"]);
    let after = keys(&["screen", "charge", "charge"]);
    assert_eq!(before, after[1..]);
    assert!(before[0] != before[1] && !before.contains(&after[0]));
}

#[test]
fn a_replay_compares_arguments_if_both_versions_have_them() {
    let replay = |recorded: Option<&str>, found: Option<&str>| {
        let mut history = History::default();
        for id in 1..=2 {
            let mut operation = step("pay", None);
            if let Operation::Step { arguments, .. } = &mut operation {
                *arguments = found.map(str::to_owned);
            }
            history.note_commands(&[Command::Open(id, operation)]);
            let arguments = recorded.map(str::to_owned);
            history.note_entry(2, &Entry::Opened { id, name: "step pay".into(), arguments, scope: None });
        }
        (history.arguments.difference.is_none(), history.arguments.repeated_step().is_none())
    };
    for (recorded, found, fits, is_told_apart) in [
        (Some("a"), Some("a"), true, true),
        (Some("a"), Some("b"), false, true),
        (None, Some("a"), true, false),
        (Some("a"), None, true, false),
    ] {
        assert_eq!(replay(recorded, found), (fits, is_told_apart), "{recorded:?}, {found:?}");
    }
}

#[test]
fn a_full_journal_has_room_for_a_compensation() {
    let mut turn = waiting_for(vec![receive(1_000)]);
    turn.workflow.journal.operations = MAX_OPERATIONS;
    turn.workflow.journal.bytes = MAX_JOURNAL_BYTES + 1;
    let refund = [Command::Open(2, step("refund", None))];
    assert_eq!(turn.check(&refund, Some(1)).unwrap_err().kind, kind::LIMIT);
    assert!(turn.cancel("stuck", Timestamp(0)));
    assert_eq!(turn.check(&refund, Some(1)), Ok(()));
}

#[test]
fn a_cancellation_ends_the_open_operations_and_every_later_one_without_a_shield() {
    let mut turn = waiting_for(vec![Operation::Sleep(HOUR), receive(5_000), step("untried", None)]);
    assert!(turn.cancel("no", Timestamp(0)));
    assert!(!turn.cancel("again", Timestamp(0)));
    assert_eq!(next(&turn, 0), Some((WORKFLOW_SCOPE, Source::CancelRequest)));
    turn.cancel_scope(WORKFLOW_SCOPE, Timestamp(0));
    apply(&mut turn, [vec![Command::Open(4, Operation::Sleep(HOUR))], shielded(5, step("refund", None))].concat());
    for id in 1..=4 {
        assert_eq!(next(&turn, 0), Some((id, Source::Cancellation)));
        finish_next(&mut turn, Resolution::Cancelled("no".into()));
    }
    assert_eq!(next(&turn, 0), Some((5, Source::FirstTry)));
}

/// Gives the function the cancellation of its next operation. Returns whether the journal marks that as unshielded.
fn deliver_cancellation(turn: &mut Turn) -> bool {
    finish_next(turn, Resolution::Cancelled("no".into()));
    matches!(turn.workflow().journal.tail.last(), Some(Entry::Finished { details: Some(Details::Unshielded), .. }))
}

#[test]
fn an_unshielded_step_or_call_is_reported_only_once_the_function_has_received_the_cancellation() {
    let mut turn = start(&stored(None)).unwrap();
    cancel(&mut turn);
    apply(&mut turn, vec![Command::Open(1, step("ship", None))]);
    assert!(!deliver_cancellation(&mut turn));
    assert_eq!(turn.workflow().unshielded, UnshieldedOperations::default());

    let (mut turn, _) = commit(turn, 0);
    let operations = [step("refund", None), call(), Operation::Sleep(HOUR), step("refund", None)];
    apply(&mut turn, (2..).zip(operations).map(|(id, operation)| Command::Open(id, operation)).collect());
    assert_eq!([(); 4].map(|()| deliver_cancellation(&mut turn)), [true, true, false, true]);
    assert_eq!(Vec::from_iter(turn.unshielded()), ["call Ship at shipping", "step refund"]);

    turn.end_as_cancelled();
    let (turn, _) = commit(turn, 0);
    let names = vec!["step refund".to_owned(), "call Ship at shipping".to_owned()];
    assert_eq!(turn.workflow().unshielded, UnshieldedOperations { names, count: 3 });
}

#[test]
fn a_shielded_step_and_the_members_of_a_shielded_scope_are_not_reported() {
    let mut turn = waiting_for(vec![receive(1_000)]);
    cancel(&mut turn);
    deliver_cancellation(&mut turn);
    let member = vec![Command::Open(4, call()), Command::Join(4, Membership { scope: 3, is_shielded: false })];
    let scope = shielded(3, Operation::Scope { timeout: None });
    apply(&mut turn, [shielded(2, step("refund", None)), scope, member].concat());
    assert_eq!(turn.workflow().unshielded, UnshieldedOperations::default());
    assert!(turn.unshielded().is_empty());
}

#[test]
fn a_record_lists_twenty_unshielded_names_and_counts_all() {
    let mut turn = waiting_for(vec![receive(1_000)]);
    cancel(&mut turn);
    deliver_cancellation(&mut turn);
    apply(&mut turn, (2..32).map(|id| Command::Open(id, step(&format!("refund {id}"), None))).collect());
    let UnshieldedOperations { names, count } = &turn.workflow().unshielded;
    assert_eq!((names.len(), *count, turn.unshielded().len()), (20, 30, 30));
}

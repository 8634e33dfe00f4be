use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde_json::{Value, json};

use super::{Conversion, OldWorkflow, Original, Verdict, needs_conversion};
use crate::{
    effect::AnswerCause,
    identity::derived,
    ids::EventType,
    message::Message,
    outcome::Failure,
    run::{End, StateRead, UnitOfWork, Version},
    seal::Seal,
    time::Timestamp,
    workflow::{
        Action, Command, Details, Document, Entry, Event, History, Membership, Operation, OperationId, PinnedVersion,
        Replayed, Source, StepLimits, StoredMessage, StoredWorkflow, Trigger, Turn, TurnContext, TurnRun, Wait,
        Workflow, control::Control, journal::Journal, kind,
    },
};

const KEY: &str = "$sprag/call/workflow/s/slot";
const NOW: Timestamp = Timestamp(1_000);

fn started() -> Value {
    let message = json!({ "event_type": "Order", "event_id": "e", "enqueued_at": 1, "header": "", "body": "" });
    json!({ "started": { "at": 1, "message": message } })
}

fn opened(id: u32, name: &str) -> Value {
    json!({ "opened": { "id": id, "name": name } })
}

fn finished(id: u32, resolution: Value) -> Value {
    json!({ "finished": { "id": id, "at": 2, "resolution": resolution } })
}

fn returned(id: u32) -> Value {
    finished(id, json!({ "returned": null }))
}

fn open(name: &str, wait: Value) -> Value {
    json!({ "name": name, "opened_at": 2, "is_cancelled": false, "wait": wait })
}

fn call_wait(fields: Value) -> Value {
    let sent = json!({ "id": "call-1", "entity": "shipping", "session": "t", "event_type": "Ship" });
    let mut call = json!({ "sent": sent, "is_dismissing": false, "is_abandoned": false, "is_cancellable": true });
    call.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    json!({ "call": call })
}

/// As release 0.4.0 has written it: `step reserve` has returned, and `step charge` is open.
fn old_record() -> Value {
    json!({
        "event_type": "Order", "session": "s", "secret": "secret", "ids": 3, "phase": "running",
        "version": { "handler": "orders", "digest": "old", "receives": ["Approved"], "unfit": "new" },
        "started_at": 1, "status_since": 2, "clock": 2,
        "operations": { "1": open("step charge", json!({ "step": { "is_cancellable": true } })) },
        "signals": { "Approved": { "start": 0, "end": 2 } },
        "wake": { "id": "wf-old", "at": 5_000 }, "hops": 0,
        "journal": {
            "parts": 0, "tail": [started(), opened(0, "step reserve"), returned(0), opened(1, "step charge")],
            "tail_bytes": 0, "entries": 4, "bytes": 0, "operations": 2, "is_behind": false,
        },
    })
}

fn with(pointer: &str, key: &str, value: Value) -> Value {
    let mut record = old_record();
    record.pointer_mut(pointer).unwrap()[key] = value;
    record
}

fn encode(value: &Value) -> Vec<u8> {
    serde_json::to_vec(value).unwrap()
}

fn convert(record: &Value, parts: Value) -> Conversion {
    assert!(needs_conversion(&encode(record)));
    Conversion::new(OldWorkflow::decode(&encode(record)).unwrap(), serde_json::from_value(parts).unwrap())
}

fn open_step(id: OperationId, name: &str, arguments: Option<&str>) -> Vec<Command> {
    let step = Operation::Step {
        name: name.to_owned(),
        give_up_after: None,
        is_cancellable: true,
        arguments: arguments.map(str::to_owned),
        limits: StepLimits::default(),
    };
    vec![Command::Open(id, step), Command::Join(id, Membership::default())]
}

/// The replay of a function that opens the journal's steps with these arguments.
fn replay(workflow: &Workflow, arguments: Option<&str>) -> Replayed {
    let mut history = History::default();
    for (position, entry) in (1..).zip(&workflow.journal.tail) {
        if let Entry::Opened { id, name, .. } = entry {
            history.note_commands(&open_step(*id, name.trim_start_matches("step "), arguments));
        }
        history.note_entry(position, entry);
    }
    let version = PinnedVersion { handler: "orders".into(), digest: "new".into(), receives: Vec::new(), unfit: None };
    Replayed { version, history, unrecorded: None }
}

fn replayed(record: &Value, arguments: Option<&str>) -> Conversion {
    let mut conversion = convert(record, json!([]));
    conversion.apply_replay(Ok(replay(&conversion.for_replay(), arguments)));
    conversion
}

fn finish(conversion: Conversion, answers: BTreeMap<OperationId, Bytes>) -> (Workflow, UnitOfWork) {
    let original = Original { key: KEY.to_owned(), version: Version(7), answers };
    let unit = conversion.finish(original, Some(&"orders".into()), NOW);
    let record = unit.writes.iter().find(|write| write.key == KEY).unwrap().value.clone().unwrap();
    assert!(!needs_conversion(&record));
    (Workflow::decode(&record).unwrap(), unit)
}

fn review_reason(conversion: &Conversion) -> String {
    let Verdict::NeedsReview(reason) = conversion.verdict() else { panic!("{:?}", conversion.verdict()) };
    reason
}

#[test]
fn only_a_running_workflow_without_the_mark_of_2027_needs_a_conversion() {
    let error = Workflow::decode(&encode(&old_record())).unwrap_err();
    assert!(error.to_string().contains("sprag upgrade"), "{error}");
    let ended = with("", "phase", json!({ "cancelled": "no" }));
    for record in [with("/version", "edition", json!(2027)), ended, with("", "phase", json!("not-started"))] {
        assert!(!needs_conversion(&encode(&record)));
        let rewritten = Workflow::decode(&encode(&record)).unwrap().encode();
        assert!(!needs_conversion(&rewritten));
    }
    assert!(!needs_conversion(b"{") && !needs_conversion(&encode(&with("", "journal", json!(0)))));
}

#[test]
fn a_workflow_that_fits_is_pinned_to_the_new_build_and_keeps_its_wake_and_signals() {
    let conversion = replayed(&old_record(), None);
    assert_eq!(conversion.verdict(), Verdict::Continues);
    let (workflow, unit) = finish(conversion, BTreeMap::new());
    assert_eq!(unit.reads, [StateRead::Key { key: KEY.to_owned(), version: Version(7) }]);
    assert_eq!((unit.writes.len(), unit.outgoing.len()), (1, 0));
    let version = workflow.version.as_ref().unwrap();
    assert_eq!((version.digest.as_str(), &version.unfit), ("new", &None));
    assert!(workflow.is_woken_by("wf-old") && workflow.upgrade_hold().is_none());
    assert_eq!(workflow.kept_signals(), BTreeMap::from([(EventType::from("Approved"), 2)]));
    assert_eq!(workflow.next_due(NOW).map(|due| (due.id, due.source)), Some((2, Source::FirstTry)));
}

#[test]
fn keys_by_position_and_by_name_stay() {
    for (has_named_keys, identity) in [(false, "1"), (true, "step charge\n1")] {
        let record = with("", "has_named_keys", json!(has_named_keys));
        let (workflow, _) = finish(replayed(&record, None), BTreeMap::new());
        let history = replay(&workflow, None).history;
        let expected = |purpose| derived(&[purpose, "secret", identity]).to_string();
        assert_eq!(history.step_key(&workflow, 2), expected("step")[..32]);
        assert_eq!(history.step_seed(&workflow, 2), expected("publish"));
        assert_eq!(history.call_token(&workflow, 2), expected("token")[..24]);
    }
}

#[test]
fn every_part_of_a_journal_is_renumbered_and_counted_again() {
    let mut record = with("/journal", "parts", json!(2));
    record["journal"]["tail"] = json!([returned(9), opened(9, "step reserve"), { "abandoned": { "id": 9 } }]);
    record["journal"]["retracted"] = json!([3]);
    record["journal"]["entries"] = json!(5);
    let masked = json!({ "opened": { "id": 9, "name": "step reserve", "arguments": "exact masked references" } });
    let (workflow, unit) = finish(convert(&record, json!([[started()], [masked]])), BTreeMap::new());

    let exact = json!({ "opened": { "id": 10, "name": "step reserve", "arguments": "exact" } });
    let entries = json!([started(), exact, returned(10), opened(10, "step reserve"), { "abandoned": { "id": 10 } }]);
    let entries: Vec<Entry> = serde_json::from_value(entries).unwrap();
    for part in 0..2 {
        let write = unit.writes.iter().find(|write| write.key == workflow.journal_key(part)).unwrap();
        let stored: Vec<Entry> = serde_json::from_slice(write.value.as_ref().unwrap()).unwrap();
        assert_eq!(stored, [entries[part as usize].clone()]);
    }
    assert_eq!(workflow.journal.tail, entries[2..]);
    assert_eq!(workflow.journal.retracted, BTreeSet::from([3]));
    let mut written_anew = Journal::default();
    entries.into_iter().for_each(|entry| written_anew.push(entry));
    assert_eq!((workflow.journal.bytes, workflow.journal.digest), (written_anew.bytes, written_anew.digest));
}

#[test]
fn a_damaged_part_is_left_as_it_is() {
    let record = with("/journal", "parts", json!(2));
    let (workflow, unit) = finish(convert(&record, json!([[], [started()]])), BTreeMap::new());
    assert_eq!(Vec::from_iter(unit.writes.iter().map(|write| &write.key)), [&workflow.journal_key(1), KEY]);
    assert!(workflow.upgrade_hold().is_some());
}

#[test]
fn answers_follow_their_operations() {
    let answers = [(1, "a"), (2, "b"), (9, "c")].map(|(id, answer)| (id, Bytes::from(answer)));
    let (workflow, unit) = finish(replayed(&old_record(), None), answers.into());
    let prefix = workflow.data_keys().answer_prefix();
    let writes = unit.writes.iter().filter_map(|write| Some((write.key.strip_prefix(&prefix)?, write.value.clone())));
    let expected = [("1", None), ("10", Some("c")), ("2", Some("a")), ("3", Some("b")), ("9", None)];
    assert_eq!(Vec::from_iter(writes), expected.map(|(id, answer)| (id, answer.map(Bytes::from))));
    assert!(unit.writes.is_sorted_by_key(|write| &write.key));
}

#[test]
fn the_digests_of_variables_are_dropped() {
    let settings = json!({ "written": 2, "referenced": 3, "earlier": { "0": 1 }, "before_new_reference": 1 });
    let (workflow, _) = finish(replayed(&with("", "settings", settings), None), BTreeMap::new());
    assert_eq!(workflow, finish(replayed(&old_record(), None), BTreeMap::new()).0);
}

#[test]
fn an_operation_that_was_not_cancellable_is_shielded() {
    let record = with("/operations/1/wait/step", "is_cancellable", json!(false));
    assert!(convert(&record, json!([])).workflow().operations[&2].membership.is_shielded);
    assert!(!convert(&old_record(), json!([])).workflow().operations[&2].membership.is_shielded);
}

#[test]
fn states_that_mean_something_else_now_need_a_review() {
    let mut abandoning = old_record();
    abandoning["journal"]["tail"][2] = json!({ "abandoned": { "id": 0 } });
    for (record, expected) in [
        (with("", "cancellation", json!({ "at": 2, "reason": "no", "is_raised": false })), "it is being cancelled"),
        (with("", "is_interrupted", json!(true)), "it is being cancelled"),
        (abandoning, "it has abandoned `step reserve`"),
        (with("/operations/1", "attention", json!("background")), "the function does not await `step charge`"),
        (with("/operations/1/wait/step", "is_deferred", json!(true)), "`step charge` was held back"),
        (with("/operations/1", "wait", call_wait(json!({ "ignored_at": 4 }))), "`step charge` has failed"),
    ] {
        let reason = review_reason(&replayed(&record, None));
        assert!(reason.starts_with(expected), "{reason}");
    }
}

#[test]
fn other_arguments_need_a_review_even_if_an_operator_has_accepted_them_before() {
    let mut record = with("/journal/tail/1/opened", "arguments", json!("exact masked"));
    assert_eq!(replayed(&record, Some("exact")).verdict(), Verdict::Continues);
    let history = replay(&convert(&record, json!([])).for_replay(), Some("other")).history;
    record["accepted_arguments"] = json!(history.arguments.difference.unwrap().digest);
    assert!(review_reason(&replayed(&record, Some("other"))).ends_with("`step reserve` with other arguments"));
}

#[test]
fn a_name_that_has_repeated_without_arguments_needs_a_review() {
    let record = with("/journal/tail/1/opened", "name", json!("step charge"));
    assert!(review_reason(&replayed(&record, None)).starts_with("it has repeated `step charge` without `args`"));
}

#[test]
fn a_provisional_failure_becomes_an_answer_again() {
    let repairable = json!({ "event_id": "wf-0123456789abcdef-1", "attempts": 1 });
    let failure = json!({ "kind": "no-address", "text": "text (event wf-0123456789abcdef-1)" });
    let answer = json!({ "failure": failure, "repairable": repairable });
    let wait = call_wait(json!({ "provisional": 3, "is_abandoned": true, "failure": answer }));
    let mut entry = finished(0, json!({ "failed": failure }));
    entry["finished"]["details"] = json!({ "call": wait["call"]["sent"] });
    let mut record = with("", "operations", json!({ "0": open("call Ship at shipping", wait) }));
    record["journal"]["tail"][2] = entry;

    let conversion = convert(&record, json!([]));
    let workflow = conversion.workflow();
    assert_eq!(workflow.journal.retracted, BTreeSet::from([3]));
    assert!(matches!(&workflow.operations[&1].wait, Wait::Call(call) if !call.is_abandoned));
    assert_eq!(workflow.next_due(NOW).map(|due| (due.id, due.source)), Some((1, Source::Answer)));
    let Entry::Finished { details: Some(Details::Call(call)), .. } = &workflow.journal.tail[2] else { panic!() };
    assert!(call.has_begun);
}

/// For turns that end before they need anything but their seal.
struct Context(Seal);

impl TurnContext for Context {
    fn seal(&self) -> &Seal {
        &self.0
    }

    fn can_continue(&self) -> bool {
        true
    }

    fn may_save(&self) -> bool {
        false
    }

    fn may_run_ahead(&self) -> bool {
        false
    }

    fn may_overlap(&self) -> bool {
        false
    }

    fn ready_result(&self) -> Option<OperationId> {
        None
    }

    fn has_started(&self, _: &EventType) -> bool {
        false
    }

    fn decode(&self, _: &StoredMessage) -> Result<Message, Failure> {
        unreachable!("no signal is received")
    }

    fn payload(&self, _: &StoredMessage) -> Result<Bytes, Failure> {
        unreachable!("no signal is received")
    }

    fn with_payload(&self, _: &StoredMessage, _: Document, _: &Control) -> Result<StoredMessage, Failure> {
        unreachable!("no signal is corrected")
    }
}

fn resume(workflow: Workflow) -> Turn {
    let stored = StoredWorkflow {
        key: KEY.to_owned(),
        workflow: Some(workflow),
        version: Version(8),
        source: "orders".into(),
        retention: std::time::Duration::ZERO,
    };
    Turn::resume(&stored, NOW).unwrap()
}

/// Runs a wake on a build that fits, and that responds to a new outcome with `response`. Returns the workflow after the
/// commit, or after the failure has suspended it.
fn wake(workflow: Workflow, trigger: Trigger, response: &[Command]) -> Workflow {
    let context = Context(Seal::new(b"key"));
    let mut run = TurnRun::new(resume(workflow.clone()), trigger, "wake".into());
    loop {
        match run.next_action(&context) {
            Action::Replay => {
                let unrecorded = workflow.journal.is_behind.then(|| Ok(response.to_vec()));
                run.handle(Event::Replayed(Box::new(Replayed { unrecorded, ..replay(&workflow, None) })), &context);
            }
            Action::Commit => return run.into_turn().0.finish(&mut UnitOfWork::default()),
            Action::Fail(error, details) => {
                let End::Failed { failure, .. } = error.end else { panic!("{error:?}") };
                let mut turn = resume(workflow);
                let cause = AnswerCause { event_id: "wake".into(), attempts: 1, at: NOW };
                turn.suspend(&failure, details, &cause);
                return turn.finish(&mut UnitOfWork::default());
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_held_workflow_is_woken_and_fails_with_its_reason_until_it_is_resubmitted() {
    let mut conversion = convert(&old_record(), json!([]));
    conversion.apply_replay(Err("it differs".to_owned()));
    assert_eq!(conversion.verdict(), Verdict::DoesNotFit("it differs".to_owned()));
    let (workflow, unit) = finish(conversion, BTreeMap::new());
    let [outgoing] = &unit.outgoing[..] else { panic!("{:?}", unit.outgoing) };
    assert!(workflow.is_woken_by(outgoing.message.message_id.as_ref().unwrap().as_str()));
    assert_eq!(outgoing.message.scheduled_for, None);

    let failed = wake(wake(workflow.clone(), Trigger::Wake, &[]), Trigger::Wake, &[]);
    let failure = failed.failure.clone().unwrap();
    assert!(failure.kind == kind::UNAVAILABLE && failure.text.contains("it differs"), "{failure:?}");
    assert_eq!((&failed.journal, &failed.signals), (&workflow.journal, &workflow.signals));

    let continued = wake(failed, Trigger::Resubmission(None), &[]);
    assert_eq!((&continued.failure, continued.upgrade_hold()), (&None, None));
}

#[test]
fn the_resubmission_of_an_earlier_failure_shows_the_hold_first() {
    let mut record = with("", "failure", json!({ "kind": "declined", "text": "no" }));
    record["is_interrupted"] = json!(true);
    let (workflow, unit) = finish(replayed(&record, None), BTreeMap::new());
    assert!(unit.outgoing.is_empty() && workflow.is_woken_by("wf-old"));
    let failed = wake(workflow, Trigger::Resubmission(None), &[]);
    assert_eq!(failed.failure.as_ref().unwrap().kind, kind::UNAVAILABLE);
    assert_eq!(wake(failed, Trigger::Resubmission(None), &[]).upgrade_hold(), None);
}

#[test]
fn only_a_loop_that_began_before_the_upgrade_waits_for_an_operator() {
    let mut record = with("", "operations", json!({}));
    record["journal"]["tail"].as_array_mut().unwrap().push(returned(1));
    record["journal"]["entries"] = json!(5);
    record["journal"]["is_behind"] = json!(true);
    let (workflow, _) = finish(replayed(&record, None), BTreeMap::new());
    let next = wake(workflow.clone(), Trigger::Wake, &open_step(3, "ship", None));
    assert_eq!((&next.failure, next.waiting_for()), (&None, vec!["step ship".to_owned()]));

    let repeat = open_step(3, "charge", Some("added with the upgrade"));
    let failed = wake(workflow, Trigger::Wake, &repeat);
    assert_eq!(failed.failure.as_ref().unwrap().kind, kind::NONDETERMINISTIC);
    let confirmed = wake(failed, Trigger::Resubmission(None), &repeat);
    assert_eq!((&confirmed.failure, confirmed.waiting_for()), (&None, vec!["step charge".to_owned()]));
}

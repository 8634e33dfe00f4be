//! What the decisions on wakes, answers and calls do to a workflow.

use super::{table::block, *};
use crate::{
    action::ActionKind,
    call::{self, CallStatus, Progress, Record, Ticket},
    effect::OutcomeGuard,
    ids::ActionId,
    machine::workflows::{is_dismissal, is_interruption, record_decision},
    message::Body,
    outcome::Failure,
    retry::{Jitter, Schedule, Strategy},
    run::{StateWrite, TurnReport, Version},
    workflow::{
        CANCEL_TYPE, Phase, StoredWorkflow, Workflow,
        control::{Control, FailedEvent},
        keys, samples,
    },
};

fn wake_id() -> String {
    samples::event_id("wake")
}

fn answer_id() -> String {
    samples::event_id(&format!("{}-0", samples::CALL_TOKEN))
}

fn event(id: &str) -> Arrival {
    arrival(Origin::Main, |message| message.set_property(property::EVENT_ID, Value::string(id)))
}

fn cancellation(body: &'static str) -> Arrival {
    arrival(Origin::Main, |message| {
        message.set_property(property::EVENT_TYPE_ID, Value::string(CANCEL_TYPE));
        message.body = Body::Data(body.into());
    })
}

/// A workflow's skip of the wake, which it has seen fail twice.
fn skip(mark: &Control) -> Arrival {
    let failed = FailedEvent { event_id: wake_id().into(), attempts: 2 };
    let message = failed.skip(mark, "c1".into(), &"s".into(), "m1", &rules(true).seal);
    arrival(Origin::Main, |it| *it = message)
}

/// The first message of a workflow's call.
fn call_from_workflow() -> Arrival {
    let address = samples::return_address(&rules(true).seal);
    arrival(Origin::Main, |message| {
        Ticket::attach(message, &address.call(), "nonce");
        Control::Call(address).mark(message);
    })
}

#[test]
fn a_repeated_call_has_the_work_key_of_the_first() {
    let (endpoint, address) = ("e".into(), samples::repeat_address(&rules(true).seal));
    let repeat = arrival(Origin::Main, |message| {
        Ticket::attach(message, &address.call(), "nonce");
        Control::Call(address).mark(message);
    });
    let first = call_from_workflow();
    assert_ne!(repeat.source_id(), first.source_id());
    assert_eq!(repeat.work_key(&endpoint), first.work_key(&endpoint));
    let run_again = Arrival { stands_for: Some("again".into()), ..repeat };
    assert_ne!(run_again.work_key(&endpoint), first.work_key(&endpoint));
}

fn stored_call(record: Option<Record>) -> StoredCall {
    StoredCall { key: call::key("m1"), record, version: Version(1), retention: Duration::from_secs(60) }
}

fn call_record(event_id: &str) -> Record {
    Record::new(Ticket { fingerprint: "f", nonce: "nonce", id: "m1" }, event_id.into(), None)
}

/// The record of a workflow's call that has become a dead letter.
fn dead_call(event_id: &str) -> Record {
    Record {
        progress: Progress::Failed { failure: Failure::new("kind", "text"), outcome: Outcome::DeadLettered },
        return_to: Some(Box::new(samples::return_address(&rules(true).seal))),
        ..call_record(event_id)
    }
}

struct Session {
    case: Case,
    stored: StoredWorkflow,
    call: Option<StoredCall>,
    action: Option<Action>,
}

impl Session {
    fn with(workflow: Workflow) -> Self {
        let stored = StoredWorkflow {
            key: "workflow".into(),
            workflow: Some(workflow),
            version: Version(1),
            source: "q".into(),
            retention: Duration::from_secs(60),
        };
        Self { case: Case::default(), stored, call: None, action: None }
    }

    fn running() -> Self {
        Self::with(samples::running(&wake_id()))
    }

    /// The wake blocks the session after two attempts.
    fn blocked(mut self) -> Self {
        self.case.state.block = Some(block(&wake_id(), "m1"));
        self.stored_as(Outcome::Failed, 2)
    }

    fn stored_as(mut self, outcome: Outcome, attempts: u32) -> Self {
        self.case.answer.outcome = Some(StoredOutcome { outcome, attempts });
        self
    }

    fn known(&self) -> Known<'_> {
        Known {
            workflow: Some(&self.stored),
            call: self.call.as_ref(),
            action: self.action.as_ref(),
            ..self.case.known()
        }
    }

    fn decide(&self, arrival: &Arrival) -> Commit {
        committed(decide(&self.case.rules, arrival, &self.known()))
    }

    fn after_run(&self, arrival: &Arrival, end: End) -> Option<Workflow> {
        let mut commit = self.case.conclude(arrival, end);
        record_decision(&mut commit, &self.case.rules, arrival, &self.known());
        written_workflow(&commit)
    }

    fn skips(&self, arrival: &Arrival) -> bool {
        let commit = self.decide(arrival);
        commit.write().and_then(|write| write.outcome.as_ref()).is_some_and(|it| it.outcome == Outcome::Skipped)
    }
}

fn written_workflow(commit: &Commit) -> Option<Workflow> {
    let write = commit.write()?.unit.writes.iter().find(|write| write.key == "workflow")?;
    Some(Workflow::decode(write.value.as_ref().expect("the record is kept")).expect("the record is readable"))
}

fn dead_letter() -> End {
    End::DeadLetter { reason: "why".into(), text: "text".into() }
}

#[test]
fn a_cancellation_and_a_skip_of_the_session_concern_the_blockers_workflow() {
    let blocked = Session::running().blocked().case.state;
    let idle = SessionState::default();
    let slot = keys::slot(&"Order".into());
    let other = event("E1");
    assert_eq!(workflow_slot(&event(&wake_id()), &idle), Some(&*slot));
    assert_eq!(workflow_slot(&other, &blocked), None);
    assert_eq!(workflow_slot(&cancellation(""), &blocked), Some(&*slot));
    assert_eq!(workflow_slot(&cancellation(""), &idle), None);
    assert_eq!(workflow_slot(&Arrival { kind: MessageType::SkipSession, ..other }, &blocked), Some(&*slot));
}

#[test]
fn only_the_last_failure_of_a_wake_suspends_its_workflow() {
    let failure = || End::failed("kind", "text");
    let mut session = Session::running();
    let suspended = session.after_run(&event(&wake_id()), failure()).expect("the record changes");
    assert_eq!((suspended.is_running(), suspended.failure.map(|it| it.kind)), (true, Some("kind".into())));
    assert!(session.after_run(&event(&answer_id()), failure()).is_none());

    let base = Duration::from_secs(1);
    let schedule = Schedule { strategy: Strategy::Exponential, base, max: None, attempts: 9, jitter: Jitter::None };
    session.case.rules.retry = Some(RetryPolicy { schedule, on: vec![], rules: vec![] });
    assert!(session.after_run(&event(&wake_id()), failure()).is_none());
}

#[test]
fn a_dead_wake_or_answer_ends_its_workflow() {
    let session = Session::running();
    for id in [wake_id(), answer_id()] {
        let ended = session.after_run(&event(&id), dead_letter()).expect("the record changes");
        assert!(matches!(ended.phase, Phase::Failed(_)), "{id}");
    }
    assert!(session.after_run(&event(&samples::event_id("superseded")), dead_letter()).is_none());
    assert!(session.after_run(&event(&wake_id()), End::Discard { reason: "why".into() }).is_none());
}

#[test]
fn each_skip_of_a_failed_wake_has_its_own_effect() {
    let mut session = Session::running().blocked();
    let interrupted = written_workflow(&session.decide(&skip(&Control::Interrupt))).expect("the record changes");
    assert!(interrupted.is_running() && samples::is_interrupted(&interrupted) && interrupted.cancellation.is_none());

    let dismissed = written_workflow(&session.decide(&skip(&Control::Dismiss))).expect("the record changes");
    assert!(dismissed.is_running() && dismissed.cancellation.is_some());

    session.action = Some(Action {
        id: ActionId(1),
        kind: ActionKind::Skip,
        endpoint: "e".into(),
        event_id: Some(wake_id().into()),
        session: Some("s".into()),
        reason: Some("asked".into()),
        by: "op".into(),
        at: Timestamp(9),
        state: ActionState::Open,
    });
    let by_operator = Arrival { kind: MessageType::Skip, action: Some(ActionId(1)), ..event(&wake_id()) };
    let skipped = written_workflow(&session.decide(&by_operator)).expect("the record changes");
    assert_eq!(skipped.phase, Phase::Failed(Failure::new(call::kind::SKIPPED, "asked")));
}

#[test]
fn a_workflows_skip_has_a_mark_and_an_attempt_but_no_action() {
    let dismissal = skip(&Control::Dismiss);
    assert!(is_dismissal(&dismissal) && !is_interruption(&dismissal));
    assert!(!is_dismissal(&Arrival { kind: MessageType::Retry, ..dismissal.clone() }));
    assert!(!is_dismissal(&Arrival { action: Some(ActionId(1)), ..dismissal.clone() }));
    assert!(!is_dismissal(&Arrival { follows: 0, ..dismissal }));
}

#[test]
fn a_cancellation_interrupts_the_failed_wake_that_it_is_parked_behind() {
    let interrupts =
        |session: &Session, read: Arrival| words(&session.decide(&read)).contains(&"enqueue SkipRequest".into());
    let running = Session::running().blocked();
    assert!(interrupts(&running, cancellation("")));
    assert!(!interrupts(&running, cancellation(r#"{"workflow": "Other"}"#)));
    assert!(!interrupts(&running, event("E1")));
    let compensating = Session::with(samples::compensating(&wake_id())).blocked();
    assert!(!interrupts(&compensating, cancellation("")));
    assert!(interrupts(&compensating, cancellation(r#"{"force": true}"#)));
}

#[test]
fn an_interruption_skips_only_a_wake_that_is_still_failed_and_valid() {
    let interruption = skip(&Control::Interrupt);
    assert!(Session::running().blocked().skips(&interruption));
    assert!(!Session::running().stored_as(Outcome::Completed, 3).skips(&interruption));
    assert!(!Session::with(samples::running("newer")).blocked().skips(&interruption));
}

#[test]
fn a_dismissal_skips_only_the_failure_that_its_caller_has_seen() {
    let dismissal = skip(&Control::Dismiss);
    let dead = Session::running().stored_as(Outcome::DeadLettered, 2).decide(&dismissal);
    assert_eq!((outcome(&dead).outcome, outcome(&dead).guard), (Outcome::Skipped, OutcomeGuard::Resubmitted));
    assert!(!Session::running().stored_as(Outcome::Failed, 3).skips(&dismissal));
    assert!(!Session::running().stored_as(Outcome::Completed, 2).skips(&dismissal));
    assert!(!Session::with(samples::compensating(&wake_id())).blocked().skips(&dismissal));

    // The event has been purged.
    for (record, is_skipped) in
        [(dead_call(&wake_id()), true), (dead_call("E0"), false), (call_record(&wake_id()), false)]
    {
        let session = Session { call: Some(stored_call(Some(record))), ..Session::running() };
        assert_eq!(session.skips(&dismissal), is_skipped, "{:?}", session.call);
    }
}

#[test]
fn a_turns_notes_become_the_reason_of_its_event() {
    let session = Session::running();
    let wake = event(&wake_id());
    let mut commit = session.case.conclude(&wake, End::Done);
    let Effect::Store(write) = &mut commit.effects[0] else { panic!("the write comes first") };
    let notes = vec!["one".into(), "two".into()];
    let report = TurnReport { notes, superseded_wakes: vec!["old".into()], ..TurnReport::default() };
    write.unit.workflow = Some(Box::new(report));
    record_decision(&mut commit, &session.case.rules, &wake, &session.known());
    assert_eq!(outcome(&commit).reason.as_deref(), Some("one; two"));
    assert_eq!(commit.effects[1], Effect::CancelScheduled("old".into()));
}

#[test]
fn a_dismissal_names_its_call_without_an_action() {
    let idle = SessionState::default();
    assert_eq!(call_id(&skip(&Control::Dismiss), &idle), Some("m1"));
    let unmarked = Arrival { kind: MessageType::Skip, stands_for: Some("m0".into()), ..event("E1") };
    assert_eq!(call_id(&unmarked, &idle), None);
}

#[test]
fn a_started_workflow_takes_over_the_record_of_its_call() {
    let read = call_from_workflow();
    let new = workflow_caller(&read, &stored_call(None)).expect("it is a call").record;
    assert_eq!((&new.return_to, &new.session), (&read.return_address, &read.session));
    assert!(new.return_to.is_some() && new.is_workflow);

    let retrying = Record {
        progress: Progress::Waiting(CallStatus::Retrying),
        reply: Some(Reply::default()),
        queued_since: Some(1),
        sequence: Some(SequenceNumber(7)),
        is_workflow: false,
        ..new.clone()
    };
    let continued = workflow_caller(&read, &stored_call(Some(retrying))).expect("it is a call").record;
    assert_eq!(continued, Record { progress: Progress::Waiting(CallStatus::Pending), ..new });
    assert!(workflow_caller(&event("E1"), &stored_call(None)).is_none());
}

#[test]
fn a_resubmitted_call_that_starts_a_workflow_withdraws_its_failure() {
    let read = call_from_workflow();
    let call = stored_call(Some(dead_call("E1")));
    let sent_to_caller = |starts_workflow: bool, written_key: &str| {
        let mut write = Case::default().conclude(&read, End::Done).write().expect("a write").clone();
        write.unit.workflow = starts_workflow.then(Box::default);
        write.unit.writes.push(StateWrite { key: written_key.into(), value: None, ttl: None });
        calls::record_decision(&mut write, &read, &Answer::default(), &call, Default::default());
        Vec::from_iter(write.unit.outgoing.iter().filter_map(|outgoing| Control::of(&outgoing.message)))
    };
    assert_eq!(sent_to_caller(true, &call.key), [Control::Withdrawal]);
    for answered in [sent_to_caller(true, "other"), sent_to_caller(false, &call.key)] {
        assert!(matches!(answered[..], [Control::Answer { failure: None, .. }]), "{answered:?}");
    }
}

#[test]
fn a_skip_reads_the_record_of_a_parked_call_once() {
    let parked = Record { progress: Progress::Waiting(CallStatus::Parked), ..call_record(&wake_id()) };
    let session = Session { call: Some(stored_call(Some(parked))), ..Session::with(samples::running("newer")) };
    let commit = session.blocked().decide(&skip(&Control::Dismiss));
    assert_eq!(commit.write().expect("a write").unit.reads.len(), 1);
}

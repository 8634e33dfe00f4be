//! Single decisions, each as the list of effects it leads to.

mod guards;
mod ids;
mod nimbus;
mod passing;
mod recount;
mod table;
mod workflows;

use std::{sync::Arc, time::Duration};

use super::*;
use crate::{
    action::{Action, ActionState},
    call::{Reply, StoredCall},
    effect::{LeaseEnd, LeaseEnding, OutcomeWrite},
    ids::{Digest, EntityName, EventId, HandlerName, LeaseOwner, MessageId, SequenceNumber},
    message::{Delivery, LockToken, Message, Value, property},
    retry::RetryPolicy,
    run::End,
    seal::Seal,
    session_state::{Backoff, Block, BlockKind, SkipParked},
    time::Timestamp,
};

fn rules(sessions: bool) -> Rules {
    Rules {
        endpoint: "e".into(),
        sessions,
        inbox: true,
        pass_rule: PassRule::UnknownTypes,
        retry: None,
        backoff: Duration::from_secs(1),
        max_deliveries: 10,
        host_ended_limit: 3,
        keep_bodies: false,
        seal: Seal::new(b"k"),
    }
}

fn delivery(origin: Origin, change: impl FnOnce(&mut Message)) -> Delivery {
    let mut message = Message { message_id: Some("m1".into()), session_id: Some("s".into()), ..Default::default() };
    message.set_property(property::EVENT_ID, Value::string("E1"));
    message.set_property(property::EVENT_TYPE_ID, Value::string("T"));
    change(&mut message);
    Delivery {
        sequence: SequenceNumber(7),
        origin,
        lock: LockToken(1),
        delivery_count: 1,
        max_delivery_count: 10,
        enqueued_at: Timestamp(1),
        parked_as: (origin == Origin::Parked).then_some(3),
        id_assigned: false,
        message: Arc::new(message),
    }
}

fn arrival(origin: Origin, change: impl FnOnce(&mut Message)) -> Arrival {
    Arrival::read(&EntityName::from("q"), &delivery(origin, change), &Seal::new(b"k"), &Default::default())
}

#[test]
fn a_copy_of_a_request_keeps_its_id_if_the_reply_address_is_in_a_header() {
    let request = delivery(Origin::Main, |message| {
        for (name, text) in [("wolverine-protocol-version", "1.0"), ("reply-uri", "asb://queue/r"), ("key", "k1")] {
            message.set_property(name, Value::string(text));
        }
    });
    let formats = crate::format::FormatConfig { id_from: "key".parse().ok(), ..Default::default() };
    let arrival = Arrival::read(&EntityName::from("q"), &request, &Seal::new(b"k"), &formats);
    assert_eq!(build::plain(&arrival).text_property(property::REQUEST_ID), Some("m1"));
}

#[test]
fn a_message_without_a_usable_id_has_one_work_key_of_its_own() {
    let (rules, formats) = (rules(true), Default::default());
    let identify = |delivery: &Delivery| {
        let arrival = Arrival::read(&EntityName::from("q"), delivery, &rules.seal, &formats);
        (arrival.work_key(&rules.endpoint), arrival.work_digest(&rules.endpoint, &formats))
    };
    let first = delivery(Origin::Main, |message| message.message_id = Some(" ".into()));
    let read = Arrival::read(&EntityName::from("q"), &first, &rules.seal, &formats);
    let retry = Arrival { stands_for: read.source_id().cloned(), ..arrival(Origin::Main, |_| {}) };
    assert_eq!((retry.work_key(&rules.endpoint), retry.work_digest(&rules.endpoint, &formats)), identify(&first));

    let after_restore = Delivery { enqueued_at: Timestamp(2), ..first.clone() };
    assert_ne!(identify(&after_restore).0, identify(&first).0);

    let of_release_6 = Delivery { id_assigned: true, ..first };
    assert_eq!(identify(&of_release_6).0, crate::identity::work_key(&rules.endpoint, "q#7"));
}

/// One word per effect, with what matters of it.
fn words(commit: &Commit) -> Vec<String> {
    let word = |effect: &Effect| match effect {
        Effect::Store(write) => {
            let outcome = write.outcome.as_ref().map_or("-", |outcome| outcome.outcome.name());
            format!("store {outcome} record {:?} final {:?}", write.record, write.finals)
        }
        Effect::Enqueue(message) => format!("enqueue {}", message.message_type().name()),
        Effect::CancelScheduled(_) => "cancel".into(),
        Effect::SetState(state) => match &state.block {
            Some(block) => format!("block {} {} attempt {}", block.event_id, block.kind.name(), block.attempt),
            None => format!("unblock parked {}", state.parked),
        },
        Effect::Park { sequence, .. } => format!("park {sequence}"),
        Effect::Complete => "complete".into(),
        Effect::DeadLetter { reason, .. } => format!("dead-letter {reason}"),
    };
    commit.effects.iter().map(word).collect()
}

struct Case {
    rules: Rules,
    state: SessionState,
    answer: Answer,
    claim: Claim,
    host_ended: u32,
    lease: Lease,
    too_large: Option<&'static str>,
}

impl Default for Case {
    fn default() -> Self {
        Self {
            rules: rules(true),
            state: SessionState::default(),
            answer: Answer::default(),
            claim: Claim::Handler,
            host_ended: 0,
            lease: Lease::Off,
            too_large: None,
        }
    }
}

impl Case {
    fn known(&self) -> Known<'_> {
        Known {
            now: Timestamp(10),
            state: &self.state,
            state_changed: false,
            answer: &self.answer,
            action: None,
            call: None,
            workflow: None,
            claim: self.claim,
            host_ended: self.host_ended,
            lease: self.lease.clone(),
            too_large: self.too_large,
            former_blockers: &[],
        }
    }

    fn decide(&self, arrival: &Arrival) -> Next {
        decide(&self.rules, arrival, &self.known())
    }

    fn conclude(&self, arrival: &Arrival, end: End) -> Commit {
        let handler = HandlerName::from("h");
        let ended = Ended {
            end,
            unit: UnitOfWork::default(),
            reply: None,
            attempt: 1,
            handler: &handler,
            digest: Digest([0; 32]),
            started_at: Timestamp(9),
            took: Duration::ZERO,
            random: 0.5,
            must_park: false,
            is_outage: false,
            is_in_doubt: false,
        };
        match conclude(&self.rules, arrival, &self.known(), ended) {
            Concluded::Commit(commit) => commit,
            Concluded::PutBack { .. } => panic!("expected a commit"),
        }
    }
}

fn committed(next: Next) -> Commit {
    match next {
        Next::Commit(commit) => commit,
        other => panic!("expected a commit, got {other:?}"),
    }
}

fn outcome(commit: &Commit) -> &OutcomeWrite {
    commit
        .effects
        .iter()
        .find_map(|effect| match effect {
            Effect::Store(write) => write.outcome.as_ref(),
            _ => None,
        })
        .expect("an outcome")
}

/// Two runs in all.
fn twice() -> RetryPolicy {
    let schedule = crate::retry::Schedule {
        strategy: crate::retry::Strategy::Fixed,
        base: Duration::from_secs(1),
        max: None,
        attempts: 2,
        jitter: crate::retry::Jitter::None,
    };
    RetryPolicy { schedule, on: vec![], rules: vec![] }
}

fn blocked_by(event: &str) -> SessionState {
    SessionState {
        block: Some(Block {
            event_id: EventId::from(event),
            source_id: Some("m0".into()),
            kind: BlockKind::Failure,
            attempt: 1,
            since_attempt: 0,
            since: Timestamp(5),
        }),
        next_sequence: 4,
        ..Default::default()
    }
}

#[test]
fn a_success_records_and_completes() {
    let case = Case::default();
    let event = arrival(Origin::Main, |_| {});
    assert_eq!(case.decide(&event), Next::Run { attempt: 1 });
    assert_eq!(words(&case.conclude(&event, End::Done)), [r#"store completed record ["m1"] final []"#, "complete"]);
}

/// Case 42, with the retry before the block (spec 3): outcome, retry, block, complete.
#[test]
fn a_failure_schedules_before_it_blocks() {
    let mut case = Case::default();
    case.rules.retry = Some(twice());
    let commit = case.conclude(&arrival(Origin::Main, |_| {}), End::failed("x", "boom"));
    assert_eq!(
        words(&commit),
        ["store failed record [] final []", "enqueue RetryRequest", "block E1 failure attempt 1", "complete"]
    );
    assert!(outcome(&commit).keep.is_some(), "an unresolved event keeps its message");
}

/// P9: only what is done is in the way for nothing. An event that was given up, run again and failed blocks rightly, whatever copies of it come.
#[test]
fn a_copy_unblocks_what_is_done_and_nothing_else() {
    for (outcome, expected) in [
        (Outcome::DeadLettered, vec!["store skipped record [] final []", "unblock parked 0", "complete"]),
        (Outcome::Failed, vec!["store skipped record [] final []", "complete"]),
    ] {
        let answer =
            Answer { is_final: true, outcome: Some(StoredOutcome { outcome, attempts: 2 }), ..Default::default() };
        let case = Case { state: blocked_by("E1"), answer, ..Default::default() };
        let copy = arrival(Origin::Main, |_| {});
        assert_eq!(words(&committed(case.decide(&copy))), expected, "{outcome:?}");
    }
}

/// Case 43: outcome, state, copy, complete (P16).
#[test]
fn behind_a_block_it_is_parked() {
    let case = Case { state: blocked_by("E0"), ..Default::default() };
    let commit = committed(case.decide(&arrival(Origin::Main, |_| {})));
    assert_eq!(
        words(&commit),
        ["store deferred record [] final []", "block E0 failure attempt 1", "park 4", "complete"]
    );
}

/// A42: what the source takes no copy of cannot wait behind the block.
#[test]
fn what_is_too_large_to_be_parked_is_given_up() {
    let case = Case { state: blocked_by("E0"), too_large: Some("300 of 256 KiB"), ..Default::default() };
    let commit = committed(case.decide(&arrival(Origin::Main, |_| {})));
    assert_eq!(
        words(&commit),
        [
            r#"store dead-lettered record [] final ["m1"]"#,
            "block E0 failure attempt 1",
            "dead-letter too-large-to-move"
        ]
    );
    let outcome = outcome(&commit);
    assert!(outcome.error.as_ref().is_some_and(|error| error.text.contains("300 of 256 KiB")), "{outcome:?}");
    assert!(outcome.keep.is_some(), "an operator has its message");
}

/// A42: a retry that cannot be sent does not come; the failure stays, and the session waits for an operator.
#[test]
fn what_is_too_large_to_be_retried_waits_for_an_operator() {
    for (sessions, expected) in [
        (true, vec!["store - record [] final []", "block E1 failure attempt 1", "complete"]),
        (false, vec![r#"store dead-lettered record [] final ["m1"]"#, "dead-letter too-large-to-move"]),
    ] {
        let mut case = Case { rules: rules(sessions), ..Default::default() };
        case.rules.retry = Some(twice());
        let event = arrival(Origin::Main, |_| {});
        let first = case.conclude(&event, End::failed("x", "boom"));
        let decision = first.effects.iter().find_map(|effect| match effect {
            Effect::Store(write) => write.decision.clone(),
            _ => None,
        });
        assert!(words(&first).contains(&"enqueue RetryRequest".to_owned()));
        let case = Case { answer: Answer { decision, ..Default::default() }, too_large: Some("too long"), ..case };
        assert_eq!(words(&committed(case.decide(&event))), expected);
    }
}

/// P20: the transport would give the trigger up after this delivery, and with it the drain; a fresh one takes its place first.
#[test]
fn a_trigger_at_its_last_delivery_is_sent_anew() {
    let trigger = |last: bool| Arrival {
        kind: MessageType::DrainTrigger,
        last_delivery: last,
        repeated: last,
        ..arrival(Origin::Main, |message| message.message_id = Some("drain-1".into()))
    };
    let parked =
        Case { state: SessionState { parked: 2, next_sequence: 4, ..Default::default() }, ..Default::default() };
    assert_eq!(parked.decide(&trigger(false)), Next::Drain);
    let commit = committed(parked.decide(&trigger(true)));
    assert_eq!(words(&commit), ["enqueue ProcessDeferredRequest", "complete"]);
    let Effect::Enqueue(fresh) = &commit.effects[0] else { panic!("{commit:?}") };
    assert_ne!(fresh.message_id, Some("drain-1".into()), "one of the same id would be taken for this one");
    assert!(parked.rules.seal.holds(fresh));
    let only = Arrival { repeated: false, ..trigger(true) };
    assert_eq!(
        parked.decide(&only),
        Next::Drain,
        "where there is one delivery in all, a fresh one would be as near to its end"
    );
    let blocked = Case { state: SessionState { parked: 2, ..blocked_by("E0") }, ..Default::default() };
    assert_eq!(words(&committed(blocked.decide(&trigger(true)))), ["complete"], "whoever resolves the block sends one");
}

/// Case 44: a second copy of the blocker is completed, with an entry in its history.
#[test]
fn the_blocker_itself_is_completed() {
    let mut case = Case { state: blocked_by("E1"), ..Default::default() };
    case.answer.outcome = Some(StoredOutcome { outcome: Outcome::Failed, attempts: 1 });
    let commit = committed(case.decide(&arrival(Origin::Main, |_| {})));
    assert_eq!(words(&commit), ["store - record [] final []", "complete"]);
}

/// Case 3: a duplicate is skipped, not parked, while another event blocks.
#[test]
fn a_duplicate_is_never_parked() {
    let answer = Answer { own_recorded: true, ..Default::default() };
    let case = Case { state: blocked_by("E0"), answer, ..Default::default() };
    let commit = committed(case.decide(&arrival(Origin::Main, |_| {})));
    assert_eq!(words(&commit), ["store skipped record [] final []", "complete"]);
}

/// P38: what was skipped keeps its message for some days more, so that it can be resubmitted; what completed does not.
#[test]
fn skipped_events_keep_their_message() {
    let skip = SkipParked { below: 4, reason: "gone".into(), by: "ann".into() };
    let state = SessionState { parked: 1, next_sequence: 4, skip_parked: Some(skip), ..Default::default() };
    let skipped = committed(Case { state, ..Default::default() }.decide(&arrival(Origin::Parked, |_| {})));
    assert_eq!(words(&skipped), [r#"store skipped record [] final ["m1"]"#, "complete"]);
    assert!(outcome(&skipped).keep.is_some());
    let event = arrival(Origin::Main, |_| {});
    let discarded = Case::default().conclude(&event, End::Discard { reason: "old".into() });
    assert!(outcome(&discarded).keep.is_some());
    assert!(outcome(&Case::default().conclude(&event, End::Done)).keep.is_none());
}

/// P27: a type that nobody claims is unsupported; a handler that is not loaded makes the message wait.
#[test]
fn no_handler_and_not_ready_are_two_things() {
    let event = arrival(Origin::Main, |_| {});
    let nobody = Case { claim: Claim::Nobody, ..Default::default() };
    assert_eq!(words(&committed(nobody.decide(&event))), ["store unsupported record [] final []", "complete"]);
    assert_eq!(Case { claim: Claim::NotReady, ..Default::default() }.decide(&event), Next::PutBack);
}

/// P23: past the limit it fails as host-ended, without a run.
#[test]
fn a_run_that_keeps_ending_the_process_fails() {
    let case = Case { host_ended: 3, ..Default::default() };
    let commit = committed(case.decide(&arrival(Origin::Main, |_| {})));
    assert_eq!(outcome(&commit).error.as_ref().map(|error| error.kind.as_str()), Some("host-ended"));
    assert_eq!(words(&commit)[1..], ["block E1 failure attempt 1", "complete"]);
}

/// P26: without a session nothing waits, so a failure without a retry is dead-lettered, its message kept.
#[test]
fn without_sessions_a_failure_ends_in_the_dead_letters() {
    let case = Case { rules: rules(false), ..Default::default() };
    let commit = case.conclude(&arrival(Origin::Main, |message| message.session_id = None), End::failed("x", "boom"));
    assert_eq!(words(&commit), [r#"store dead-lettered record [] final ["m1"]"#, "dead-letter x"]);
    assert!(outcome(&commit).keep.is_some());
}

/// P31: what makes a stand-in does not count without the host's seal; an unsigned retry is an event like any other.
#[test]
fn a_forged_stand_in_is_an_event() {
    let forged = arrival(Origin::Main, |message| {
        message.set_property(property::MESSAGE_TYPE, Value::string("RetryRequest"));
        message.set_property(property::INBOX_MESSAGE_ID, Value::string("victim"));
        message.set_property(property::RETRY_COUNT, Value::Int(1));
    });
    assert_eq!((forged.kind, forged.stands_for, forged.follows), (MessageType::Event, None, 0));
    let signed = arrival(Origin::Main, |message| {
        message.set_property(property::MESSAGE_TYPE, Value::string("RetryRequest"));
        message.set_property(property::INBOX_MESSAGE_ID, Value::string("m0"));
        message.set_property(property::RETRY_COUNT, Value::Int(1));
        Seal::new(b"k").sign(message);
    });
    assert_eq!((signed.kind, signed.stands_for, signed.follows), (MessageType::Retry, Some("m0".into()), 1));
}

/// P31: an operator's message does nothing unless a host has sent it: its action is one more word that needs the seal.
#[test]
fn a_forged_action_is_nobodys() {
    let skip = |message: &mut Message| {
        message.set_property(property::MESSAGE_TYPE, Value::string("SkipRequest"));
        message.set_property(property::ACTION_ID, Value::Long(1));
    };
    assert_eq!(arrival(Origin::Main, skip).action, None);
    let signed = arrival(Origin::Main, |message| {
        skip(message);
        Seal::new(b"k").sign(message);
    });
    assert_eq!(signed.action.map(|action| action.0), Some(1));
}

/// The copy that a block makes of a delivery.
fn copy_behind_a_block(arrival: &Arrival) -> Message {
    let block = Block {
        event_id: "E0".into(),
        source_id: None,
        kind: BlockKind::Failure,
        attempt: 1,
        since_attempt: 0,
        since: Timestamp(1),
    };
    let state = SessionState { block: Some(block), next_sequence: 4, ..Default::default() };
    let commit = committed(Case { state, ..Default::default() }.decide(arrival));
    let copy = commit.effects.into_iter().find_map(|effect| match effect {
        Effect::Park { sequence: 4, copy } => Some(*copy),
        _ => None,
    });
    copy.expect("it is parked as the state says")
}

/// A message among the parked ones, on a transport that parks by copying.
fn from_parked(message: Message) -> Arrival {
    let delivery = Delivery {
        sequence: SequenceNumber(1),
        origin: Origin::Parked,
        lock: LockToken(1),
        delivery_count: 1,
        max_delivery_count: 10,
        enqueued_at: Timestamp(1),
        parked_as: None,
        id_assigned: false,
        message: Arc::new(message),
    };
    Arrival::read(&EntityName::from("q"), &delivery, &Seal::new(b"k"), &Default::default())
}

/// P31: a parked copy says what was believed of the message, and nothing that somebody had written into it.
#[test]
fn parking_launders_nothing() {
    for kind in ["EventRequest", "RetryRequest", "ProcessDeferredRequest"] {
        let forged = arrival(Origin::Main, |message| {
            message.set_property(property::MESSAGE_TYPE, Value::string(kind));
            message.set_property(property::INBOX_MESSAGE_ID, Value::string("victim"));
            message.set_property(property::RETRY_COUNT, Value::Int(9));
            message.set_property(property::ACTION_ID, Value::Long(1));
            message.set_property(property::PLACE, Value::string("elsewhere#1"));
        });
        let copy = copy_behind_a_block(&forged);
        assert_eq!((copy.text_property(property::INBOX_MESSAGE_ID), copy.time_to_live), (Some("m1"), None));
        let back = from_parked(copy);
        assert_eq!((back.kind, back.source_text(), back.place.as_str()), (MessageType::Event, "m1", "q#7"));
        assert_eq!((back.follows, back.action, back.parked_as), (0, None, Some(4)));
    }
}

/// A stand-in that waits stays one, and completes what it stood for.
#[test]
fn a_parked_stand_in_stays_one() {
    let waiting = arrival(Origin::Main, |message| {
        message.set_property(property::MESSAGE_TYPE, Value::string("RetryRequest"));
        message.set_property(property::INBOX_MESSAGE_ID, Value::string("m0"));
        message.set_property(property::RETRY_COUNT, Value::Int(2));
        Seal::new(b"k").sign(message);
    });
    let mut case = Case::default();
    case.answer.outcome = Some(StoredOutcome { outcome: Outcome::Failed, attempts: 2 });
    case.state.block = Some(Block {
        event_id: "E0".into(),
        source_id: None,
        kind: BlockKind::Failure,
        attempt: 1,
        since_attempt: 0,
        since: Timestamp(1),
    });
    let commit = committed(case.decide(&waiting));
    let copy = commit.effects.into_iter().find_map(|effect| match effect {
        Effect::Park { copy, .. } => Some(*copy),
        _ => None,
    });
    let back = from_parked(copy.expect("it is parked"));
    assert_eq!((back.kind, back.follows, back.source_text()), (MessageType::Retry, 2, "m0"));
    assert_eq!((back.event_id.as_str(), back.message_id.as_ref().map(|id| id.as_str())), ("E1", Some("m1")));
}

/// P31, P16: what nobody with the key has put among the parked ones is a message like any other, and does not count as one of them.
#[test]
fn a_forged_copy_is_an_event_and_not_counted() {
    let copy = copy_behind_a_block(&arrival(Origin::Main, |_| {}));
    let mut as_number_one = copy.clone();
    as_number_one.set_property(property::DEFERRAL_SEQUENCE, Value::Uint(1));
    let mut of_a_victim = copy.clone();
    of_a_victim.set_property(property::INBOX_MESSAGE_ID, Value::string("victim"));
    let mut unsigned = copy.clone();
    unsigned.properties.remove(property::SIGNATURE);
    let state = SessionState { parked: 2, ..Default::default() };
    for (message, counted) in [(copy, true), (as_number_one, false), (of_a_victim, false), (unsigned, false)] {
        let back = from_parked(message);
        assert_eq!((back.kind, back.source_text(), back.parked_as.is_some()), (MessageType::Event, "m1", counted));
        let case = Case { state: state.clone(), ..Default::default() };
        let commit = case.conclude(&back, End::Done);
        assert_eq!(words(&commit)[0], r#"store completed record ["m1"] final []"#);
        let (after, changed) = after_commit(&case.known(), &back, &commit);
        assert_eq!((after.parked, changed), (if counted { 1 } else { 2 }, true));
    }
}

/// P29, P30: a parked copy of an event without an id goes on under the place where it first came.
#[test]
fn a_parked_event_without_ids_keeps_its_name() {
    let nameless = arrival(Origin::Main, |message| {
        message.message_id = None;
        message.properties.remove(property::EVENT_ID);
    });
    let back = from_parked(copy_behind_a_block(&nameless));
    assert_eq!((back.event_id.as_str(), back.source_text()), ("q#7", "q#7"));
    assert_eq!(back.message_id, None);
}

/// P29: without any id an event is named after its place.
#[test]
fn an_event_without_ids_is_named_after_its_place() {
    let nameless = arrival(Origin::Main, |message| {
        message.message_id = None;
        message.properties.remove(property::EVENT_ID);
    });
    assert_eq!(nameless.event_id.as_str(), "q#7");
    assert_eq!(nameless.source_text(), "q#7");
}

fn lease_end(commit: &Commit) -> Option<&LeaseEnd> {
    commit.effects.iter().find_map(|effect| match effect {
        Effect::Store(write) => write.lease.as_ref(),
        _ => None,
    })
}

/// Spec 4, mode `lease`: whatever a run ends in, its decision ends the lease, and only if this acquisition holds it still.
#[test]
fn a_decision_ends_the_lease_it_was_made_under() {
    let owner = LeaseOwner::from("here-1");
    let case = Case { rules: rules(false), lease: Lease::Held(owner.clone()), ..Default::default() };
    let event = arrival(Origin::Main, |_| {});
    let handoff = End::Handoff { reason: "job".into(), external_id: None, expected_by: None };
    for (end, how) in [
        (End::Done, LeaseEnding::Over),
        (End::Discard { reason: "no".into() }, LeaseEnding::Over),
        (End::failed("x", "boom"), LeaseEnding::Over),
        (handoff, LeaseEnding::HandedOff),
    ] {
        let commit = case.conclude(&event, end);
        let expected = LeaseEnd { id: "m1".into(), owner: Some(owner.clone()), how };
        assert_eq!(lease_end(&commit), Some(&expected));
    }
    let recorded = Case { answer: Answer { own_recorded: true, ..Default::default() }, ..case };
    let commit = committed(recorded.decide(&event));
    assert_eq!(lease_end(&commit).map(|end| (&end.owner, end.how)), Some((&Some(owner), LeaseEnding::Over)));
    let off = Case { rules: rules(false), ..Default::default() };
    assert_eq!(lease_end(&off.conclude(&event, End::Done)), None);
}

/// P26: what is handed off does not run again; its settlement ends the lease, whoever had left it, and a copy does not.
#[test]
fn a_handoff_keeps_its_lease_until_it_is_settled() {
    let case = Case { rules: rules(false), lease: Lease::HandedOff, ..Default::default() };
    let commit = committed(case.decide(&arrival(Origin::Main, |_| {})));
    assert_eq!(words(&commit), ["store skipped record [] final []", "complete"]);
    assert_eq!(lease_end(&commit), None);

    let mut expiry = Message { message_id: Some("x1".into()), ..Default::default() };
    expiry.set_property(property::MESSAGE_TYPE, Value::string(MessageType::HandoffExpired.name()));
    expiry.set_property(property::EVENT_ID, Value::string("E1"));
    expiry.set_property(property::INBOX_MESSAGE_ID, Value::string("m1"));
    expiry.set_property(property::RETRY_COUNT, Value::Int(1));
    Seal::new(b"k").sign(&mut expiry);
    let expired = arrival(Origin::Main, |message| *message = expiry);
    let stored = |outcome| Answer { outcome: Some(StoredOutcome { outcome, attempts: 1 }), ..Default::default() };
    let case =
        Case { rules: rules(false), answer: stored(Outcome::Handoff), lease: Lease::NotTaken, ..Default::default() };
    let commit = committed(case.decide(&expired));
    let expected = LeaseEnd { id: "m1".into(), owner: None, how: LeaseEnding::Over };
    assert_eq!(lease_end(&commit), Some(&expected));
    let late = Case { answer: stored(Outcome::Completed), ..case };
    assert_eq!(words(&committed(late.decide(&expired))), ["store - record [] final []", "complete"]);
}

/// An event, its retries and its resubmissions are leased under one id; what leads to no run is not leased.
#[test]
fn the_lease_is_on_the_source_id() {
    let kinds = [
        (MessageType::Event, Some("m1")),
        (MessageType::Retry, Some("m0")),
        (MessageType::Resubmission, Some("m0")),
        (MessageType::HandoffExpired, None),
        (MessageType::Skip, None),
    ];
    for (kind, expected) in kinds {
        let arrival = arrival(Origin::Main, |message| {
            message.set_property(property::MESSAGE_TYPE, Value::string(kind.name()));
            message.set_property(property::INBOX_MESSAGE_ID, Value::string("m0"));
            Seal::new(b"k").sign(message);
        });
        assert_eq!(arrival.leased_as().map(MessageId::as_str), expected, "{kind:?}");
    }
    assert_eq!(arrival(Origin::Main, |message| message.message_id = None).leased_as(), None);
}

#[test]
fn the_decision_of_a_copy_in_another_session_is_not_applied() {
    let rest = vec![Effect::SetState(blocked_by("E1")), Effect::Complete];
    let decision = Some(Decision { message_id: "m1".into(), outcome: Outcome::Failed, attempt: 1, rest });
    let case = Case { answer: Answer { decision, ..Default::default() }, ..Default::default() };
    let commit = committed(case.decide(&arrival(Origin::Main, |_| {})));
    assert_eq!(words(&commit), ["store skipped record [] final []", "complete"]);
}

#[test]
fn copies_lose_every_expiry_field() {
    let sent = arrival(Origin::Main, |message| {
        message.time_to_live = Some(Duration::from_secs(1));
        message.rare_mut().creation_time = Some(Timestamp(0));
        message.rare_mut().absolute_expiry_time = Some(Timestamp(1_000));
    });
    let [_, parked, _] = build::parking(&rules(true), &sent, SessionState::default());
    let case = Case::default();
    let retry = build::stand_in(&case.rules, &sent, &case.known(), MessageType::Retry, "r".into(), 1, Timestamp(5_000));
    for effect in [parked, retry] {
        let (Effect::Park { copy, .. } | Effect::Enqueue(copy)) = effect else { panic!("{effect:?}") };
        assert_eq!((copy.time_to_live, copy.rare), (None, None));
    }
}

#[test]
fn a_drain_trigger_fits_service_bus_whatever_the_source_name() {
    let sent = Arrival { place: "q".repeat(260), ..arrival(Origin::Main, |_| {}) };
    let Effect::Enqueue(trigger) = build::trigger(&rules(true), &sent, &Case::default().known()) else { panic!() };
    assert_eq!(crate::limits::check_service_bus(&trigger, 1024), Ok(()));
}

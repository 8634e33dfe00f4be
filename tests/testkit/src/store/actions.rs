//! Operators' actions: one winner per event, ended once, audited (P15, A35 to A39).

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use sprag_core::{
    action::{ActionKind, ActionState},
    effect::{ActionResult, ActionWrite, HistoryKind, HistoryLine, OutcomeGuard, OutcomeWrite, StoreWrite},
    ids::{ActionId, EventId, SessionId},
    machine,
    message::{Value, property},
    outcome::Outcome,
    reason::ReasonKind,
};

use super::{
    Subject,
    sample::{self, at, endpoint, failed, only, outcome, write},
};
use sprag_store::{
    ActionCounts, ActionRefused, Error, KeyedAction, NewAction, Retention, Try, Written,
    query::{AuditEntry, Page},
};

fn wish(kind: ActionKind, event: &str, by: &str) -> NewAction {
    NewAction {
        kind,
        endpoint: endpoint(),
        event_id: Some(EventId::from(event)),
        session: Some(SessionId::from("customer-1")),
        reason: Some("checked by hand".into()),
        by: by.into(),
        idempotency_key: None,
        is_edit: false,
        newest_seen: ActionId(i64::MAX),
        control: sprag_core::message::Message {
            session_id: Some("customer-1".into()),
            ..sample::message(&format!("{by}-{event}"))
        },
        source: "orders".into(),
    }
}

fn whole_session(session: &str, by: &str) -> NewAction {
    NewAction {
        event_id: None,
        session: Some(session.into()),
        control: sprag_core::message::Message {
            session_id: Some(session.into()),
            ..sample::message(&format!("{by}-{session}"))
        },
        ..wish(ActionKind::SkipSession, "", by)
    }
}

fn entry(verb: &str, target: &str, by: &str) -> AuditEntry {
    AuditEntry {
        at: at(100),
        by: by.into(),
        verb: verb.into(),
        endpoint: Some(endpoint()),
        target: target.into(),
        reason: Some("checked by hand".into()),
        count: 1,
    }
}

async fn create(store: &Subject, wishes: Vec<NewAction>) -> Vec<Result<ActionId, ActionRefused>> {
    let by = wishes[0].by.clone();
    store.create_actions(wishes, entry("test", "target", &by)).await.expect("actions are taken")
}

async fn create_one(store: &Subject, wish: NewAction) -> Result<ActionId, ActionRefused> {
    create(store, vec![wish]).await.pop().expect("an answer for each wish")
}

async fn end(store: &Subject, id: ActionId, result: ActionResult) {
    write(store, StoreWrite { action: Some(ActionWrite { id, result, at: at(200) }), ..StoreWrite::default() }).await;
}

async fn state(store: &Subject, id: ActionId) -> ActionState {
    store.action(id).await.expect("an answer").expect("the action is there").state
}

fn applied(text: &str) -> ActionResult {
    ActionResult::Applied { text: text.into() }
}

/// P15: the first one wins, the second one is told which.
pub async fn one_open_action_per_event(store: &Subject) {
    write(store, only(failed("e1", "trap", "boom"))).await;
    write(store, only(failed("e2", "trap", "boom"))).await;
    let id = create_one(store, wish(ActionKind::Skip, "e1", "ida")).await.expect("the first is accepted");
    let refused = create_one(store, wish(ActionKind::Resubmit, "e1", "otto")).await;
    assert_eq!(refused, Err(ActionRefused::Open { id, kind: ActionKind::Skip, by: "ida".into() }));
    let other =
        create_one(store, wish(ActionKind::Resubmit, "e2", "otto")).await.expect("another event is another matter");
    assert_ne!(id, other);

    let action = store.action(id).await.expect("an answer").expect("the action is there");
    assert_eq!((action.kind, action.event_id, action.by.as_str()), (ActionKind::Skip, Some("e1".into()), "ida"));
    assert_eq!((action.endpoint, action.session), (endpoint(), Some("customer-1".into())));
    assert_eq!((action.reason.as_deref(), action.state), (Some("checked by hand"), ActionState::Open));
    assert_eq!(store.find_events("e1").await.expect("events are found")[0].open_action, Some(id));
    assert_eq!(store.action(ActionId(i64::MAX)).await.expect("an answer"), None);
}

/// P15, A43: one open action on a whole session; its events' own actions are not in its way.
pub async fn one_open_action_per_session(store: &Subject) {
    write(store, only(failed("e1", "trap", "boom"))).await;
    create_one(store, wish(ActionKind::Skip, "e1", "ida")).await.expect("accepted");
    let id = create_one(store, whole_session("customer-1", "ida")).await.expect("accepted");
    let refused = create_one(store, whole_session("customer-1", "otto")).await;
    assert_eq!(refused, Err(ActionRefused::Open { id, kind: ActionKind::SkipSession, by: "ida".into() }));
    create_one(store, whole_session("customer-2", "otto")).await.expect("another session is another matter");
    end(store, id, applied("skipped")).await;
    create_one(store, whole_session("customer-1", "otto")).await.expect("the first has ended");
}

/// Spec 6: exactly one of several competing actions takes effect.
pub async fn concurrent_actions_have_one_winner(store: &Subject) {
    write(store, only(failed("e1", "trap", "boom"))).await;
    let tasks: Vec<_> = (0..12)
        .map(|n| {
            let store = Arc::clone(store);
            tokio::spawn(
                async move { create_one(&store, wish(ActionKind::Skip, "e1", &format!("operator-{n}"))).await },
            )
        })
        .collect();
    let (mut winners, mut named) = (Vec::new(), Vec::new());
    for task in tasks {
        match task.await.expect("no task panics") {
            Ok(id) => winners.push(id),
            Err(ActionRefused::Open { id, .. }) => named.push(id),
            Err(other) => panic!("{other}"),
        }
    }
    assert_eq!((winners.len(), named.len()), (1, 11));
    assert!(named.iter().all(|id| *id == winners[0]));
}

/// Spec 6: a group is accepted where it can be, and each one that cannot says why, in the order given.
pub async fn each_action_on_its_own_merits(store: &Subject) {
    for event in ["e1", "e2", "e3"] {
        write(store, only(failed(event, "trap", "boom"))).await;
    }
    let open = create_one(store, wish(ActionKind::Skip, "e2", "ida")).await.expect("accepted");
    let group = ["e1", "e2", "never seen", "e3", "e3"].map(|event| wish(ActionKind::Resubmit, event, "otto")).to_vec();
    let answers = create(store, group).await;
    assert!(answers[0].is_ok() && answers[3].is_ok());
    assert_eq!(answers[1], Err(ActionRefused::Open { id: open, kind: ActionKind::Skip, by: "ida".into() }));
    assert_eq!(answers[2], Err(ActionRefused::NoSuchEvent));
    assert!(matches!(answers[4], Err(ActionRefused::Open { id, .. }) if Ok(id) == answers[3]), "{answers:?}");
    let failure = failed("pending", "trap", "boom");
    write(store, only(sprag_core::effect::OutcomeWrite::pending(failure.event_id, failure.at))).await;
    create_one(store, wish(ActionKind::Skip, "pending", "ida")).await.expect("a pending event can be skipped");
}

/// A39: a request repeated after a lost answer is the same request, also once its action has ended.
pub async fn an_idempotency_key_answers_with_the_first_action(store: &Subject) {
    write(store, only(failed("e1", "trap", "boom"))).await;
    let keyed = |key: &str| NewAction { idempotency_key: Some(key.into()), ..wish(ActionKind::Skip, "e1", "ida") };
    let id = create_one(store, keyed("request-1")).await.expect("accepted");
    assert_eq!(create_one(store, keyed("request-1")).await, Ok(id));
    assert!(matches!(create_one(store, keyed("request-2")).await, Err(ActionRefused::Open { .. })));
    end(store, id, applied("skipped")).await;
    assert_eq!(create_one(store, keyed("request-1")).await, Ok(id));
    assert_eq!(store.action_of_key("request-1").await.expect("looked up"), Some(id));
    assert_eq!(store.action_of_key("request-3").await.expect("looked up"), None);
    let next = create_one(store, keyed("request-2")).await.expect("a refused request left no trace under its key");
    assert_ne!(next, id);
}

/// P15, A39: who accepts an action and dies has left its message behind, and what is refused or answered as before leaves none.
pub async fn the_message_of_an_accepted_action_waits_to_be_sent(store: &Subject) {
    for event in ["e1", "e2"] {
        write(store, only(failed(event, "trap", "boom"))).await;
    }
    let keyed = || NewAction { idempotency_key: Some("request-1".into()), ..wish(ActionKind::Skip, "e1", "ida") };
    let group = vec![keyed(), wish(ActionKind::Skip, "e1", "otto"), wish(ActionKind::Skip, "e2", "ida"), keyed()];
    let answers = create(store, group).await;
    let (first, second) = (answers[0].clone().expect("accepted"), answers[2].clone().expect("accepted"));
    assert!(answers[1].is_err());
    assert_eq!(answers[3], Ok(first));
    let listed = store.outbox(&Page::default()).await.expect("the outbox is listed").items;
    let events: Vec<_> = listed.iter().map(|row| row.event_id.as_ref().map(EventId::as_str)).collect();
    assert_eq!(events, [Some("e1"), Some("e2")]);
    for (id, event) in [(first, "e1"), (second, "e2")] {
        // Of one session, so one after the other.
        let rows = store.outbox_claim(&[endpoint()], Try::First, 1, Duration::from_secs(60)).await.expect("an answer");
        assert_eq!((rows.len(), rows[0].entity.as_str()), (1, "orders"));
        let mut expected = wish(ActionKind::Skip, event, "ida").control;
        expected.set_property(property::ACTION_ID, Value::Long(id.0));
        assert_eq!(rows[0].message, expected);
        store.outbox_sent(&[rows[0].id]).await.expect("it is marked");
    }
}

/// P15: the first end stays; then the event is free for the next action.
pub async fn an_action_ends_once(store: &Subject) {
    write(store, only(failed("e1", "trap", "boom"))).await;
    let id = create_one(store, wish(ActionKind::Skip, "e1", "ida")).await.expect("accepted");
    end(store, id, applied("skipped")).await;
    end(store, id, ActionResult::Conflict { text: "too late".into() }).await;
    assert_eq!(state(store, id).await, ActionState::Applied { text: "skipped".into(), at: at(200) });
    assert_eq!(store.find_events("e1").await.expect("events are found")[0].open_action, None);
    create_one(store, wish(ActionKind::Resubmit, "e1", "otto")).await.expect("the event is free again");
    end(store, ActionId(i64::MAX), applied("an action that is not there changes nothing")).await;
}

/// P15: the loser reads what took effect.
pub async fn a_conflict_ends_an_action_too(store: &Subject) {
    write(store, only(outcome("e1", Outcome::Handoff))).await;
    let id = create_one(store, wish(ActionKind::HandoffComplete, "e1", "ida")).await.expect("accepted");
    end(store, id, ActionResult::Conflict { text: "the deadline had passed".into() }).await;
    assert_eq!(state(store, id).await, ActionState::Conflict { text: "the deadline had passed".into(), at: at(200) });
    create_one(store, wish(ActionKind::Skip, "e1", "otto")).await.expect("the event is free again");
}

/// Skipping a deferred event makes its id final, unless the event has been decided since it was read.
pub async fn a_record_is_skipped_as_it_was_seen(store: &Subject) {
    let deferred =
        |event: &str| OutcomeWrite { reason: Some("waits for e0".into()), ..outcome(event, Outcome::Deferred) };
    let line = |event: &str| HistoryLine {
        at: at(2_000),
        outcome: Some(Outcome::Skipped),
        reason: Some("gone".into()),
        by: Some("ida".into()),
        message_id: None,
        ..sample::line(event, HistoryKind::Action)
    };
    for event in ["e1", "e2", "e3"] {
        write(store, StoreWrite { history: Some(sample::line(event, HistoryKind::Parked)), ..only(deferred(event)) })
            .await;
    }
    let skip = |seen: OutcomeWrite| async move {
        let line = line(seen.event_id.as_str());
        match store.write(&endpoint(), machine::skip_lost_event(&seen, line)).await {
            Err(Error::EventChanged) => false,
            written => written.expect("an answer") == Written::Done,
        }
    };
    assert!(skip(deferred("e1")).await);
    let row = store.find_events("e1").await.expect("events are found").remove(0);
    let (reason, reason_kind) = (Some("gone".into()), Some(ReasonKind::Plain));
    let expected = OutcomeWrite { at: at(2_000), reason, reason_kind, ..outcome("e1", Outcome::Skipped) };
    assert_eq!(row.outcome, expected);
    let history = store.history(&endpoint(), &"e1".into()).await.expect("history");
    assert_eq!(history, [sample::line("e1", HistoryKind::Parked), line("e1")]);
    assert!(!skip(deferred("e1")).await, "it is not deferred any more");

    write(store, only(OutcomeWrite { attempts: 2, ..deferred("e2") })).await;
    assert!(!skip(deferred("e2")).await, "it has run, and was deferred once more");
    write(store, only(OutcomeWrite { attempts: 2, ..outcome("e3", Outcome::Completed) })).await;
    assert!(!skip(deferred("e3")).await, "it has completed");
    assert!(!skip(deferred("never seen")).await);
    for (event, outcome, lines) in [("e2", Outcome::Deferred, 1), ("e3", Outcome::Completed, 1)] {
        assert_eq!(store.find_events(event).await.expect("events are found")[0].outcome.outcome, outcome);
        assert_eq!(store.history(&endpoint(), &event.into()).await.expect("history").len(), lines, "{event}");
    }
}

/// Spec 6: a resubmission with another body does not cost the first one, whatever became of it and however often it is changed.
pub async fn what_an_operator_changed_stays_as_it_was_too(store: &Subject) {
    let keeps = |event: &str, message: &str| OutcomeWrite {
        keep: Some(Box::new(sample::full_message(message))),
        guard: OutcomeGuard::Resubmitted,
        ..failed(event, "trap", "boom")
    };
    let kept = async |event: &str| {
        let (endpoint, event) = (endpoint(), event.into());
        let original = store.original_message(&endpoint, &event).await.expect("an answer");
        [store.kept_message(&endpoint, &event).await.expect("an answer"), original]
    };
    let message = |name| Some(sample::full_message(name));
    for event in ["e1", "e2", "e3"] {
        write(store, only(keeps(event, "first"))).await;
    }
    write(store, only(failed("e4", "trap", "boom"))).await;
    for (event, is_edit) in [("e1", true), ("e2", false), ("e4", true)] {
        let wish = NewAction { is_edit, ..wish(ActionKind::Resubmit, event, "ida") };
        let id = create_one(store, wish).await.expect("accepted");
        write(store, only(keeps(event, "second"))).await;
        end(store, id, applied("ran and failed")).await;
    }
    assert_eq!(kept("e1").await, [message("second"), message("first")]);
    assert_eq!(kept("e2").await, [message("second"), None], "it was not changed");
    assert_eq!(kept("e3").await, [message("first"), None], "another event");
    assert_eq!(kept("e4").await, [message("second"), None], "there was none to keep");

    let again = NewAction { is_edit: true, ..wish(ActionKind::Resubmit, "e1", "otto") };
    create_one(store, again.clone()).await.expect("accepted");
    assert!(create_one(store, again).await.is_err(), "one is open");
    let done = OutcomeWrite { outcome: Outcome::Completed, error: None, ..keeps("e1", "third") };
    write(store, only(done)).await;
    assert_eq!(kept("e1").await, [message("third"), message("first")]);

    let day = Duration::from_secs(86_400);
    let keep = Retention { now: at(8 * 86_400), bodies: day * 7, outcomes: day * 30, audit: day * 365 };
    store.purge_tracking(&keep, 100).await.expect("it is purged");
    assert_eq!(kept("e1").await, [None, None], "both go together");
}

/// Spec 6: who, when, why, and what became of it.
pub async fn audit_shows_who_when_why(store: &Subject) {
    write(store, only(failed("e1", "trap", "boom"))).await;
    let skip = entry("skip", "e1", "ida");
    let answers = store.create_actions(vec![wish(ActionKind::Skip, "e1", "ida")], skip.clone()).await.expect("taken");
    let id = answers[0].clone().expect("accepted");
    let cancel = AuditEntry { endpoint: None, reason: None, count: 3, ..entry("scheduled-cancel", "orders", "otto") };
    store.add_audit(cancel.clone()).await.expect("it is written");
    end(store, id, applied("skipped")).await;

    let rows = store.audit(&Default::default(), &Page::default()).await.expect("audit is listed").items;
    let of = |entry: &AuditEntry| rows.iter().filter(|row| row.entry == *entry).collect::<Vec<_>>();
    assert_eq!((rows.len(), of(&skip).len(), of(&cancel).len()), (2, 1, 1), "{rows:?}");
    assert_eq!(of(&cancel)[0].actions, []);
    let actions = &of(&skip)[0].actions;
    assert_eq!(actions.len(), 1);
    assert_eq!((actions[0].id, &actions[0].state), (id, &ActionState::Applied { text: "skipped".into(), at: at(200) }));
}

pub async fn open_actions_are_those_of_one_session(store: &Subject) {
    write(store, only(failed("e1", "trap", "boom"))).await;
    let id = create_one(store, wish(ActionKind::Skip, "e1", "ann")).await.expect("accepted");
    let other = create_one(store, whole_session("Customer-1 \\ é", "ann")).await.expect("accepted");
    let open = async |endpoint: sprag_core::ids::EndpointName, session: &str| {
        let found = store.open_actions(&endpoint, &session.into()).await.expect("the open actions");
        Vec::from_iter(found.into_iter().map(|action| action.id))
    };
    assert_eq!(open(endpoint(), "customer-1").await, [id]);
    assert_eq!(open(endpoint(), "Customer-1 \\ é").await, [other]);
    assert_eq!(open("elsewhere".into(), "customer-1").await, []);
    end(store, id, applied("done")).await;
    assert_eq!(open(endpoint(), "customer-1").await, []);
}

/// The winner is accepted and ends between the loser's read and its insert, and the event is still failed.
pub async fn an_action_that_ended_after_the_snapshot_still_wins(store: &Subject) {
    write(store, only(failed("e1", "trap", "boom"))).await;
    let snapshot = async || store.action_snapshot().await.expect("a snapshot");
    let kinds = [ActionKind::Resubmit, ActionKind::Skip, ActionKind::HandoffFail, ActionKind::SkipSession];
    let request = |kind, by, newest_seen| match kind {
        ActionKind::SkipSession => NewAction { newest_seen, ..whole_session("customer-1", by) },
        _ => NewAction { newest_seen, ..wish(kind, "e1", by) },
    };
    for kind in kinds {
        let seen = snapshot().await.newest;
        let id = create_one(store, request(kind, "first", seen)).await.expect("earlier rounds do not compete");
        let during = snapshot().await;
        assert_eq!((during.newest, during.open.len()), (id, 1));
        end(store, id, applied("done")).await;
        assert_eq!(snapshot().await.open, []);
        for answer in create(store, kinds.map(|kind| request(kind, "second", seen)).into()).await {
            assert_eq!(answer, Err(ActionRefused::Superseded { id, kind, by: "first".into() }));
        }
    }
    assert_eq!(store.outbox(&Page::default()).await.expect("the outbox").items.len(), kinds.len());
}

pub async fn unrelated_and_ineffective_actions_do_not_compete(store: &Subject) {
    for event in ["e1", "e2"] {
        write(store, only(failed(event, "trap", "boom"))).await;
    }
    let newest_seen = store.action_snapshot().await.expect("a snapshot").newest;
    let id = create_one(store, wish(ActionKind::Resubmit, "e1", "first")).await.expect("accepted");
    end(store, id, ActionResult::Conflict { text: "too large".into() }).await;
    for request in [
        whole_session("customer-2", "second"),
        NewAction { endpoint: "other".into(), ..whole_session("customer-1", "second") },
        wish(ActionKind::Skip, "e2", "second"),
        wish(ActionKind::Skip, "e1", "second"),
    ] {
        create_one(store, NewAction { newest_seen, ..request }).await.expect("accepted");
    }
}

/// Stores a failure for each event, in the session of the same name, and returns requests to skip them.
pub async fn skips_of_failures(store: &Subject, events: &[&str]) -> Vec<NewAction> {
    let mut requests = Vec::new();
    for &event in events {
        let session = Some(event.into());
        let keep = Some(Box::new(sample::full_message(event)));
        write(store, only(OutcomeWrite { session: session.clone(), keep, ..failed(event, "trap", "boom") })).await;
        requests.push(NewAction {
            session,
            idempotency_key: Some(event.into()),
            ..wish(ActionKind::Skip, event, "ida")
        });
    }
    requests
}

/// Makes the store calls of a group's job and its workers, each kind for all events at once.
pub async fn apply_concurrently(store: &Subject, requests: Vec<NewAction>) {
    let name = endpoint();
    let events = Vec::from_iter(requests.iter().filter_map(|request| request.event_id.clone()));
    assert_eq!(store.action_targets(&name, &events).await.expect("the events").len(), events.len());
    let batch = store.append_actions(requests, entry("skip-group", "key", "ida"), None).await.expect("accepted");
    let ids = Vec::from_iter(batch.results.into_iter().map(|result| result.expect("accepted")));
    assert!(ids.is_sorted());
    let sessions = Vec::from_iter(events.iter().map(|event| SessionId::from(event.as_str())));
    let open = join_all(sessions.iter().map(|session| store.open_actions(&name, session))).await;
    join_all(ids.iter().map(|id| end(store, *id, applied(&id.to_string())))).await;
    let states = join_all(ids.iter().map(|id| state(store, *id))).await;
    for ((id, open), state) in ids.into_iter().zip(open).zip(states) {
        assert_eq!(Vec::from_iter(open.expect("the open actions").iter().map(|action| action.id)), [id]);
        assert_eq!(state, ActionState::Applied { text: id.to_string(), at: at(200) });
    }
}

pub async fn concurrent_calls_get_their_own_actions(store: &Subject) {
    apply_concurrently(store, skips_of_failures(store, &["e3", "e1", "e2"]).await).await;
}

pub async fn batches_share_one_audit_entry(store: &Subject) {
    let requests = skips_of_failures(store, &["e1", "e2", "e3", "e4"]).await;
    let append = async |batch: &[NewAction], target: &str, audit| {
        let entry = AuditEntry { count: 4, ..entry("skip-group", target, "ida") };
        store.append_actions(batch.to_vec(), entry, audit).await.expect("accepted")
    };
    let first = append(&requests[..2], "key", None).await;
    let audit = first.audit;
    assert_eq!(append(&requests[..2], "key", None).await, first);
    assert_eq!(append(&requests[2..3], "key", Some(audit)).await.audit, audit);
    assert_ne!(append(&requests[3..], "other", Some(audit)).await.audit, audit);
    let entries = store.audit(&Default::default(), &Page::default()).await.expect("the audit log").items;
    assert_eq!(Vec::from_iter(entries.iter().map(|row| (row.entry.count, row.actions.len()))), [(4, 1), (4, 3)]);

    let ids = Vec::from_iter(first.results.into_iter().flatten());
    let known = store.actions_of_keys(&["e2", "unknown", "e1"].map(String::from)).await.expect("the actions");
    assert_eq!(known, [Some(KeyedAction { id: ids[1], audit }), None, Some(KeyedAction { id: ids[0], audit })]);
    end(store, ids[0], applied("skipped")).await;
    assert_eq!(store.action_counts(audit).await.expect("counts"), ActionCounts { open: 2, applied: 1, conflict: 0 });
    end(store, ids[1], ActionResult::Conflict { text: "late".into() }).await;
    assert_eq!(store.action_counts(audit).await.expect("counts"), ActionCounts { open: 1, applied: 1, conflict: 1 });
}

pub async fn targets_are_the_events_of_one_endpoint(store: &Subject) {
    create(store, skips_of_failures(store, &["e1", "e2"]).await).await;
    let ids = ["e2", "unknown"].map(EventId::from);
    let targets = store.action_targets(&endpoint(), &ids).await.expect("the events");
    let rows = Vec::from_iter(targets.iter().map(|target| target.row.clone()));
    assert_eq!(rows, store.find_events("e2").await.expect("the event"));
    let kept = store.kept_message(&endpoint(), &ids[0]).await.expect("the message");
    assert!(kept.is_some() && (targets[0].message.is_none() || targets[0].message == kept));
    assert_eq!(store.action_targets(&"other".into(), &ids).await.expect("no events"), []);
    assert_eq!(store.action_targets(&endpoint(), &[]).await.expect("no events"), []);
}

//! A caller gets the answer to its own call, and only a person changes a final answer.

use std::future::ready;

use sprag_api::CancelScheduled;
use sprag_core::{
    action::ActionKind,
    call::Ticket,
    effect::{HistoryKind, HistoryLine},
    identity, machine,
    message::Message,
    outcome::Outcome,
    run::End,
};
use sprag_transport::Part;

use super::{answer, effects, message, slow_retries, start, try_call};
use crate::{
    bench::on_bench,
    world::{Bench, SOURCE, Setup, World, event, fails, operator, retries, until},
};

on_bench! { embedded Embedded in core:
    the_loser_of_an_id_gets_a_conflict
    an_id_that_two_calls_of_an_earlier_release_share_answers_neither
    a_call_behind_a_send_with_its_id_is_refused_or_answered
    a_cancelled_retry_does_not_run_if_it_is_delivered
    a_skipped_lost_call_does_not_run_if_it_is_found
    a_send_does_not_take_over_a_call_that_waits_for_its_retry
    a_sender_cannot_use_the_id_of_a_retry
    a_retry_whose_id_another_session_has_used_frees_its_session
}
on_bench! { postgres_engine PostgresEngine in core:
    the_loser_of_an_id_gets_a_conflict
    an_id_that_two_calls_of_an_earlier_release_share_answers_neither
    a_call_behind_a_send_with_its_id_is_refused_or_answered
    a_cancelled_retry_does_not_run_if_it_is_delivered
    a_skipped_lost_call_does_not_run_if_it_is_found
    a_send_does_not_take_over_a_call_that_waits_for_its_retry
    a_sender_cannot_use_the_id_of_a_retry
    a_retry_whose_id_another_session_has_used_frees_its_session
}

/// No handler is loaded yet, so messages queue up.
async fn start_with_backlog(bench: Bench) -> World {
    start(bench, Setup { ready: false, inbox: false, ..Setup::default() }, |_, _| ready(End::Done)).await
}

async fn the_loser_of_an_id_gets_a_conflict(bench: Bench) {
    let world = start_with_backlog(bench).await;
    let mut requests = Vec::new();
    for session in ["ann", "bob"] {
        let message = Message { message_id: Some("order-17".into()), ..event(session, session) };
        let call = try_call(&world, message).await.expect("the id has no record yet");
        call.sync().await.expect("the call is stored");
        requests.push(call.request().cloned());
    }
    world.script.set_ready(true);
    world.until_idle().await;
    let source = SOURCE.into();
    let open = |request| world.calls.open_call(&source, None, &|_| true, "order-17".into(), request);
    let mut winners = 0;
    for (session, request) in ["ann", "bob"].into_iter().zip(requests) {
        let has_run = !effects(&world, session).await.is_empty();
        match open(request).await {
            Ok(mut call) => assert!(has_run && answer(&mut *call).await == "run 1"),
            Err(error) => assert!(!has_run && matches!(error, sprag_api::Error::Conflict(_)), "{error}"),
        }
        winners += usize::from(has_run);
    }
    assert_eq!(winners, 1);
    assert!(matches!(open(None).await, Err(sprag_api::Error::Conflict(_))), "the id alone names either call");
    world.end().await;
}

/// A call in the old format, whose nonce lacks the prefix `r`.
fn earlier_call(session: &str, name: &str, id: &str) -> Message {
    let mut call = event(session, name);
    Ticket::attach(&mut call, &id.into(), &sprag_core::ids::Digest::of(name.as_bytes()).to_string()[..32]);
    call
}

async fn an_id_that_two_calls_of_an_earlier_release_share_answers_neither(bench: Bench) {
    let world = start_with_backlog(bench).await;
    let source = SOURCE.into();
    let open = |id: &str| world.calls.open_call(&source, None, &|_| true, id.into(), None);
    let calls = [
        ("ann", "A1", "done"),
        ("bob", "B1", "done"),
        ("ann", "A2", "alone"),
        ("ann", "A3", "alone"),
        ("bob", "B4", "contested"),
    ];
    world.send(calls.map(|(session, name, id)| earlier_call(session, name, id)).into()).await;
    let upgrade = sprag_applications::convert_calls(world.endpoint.call_records(), &*world.transport, Some(&source));
    upgrade.await.expect("the calls are converted");

    // This rival arrives after the upgrade.
    let rival = Message { message_id: Some("contested".into()), ..event("ann", "A4") };
    try_call(&world, rival).await.expect("the id has no record yet").sync().await.expect("the call is stored");
    world.script.set_ready(true);
    world.until_idle().await;
    for id in ["done", "contested"] {
        assert!(matches!(open(id).await, Err(sprag_api::Error::Conflict(_))), "{id}");
    }
    assert_eq!(answer(&mut *open("alone").await.expect("a repeat is no rival")).await, "run 1");
    world.end().await;
}

/// Without an inbox, a send in another session does not use up the id.
async fn a_call_behind_a_send_with_its_id_is_refused_or_answered(bench: Bench) {
    let world = start_with_backlog(bench).await;
    world.send(vec![event("s", "E1"), event("s", "E2")]).await;
    let mut same_session = try_call(&world, event("s", "E1")).await.expect("the id is unused so far");
    let other = Message { message_id: event("t", "E2").message_id, ..event("t", "other") };
    let mut other_session = try_call(&world, other).await.expect("the id is unused so far");
    world.script.set_ready(true);
    assert_eq!(answer(&mut *same_session).await, "conflict");
    assert_eq!(answer(&mut *other_session).await, "run 1");
    world.until_idle().await;
    assert_eq!(effects(&world, "E1").await, [1]);
    assert_eq!(effects(&world, "other").await, [1]);
    world.end().await;
}

async fn a_cancelled_retry_does_not_run_if_it_is_delivered(bench: Bench) {
    let setup = Setup { retry: slow_retries(), ..Setup::default() };
    let world =
        start(bench, setup.clone(), |_, number| ready(if number == 1 { End::failed("k", "t") } else { End::Done }))
            .await;
    let mut call = try_call(&world, message(&setup, "E1")).await.expect("the call is accepted");
    assert_eq!(answer(&mut *call).await, "Retrying");
    let retry = world.peek(SOURCE, Part::Scheduled).await.remove(0);
    let request = CancelScheduled { entity: SOURCE.into(), sequence_number: retry.sequence, reason: None };
    world.operations.scheduled.cancel_scheduled(request, &operator()).await.expect("it is cancelled");
    assert_eq!(answer(&mut *call).await, "k");

    let due = Message { scheduled_for: None, ..retry.message };
    world.transport.enqueue(&SOURCE.into(), due).await.expect("it is enqueued");
    world.until_idle_but_blocked("s").await;
    assert_eq!(answer(&mut *call).await, "k");
    world.act_and_wait(ActionKind::Resubmit, "E1").await;
    assert_eq!(answer(&mut *call).await, "run 2");
    world.end().await;
}

async fn a_skipped_lost_call_does_not_run_if_it_is_found(bench: Bench) {
    let world = start(bench, Setup::default(), |input, _| {
        ready(if input.event_id.as_str() == "E1" { fails("no") } else { End::Done })
    })
    .await;
    world.send_events("s", &["E1"]).await;
    let mut call = try_call(&world, event("s", "E2")).await.expect("the call is accepted");
    assert_eq!(answer(&mut *call).await, "Parked");

    // What `skip-record` writes if its search misses the parked message.
    let stored = world.endpoint.call_records().read(call.message_id().as_str()).await.expect("it is read");
    let row = world.row("E2").await.expect("it is parked").outcome;
    let line = HistoryLine::new("E2".into(), HistoryKind::Action, sprag_clock::now());
    let write = machine::skip_lost_call(&stored, &row, line).expect("the call waits");
    world.store.write(&world.endpoint.name, write).await.expect("nothing has changed");
    assert_eq!(answer(&mut *call).await, "skipped");

    world.act_and_wait(ActionKind::Skip, "E1").await;
    until("the parked message is gone", async || world.is_idle().await).await;
    assert_eq!(answer(&mut *call).await, "skipped");
    assert_eq!(world.outcome("E2").await, Some(Outcome::Skipped));
    assert_eq!(world.script.runs_of("E2"), 0);
    world.end().await;
}

async fn a_send_does_not_take_over_a_call_that_waits_for_its_retry(bench: Bench) {
    let setup = Setup { sessions: false, inbox: false, retry: slow_retries(), ..Setup::default() };
    let world = start(bench, setup.clone(), |_, number| ready(if number == 1 { fails("no") } else { End::Done })).await;
    let mut call = try_call(&world, message(&setup, "E1")).await.expect("the call is accepted");
    assert_eq!(answer(&mut *call).await, "Retrying");
    world.send(vec![message(&setup, "E1")]).await;
    until("the send is dropped", async || world.history_kinds("E1").await.contains(&HistoryKind::Duplicate)).await;
    assert_eq!(answer(&mut *call).await, "Retrying");
    world.act_and_wait(ActionKind::Resubmit, "E1").await;
    assert_eq!(answer(&mut *call).await, "run 2");
    world.end().await;
}

/// The id is all that a sender can derive without the host's key.
async fn a_sender_cannot_use_the_id_of_a_retry(bench: Bench) {
    let setup = Setup { retry: retries(3), ..Setup::default() };
    let world = start(bench, setup, |input, _| {
        ready(if input.event_id.as_str() == "E1" && input.attempt == 1 { fails("no") } else { End::Done })
    })
    .await;
    let guess = identity::retry_id(&world.endpoint.name, "m-E1", 1);
    world.send(vec![Message { message_id: Some(guess), ..event("s", "rival") }]).await;
    let mut call = try_call(&world, event("s", "E1")).await.expect("the call is accepted");
    world.until_outcome("E1", Outcome::Completed).await;
    assert_eq!(answer(&mut *call).await, "run 2");
    world.end().await;
}

async fn a_retry_whose_id_another_session_has_used_frees_its_session(bench: Bench) {
    let world = start(bench, Setup { retry: slow_retries(), ..Setup::default() }, |input, _| {
        ready(if input.event_id.as_str() == "E1" { fails("no") } else { End::Done })
    })
    .await;
    let mut call = try_call(&world, event("s", "E1")).await.expect("the call is accepted");
    assert_eq!(answer(&mut *call).await, "Retrying");
    let rival = Message { message_id: Some(call.message_id().clone()), ..event("t", "rival") };
    world.send(vec![rival, event("s", "next")]).await;
    world.until_outcome("rival", Outcome::Completed).await;

    let retry = world.peek(SOURCE, Part::Scheduled).await.remove(0);
    world.transport.cancel_scheduled(&SOURCE.into(), retry.sequence).await.expect("it is scheduled");
    let due = Message { scheduled_for: None, ..retry.message };
    world.transport.enqueue(&SOURCE.into(), due).await.expect("it is enqueued");
    world.until_outcome("next", Outcome::Completed).await;
    assert_eq!(world.outcome("E1").await, Some(Outcome::Skipped));
    assert_eq!(answer(&mut *call).await, "conflict");
    world.end().await;
}

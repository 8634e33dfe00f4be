//! Without sessions, a send with a call's id can decide the event first. The caller never gets that send's result.

use std::future::ready;

use sprag_core::{
    action::{ActionKind, ActionState},
    message::Message,
    outcome::Outcome,
    run::End,
};

use super::{answer, effects, start, try_call};
use crate::{
    bench::on_bench,
    world::{Bench, Gate, HOUR, Setup, event, fails, retries},
};

on_bench! { embedded Embedded in core:
    a_running_call_that_a_send_overtakes_gets_a_conflict
    a_running_retry_that_a_send_overtakes_gets_a_conflict
    an_action_on_a_sends_event_does_not_answer_a_waiting_call
}
on_bench! { postgres_engine PostgresEngine in core:
    a_running_call_that_a_send_overtakes_gets_a_conflict
    a_running_retry_that_a_send_overtakes_gets_a_conflict
    an_action_on_a_sends_event_does_not_answer_a_waiting_call
}

async fn a_running_call_that_a_send_overtakes_gets_a_conflict(bench: Bench) {
    let gate = Gate::new();
    let held = gate.clone();
    let world = start(bench, Setup { sessions: false, ..Setup::default() }, move |_, number| {
        let held = held.clone();
        async move {
            if number == 1 {
                held.pass().await;
            }
            End::Done
        }
    })
    .await;
    let mut call = try_call(&world, event("", "E1")).await.expect("the call is accepted");
    world.until_began("E1", 1).await;
    world.send(vec![event("", "E1")]).await;
    world.until_outcome("E1", Outcome::Completed).await;
    gate.open();
    world.until_idle().await;
    assert_eq!(effects(&world, "E1").await, [2]);
    assert_eq!(answer(&mut *call).await, "conflict");
    world.end().await;
}

async fn an_action_on_a_sends_event_does_not_answer_a_waiting_call(bench: Bench) {
    let world = start(bench, Setup { sessions: false, inbox: false, ..Setup::default() }, |_, number| {
        ready(match number {
            1 => End::Transient { text: "later".into(), retry_after: Some(HOUR) },
            _ => End::Handoff { reason: "job".into(), external_id: None, expected_by: None },
        })
    })
    .await;
    let mut call = try_call(&world, event("", "E1")).await.expect("the call is accepted");
    assert_eq!(answer(&mut *call).await, "Retrying");
    world.send(vec![event("", "E1")]).await;
    world.until_outcome("E1", Outcome::Handoff).await;
    assert!(matches!(world.act_and_wait(ActionKind::HandoffFail, "E1").await, ActionState::Applied { .. }));
    assert_eq!(answer(&mut *call).await, "Retrying");
    world.end().await;
}

async fn a_running_retry_that_a_send_overtakes_gets_a_conflict(bench: Bench) {
    let gate = Gate::new();
    let held = gate.clone();
    let world = start(bench, Setup { retry: retries(3), ..Setup::default() }, move |input, number| {
        let held = held.clone();
        let is_call = input.event_id.as_str() == "E1";
        async move {
            if is_call && number == 1 {
                return fails("no");
            }
            if is_call {
                held.pass().await;
            }
            End::Done
        }
    })
    .await;
    let mut call = try_call(&world, event("s", "E1")).await.expect("the call is accepted");
    world.until_began("E1", 2).await;
    world.send(vec![Message { message_id: Some(call.message_id().clone()), ..event("t", "rival") }]).await;
    world.until_outcome("rival", Outcome::Completed).await;
    gate.open();
    world.until_idle().await;
    assert_eq!(effects(&world, "E1").await, [0; 0]);
    assert_eq!(answer(&mut *call).await, "conflict");
    world.end().await;
}

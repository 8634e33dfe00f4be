//! Without sessions, two messages for one event can run at once. One of them commits.

use sprag_core::{
    action::{ActionKind, ActionState},
    outcome::Outcome,
    run::End,
};

use super::{assert_answer, call_or_send, effects, message, slow_retries, start};
use crate::world::{
    Bench, Gate, HOUR, SOURCE, Setup, World, fails, on_every_store, operator, retries, until, wish_for,
};

on_every_store! {
    a_resubmission_overtakes_a_running_retry
    a_skip_overtakes_a_running_retry
    a_retry_overtakes_a_running_resubmission
    a_late_copy_does_not_undo_a_skip
    with_sessions_an_action_waits_for_the_running_retry
}

fn setups() -> [Setup; 2] {
    [false, true].map(|inbox| Setup { sessions: false, inbox, retry: retries(5), ..Setup::default() })
}

/// The first run fails. Each later run waits at its gate, if it has one, and has its result.
async fn start_gated(bench: Bench, setup: Setup, later: Vec<(Option<Gate>, End)>) -> World {
    start(bench, setup, move |_, number| {
        let (gate, end) = if number == 1 { (None, fails("first")) } else { later[number as usize - 2].clone() };
        async move {
            if let Some(gate) = gate {
                gate.pass().await;
            }
            end
        }
    })
    .await
}

async fn a_resubmission_overtakes_a_running_retry(bench: Bench) {
    for (setup, late_end) in setups().into_iter().zip([End::Done, fails("late")]) {
        let gate = Gate::new();
        let world = start_gated(bench, setup.clone(), vec![(Some(gate.clone()), late_end), (None, End::Done)]).await;
        let mut call = call_or_send(&world, message(&setup, "E1")).await;
        world.until_began("E1", 2).await;
        let action = world.act_now(ActionKind::Resubmit, "E1").await;
        assert!(matches!(world.answered(action.id).await, ActionState::Applied { .. }));
        gate.open();
        world.until_idle().await;
        assert_eq!(effects(&world, "E1").await, [3]);
        assert_eq!(world.script.runs_of("E1"), 3);
        assert_eq!(world.outcome("E1").await, Some(Outcome::Completed));
        assert_answer(&mut call, "run 3").await;
        world.end().await;
    }
}

async fn a_skip_overtakes_a_running_retry(bench: Bench) {
    let leased = Setup { lease: Some(HOUR), ..setups()[1].clone() };
    for setup in [setups()[0].clone(), leased] {
        let gate = Gate::new();
        let world = start_gated(bench, setup.clone(), vec![(Some(gate.clone()), End::Done)]).await;
        let mut call = call_or_send(&world, message(&setup, "E1")).await;
        world.until_began("E1", 2).await;
        let action = world.act_now(ActionKind::Skip, "E1").await;
        assert!(matches!(world.answered(action.id).await, ActionState::Applied { .. }));
        gate.open();
        world.until_idle().await;
        assert_eq!(effects(&world, "E1").await, [0; 0]);
        assert_eq!(world.outcome("E1").await, Some(Outcome::Skipped));
        assert_answer(&mut call, "skipped").await;
        world.end().await;
    }
}

/// `again` applies only to an event that had ended when the operator saw it.
async fn a_retry_overtakes_a_running_resubmission(bench: Bench) {
    for (setup, late_end) in setups().into_iter().zip([End::Done, fails("late")]) {
        let retry = Gate::new();
        let resubmission = Gate::new();
        let later = vec![(Some(retry.clone()), End::Done), (Some(resubmission.clone()), late_end)];
        let world = start_gated(bench, setup.clone(), later).await;
        let mut call = call_or_send(&world, message(&setup, "E1")).await;
        world.until_began("E1", 2).await;
        let request = sprag_api::EventAction { again: true, ..wish_for(ActionKind::Resubmit, "E1", None) };
        let action = world.operations.actions.act(request, &operator()).await.expect("the action is accepted");
        world.until_began("E1", 3).await;
        retry.open();
        world.until_outcome("E1", Outcome::Completed).await;
        resubmission.open();
        assert!(matches!(world.answered(action.id).await, ActionState::Conflict { .. }));
        world.until_idle().await;
        assert_eq!(effects(&world, "E1").await, [2]);
        assert_eq!(world.outcome("E1").await, Some(Outcome::Completed));
        assert_answer(&mut call, "run 2").await;
        world.end().await;
    }
}

/// The copy was decided on an event that had no outcome.
async fn a_late_copy_does_not_undo_a_skip(bench: Bench) {
    let setup = Setup { sessions: false, retry: slow_retries(), ..Setup::default() };
    let gate = Gate::new();
    let held = gate.clone();
    let world = start(bench, setup.clone(), move |_, number| {
        let gate = held.clone();
        async move {
            if number > 1 {
                return fails("second");
            }
            gate.pass().await;
            End::Done
        }
    })
    .await;
    world.send(vec![message(&setup, "E1")]).await;
    world.until_began("E1", 1).await;
    world.send(vec![message(&setup, "E1")]).await;
    world.until_outcome("E1", Outcome::Failed).await;
    let action = world.act_now(ActionKind::Skip, "E1").await;
    world.answered(action.id).await;
    gate.open();
    until("the copy is settled", async || {
        world.transport.describe(&SOURCE.into()).await.expect("the source is there").active == 0
    })
    .await;
    assert_eq!(effects(&world, "E1").await, [0; 0]);
    assert_eq!(world.outcome("E1").await, Some(Outcome::Skipped));
    world.end().await;
}

async fn with_sessions_an_action_waits_for_the_running_retry(bench: Bench) {
    let setup = Setup { retry: retries(5), ..Setup::default() };
    let gate = Gate::new();
    let world = start_gated(bench, setup.clone(), vec![(Some(gate.clone()), End::Done)]).await;
    let mut call = call_or_send(&world, message(&setup, "E1")).await;
    world.until_began("E1", 2).await;
    let action = world.act_now(ActionKind::Skip, "E1").await;
    gate.open();
    assert!(matches!(world.answered(action.id).await, ActionState::Conflict { .. }));
    assert_eq!(effects(&world, "E1").await, [2]);
    assert_answer(&mut call, "run 2").await;
    world.end().await;
}

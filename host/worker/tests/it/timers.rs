//! Named timers, on every engine. The handlers build the same effects as the runtime does.

use sprag_core::{
    action::ActionKind,
    message::{Value, property},
    outcome::Outcome,
    run::{End, Outgoing, StateWrite, UnitOfWork},
    timer::{self, Timer},
};
use sprag_runtime::RunInput;

use crate::world::{Bench, ENDPOINT, Gate, Setup, World, event, fails, on_every_store, retries, until};

on_every_store! {
    a_due_timer_can_be_cancelled_or_replaced
    a_failed_timer_is_retried_and_resubmitted
    cancelling_a_running_timer_drops_its_effects
}

/// Sets the timer to fire now as the event `id`, or cancels it.
fn change_timer(input: &RunInput, id: Option<&str>) -> UnitOfWork {
    let outgoing = id.map(|id| {
        let mut message = event("s", id);
        (message.session_id, message.scheduled_for) = (input.session.clone(), Some(input.enqueued_at));
        message.subject = Some("Order".into());
        message.set_property(property::HOP_COUNT, Value::Long(0));
        Timer { id, name: "t" }.mark(&mut message);
        Outgoing { entity: input.source_entity.clone(), message }
    });
    let (key, value) = (timer::key(input.session.as_ref(), "t"), id.map(|id| id.to_owned().into()));
    let writes = vec![StateWrite { key, value, ttl: None }];
    UnitOfWork { outgoing: Vec::from_iter(outgoing), writes, ..UnitOfWork::default() }
}

async fn is_set(world: &World, session: &str) -> bool {
    let key = timer::key(Some(&session.into()), "t");
    world.store.state_get(&ENDPOINT.into(), &key).await.expect("state is readable").is_some()
}

async fn a_due_timer_can_be_cancelled_or_replaced(bench: Bench) {
    let world = World::build(bench, Setup::default(), |input, _| async move {
        match input.event_id.as_str() {
            "recurring" => {
                assert_eq!(input.message.property(property::HOP_COUNT), Some(&Value::Long(0)));
                (End::Done, change_timer(&input, Some("discarded")))
            }
            "discarded" => (End::Discard { reason: "done".into() }, UnitOfWork::default()),
            id => (End::Done, change_timer(&input, id.strip_prefix("set-"))),
        }
    })
    .await;
    world.send_events("a", &["set-cancelled", "cancel"]).await;
    world.send_events("b", &["set-replaced", "set-recurring"]).await;
    world.go().await;
    world.until_outcomes(&["cancelled", "replaced", "discarded"], Outcome::Skipped).await;
    assert_eq!(["cancelled", "replaced", "discarded"].map(|id| world.script.runs_of(id) > 0), [false, false, true]);
    assert!(!is_set(&world, "a").await && !is_set(&world, "b").await);
    world.end().await;
}

async fn a_failed_timer_is_retried_and_resubmitted(bench: Bench) {
    let world = World::start_with(bench, Setup { retry: retries(2), ..Setup::default() }, |input, _| async move {
        match (input.event_id.as_str(), input.attempt) {
            ("set", _) => (End::Done, change_timer(&input, Some("due"))),
            (_, 1 | 2) => (fails("no"), UnitOfWork::default()),
            _ => (End::Done, UnitOfWork::default()),
        }
    })
    .await;
    world.send_events("s", &["set"]).await;
    until("the retry has failed", async || world.row("due").await.is_some_and(|row| row.outcome.attempts == 2)).await;
    assert!(is_set(&world, "s").await);
    world.act_and_wait(ActionKind::Resubmit, "due").await;
    world.until_outcome("due", Outcome::Completed).await;
    assert!(!is_set(&world, "s").await);
    world.end().await;
}

async fn cancelling_a_running_timer_drops_its_effects(bench: Bench) {
    let cancelled = Gate::new();
    let gate = cancelled.clone();
    let world = World::start_with(bench, Setup { sessions: false, ..Setup::default() }, move |input, _| {
        let gate = gate.clone();
        async move {
            if input.message.is_timer() {
                gate.pass().await;
                return (End::Done, change_timer(&input, Some("next")));
            }
            (End::Done, change_timer(&input, input.event_id.as_str().strip_prefix("set-")))
        }
    })
    .await;
    world.send_events("s", &["set-due"]).await;
    world.until_began("due", 1).await;
    world.send_events("s", &["cancel"]).await;
    world.until_outcome("cancel", Outcome::Completed).await;
    cancelled.open();
    world.until_outcome("due", Outcome::Skipped).await;
    assert!(!is_set(&world, "s").await);
    world.end().await;
}

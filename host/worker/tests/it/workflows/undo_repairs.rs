//! Undos after an operator's actions and after deployments.

use std::time::Duration;

use futures_util::future::join;
use sprag_core::{
    action::ActionKind,
    outcome::Outcome,
    workflow::{CANCEL_TYPE, Ending, Phase},
};

use super::fixture::{BROKEN, Fixture, completed, error_kind};
use crate::{
    fake_workflow::{Context, DECISION, ORDER, Raised, returned},
    world::{Bench, simulated, until},
};

simulated! {
    a_resubmission_continues_at_the_failed_undo
    a_failed_undo_does_not_reach_the_function
    a_repaired_workflow_undoes_nothing
    a_skip_undoes_nothing
    a_new_version_can_add_an_undo_to_a_finished_step
    an_undo_has_the_same_key_whichever_undos_precede_it
    a_failure_after_the_cancellation_does_not_keep_the_undos_from_running
    a_refused_signal_does_not_end_a_compensation
}

async fn book(context: Context) -> Result<Ending, Raised> {
    for name in ["flight", "hotel", "car"] {
        context.undoable_step(name).await?;
    }
    context.receive(None).await.map(|_| returned("booked"))
}

async fn start_with_broken_step(name: &str) -> Fixture {
    let fixture = Fixture::start(Bench::Embedded, book).await;
    fixture.break_step(name);
    fixture.send("o", "start", ORDER, "").await;
    fixture
}

async fn a_resubmission_continues_at_the_failed_undo() {
    let fixture = start_with_broken_step("undo hotel").await;
    fixture.until_waiting("o", "receive Decision").await;
    fixture.send("o", "cancel", CANCEL_TYPE, "{}").await;
    let failed = fixture.until_event("o", Outcome::Failed).await;
    assert_eq!(error_kind(&failed), BROKEN);
    assert_eq!(fixture.published().await, ["flight", "hotel", "car", "undo car"]);

    fixture.repair_step("undo hotel");
    fixture.resubmit(&failed).await;
    assert!(matches!(fixture.until_ended("o").await, Phase::Cancelled(_)));
    assert_eq!(fixture.tries()[3..], ["undo car", "undo hotel", "undo hotel", "undo flight"]);
    assert_eq!(fixture.distinct_keys(), 6);
    fixture.world.end().await;
}

async fn a_failed_undo_does_not_reach_the_function() {
    let fixture = Fixture::start(Bench::Embedded, |context: Context| async move {
        match context.scope(book).await {
            Err(Raised::Failed(error)) => Ok(returned(&error.text)),
            other => other,
        }
    })
    .await;
    fixture.break_step("hotel");
    fixture.break_step("undo flight");
    fixture.send("o", "start", ORDER, "").await;
    let failed = fixture.until_event("o", Outcome::Failed).await;
    fixture.repair_step("undo flight");
    fixture.resubmit(&failed).await;
    assert_eq!(fixture.until_ended("o").await, completed("hotel"));
    assert_eq!(fixture.tries(), ["flight", "hotel", "undo flight", "undo flight"]);
    fixture.world.end().await;
}

async fn a_repaired_workflow_undoes_nothing() {
    let fixture = start_with_broken_step("hotel").await;
    let failed = fixture.until_event("o", Outcome::Failed).await;
    fixture.repair_step("hotel");
    fixture.resubmit(&failed).await;
    fixture.send("o", "decision", DECISION, "").await;
    assert_eq!(fixture.until_ended("o").await, completed("booked"));
    assert_eq!(fixture.tries(), ["flight", "hotel", "hotel", "car"]);
    fixture.world.end().await;
}

async fn a_skip_undoes_nothing() {
    let fixture = start_with_broken_step("hotel").await;
    let failed = fixture.until_event("o", Outcome::Failed).await;
    fixture.world.act_and_wait(ActionKind::Skip, failed.event_id.as_str()).await;
    assert!(matches!(fixture.until_ended("o").await, Phase::Failed(_)));
    assert_eq!(fixture.tries(), ["flight", "hotel"]);
    fixture.world.end().await;
}

async fn a_new_version_can_add_an_undo_to_a_finished_step() {
    let fixture = Fixture::start(Bench::Embedded, |context: Context| async move {
        let flight = if context.version == 1 { context.step("flight") } else { context.undoable_step("flight") };
        flight.await?;
        context.receive(None).await.map(|_| returned("booked"))
    })
    .await;
    fixture.send("o", "start", ORDER, "").await;
    fixture.until_waiting("o", "receive Decision").await;
    fixture.deploy(2, &[]).await;
    fixture.send("o", "cancel", CANCEL_TYPE, "{}").await;
    assert!(matches!(fixture.until_ended("o").await, Phase::Cancelled(_)));
    assert_eq!(fixture.tries(), ["flight", "undo flight"]);
    fixture.world.end().await;
}

/// After a restore from a backup, a workflow can be cancelled at another point, but providers remember the keys.
async fn an_undo_has_the_same_key_whichever_undos_precede_it() {
    let mut keys = Vec::new();
    for payments in [1, 2] {
        let fixture = Fixture::start(Bench::Embedded, move |context: Context| async move {
            for _ in 0..payments {
                context.undoable_step("pay").await?;
            }
            context.sleep(Duration::from_secs(60)).await.map(|_| returned("paid"))
        })
        .await;
        fixture.send("o", "start", ORDER, "").await;
        fixture.until_waiting("o", "sleep").await;
        fixture.send("o", "cancel", CANCEL_TYPE, "{}").await;
        fixture.until_ended("o").await;
        let tried = fixture.keys();
        assert_eq!(tried.len(), 2 * payments);
        keys.push([tried[0].clone(), tried[2 * payments - 1].clone()]);
        fixture.world.end().await;
    }
    assert_eq!(keys[0], keys[1], "the keys of the first payment and of its undo");
}

async fn a_failure_after_the_cancellation_does_not_keep_the_undos_from_running() {
    let fixture = Fixture::start(Bench::Embedded, |context: Context| async move {
        context.undoable_step("pay").await?;
        let (shipped, _) = join(context.undoable_step("ship"), context.receive(None)).await;
        context.shielded_step("mail").await?;
        shipped.map(|_| returned("shipped"))
    })
    .await;
    fixture.break_step("ship");
    fixture.hold_step("ship");
    fixture.send("o", "start", ORDER, "").await;
    until("the step runs", async || fixture.tries() == ["pay", "ship"]).await;
    fixture.send("o", "cancel", CANCEL_TYPE, "{}").await;
    fixture.until_workflow("o", |workflow| workflow.cancellation.as_ref().is_some_and(|it| it.is_raised)).await;
    fixture.release_step("ship");
    assert!(matches!(fixture.until_ended("o").await, Phase::Cancelled(_)));
    assert_eq!(fixture.published().await, ["pay", "mail", "undo pay"]);
    fixture.world.end().await;
}

async fn a_refused_signal_does_not_end_a_compensation() {
    let fixture = Fixture::start(Bench::Embedded, |context: Context| async move {
        context.undoable_step("pay").await?;
        let (shipped, _) = join(context.undoable_step("ship"), context.receive(None)).await;
        if context.shielded_receive().await?.as_deref() == Some("unreadable") {
            return Err(Raised::DeadLetter("bad-body".to_owned()));
        }
        context.shielded_step("mail").await?;
        shipped.map(|_| returned("shipped"))
    })
    .await;
    fixture.break_step("ship");
    fixture.hold_step("ship");
    fixture.send("o", "start", ORDER, "").await;
    until("the step runs", async || fixture.tries() == ["pay", "ship"]).await;
    fixture.send("o", "cancel", CANCEL_TYPE, "{}").await;
    fixture.until_workflow("o", |workflow| workflow.cancellation.as_ref().is_some_and(|it| it.is_raised)).await;
    fixture.release_step("ship");
    fixture.send("o", "bad", DECISION, "unreadable").await;
    fixture.until_event("o", Outcome::DeadLettered).await;
    fixture.send("o", "good", DECISION, "return it").await;
    assert!(matches!(fixture.until_ended("o").await, Phase::Cancelled(_)));
    assert_eq!(fixture.published().await, ["pay", "mail", "undo pay"]);
    fixture.world.end().await;
}

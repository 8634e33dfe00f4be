//! Undos after an operator's actions and after deployments.

use sprag_core::{
    action::ActionKind,
    outcome::Outcome,
    workflow::{CANCEL_TYPE, Ending, Phase},
};

use super::fixture::{BROKEN, Fixture, completed, error_kind};
use crate::{
    fake_workflow::{Context, DECISION, ORDER, Raised, returned},
    world::{Bench, simulated},
};

simulated! {
    a_resubmission_continues_at_the_failed_undo
    a_failed_undo_does_not_reach_the_function
    a_repaired_workflow_undoes_nothing
    a_skip_undoes_nothing
    a_new_version_can_add_an_undo_to_a_finished_step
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

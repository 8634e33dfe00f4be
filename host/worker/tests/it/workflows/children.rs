//! A called workflow that fails while its caller waits for other things too.

use futures_util::future::join;
use sprag_core::{
    action::ActionKind,
    outcome::Outcome,
    workflow::{CANCEL_TYPE, Ending, Phase},
};

use super::{
    fixture::{BROKEN, Fixture, completed, error_kind},
    on_atomic_engines,
};
use crate::{
    fake_workflow::{Context, DECISION, ORDER, Raised, SHIPMENT, race, returned},
    world::{Bench, HOUR, until},
};

on_atomic_engines! { a_retry_continues_a_child_although_another_branch_has_advanced }

crate::bench::on_bench! { virtual_time Embedded:
    a_repair_during_a_join_replaces_the_failure
    a_child_compensates_before_its_caller_acts_on_its_failure
    a_cancellation_reaches_a_child_that_has_failed_in_a_join
    the_cancellation_of_a_failed_join_does_not_overtake_a_signal
    a_skipped_child_is_not_started_again
    a_later_signal_does_not_overtake_a_failure
    a_failed_compensation_stays_for_an_operator
}

async fn shipment(context: Context) -> Result<Ending, Raised> {
    context.step("charge").await?;
    let shipped = context.limited_step("ship", HOUR).await;
    if matches!(shipped, Err(Raised::Cancelled)) {
        context.step("release").await?;
    }
    shipped.map(|_| returned("shipped"))
}

/// The body says what it does with its shipment: `race`, `catch` or `raise`.
async fn order(context: Context) -> Result<Ending, Raised> {
    if context.event_type == SHIPMENT {
        return shipment(context).await;
    }
    let call = context.call(SHIPMENT, "shipment", "");
    let branch = async {
        context.receive(None).await?;
        context.step("log").await
    };
    let shipped =
        if context.body == "race" { race(call, context.receive(None)).await } else { join(call, branch).await.0 };
    match shipped {
        Err(Raised::Failed(error)) if context.body != "raise" => {
            context.step("refund").await?;
            Ok(returned(&error.kind))
        }
        other => Ok(returned(&other?.unwrap_or_default())),
    }
}

/// Returns once the join has taken the shipment's failure.
async fn start(bench: Bench, body: &str) -> Fixture {
    let fixture = Fixture::start(bench, order).await;
    fixture.break_step("ship");
    fixture.send("o", "start", ORDER, body).await;
    fixture.until_workflow("o", |order| order.waiting_for() == ["receive Decision"]).await;
    fixture
}

async fn a_retry_continues_a_child_although_another_branch_has_advanced(bench: Bench) {
    let fixture = start(bench, "raise").await;
    fixture.send("o", "decision", DECISION, "yes").await;
    let wake = fixture.until_event("o", Outcome::Failed).await;
    fixture.repair_step("ship");
    fixture.resubmit(&wake).await;
    assert_eq!(fixture.until_ended("o").await, completed("shipped"));
    assert_eq!(fixture.tries(), ["charge", "ship", "log", "ship"]);
    assert_eq!(fixture.distinct_keys(), 3);
    fixture.world.end().await;
}

async fn a_repair_during_a_join_replaces_the_failure(bench: Bench) {
    let fixture = start(bench, "catch").await;
    fixture.repair_step("ship");
    fixture.resubmit(&fixture.until_event("shipment", Outcome::Failed).await).await;
    fixture.send("o", "decision", DECISION, "yes").await;
    assert_eq!(fixture.until_ended("o").await, completed("shipped"));
    assert_eq!(fixture.published().await, ["charge", "ship", "log"]);
    fixture.world.end().await;
}

async fn a_child_compensates_before_its_caller_acts_on_its_failure(bench: Bench) {
    let fixture = start(bench, "catch").await;
    fixture.send("o", "decision", DECISION, "yes").await;
    assert_eq!(fixture.until_ended("o").await, completed(BROKEN));
    assert_eq!(fixture.tries(), ["charge", "ship", "log", "release", "refund"]);
    fixture.world.end().await;
}

async fn a_cancellation_reaches_a_child_that_has_failed_in_a_join(bench: Bench) {
    let fixture = start(bench, "raise").await;
    fixture.send("o", "decision", DECISION, "yes").await;
    fixture.until_event("o", Outcome::Failed).await;
    fixture.send("o", "cancel", CANCEL_TYPE, "{}").await;
    assert!(matches!(fixture.until_ended("o").await, Phase::Cancelled(_)));
    assert_eq!(fixture.tries(), ["charge", "ship", "log", "release"]);
    fixture.world.end().await;
}

async fn the_cancellation_of_a_failed_join_does_not_overtake_a_signal(bench: Bench) {
    let fixture = Fixture::start(bench, |context| async move {
        if context.event_type == SHIPMENT {
            return shipment(context).await;
        }
        match join(context.call(SHIPMENT, "shipment", ""), context.receive(None)).await {
            (Err(Raised::Cancelled), decision) => Ok(returned(&decision?.unwrap_or_default())),
            (shipped, _) => shipped.map(|_| returned("shipped")),
        }
    })
    .await;
    fixture.break_step("ship");
    fixture.send("o", "start", ORDER, "").await;
    fixture.until_workflow("o", |order| order.waiting_for() == ["receive Decision"]).await;
    fixture.send("o", "decision", DECISION, "yes").await;
    fixture.until_event("o", Outcome::Failed).await;
    fixture.send("o", "cancel", CANCEL_TYPE, "{}").await;
    assert_eq!(fixture.until_ended("o").await, completed("yes"));
    fixture.world.end().await;
}

async fn a_skipped_child_is_not_started_again(bench: Bench) {
    let fixture = start(bench, "raise").await;
    let child = fixture.until_event("shipment", Outcome::Failed).await;
    fixture.world.act_and_wait(ActionKind::Skip, child.event_id.as_str()).await;
    fixture.send("o", "decision", DECISION, "yes").await;
    fixture.resubmit(&fixture.until_event("o", Outcome::Failed).await).await;
    let error = fixture.until_event("o", Outcome::Failed).await.error.expect("it has failed");
    assert!(error.text.contains("a second call would repeat its steps"), "{error:?}");
    assert_eq!(fixture.tries(), ["charge", "ship", "log"]);
    fixture.world.end().await;
}

async fn a_later_signal_does_not_overtake_a_failure(bench: Bench) {
    let fixture = Fixture::start(bench, order).await;
    fixture.break_step("ship");
    fixture.hold_step("release");
    fixture.send("o", "start", ORDER, "race").await;
    until("the child compensates", async || fixture.tries().len() == 3).await;
    fixture.send("o", "decision", DECISION, "yes").await;
    fixture.world.until_outcome("decision", Outcome::Completed).await;
    fixture.release_step("release");
    assert_eq!(fixture.until_ended("o").await, completed(BROKEN));
    fixture.world.end().await;
}

async fn a_failed_compensation_stays_for_an_operator(bench: Bench) {
    let fixture = start(bench, "catch").await;
    fixture.break_step("release");
    fixture.send("o", "decision", DECISION, "yes").await;
    fixture.until_workflow("shipment", |it| it.failed_step.as_deref() == Some("step release")).await;
    fixture.world.until_idle().await;
    let child = fixture.until_event("shipment", Outcome::Failed).await;
    assert_eq!(error_kind(&child), BROKEN);
    assert_eq!(fixture.published().await, ["charge", "log"]);

    fixture.repair_step("release");
    fixture.resubmit(&child).await;
    assert_eq!(fixture.until_ended("o").await, completed(BROKEN));
    assert_eq!(fixture.published().await, ["charge", "log", "release", "refund"]);
    fixture.world.end().await;
}

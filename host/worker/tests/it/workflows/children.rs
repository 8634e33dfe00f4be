//! A called workflow that fails while its caller waits for other things too.

use futures_util::future::{try_join, try_join3};
use sprag_core::{
    action::ActionKind,
    outcome::Outcome,
    workflow::{CANCEL_TYPE, Ending, Phase, Workflow},
};

use super::{
    fixture::{BROKEN, Fixture, PLAIN, completed, error_kind},
    on_atomic_engines,
};
use crate::{
    fake_workflow::{Context, DECISION, INVOICE, ORDER, Raised, SHIPMENT, race, returned},
    world::{Bench, until},
};

on_atomic_engines! { a_retry_continues_a_child_although_another_branch_has_advanced }

crate::bench::on_bench! { virtual_time Embedded:
    a_repair_during_a_join_replaces_the_failure
    a_repaired_child_withdraws_its_failure
    a_child_compensates_before_its_caller_acts_on_its_failure
    a_cancellation_reaches_a_child_that_has_failed_in_a_join
    a_skipped_child_is_not_started_again
    a_later_signal_does_not_overtake_a_failure
    a_failed_compensation_stays_for_an_operator
}

/// Releases its goods after a cancellation. With the body `careful`, it does so after any error.
async fn shipment(context: Context) -> Result<Ending, Raised> {
    context.step("charge").await?;
    let shipped = context.step("ship").await;
    if shipped.as_ref().is_err_and(|error| matches!(error, Raised::Cancelled) || context.body == "careful") {
        context.shielded_step("release").await?;
    }
    shipped.map(|_| returned("shipped"))
}

/// Refunds after a cancellation. Unless the body is `raise`, it also does so after the shipment's failure.
async fn order(context: Context) -> Result<Ending, Raised> {
    if context.event_type == SHIPMENT {
        return shipment(context).await;
    }
    let branch = async {
        context.receive(None).await?;
        context.step("log").await
    };
    match try_join(context.call(SHIPMENT, "shipment", &context.body), branch).await {
        Ok((reply, _)) => Ok(returned(&reply.unwrap_or_default())),
        Err(Raised::Failed(error)) if context.body != "raise" => {
            context.step("refund").await.map(|_| returned(&error.kind))
        }
        Err(Raised::Cancelled) => context.shielded_step("refund").await.and(Err(Raised::Cancelled)),
        Err(error) => Err(error),
    }
}

/// Returns once the order has the shipment's failure, which waits for the held step `log`.
async fn start(bench: Bench, body: &str) -> Fixture {
    let fixture = Fixture::start(bench, order).await;
    fixture.break_step("ship");
    fixture.hold_step("ship");
    fixture.hold_step("log");
    fixture.send("o", "start", ORDER, body).await;
    until("the shipment runs", async || fixture.tries() == ["charge", "ship"]).await;
    fixture.send("o", "decision", DECISION, "yes").await;
    until("the other branch runs", async || fixture.held_tries() == 2).await;
    fixture.release_step("ship");
    fixture.until_workflow("o", Workflow::has_failed_call).await;
    fixture
}

async fn a_retry_continues_a_child_although_another_branch_has_advanced(bench: Bench) {
    let fixture = start(bench, "raise").await;
    fixture.release_step("log");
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
    fixture.release_step("log");
    assert_eq!(fixture.until_ended("o").await, completed("shipped"));
    assert_eq!(fixture.published().await, ["charge", "ship", "log"]);
    fixture.world.end().await;
}

async fn a_repaired_child_withdraws_its_failure(bench: Bench) {
    let fixture = Fixture::start(bench, |context| async move {
        if context.event_type == SHIPMENT {
            context.step("pack").await?;
            return context.step("hand over").await.map(|_| returned("delivered"));
        }
        let shipment = context.call(SHIPMENT, "shipment", "");
        try_join3(shipment, context.step("log"), context.receive(None)).await.map(|_| returned("shipped"))
    })
    .await;
    fixture.break_step("pack");
    fixture.hold_step("log");
    fixture.hold_step("hand over");
    fixture.send("o", "start", ORDER, "").await;
    fixture.until_workflow("o", Workflow::has_failed_call).await;

    fixture.repair_step("pack");
    fixture.resubmit(&fixture.until_event("shipment", Outcome::Failed).await).await;
    fixture.until_workflow("o", |order| !order.has_failed_call()).await;
    fixture.release_step("log");
    fixture.send("o", "decision", DECISION, "yes").await;
    fixture.until_workflow("o", |order| order.waiting_for() == ["call Shipment at orders"]).await;
    fixture.release_step("hand over");
    assert_eq!(fixture.until_ended("o").await, completed("shipped"));
    fixture.world.end().await;
}

async fn a_child_compensates_before_its_caller_acts_on_its_failure(bench: Bench) {
    let fixture = start(bench, "careful").await;
    fixture.release_step("log");
    assert_eq!(fixture.until_ended("o").await, completed(BROKEN));
    assert_eq!(fixture.tries(), ["charge", "ship", "log", "release", "refund"]);
    fixture.world.end().await;
}

async fn a_cancellation_reaches_a_child_that_has_failed_in_a_join(bench: Bench) {
    let fixture = start(bench, "raise").await;
    fixture.release_step("log");
    fixture.until_event("o", Outcome::Failed).await;
    fixture.send("o", "cancel", CANCEL_TYPE, "{}").await;
    assert!(matches!(fixture.until_ended("o").await, Phase::Cancelled(_)));
    assert_eq!(fixture.tries(), ["charge", "ship", "log", "release", "refund"]);
    fixture.world.end().await;
}

async fn a_skipped_child_is_not_started_again(bench: Bench) {
    let fixture = start(bench, "raise").await;
    let child = fixture.until_event("shipment", Outcome::Failed).await;
    fixture.world.act_and_wait(ActionKind::Skip, child.event_id.as_str()).await;
    fixture.until_ended("shipment").await;
    fixture.release_step("log");
    fixture.resubmit(&fixture.until_event("o", Outcome::Failed).await).await;
    let error = fixture.until_event("o", Outcome::Failed).await.error.expect("it has failed");
    assert!(error.text.contains("a second call would repeat its steps"), "{error:?}");
    assert_eq!(fixture.tries(), ["charge", "ship", "log"]);
    fixture.world.end().await;
}

async fn a_later_signal_does_not_overtake_a_failure(bench: Bench) {
    let fixture = Fixture::start(bench, |context| async move {
        if context.event_type == SHIPMENT {
            // Once it is dismissed, it waits for its own callee.
            return try_join(context.call(INVOICE, "invoice", ""), context.step("ship")).await.map(|_| returned(""));
        }
        match race(context.call(SHIPMENT, "shipment", ""), context.receive(None)).await {
            Err(Raised::Failed(error)) => Ok(returned(&error.kind)),
            other => other.map(|_| returned("decided")),
        }
    })
    .await;
    fixture.break_step("ship");
    fixture.hold_step(PLAIN);
    fixture.send("o", "start", ORDER, "").await;
    fixture.until_workflow("shipment", |shipment| shipment.cancellation.is_some()).await;
    fixture.send("o", "decision", DECISION, "yes").await;
    fixture.world.until_outcome("decision", Outcome::Completed).await;
    fixture.release_step(PLAIN);
    assert_eq!(fixture.until_ended("o").await, completed(BROKEN));
    fixture.world.end().await;
}

async fn a_failed_compensation_stays_for_an_operator(bench: Bench) {
    let fixture = start(bench, "raise").await;
    fixture.break_step("release");
    fixture.release_step("log");
    fixture.until_event("o", Outcome::Failed).await;
    fixture.send("o", "cancel", CANCEL_TYPE, "{}").await;
    fixture.until_workflow("shipment", |it| it.failed_step.as_deref() == Some("step release")).await;
    fixture.world.until_idle().await;
    let child = fixture.until_event("shipment", Outcome::Failed).await;
    assert_eq!(error_kind(&child), BROKEN);
    assert_eq!(fixture.published().await, ["charge", "log"]);

    fixture.repair_step("release");
    fixture.resubmit(&child).await;
    assert!(matches!(fixture.until_ended("o").await, Phase::Cancelled(_)));
    assert_eq!(fixture.published().await, ["charge", "log", "release", "refund"]);
    fixture.world.end().await;
}

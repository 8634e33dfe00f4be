//! Operations that fail before the function awaits them.

use std::time::Duration;

use futures_util::future::{join, join_all};
use sprag_core::{
    outcome::Outcome,
    workflow::{CANCEL_TYPE, Ending, Phase, Wait, Workflow},
};

use super::{
    fixture::{BROKEN, DISCARD, Fixture, PLAIN, completed, error_kind},
    on_atomic_engines,
};
use crate::{
    fake_workflow::{Context, DECISION, INVOICE, ORDER, Raised, SHIPMENT, returned},
    world::{Bench, HOUR, Setup, retries},
};

on_atomic_engines! {
    a_resubmission_reopens_a_step_that_failed_in_a_join
    a_failed_callee_stays_repairable_until_it_is_awaited
}

crate::bench::on_bench! { virtual_time Embedded:
    a_resubmission_reopens_only_the_last_round_of_a_loop
    a_resubmission_between_automatic_retries_reopens_a_step
    a_compensated_failure_stays_in_the_journal
    a_resubmission_repeats_a_call_that_was_discarded_in_a_join
    a_join_that_handles_two_failures_dismisses_both
    a_cancellation_reaches_a_failed_callee_that_is_not_awaited
    a_repair_withdraws_a_failure_that_is_not_awaited_yet
}

async fn a_resubmission_reopens_a_step_that_failed_in_a_join(bench: Bench) {
    let fixture = Fixture::start(bench, |context| async move {
        let (paid, reserved) = join(context.step("pay"), context.step("reserve")).await;
        paid.and(reserved)?;
        context.receive(None).await?;
        context.step("ship").await?;
        Ok(returned("shipped"))
    })
    .await;
    fixture.break_step("pay");
    fixture.send("o", "start", ORDER, "").await;
    let wake = fixture.until_event("o", Outcome::Failed).await;
    assert_eq!(error_kind(&wake), BROKEN);
    fixture.resubmit(&wake).await;
    assert_eq!(fixture.tries(), ["pay", "reserve", "pay"]);

    fixture.repair_step("pay");
    fixture.resubmit(&wake).await;
    // The function is replayed after this wait, without the first failure.
    fixture.until_waiting("o", "receive Decision").await;
    fixture.send("o", "decision", DECISION, "yes").await;
    assert_eq!(fixture.until_ended("o").await, completed("shipped"));
    assert_eq!(fixture.published().await, ["reserve", "pay", "ship"]);
    assert_eq!(fixture.distinct_keys(), 3);
    fixture.world.end().await;
}

async fn a_resubmission_reopens_only_the_last_round_of_a_loop(bench: Bench) {
    let fixture = Fixture::start(bench, |context| async move {
        let mut results = Vec::new();
        for _ in 0..3 {
            results = join_all(["pay", "pay", "log"].map(|name| context.step(name))).await;
        }
        for result in results {
            result?;
        }
        Ok(returned("paid"))
    })
    .await;
    fixture.break_step("pay");
    fixture.send("o", "start", ORDER, "").await;
    let wake = fixture.until_event("o", Outcome::Failed).await;

    fixture.repair_step("pay");
    fixture.resubmit(&wake).await;
    assert_eq!(fixture.until_ended("o").await, completed("paid"));
    assert_eq!(fixture.published().await, ["log", "log", "log", "pay", "pay"]);
    fixture.world.end().await;
}

async fn a_resubmission_between_automatic_retries_reopens_a_step(bench: Bench) {
    let mut retry = retries(2).expect("it is a policy");
    retry.schedule.base = HOUR;
    let fixture = Fixture::start_with(bench, Setup { retry: Some(retry), ..Setup::default() }, |context| async move {
        let (paid, reserved) = join(context.step("pay"), context.step("reserve")).await;
        paid.and(reserved).map(|_| returned("paid"))
    })
    .await;
    fixture.break_step("pay");
    fixture.send("o", "start", ORDER, "").await;
    let wake = fixture.until_event("o", Outcome::Failed).await;
    fixture.repair_step("pay");
    fixture.resubmit(&wake).await;
    assert_eq!(fixture.until_ended("o").await, completed("paid"));
    assert_eq!(fixture.tries(), ["pay", "reserve", "pay"]);
    fixture.world.end().await;
}

async fn a_compensated_failure_stays_in_the_journal(bench: Bench) {
    let fixture = Fixture::start(bench, |context| async move {
        let paid = context.step("pay").await;
        if paid.is_err() {
            context.step("release").await?;
        }
        paid.map(|_| returned("paid"))
    })
    .await;
    fixture.break_step("pay");
    fixture.send("o", "start", ORDER, "").await;
    let wake = fixture.until_event("o", Outcome::Failed).await;

    fixture.repair_step("pay");
    fixture.resubmit(&wake).await;
    assert_eq!(error_kind(&fixture.until_event("o", Outcome::Failed).await), BROKEN);
    assert_eq!(fixture.tries(), ["pay", "release"]);
    fixture.world.end().await;
}

async fn a_resubmission_repeats_a_call_that_was_discarded_in_a_join(bench: Bench) {
    let fixture = Fixture::start(bench, |context| async move {
        let (invoice, decision) = join(context.call(INVOICE, "invoice", ""), context.receive(None)).await;
        invoice.and(decision).map(|_| returned("invoiced"))
    })
    .await;
    fixture.break_step(DISCARD);
    fixture.send("o", "start", ORDER, "").await;
    fixture.until_workflow("o", |order| order.waiting_for() == ["receive Decision"]).await;
    fixture.send("o", "decision", DECISION, "yes").await;
    let wake = fixture.until_event("o", Outcome::Failed).await;

    fixture.repair_step(DISCARD);
    fixture.resubmit(&wake).await;
    assert_eq!(fixture.until_ended("o").await, completed("invoiced"));
    assert_eq!(fixture.published().await, [PLAIN]);
    fixture.world.end().await;
}

/// An order that awaits its shipment only after a decision.
async fn order_that_awaits_late(context: Context) -> Result<Ending, Raised> {
    if context.event_type == SHIPMENT {
        context.step("label").await?;
        context.step("pack").await?;
        context.sleep(Duration::from_millis(1)).await?;
        context.step("hand over").await?;
        return Ok(returned("delivered"));
    }
    let shipment = context.call(SHIPMENT, "shipment", "");
    context.receive(None).await?;
    Ok(returned(&shipment.await?.unwrap_or_default()))
}

fn has_ignored_failure(workflow: &Workflow) -> bool {
    workflow.operations.values().any(|it| matches!(&it.wait, Wait::Call(call) if call.ignored_at.is_some()))
}

/// Returns when the shipment has failed, while the order waits for its decision.
async fn start_with_ignored_failure(bench: Bench) -> Fixture {
    let fixture = Fixture::start(bench, order_that_awaits_late).await;
    fixture.break_step("pack");
    fixture.send("o", "start", ORDER, "").await;
    fixture.until_workflow("o", has_ignored_failure).await;
    fixture
}

async fn a_failed_callee_stays_repairable_until_it_is_awaited(bench: Bench) {
    let fixture = start_with_ignored_failure(bench).await;
    fixture.send("o", "decision", DECISION, "yes").await;
    let order = fixture.until_event("o", Outcome::Failed).await;
    assert_eq!(error_kind(&order), BROKEN);

    fixture.repair_step("pack");
    fixture.resubmit(&order).await;
    assert_eq!(fixture.until_ended("o").await, completed("delivered"));
    assert_eq!(fixture.published().await, ["label", "pack", "hand over"]);
    fixture.world.end().await;
}

async fn a_repair_withdraws_a_failure_that_is_not_awaited_yet(bench: Bench) {
    let fixture = start_with_ignored_failure(bench).await;

    fixture.repair_step("pack");
    fixture.hold_step("hand over");
    fixture.resubmit(&fixture.until_event("shipment", Outcome::Failed).await).await;
    fixture.until_workflow("o", |order| !order.has_failed_call()).await;
    fixture.send("o", "decision", DECISION, "yes").await;
    fixture.until_workflow("o", |order| order.waiting_for() == ["call Shipment at orders"]).await;
    fixture.release_step("hand over");
    assert_eq!(fixture.until_ended("o").await, completed("delivered"));
    fixture.world.end().await;
}

async fn a_cancellation_reaches_a_failed_callee_that_is_not_awaited(bench: Bench) {
    let fixture = start_with_ignored_failure(bench).await;
    // The step is not cancellable, so the cancellation tries it again.
    fixture.repair_step("pack");
    fixture.send("o", "cancel", CANCEL_TYPE, "{}").await;
    assert!(matches!(fixture.until_ended("o").await, Phase::Cancelled(_)));
    assert!(matches!(fixture.until_ended("shipment").await, Phase::Cancelled(_)));
    assert_eq!(fixture.published().await, ["label", "pack"]);
    fixture.world.end().await;
}

async fn a_join_that_handles_two_failures_dismisses_both(bench: Bench) {
    let sessions = ["first", "second"];
    let fixture = Fixture::start(bench, move |context| async move {
        let invoices = join_all(sessions.map(|session| context.call(INVOICE, session, ""))).await;
        Ok(returned(&invoices.iter().filter(|invoice| invoice.is_err()).count().to_string()))
    })
    .await;
    fixture.break_step(PLAIN);
    fixture.send("o", "start", ORDER, "").await;
    assert_eq!(fixture.until_ended("o").await, completed("2"));
    for session in sessions {
        fixture.until_event(session, Outcome::Skipped).await;
    }
    fixture.world.end().await;
}

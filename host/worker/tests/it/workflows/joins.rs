//! Operations that fail before the function awaits them.

use std::time::Duration;

use futures_util::future::{join, join_all};
use sprag_core::{effect::OutcomeWrite, outcome::Outcome, workflow::Phase};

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
    the_failure_of_a_callee_that_is_not_awaited_yet_becomes_final
}

crate::bench::on_bench! { virtual_time Embedded:
    a_resubmission_reopens_only_the_last_round_of_a_loop
    a_resubmission_between_automatic_retries_reopens_a_step
    a_compensated_failure_stays_in_the_journal
    a_resubmission_repeats_a_call_that_was_discarded_in_a_join
    a_join_that_handles_two_failures_dismisses_both
}

/// The join raises a failure of the payment only after a decision, so the journal has that failure by then.
async fn pay_and_reserve(context: &Context) -> Result<(), Raised> {
    let reservation = async {
        context.receive(None).await?;
        context.step("reserve").await
    };
    let (paid, reserved) = join(context.step("pay"), reservation).await;
    paid.and(reserved).map(drop)
}

/// Returns the order's failed event.
async fn fail_in_join(fixture: &Fixture) -> OutcomeWrite {
    fixture.break_step("pay");
    fixture.send("o", "start", ORDER, "").await;
    fixture.until_workflow("o", |order| order.waiting_for() == ["receive Decision"]).await;
    fixture.send("o", "reservation", DECISION, "yes").await;
    fixture.until_event("o", Outcome::Failed).await
}

async fn a_resubmission_reopens_a_step_that_failed_in_a_join(bench: Bench) {
    let fixture = Fixture::start(bench, |context| async move {
        pay_and_reserve(&context).await?;
        context.receive(None).await?;
        context.step("ship").await?;
        Ok(returned("shipped"))
    })
    .await;
    let wake = fail_in_join(&fixture).await;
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
            let steps = join_all(["pay", "pay", "log"].map(|name| context.step(name)));
            // The sleep ends last, so the journal has the failures of every round.
            results = join(steps, context.sleep(Duration::from_secs(2))).await.0;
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
        pay_and_reserve(&context).await.map(|()| returned("paid"))
    })
    .await;
    let wake = fail_in_join(&fixture).await;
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
            context.shielded_step("release").await?;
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

async fn the_failure_of_a_callee_that_is_not_awaited_yet_becomes_final(bench: Bench) {
    let fixture = Fixture::start(bench, |context| async move {
        if context.event_type == SHIPMENT {
            return context.step("pack").await.map(|_| returned("delivered"));
        }
        let shipment = context.call(SHIPMENT, "shipment", "");
        context.receive(None).await?;
        shipment.await.map(|_| returned("shipped"))
    })
    .await;
    fixture.break_step("pack");
    fixture.send("o", "start", ORDER, "").await;
    assert!(matches!(fixture.until_ended("shipment").await, Phase::Failed(failure) if failure.kind == BROKEN));
    fixture.send("o", "decision", DECISION, "yes").await;
    let order = fixture.until_event("o", Outcome::Failed).await;
    assert_eq!(error_kind(&order), BROKEN);

    fixture.repair_step("pack");
    fixture.resubmit(&order).await;
    let error = fixture.until_event("o", Outcome::Failed).await.error.expect("it has failed");
    assert!(error.text.contains("a second call would repeat its steps"), "{error:?}");
    assert_eq!(fixture.tries(), ["pack"]);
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

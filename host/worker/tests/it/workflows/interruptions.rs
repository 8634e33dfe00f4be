//! Cancellations of workflows that fail, and signals that no workflow takes.

use std::time::Duration;

use futures_util::future::join;
use sprag_core::{
    action::ActionKind,
    outcome::{Failure, Outcome},
    workflow::{CANCEL_TYPE, Ending, Phase, Workflow, kind},
};
use sprag_transport::Part;
use sprag_worker::InboxConfig;

use super::fixture::{Fixture, PLAIN, completed, error_kind};
use crate::{
    fake_workflow::{Context, DECISION, INVOICE, ORDER, Raised, SHIPMENT, message, returned},
    world::{Bench, HOUR, SOURCE, Setup, simulated},
};

simulated! {
    a_cancellation_does_not_replace_a_success
    a_cancellation_does_not_replace_a_recorded_failure
    a_failed_step_is_compensated_and_a_refused_compensation_is_shown
    a_cancellation_does_not_pass_a_failed_shielded_step
    a_cancellation_does_not_pass_a_shielded_step_that_failed_in_a_join
    a_parked_cancellation_passes_a_wake_that_fails_later
    a_caller_catches_the_error_of_a_child_that_was_cancelled
    a_refusal_that_the_caller_catches_is_no_dead_letter
    each_early_signal_expires_after_its_own_retention
}

pub(super) fn fail(kind: &str) -> Result<Ending, Raised> {
    Err(Raised::Failed(Failure::new(kind, "on purpose").into()))
}

pub(super) async fn cancel_after_failure(fixture: &Fixture) {
    fixture.send("o", "start", ORDER, "").await;
    fixture.until_event("o", Outcome::Failed).await;
    fixture.send("o", "cancel", CANCEL_TYPE, "{}").await;
}

async fn a_cancellation_does_not_replace_a_success() {
    for kind in ["no-stock", "exception"] {
        let fixture = Fixture::start(Bench::Embedded, move |context| async move {
            if context.step("card").await.is_err() {
                context.shielded_step("bank transfer").await?;
            }
            fail(kind)
        })
        .await;
        cancel_after_failure(&fixture).await;
        assert!(matches!(fixture.until_ended("o").await, Phase::Cancelled(_)), "{kind}");
        assert_eq!(fixture.tries(), ["card"], "{kind}");
        fixture.world.end().await;
    }
}

async fn a_cancellation_does_not_replace_a_recorded_failure() {
    let fixture = Fixture::start(Bench::Embedded, |context| async move {
        let (charged, slept) = join(context.step("charge"), context.sleep(Duration::from_secs(1))).await;
        if matches!(charged, Err(Raised::Cancelled)) {
            context.shielded_step("release").await?;
        }
        charged.and(slept).map(|_| returned("charged"))
    })
    .await;
    fixture.break_step("charge");
    cancel_after_failure(&fixture).await;
    assert!(matches!(fixture.until_ended("o").await, Phase::Cancelled(_)));
    assert_eq!(fixture.tries(), ["charge"]);
    fixture.world.end().await;
}

async fn a_failed_step_is_compensated_and_a_refused_compensation_is_shown() {
    let fixture = Fixture::start(Bench::Embedded, |context| async move {
        let charged = context.step("charge").await;
        if matches!(charged, Err(Raised::Cancelled)) {
            context.shielded_step("refund").await?;
            return fail("refund-declined");
        }
        charged.map(|_| returned("charged"))
    })
    .await;
    fixture.break_step("charge");
    cancel_after_failure(&fixture).await;
    fixture.until_workflow("o", |it| it.failure.as_ref().is_some_and(|it| it.kind == "refund-declined")).await;
    assert_eq!(fixture.tries(), ["charge", "refund"]);
    fixture.world.end().await;
}

async fn a_cancellation_does_not_pass_a_failed_shielded_step() {
    let fixture = Fixture::start(Bench::Embedded, |context| async move {
        context.shielded_step("refund").await?;
        context.sleep(HOUR).await.map(|_| returned("refunded"))
    })
    .await;
    fixture.break_step("refund");
    cancel_after_failure(&fixture).await;
    fixture.until_workflow("o", |it| it.cancellation.is_some() && it.failure.is_some()).await;
    assert_eq!(fixture.tries(), ["refund"; 2], "the cancellation tries it again");
    fixture.repair_step("refund");
    fixture.resubmit(&fixture.until_event("o", Outcome::Failed).await).await;
    assert!(matches!(fixture.until_ended("o").await, Phase::Cancelled(_)));
    assert_eq!(fixture.published().await, ["refund"]);
    fixture.world.end().await;
}

async fn a_cancellation_does_not_pass_a_shielded_step_that_failed_in_a_join() {
    let fixture = Fixture::start(Bench::Embedded, |context| async move {
        let (refunded, slept) = join(context.shielded_step("refund"), context.sleep(Duration::from_secs(1))).await;
        refunded.and(slept).map(|_| returned("refunded"))
    })
    .await;
    fixture.break_step("refund");
    cancel_after_failure(&fixture).await;
    let is_decided = |it: &Workflow| it.has_ended() || (it.cancellation.is_some() && it.failure.is_some());
    assert_eq!(fixture.until_workflow("o", is_decided).await.phase, Phase::Running);
    fixture.repair_step("refund");
    fixture.resubmit(&fixture.until_event("o", Outcome::Failed).await).await;
    assert!(matches!(fixture.until_ended("o").await, Phase::Cancelled(_)));
    assert_eq!(fixture.published().await, ["refund"]);
    fixture.world.end().await;
}

async fn a_parked_cancellation_passes_a_wake_that_fails_later() {
    let fixture = Fixture::start(Bench::Embedded, |context| async move {
        context.receive(None).await?;
        fail("exception")
    })
    .await;
    fixture.break_step(PLAIN);
    let messages = [("start", ORDER), ("decision", DECISION), ("invoice", INVOICE)];
    fixture.world.send(messages.map(|(id, event_type)| message("o", id, event_type, "")).into()).await;
    fixture.until_event("o", Outcome::Deferred).await;
    fixture.send("o", "cancel", CANCEL_TYPE, "{}").await;
    fixture.world.act_and_wait(ActionKind::Skip, "invoice").await;
    assert!(matches!(fixture.until_ended("o").await, Phase::Cancelled(_)));
    fixture.world.end().await;
}

async fn a_caller_catches_the_error_of_a_child_that_was_cancelled() {
    let fixture = Fixture::start(Bench::Embedded, |context: Context| async move {
        if context.event_type == SHIPMENT {
            context.sleep(HOUR).await.expect_err("it is cancelled");
            context.shielded_step("release").await?;
            return fail("recalled");
        }
        match context.call(SHIPMENT, "shipment", "").await {
            Err(Raised::Failed(error)) => Ok(returned(&error.kind)),
            other => other.map(|_| returned("shipped")),
        }
    })
    .await;
    fixture.send("o", "start", ORDER, "").await;
    fixture.until_waiting("shipment", "sleep").await;
    fixture.send("shipment", "cancel", CANCEL_TYPE, "{}").await;
    assert_eq!(fixture.until_ended("o").await, completed("recalled"));
    assert_eq!(fixture.tries(), ["release"]);
    fixture.world.end().await;
}

async fn a_refusal_that_the_caller_catches_is_no_dead_letter() {
    let fixture = Fixture::start(Bench::Embedded, |context: Context| async move {
        if context.event_type == SHIPMENT {
            let answer = context.call(ORDER, "approval", "").await;
            context.sleep(Duration::from_secs(1)).await?;
            let Err(Raised::Failed(error)) = answer else { return Ok(returned("approved")) };
            return Ok(returned(&error.kind));
        }
        let decision = context.receive(None).await;
        if decision.is_err() {
            context.shielded_step("release").await?;
        }
        decision.and_then(|_| fail("refused"))
    })
    .await;
    fixture.send("o", "start", SHIPMENT, "").await;
    fixture.until_waiting("approval", "receive Decision").await;
    fixture.send("approval", "decision", DECISION, "no").await;
    assert_eq!(fixture.until_ended("o").await, completed("refused"));
    assert!(fixture.tries().is_empty(), "a dismissed workflow gets no cancellation");
    assert_eq!(fixture.world.peek(SOURCE, Part::DeadLetters).await.len(), 0);
    fixture.world.end().await;
}

async fn each_early_signal_expires_after_its_own_retention() {
    const RETENTION: Duration = Duration::from_secs(15);
    let setup = Setup { remembers: InboxConfig { retention: RETENTION, ..InboxConfig::default() }, ..Setup::default() };
    let fixture = Fixture::start_with(Bench::Embedded, setup, |context| async move {
        Ok(returned(&context.receive(None).await?.unwrap_or_default()))
    })
    .await;
    fixture.send("o", "old", DECISION, "old").await;
    tokio::time::sleep(RETENTION / 2).await;
    fixture.send("o", "new", DECISION, "new").await;
    assert_eq!(error_kind(&fixture.until_event("o", Outcome::DeadLettered).await), kind::NOT_RECEIVED);
    fixture.send("o", "start", ORDER, "").await;
    assert_eq!(fixture.until_ended("o").await, completed("new"));
    fixture.world.end().await;
}

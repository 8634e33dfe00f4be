//! Loops that ignore their cancellation. The start message's body has their number of rounds, or nothing for no end.

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};

use sprag_core::{
    effect::OutcomeWrite,
    outcome::Outcome,
    workflow::{CANCEL_TYPE, Ending, Phase, kind},
};

use super::fixture::{Fixture, completed, error_kind};
use crate::{
    fake_workflow::{Context, ORDER, Raised, returned},
    world::{Bench, simulated, until},
};

simulated! {
    an_endless_loop_fails_at_its_limit
    a_finite_loop_reaches_its_compensation
    a_retry_lets_a_long_loop_finish
    a_corrected_version_compensates
    a_forced_cancellation_does_not_wait_for_the_loop
}

/// The session's name selects the operations of a round. Version 2 stops at the cancellation.
async fn ignore_errors(context: Context) -> Result<Ending, Raised> {
    context.receive(None).await.expect_err("it is cancelled");
    let rounds = if context.version == 2 { 0 } else { context.body.parse().unwrap_or(u32::MAX) };
    for round in 0..rounds {
        let result = match context.session.as_str() {
            "arguments" => context.step_with("pay", &round.to_string()).await,
            "waits" => context.receive(None).await,
            "scopes" => context.scope(async |scope| scope.step("pay").await).await,
            "pairs" => futures_util::future::join(context.step("pay"), context.step("pay")).await.0,
            _ => context.step("pay").await,
        };
        result.expect_err("it is cancelled");
    }
    context.shielded_step("refund").await?;
    Ok(returned("refunded"))
}

async fn cancel(fixture: &Fixture, session: &str, rounds: &str) {
    fixture.send(session, session, ORDER, rounds).await;
    fixture.until_waiting(session, "receive Decision").await;
    fixture.send(session, &format!("cancel {session}"), CANCEL_TYPE, "").await;
}

async fn until_limit(fixture: &Fixture, session: &str, limit: u32) -> OutcomeWrite {
    let event = fixture.until_event(session, Outcome::Failed).await;
    assert_eq!(error_kind(&event), kind::LIMIT, "{session}");
    let failure = fixture.until_workflow(session, |workflow| workflow.failure.is_some()).await.failure;
    let text = failure.expect("it has failed").text;
    assert!(text.contains(&format!("after {limit} cancelled operations")), "{session}: {text}");
    event
}

async fn an_endless_loop_fails_at_its_limit() {
    let fixture = Fixture::start(Bench::Embedded, ignore_errors).await;
    for (session, limit) in [("steps", 1_000), ("waits", 1_000), ("scopes", 1_000), ("arguments", 5_000)] {
        cancel(&fixture, session, "").await;
        until_limit(&fixture, session, limit).await;
    }
    assert_eq!(fixture.tries(), [""; 0]);
    fixture.world.kill().await;
}

async fn a_finite_loop_reaches_its_compensation() {
    let fixture = Fixture::start(Bench::Embedded, ignore_errors).await;
    for (session, rounds) in [("steps", "1000"), ("pairs", "1000"), ("arguments", "4999")] {
        cancel(&fixture, session, rounds).await;
        assert_eq!(fixture.until_ended(session).await, completed("refunded"), "{session}");
    }
    assert_eq!(fixture.tries(), ["refund"; 3]);
    fixture.world.end().await;
}

async fn a_retry_lets_a_long_loop_finish() {
    let fixture = Fixture::start(Bench::Embedded, ignore_errors).await;
    cancel(&fixture, "steps", "2500").await;
    fixture.resubmit(&until_limit(&fixture, "steps", 1_000).await).await;
    assert_eq!(fixture.until_ended("steps").await, completed("refunded"));
    assert_eq!(fixture.tries(), ["refund"]);
    fixture.world.end().await;
}

async fn a_corrected_version_compensates() {
    let fixture = Fixture::start(Bench::Embedded, ignore_errors).await;
    cancel(&fixture, "steps", "").await;
    let event = until_limit(&fixture, "steps", 1_000).await;
    fixture.deploy(2, &[]).await;
    fixture.resubmit(&event).await;
    assert_eq!(fixture.until_ended("steps").await, completed("refunded"));
    assert_eq!(fixture.tries(), ["refund"]);
    fixture.world.end().await;
}

async fn a_forced_cancellation_does_not_wait_for_the_loop() {
    let rounds = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&rounds);
    let fixture = Fixture::start(Bench::Embedded, move |context: Context| {
        let counter = Arc::clone(&counter);
        async move {
            context.receive(None).await.expect_err("it is cancelled");
            context.shielded_step("release").await?;
            while context.step("pay").await.is_err() {
                counter.fetch_add(1, Ordering::Relaxed);
            }
            Ok(returned("paid"))
        }
    })
    .await;
    // The loop then begins in the step's turn, with the forced cancellation queued behind it.
    fixture.hold_step("release");
    cancel(&fixture, "s", "").await;
    until("the step is running", async || fixture.held_tries() == 1).await;
    fixture.send("s", "force", CANCEL_TYPE, r#"{"force": true, "reason": "stuck"}"#).await;
    fixture.release_step("release");
    assert_eq!(fixture.until_ended("s").await, Phase::Cancelled("stuck".to_owned()));
    assert_eq!(rounds.load(Ordering::Relaxed), 100);
    fixture.world.end().await;
}

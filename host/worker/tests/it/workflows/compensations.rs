//! A cancellation leads to the compensation once. Neither it nor a dismissal leads to further forward work.

use std::time::Duration;

use futures_util::future::{join, try_join};
use sprag_core::{
    action::ActionKind,
    outcome::Outcome,
    workflow::{CANCEL_TYPE, Ending, Phase, kind},
};

use super::{
    fixture::{BROKEN, Fixture, PLAIN, completed, error_kind},
    interruptions::{cancel_after_failure, fail},
};
use crate::{
    fake_workflow::{BATCH, Context, DECISION, INVOICE, ORDER, Raised, SHIPMENT, message, returned},
    world::{Bench, HOUR, simulated, until},
};

simulated! {
    an_untried_step_does_not_run_during_the_compensation
    a_scope_ends_only_after_its_cancelled_callee
    a_cancelled_call_waits_for_its_blocked_callee_and_returns_its_result
    a_cancellation_replaces_a_bad_signal_and_waits_for_the_callee_beside_it
    a_running_step_reports_its_failure_during_a_cancellation
    a_cancellation_does_not_resume_a_retry_loop
    a_dismissed_child_gets_no_cancellation
    a_second_cancellation_spares_a_compensating_child
    a_cancelled_child_may_wrap_its_cancellation
    a_cancelled_child_may_rethrow_the_failure_of_its_running_step
    a_dismissal_does_not_resume_a_retry_loop
    a_dismissal_does_not_repeat_a_refund
    a_dismissal_does_not_retry_a_shielded_step
    a_dismissal_ends_a_child_that_has_compensated_by_a_call
    two_failed_children_in_one_session_both_settle
    a_start_behind_a_possible_end_is_a_dead_letter
}

const SECOND: Duration = Duration::from_secs(1);

async fn cancel_during(fixture: &Fixture, step: &str) {
    fixture.hold_step(step);
    fixture.send("o", "start", ORDER, "").await;
    until("the step runs", async || fixture.tries() == [step]).await;
    fixture.send("o", "cancel", CANCEL_TYPE, "{}").await;
    // Virtual time advances only once the host has done all that it can.
    tokio::time::sleep(SECOND).await;
    assert_eq!(fixture.tries(), [step], "the compensation waits for the running try");
    fixture.release_step(step);
}

async fn assert_cancelled(fixture: Fixture, tries: &[&str]) {
    assert!(matches!(fixture.until_ended("o").await, Phase::Cancelled(_)));
    assert_eq!(fixture.tries(), tries);
    fixture.world.end().await;
}

async fn an_untried_step_does_not_run_during_the_compensation() {
    let fixture = Fixture::start(Bench::Embedded, |context| async move {
        context.step("reserve").await?;
        let mut charge = context.step("charge");
        let joined = try_join(&mut charge, context.receive(None)).await;
        context.shielded_step("release").await?;
        joined.map(|_| returned("bought"))
    })
    .await;
    cancel_during(&fixture, "reserve").await;
    assert_cancelled(fixture, &["reserve", "release"]).await;
}

async fn a_scope_ends_only_after_its_cancelled_callee() {
    let fixture = Fixture::start(Bench::Embedded, |context: Context| async move {
        if context.event_type == SHIPMENT {
            return context.step("ship").await.map(|_| returned("shipped"));
        }
        let shipped = context.scope(|scope| try_join(scope.call(SHIPMENT, "shipment", ""), scope.sleep(HOUR))).await;
        context.shielded_step("refund").await?;
        shipped.map(|_| returned("shipped"))
    })
    .await;
    cancel_during(&fixture, "ship").await;
    assert_cancelled(fixture, &["ship", "refund"]).await;
}

async fn a_cancelled_call_waits_for_its_blocked_callee_and_returns_its_result() {
    let fixture = Fixture::start(Bench::Embedded, |context: Context| async move {
        if context.call(INVOICE, "blocked", "").await.is_ok() {
            context.shielded_step("refund").await?;
        }
        context.step("ship").await.map(|_| returned("shipped"))
    })
    .await;
    fixture.break_step(PLAIN);
    fixture.send("blocked", "other", INVOICE, "").await;
    fixture.send("o", "start", ORDER, "").await;
    fixture.until_event("blocked", Outcome::Deferred).await;
    fixture.send("o", "cancel", CANCEL_TYPE, "{}").await;
    tokio::time::sleep(SECOND * 5).await;
    assert!(fixture.workflow("o").await.expect("it is stored").is_running());

    fixture.repair_step(PLAIN);
    fixture.world.act_and_wait(ActionKind::Skip, "other").await;
    assert_cancelled(fixture, &[PLAIN, PLAIN, "refund"]).await;
}

async fn a_cancellation_replaces_a_bad_signal_and_waits_for_the_callee_beside_it() {
    let fixture = Fixture::start(Bench::Embedded, |context: Context| async move {
        let billed = context.scope(|scope| async move {
            let decision = async { scope.receive(None).await.and_then(|_| fail("exception")) };
            try_join(scope.call(INVOICE, "billing", ""), decision).await
        });
        match billed.await {
            Err(Raised::Cancelled) => context.shielded_step("waive").await.and(Err(Raised::Cancelled)),
            other => other.map(|_| returned("billed")),
        }
    })
    .await;
    fixture.send("o", "decision", DECISION, "bad").await;
    cancel_during(&fixture, PLAIN).await;
    assert_cancelled(fixture, &[PLAIN, "waive"]).await;
}

async fn a_running_step_reports_its_failure_during_a_cancellation() {
    let fixture = Fixture::start(Bench::Embedded, |context: Context| async move {
        let payment = async {
            if matches!(context.step("charge").await, Err(Raised::Failed(_))) {
                context.shielded_step("release").await?;
            }
            context.step("notify").await
        };
        let (decision, paid) = join(context.receive(None), payment).await;
        decision.and(paid).map(|_| returned("decided"))
    })
    .await;
    fixture.break_step("charge");
    cancel_during(&fixture, "charge").await;
    assert_cancelled(fixture, &["charge", "release"]).await;
}

async fn a_second_cancellation_spares_a_compensating_child() {
    let fixture = Fixture::start(Bench::Embedded, |context: Context| async move {
        if context.event_type == SHIPMENT {
            context.step("recall").await?;
            context.sleep(SECOND).await?;
            return context.step("refund").await.map(|_| returned("refunded"));
        }
        let decision = context.receive(None).await;
        context.shielded_call(SHIPMENT, "o").await?;
        context.shielded_step("notify").await?;
        decision.map(|_| returned("decided"))
    })
    .await;
    fixture.send("o", "start", ORDER, "").await;
    fixture.send("o", "first", CANCEL_TYPE, "{}").await;
    until("the compensation runs", async || fixture.tries() == ["recall"]).await;
    fixture.send("o", "second", CANCEL_TYPE, "{}").await;
    until("the compensation ends", async || fixture.tries() == ["recall", "refund", "notify"]).await;
    assert_eq!(fixture.world.outcome("second").await, Some(Outcome::Skipped));
    fixture.world.end().await;
}

async fn a_cancelled_child_may_wrap_its_cancellation() {
    for tries in [&["reserve", "release", "refund"][..], &["reserve", "refund"]] {
        let fixture = Fixture::start(Bench::Embedded, move |context: Context| async move {
            if context.event_type == ORDER {
                let shipped = context.call(SHIPMENT, "shipment", "").await;
                context.shielded_step("refund").await?;
                return shipped.map(|_| returned("shipped"));
            }
            context.step("reserve").await?;
            if context.sleep(HOUR).await.is_err() && tries.contains(&"release") {
                context.shielded_step("release").await?;
            }
            fail("not-shipped")
        })
        .await;
        cancel_during(&fixture, "reserve").await;
        assert_cancelled(fixture, tries).await;
    }
}

async fn a_cancelled_child_may_rethrow_the_failure_of_its_running_step() {
    let fixture = Fixture::start(Bench::Embedded, |context: Context| async move {
        if context.event_type == ORDER {
            let shipped = context.call(SHIPMENT, "shipment", "").await;
            context.shielded_step("refund").await?;
            return shipped.map(|_| returned("shipped"));
        }
        let reserved = context.step("reserve").await;
        context.shielded_step("release").await?;
        reserved.map(|_| returned("reserved"))
    })
    .await;
    fixture.break_step("reserve");
    cancel_during(&fixture, "reserve").await;
    assert_cancelled(fixture, &["reserve", "release", "refund"]).await;
}

/// An order catches the child's error, directly and through a workflow in between. The step `charge` is broken.
async fn assert_dismissed<F>(child: fn(Context) -> F, tries: &[&str])
where
    F: Future<Output = Result<Ending, Raised>> + Send + 'static,
{
    for callee in [SHIPMENT, BATCH] {
        let fixture = Fixture::start(Bench::Embedded, move |context: Context| async move {
            if context.event_type == SHIPMENT {
                return child(context).await;
            }
            if context.event_type == BATCH {
                return context.call(SHIPMENT, "leaf", "").await.map(|_| returned("shipped"));
            }
            match context.call(callee, "callee", "").await {
                Err(Raised::Failed(error)) => Ok(returned(&error.kind)),
                other => other.map(|_| returned("shipped")),
            }
        })
        .await;
        fixture.break_step("charge");
        fixture.send("o", "start", ORDER, "").await;
        assert_eq!(fixture.until_ended("o").await, completed(BROKEN), "{callee}");
        assert_eq!(fixture.tries(), tries, "{callee}");
        fixture.world.end().await;
    }
}

async fn retry_unless_broken(context: Context) -> Result<Ending, Raised> {
    loop {
        match context.step("charge").await {
            Ok(_) => return Ok(returned("charged")),
            Err(Raised::Failed(error)) if error.kind == BROKEN => return Err(Raised::Failed(error)),
            Err(_) => context.sleep(SECOND).await?,
        };
    }
}

async fn a_dismissal_does_not_resume_a_retry_loop() {
    assert_dismissed(retry_unless_broken, &["charge"]).await;
}

async fn a_cancellation_does_not_resume_a_retry_loop() {
    let fixture = Fixture::start(Bench::Embedded, retry_unless_broken).await;
    fixture.break_step("charge");
    cancel_after_failure(&fixture).await;
    assert_cancelled(fixture, &["charge"]).await;
}

async fn a_dismissed_child_gets_no_cancellation() {
    let child = |context: Context| async move {
        match context.step("charge").await {
            Ok(_) => Ok(returned("charged")),
            Err(Raised::Failed(error)) if error.kind == BROKEN => Err(Raised::Failed(error)),
            Err(error) => context.shielded_step("release").await.and(Err(error)),
        }
    };
    assert_dismissed(child, &["charge"]).await;
}

async fn a_dismissal_does_not_repeat_a_refund() {
    let child = |context: Context| async move {
        context.shielded_step("refund").await?;
        if matches!(context.step("notify").await, Err(Raised::Cancelled)) {
            context.shielded_step("refund").await?;
        }
        fail(BROKEN)
    };
    assert_dismissed(child, &["refund", "notify"]).await;
}

async fn a_dismissal_does_not_retry_a_shielded_step() {
    let child = |context: Context| async move { context.shielded_step("charge").await.map(|_| returned("charged")) };
    assert_dismissed(child, &["charge"]).await;
}

async fn a_dismissal_ends_a_child_that_has_compensated_by_a_call() {
    let child = |context: Context| async move {
        let charged = context.step("charge").await;
        context.shielded_call(INVOICE, "credit note").await?;
        charged.map(|_| returned("charged"))
    };
    assert_dismissed(child, &["charge", PLAIN]).await;
}

async fn two_failed_children_in_one_session_both_settle() {
    let fixture = Fixture::start(Bench::Embedded, |context: Context| async move {
        if context.event_type != ORDER {
            return context.step("charge").await.map(|_| returned("charged"));
        }
        let (one, other) = join(context.call(SHIPMENT, "callees", ""), context.call(BATCH, "callees", "")).await;
        Ok(returned(if one.is_err() && other.is_err() { "both failed" } else { "charged" }))
    })
    .await;
    fixture.break_step("charge");
    fixture.send("o", "start", ORDER, "").await;
    assert_eq!(fixture.until_ended("o").await, completed("both failed"));
    assert_eq!(fixture.tries(), ["charge", "charge"]);
    fixture.world.end().await;
}

async fn a_start_behind_a_possible_end_is_a_dead_letter() {
    for last in [CANCEL_TYPE, DECISION] {
        let fixture = Fixture::start(Bench::Embedded, |context: Context| async move {
            context.receive(None).await.map(|_| returned(&context.body))
        })
        .await;
        let messages = [("first", ORDER, "1"), ("last", last, "{}"), ("second", ORDER, "2")];
        fixture.world.send(messages.map(|(id, event_type, body)| message("o", id, event_type, body)).into()).await;
        let second = fixture.until_event("o", Outcome::DeadLettered).await;
        assert_eq!(error_kind(&second), kind::STILL_RUNNING);
        fixture.until_ended("o").await;
        fixture.resubmit(&second).await;
        fixture.send("o", "decision", DECISION, "").await;
        assert_eq!(fixture.until_ended("o").await, completed("2"));
        fixture.world.end().await;
    }
}

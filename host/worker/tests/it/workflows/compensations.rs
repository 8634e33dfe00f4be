//! A cancellation or a dismissal leads to the compensation once, and to no further forward work.

use std::time::Duration;

use futures_util::future::{join, try_join};
use sprag_core::{
    outcome::Outcome,
    workflow::{CANCEL_TYPE, Ending, Phase, kind},
};

use super::{
    fixture::{BROKEN, Fixture, PLAIN, completed, error_kind},
    interruptions::{cancel_after_failure, fail},
};
use crate::{
    fake_workflow::{BATCH, Context, DECISION, INVOICE, ORDER, Raised, SHIPMENT, message, race, returned},
    world::{Bench, HOUR, simulated, until},
};

simulated! {
    an_untried_step_does_not_run_during_the_compensation
    a_wait_beside_a_call_is_not_cancelled_before_the_callee_has_ended
    a_timeout_ends_the_wait_for_a_cancelled_callee
    a_bad_signal_beside_a_call_is_not_replaced_before_the_callee_has_ended
    an_untried_compensation_precedes_the_cancellation
    a_cancellation_does_not_resume_a_retry_loop
    a_dismissal_reaches_a_catch_that_rethrows
    a_dismissal_repeats_a_compensation_only_once_an_operator_confirms
    a_doubtful_compensation_stays_for_an_operator
    a_second_cancellation_spares_a_compensating_child
    a_cancelled_child_may_wrap_its_cancellation
    a_cancellation_does_not_repeat_or_replace_a_successful_step
    a_catch_that_rethrows_compensates_after_a_successful_step
    a_dismissal_does_not_resume_a_retry_loop
    a_dismissal_does_not_repeat_a_refund
    a_dismissal_does_not_retry_a_protected_step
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
    fixture.release_step(step);
}

async fn assert_cancelled(fixture: Fixture, tries: &[&str]) {
    assert!(matches!(fixture.until_ended("o").await, Phase::Cancelled(_)));
    assert_eq!(fixture.tries(), tries);
    fixture.world.end().await;
}

async fn assert_refused(fixture: Fixture, session: &str, tries: &[&str]) {
    let workflow = fixture.until_workflow(session, |it| it.cancellation.is_some() && it.failure.is_some()).await;
    assert!(workflow.failure.is_some_and(|failure| failure.text.contains("The cancellation is pending")));
    assert_eq!(workflow.raised_error.filter(|_| session != "o"), None, "its caller must not dismiss it");
    assert_eq!(fixture.tries(), tries);
    fixture.world.end().await;
}

async fn an_untried_step_does_not_run_during_the_compensation() {
    let fixture = Fixture::start(Bench::Embedded, |context| async move {
        context.step("reserve").await?;
        let mut charge = context.limited_step("charge", HOUR);
        let joined = try_join(&mut charge, context.receive(None)).await;
        context.step("release").await?;
        joined.map(|_| returned("bought"))
    })
    .await;
    cancel_during(&fixture, "reserve").await;
    assert_cancelled(fixture, &["reserve", "release"]).await;
}

async fn a_wait_beside_a_call_is_not_cancelled_before_the_callee_has_ended() {
    let fixture = Fixture::start(Bench::Embedded, |context: Context| async move {
        if context.event_type == SHIPMENT {
            return context.step("ship").await.map(|_| returned("shipped"));
        }
        if race(context.call(SHIPMENT, "shipment", ""), context.sleep(HOUR)).await.is_err() {
            context.step("refund").await?;
        }
        context.receive(None).await.map(|_| returned("rated"))
    })
    .await;
    cancel_during(&fixture, "ship").await;
    assert_cancelled(fixture, &["ship"]).await;
}

async fn a_timeout_ends_the_wait_for_a_cancelled_callee() {
    let fixture = Fixture::start(Bench::Embedded, |context: Context| async move {
        let billed = race(context.call(INVOICE, "blocked", ""), context.sleep(SECOND * 5)).await;
        context.step("refund").await?;
        billed.map(|_| returned("billed"))
    })
    .await;
    fixture.break_step(PLAIN);
    fixture.send("blocked", "other", INVOICE, "").await;
    fixture.send("o", "start", ORDER, "").await;
    fixture.until_event("blocked", Outcome::Deferred).await;
    fixture.send("o", "cancel", CANCEL_TYPE, "{}").await;
    assert_cancelled(fixture, &[PLAIN, "refund"]).await;
}

async fn a_bad_signal_beside_a_call_is_not_replaced_before_the_callee_has_ended() {
    let fixture = Fixture::start(Bench::Embedded, |context: Context| async move {
        match race(context.call(INVOICE, "billing", ""), context.receive(None)).await {
            Ok(Some(text)) if text == "bad" => fail("exception"),
            Ok(_) => context.sleep(HOUR).await.map(|_| returned("billed")),
            Err(error) => context.step("waive").await.and(Err(error)),
        }
    })
    .await;
    fixture.send("o", "decision", DECISION, "bad").await;
    cancel_during(&fixture, PLAIN).await;
    assert_cancelled(fixture, &[PLAIN]).await;
}

async fn an_untried_compensation_precedes_the_cancellation() {
    let fixture = Fixture::start(Bench::Embedded, |context: Context| async move {
        let payment = async {
            context.limited_step("charge", HOUR).await.expect_err("it is broken");
            context.limited_step("release", HOUR).await
        };
        try_join(context.receive(None), payment).await.map(|_| returned("decided"))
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
        context.protected_call(SHIPMENT, "o").await?;
        context.step("notify").await?;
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
                context.step("refund").await?;
                return shipped.map(|_| returned("shipped"));
            }
            context.step("reserve").await?;
            if context.sleep(HOUR).await.is_err() && tries.contains(&"release") {
                context.step("release").await?;
            }
            fail("not-shipped")
        })
        .await;
        cancel_during(&fixture, "reserve").await;
        assert_cancelled(fixture, tries).await;
    }
}

async fn a_cancellation_does_not_repeat_or_replace_a_successful_step() {
    for second_step in ["card", "bank transfer", "bill"] {
        let fixture = Fixture::start(Bench::Embedded, move |context| async move {
            if context.limited_step("card", HOUR).await.is_err() {
                context.sleep(SECOND).await?;
                context.limited_step(second_step, HOUR).await?;
                if second_step == "bill" {
                    return Ok(returned("billed"));
                }
            }
            fail("exception")
        })
        .await;
        cancel_after_failure(&fixture).await;
        assert_refused(fixture, "o", &["card"]).await;
    }
}

async fn a_catch_that_rethrows_compensates_after_a_successful_step() {
    for kind in ["exception", "needs-review"] {
        let fixture = Fixture::start(Bench::Embedded, move |context| async move {
            if let Err(error) = context.limited_step("charge", HOUR).await {
                context.step("refund").await?;
                context.step("release").await?;
                return Err(error);
            }
            fail(kind)
        })
        .await;
        cancel_after_failure(&fixture).await;
        assert_cancelled(fixture, &["charge", "refund", "release"]).await;
    }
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
        match context.limited_step("charge", HOUR).await {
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
    assert_refused(fixture, "o", &["charge"]).await;
}

async fn a_dismissal_reaches_a_catch_that_rethrows() {
    let child = |context: Context| async move {
        match context.limited_step("charge", HOUR).await {
            Ok(_) => Ok(returned("charged")),
            Err(Raised::Failed(error)) if error.kind == BROKEN => Err(Raised::Failed(error)),
            Err(error) => context.step("release").await.and(Err(error)),
        }
    };
    assert_dismissed(child, &["charge", "release"]).await;
}

async fn a_dismissal_repeats_a_compensation_only_once_an_operator_confirms() {
    for last in ["notify", "declined", "sleep"] {
        let fixture = Fixture::start(Bench::Embedded, move |context: Context| async move {
            if context.event_type == ORDER {
                let is_shipped = context.call(SHIPMENT, "shipment", "").await.is_ok();
                return Ok(returned(&is_shipped.to_string()));
            }
            context.limited_step("notify", HOUR).await?;
            context.step("refund").await?;
            let last = if last == "sleep" { context.sleep(SECOND) } else { context.limited_step(last, HOUR) };
            if matches!(last.await, Err(Raised::Cancelled)) {
                context.step("release").await?;
                return context.step("refund").await.and(Err(Raised::Cancelled));
            }
            fail(BROKEN)
        })
        .await;
        let count_refunds = || fixture.tries().iter().filter(|name| *name == "refund").count();
        fixture.break_step("declined");
        fixture.send("o", "start", ORDER, "").await;
        fixture.until_workflow("shipment", |it| it.cancellation.is_some() && it.failure.is_some()).await;
        let event = fixture.until_event("shipment", Outcome::Failed).await;
        assert_eq!(error_kind(&event), kind::REPAIR_REFUSED, "{last}");
        assert_eq!(count_refunds(), 1, "{last}");
        fixture.resubmit(&event).await;
        assert_eq!(fixture.until_ended("o").await, completed("false"), "{last}");
        assert_eq!(count_refunds(), 2, "{last}");
        fixture.world.end().await;
    }
}

async fn a_doubtful_compensation_stays_for_an_operator() {
    for doubt in ["repeats a step", "needs a result"] {
        let fixture = Fixture::start(Bench::Embedded, move |context: Context| async move {
            if context.event_type == ORDER {
                let is_shipped = context.call(SHIPMENT, "shipment", "").await.is_ok();
                return Ok(returned(&is_shipped.to_string()));
            }
            context.step("audit").await?;
            let Err(error) = context.limited_step("check", HOUR).await else { return fail("no-stock") };
            if doubt == "repeats a step" {
                context.step("audit").await?;
            }
            let receipt = context.step("refund").await?;
            if doubt == "needs a result" && receipt.is_none() { fail("exception") } else { Err(error) }
        })
        .await;
        fixture.send("o", "start", ORDER, "").await;
        assert_refused(fixture, "shipment", &["audit", "check"]).await;
    }
}

async fn a_dismissal_does_not_repeat_a_refund() {
    let child = |context: Context| async move {
        context.step("refund").await?;
        if matches!(context.limited_step("notify", HOUR).await, Err(Raised::Cancelled)) {
            context.step("refund").await?;
        }
        fail(BROKEN)
    };
    assert_dismissed(child, &["refund", "notify"]).await;
}

async fn a_dismissal_does_not_retry_a_protected_step() {
    let child = |context: Context| async move { context.step("charge").await.map(|_| returned("charged")) };
    assert_dismissed(child, &["charge"]).await;
}

async fn a_dismissal_ends_a_child_that_has_compensated_by_a_call() {
    let child = |context: Context| async move {
        let charged = context.limited_step("charge", HOUR).await;
        context.protected_call(INVOICE, "credit note").await?;
        charged.map(|_| returned("charged"))
    };
    assert_dismissed(child, &["charge", PLAIN]).await;
}

async fn two_failed_children_in_one_session_both_settle() {
    let fixture = Fixture::start(Bench::Embedded, |context: Context| async move {
        if context.event_type != ORDER {
            return context.limited_step("charge", HOUR).await.map(|_| returned("charged"));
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

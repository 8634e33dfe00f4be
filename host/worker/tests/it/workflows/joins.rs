//! Operations that fail before the function awaits them.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::future::{join, join_all};
use sprag_api::EventAction;
use sprag_core::{
    action::ActionKind,
    effect::OutcomeWrite,
    outcome::{Failure, Outcome},
    workflow::{Ending, Phase, kind},
};

use super::{
    fixture::{BROKEN, DISCARD, Fixture, PLAIN, completed, error_kind},
    on_atomic_engines,
};
use crate::{
    fake_workflow::{Context, DECISION, INVOICE, ORDER, Raised, SHIPMENT, Thrown, returned},
    world::{Bench, HOUR, Setup, operator, retries, wish_for},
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
    a_reworded_error_reopens_the_step_that_caused_it
    a_tolerated_failure_with_the_same_text_stays
    a_summary_error_suggests_the_step_to_name
    a_named_step_that_the_function_has_acted_on_is_refused
    a_number_selects_one_round_of_a_loop
    a_failure_stored_by_release_0_6_0_is_repaired
    a_resubmission_tries_each_failure_of_a_join_only_once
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

async fn resubmit_steps(fixture: &Fixture, wake: &OutcomeWrite, steps: &[&str]) {
    let steps = steps.iter().map(|step| (*step).to_owned()).collect();
    let request = EventAction { steps, ..wish_for(ActionKind::Resubmit, wake.event_id.as_str(), None) };
    let action = fixture.world.operations.actions.act(request, &operator()).await.expect("it is accepted");
    fixture.world.answered(action.id).await;
}

async fn failure_of_order(fixture: &Fixture) -> Failure {
    fixture.until_event("o", Outcome::Failed).await.error.expect("it has failed")
}

/// Its error has neither the text of the step's failure, nor a cause.
async fn summarize(context: Context) -> Result<Ending, Raised> {
    let summary = |_| Raised::Failed(Failure::new("incomplete", "1 of 2 failed").into());
    pay_and_reserve(&context).await.map(|()| returned("paid")).map_err(summary)
}

async fn a_reworded_error_reopens_the_step_that_caused_it(bench: Bench) {
    let fixture = Fixture::start(bench, |context| async move {
        let Err(Raised::Failed(cause)) = pay_and_reserve(&context).await else { return Ok(returned("paid")) };
        Err(Raised::Failed(Thrown { failure: Failure::new("incomplete", "1 of 2 failed"), ..cause }))
    })
    .await;
    let wake = fail_in_join(&fixture).await;
    assert_eq!(wake.error, Some(Failure::new("incomplete", "step pay: 1 of 2 failed")));
    fixture.repair_step("pay");
    fixture.resubmit(&wake).await;
    assert_eq!(fixture.until_ended("o").await, completed("paid"));
    assert_eq!(fixture.tries(), ["pay", "reserve", "pay"]);
    fixture.world.end().await;
}

async fn a_tolerated_failure_with_the_same_text_stays(bench: Bench) {
    let fixture = Fixture::start(bench, |context| async move {
        let (required, optional) = (context.step("pay"), context.step("pay"));
        let ((required, optional), _) = join(join(required, optional), context.sleep(Duration::from_secs(2))).await;
        required.map(|_| returned(if optional.is_ok() { "both" } else { "one" }))
    })
    .await;
    fixture.break_step("pay");
    fixture.send("o", "start", ORDER, "").await;
    let wake = fixture.until_event("o", Outcome::Failed).await;
    fixture.repair_step("pay");
    fixture.resubmit(&wake).await;
    assert_eq!(fixture.until_ended("o").await, completed("one"));
    assert_eq!(fixture.published().await, ["pay"]);
    fixture.world.end().await;
}

async fn a_summary_error_suggests_the_step_to_name(bench: Bench) {
    let fixture = Fixture::start(bench, summarize).await;
    let wake = fail_in_join(&fixture).await;
    fixture.repair_step("pay");
    fixture.resubmit(&wake).await;
    let repeated = failure_of_order(&fixture).await;
    assert!(repeated.text.contains(&format!("`sprag resubmit {} --step pay`", wake.event_id)), "{repeated:?}");

    resubmit_steps(&fixture, &wake, &["pay", "reserve"]).await;
    let refusal = failure_of_order(&fixture).await;
    assert!(refusal.kind == kind::REPAIR_REFUSED && refusal.text.contains("no failed step \"reserve\""), "{refusal:?}");
    // A later resubmission does not repeat the names.
    fixture.resubmit(&wake).await;
    assert_eq!(failure_of_order(&fixture).await.kind, "incomplete");
    assert_eq!(fixture.tries(), ["pay", "reserve"]);

    resubmit_steps(&fixture, &wake, &["pay"]).await;
    assert_eq!(fixture.until_ended("o").await, completed("paid"));
    assert_eq!(fixture.tries(), ["pay", "reserve", "pay"]);
    assert_eq!(fixture.distinct_keys(), 2);
    fixture.world.end().await;
}

async fn a_named_step_that_the_function_has_acted_on_is_refused(bench: Bench) {
    let fixture = Fixture::start(bench, |context| async move {
        if context.step("pay").await.is_ok() {
            return Ok(returned("paid"));
        }
        context.step("release").await?;
        Err(Raised::Failed(Failure::new("incomplete", "not paid").into()))
    })
    .await;
    fixture.break_step("pay");
    fixture.send("o", "start", ORDER, "").await;
    let wake = fixture.until_event("o", Outcome::Failed).await;
    fixture.repair_step("pay");
    resubmit_steps(&fixture, &wake, &["pay"]).await;
    let refusal = failure_of_order(&fixture).await;
    assert!(refusal.kind == kind::REPAIR_REFUSED && refusal.text.contains("has acted on"), "{refusal:?}");
    assert_eq!(fixture.tries(), ["pay", "release"]);
    fixture.world.end().await;
}

async fn a_number_selects_one_round_of_a_loop(bench: Bench) {
    let fixture = Fixture::start(bench, |context| async move {
        let mut is_paid = false;
        for _ in 0..2 {
            is_paid = join(context.step("pay"), context.sleep(Duration::from_secs(2))).await.0.is_ok();
        }
        if is_paid { Ok(returned("paid")) } else { Err(Raised::Failed(Failure::new("incomplete", "not paid").into())) }
    })
    .await;
    fixture.break_step("pay");
    fixture.send("o", "start", ORDER, "").await;
    let wake = fixture.until_event("o", Outcome::Failed).await;
    fixture.repair_step("pay");
    resubmit_steps(&fixture, &wake, &["pay"]).await;
    assert_eq!(failure_of_order(&fixture).await.kind, kind::REPAIR_REFUSED);
    // The timeline has a step, a sleep, a step and a sleep.
    resubmit_steps(&fixture, &wake, &["3"]).await;
    assert_eq!(fixture.until_ended("o").await, completed("paid"));
    assert_eq!(fixture.published().await, ["pay"]);
    fixture.world.end().await;
}

/// Such a record has no causes, and neither has the error of a component that was built then.
async fn a_failure_stored_by_release_0_6_0_is_repaired(bench: Bench) {
    let reports_causes = Arc::new(AtomicBool::new(false));
    let is_rebuilt = Arc::clone(&reports_causes);
    let fixture = Fixture::start(bench, move |context| {
        let is_rebuilt = is_rebuilt.load(Ordering::SeqCst);
        async move {
            match pay_and_reserve(&context).await {
                Err(Raised::Failed(error)) if !is_rebuilt => Err(Raised::Failed(error.failure.into())),
                result => result.map(|()| returned("paid")),
            }
        }
    })
    .await;
    let wake = fail_in_join(&fixture).await;
    let record = serde_json::to_value(fixture.workflow("o").await).expect("it is JSON");
    assert!(record["failure"].is_object() && record.get("failure_causes").is_none(), "{record}");

    // The first resubmission finds the cause, and the second repeats it.
    fixture.repair_step("pay");
    reports_causes.store(true, Ordering::SeqCst);
    fixture.resubmit(&wake).await;
    assert_eq!(failure_of_order(&fixture).await, Failure::new(BROKEN, "step pay: pay"));
    fixture.resubmit(&wake).await;
    assert_eq!(fixture.until_ended("o").await, completed("paid"));
    assert_eq!(fixture.tries(), ["pay", "reserve", "pay"]);
    fixture.world.end().await;
}

async fn a_resubmission_tries_each_failure_of_a_join_only_once(bench: Bench) {
    let fixture = Fixture::start(bench, |context| async move {
        let steps = join_all(["pay", "ship", "bill"].map(|name| context.step(name)));
        for result in join(steps, context.sleep(Duration::from_secs(2))).await.0 {
            result?;
        }
        Ok(returned("done"))
    })
    .await;
    for name in ["pay", "ship", "bill"] {
        fixture.break_step(name);
    }
    fixture.send("o", "start", ORDER, "").await;
    let wake = fixture.until_event("o", Outcome::Failed).await;
    fixture.repair_step("pay");
    fixture.resubmit(&wake).await;
    fixture.until_workflow("o", |order| order.failed_step.as_deref() == Some("step ship")).await;
    assert_eq!(fixture.tries()[3..], ["pay", "ship"]);
    fixture.world.end().await;
}

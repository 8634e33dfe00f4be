//! A workflow, its caller and its callees when one of them fails, is skipped or is cancelled.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use sprag_api::erasure::Forget;
use sprag_core::{
    action::{ActionKind, ActionState},
    call,
    effect::OutcomeWrite,
    outcome::Outcome,
    workflow::{CANCEL_TYPE, Ending, Phase, Wait, Workflow, keys, kind},
};
use sprag_operations::{OperationsConfig, erasure::ErasureConfig};
use sprag_store::{
    Retention,
    query::{EventFilter, Page},
};
use sprag_worker::InboxConfig;

use super::{
    fixture::{BROKEN, Fixture, PLAIN, POISON, completed, error_kind, final_answer},
    on_atomic_engines,
};
use crate::{
    assembly,
    erasure::NoRemnants,
    fake_workflow::{Context, INVOICE, ORDER, Raised, SHIPMENT, returned},
    world::{Bench, ENDPOINT, HOUR, Setup, operator, until},
};

on_atomic_engines! {
    a_skip_ends_the_workflow_and_cancels_its_callees
    a_skipped_session_ends_the_workflow_and_cancels_its_callees
    a_forced_cancellation_runs_no_code
    a_callee_is_repaired_before_its_caller_is_resubmitted
    a_callee_is_repaired_after_its_caller_is_resubmitted
    a_handled_failure_dismisses_the_callee
    a_repair_overtakes_a_dismissal
    a_cancellation_passes_over_a_shielded_call
    a_cancelled_plain_callee_is_dismissed_when_it_fails
}

crate::bench::on_bench! { virtual_time Embedded:
    one_resubmission_calls_a_skipped_callee_again
    a_dead_letter_can_be_dismissed_after_the_retention
    a_dead_letter_can_be_erased_after_the_retention
}

/// An order that pays while its shipment sleeps, and would compensate a cancellation.
async fn order_with_shipment(context: Context) -> Result<Ending, Raised> {
    if context.event_type == SHIPMENT {
        context.sleep(HOUR).await?;
        return Ok(returned("delivered"));
    }
    let shipment = context.call(SHIPMENT, "shipment", "");
    context.step("pay").await?;
    if shipment.await.is_err() {
        context.shielded_step("refund").await?;
    }
    Ok(returned("done"))
}

/// `skip` gets the id of the order's failed event.
async fn assert_skip_ends_all(bench: Bench, skip: impl AsyncFn(&Fixture, &str) -> ActionState) {
    let fixture = Fixture::start(bench, order_with_shipment).await;
    fixture.break_step("pay");
    let caller = fixture.call("o", "").await;
    let wake = fixture.until_event("o", Outcome::Failed).await;
    fixture.until_waiting("shipment", "sleep").await;

    let state = skip(&fixture, wake.event_id.as_str()).await;
    assert!(matches!(state, ActionState::Applied { .. }), "{state:?}");
    let Phase::Failed(failure) = fixture.until_ended("o").await else { panic!("the order has not failed") };
    assert_eq!(failure.kind, call::kind::SKIPPED);
    assert_eq!(final_answer(caller).await, Err(failure));
    assert!(matches!(fixture.until_ended("shipment").await, Phase::Cancelled(_)));
    assert_eq!(fixture.tries(), ["pay"]);
    fixture.world.end().await;
}

async fn a_skip_ends_the_workflow_and_cancels_its_callees(bench: Bench) {
    let skip = async |fixture: &Fixture, event: &str| fixture.world.act_and_wait(ActionKind::Skip, event).await;
    assert_skip_ends_all(bench, skip).await;
}

async fn a_skipped_session_ends_the_workflow_and_cancels_its_callees(bench: Bench) {
    assert_skip_ends_all(bench, async |fixture: &Fixture, _: &str| fixture.world.skip_session("o").await).await;
}

async fn a_forced_cancellation_runs_no_code(bench: Bench) {
    let fixture = Fixture::start(bench, order_with_shipment).await;
    let caller = fixture.call("o", "").await;
    fixture.until_workflow("o", |order| order.waiting_for() == ["call Shipment at orders"]).await;
    fixture.until_waiting("shipment", "sleep").await;

    fixture.send("o", "cancel", CANCEL_TYPE, r#"{"force": true, "reason": "stuck"}"#).await;
    assert_eq!(fixture.until_ended("o").await, Phase::Cancelled("stuck".to_owned()));
    assert_eq!(final_answer(caller).await.expect_err("it was cancelled").kind, kind::CANCELLED);
    assert!(matches!(fixture.until_ended("shipment").await, Phase::Cancelled(_)));
    assert_eq!(fixture.tries(), ["pay"]);
    fixture.world.end().await;
}

/// `order` names the sessions whose failed events are resubmitted.
async fn assert_repair_continues(bench: Bench, order: [&str; 2]) {
    let fixture = Fixture::start(bench, |context| async move {
        let reply = context.call(INVOICE, "invoice", "").await?;
        Ok(returned(&reply.unwrap_or_default()))
    })
    .await;
    fixture.break_step(PLAIN);
    fixture.send("o", "start", ORDER, "").await;
    assert_eq!(error_kind(&fixture.until_event("o", Outcome::Failed).await), BROKEN);

    fixture.repair_step(PLAIN);
    for session in order {
        fixture.resubmit(&fixture.until_event(session, Outcome::Failed).await).await;
    }
    assert_eq!(fixture.until_ended("o").await, completed(PLAIN));
    assert_eq!(fixture.tries(), [PLAIN, PLAIN]);
    assert_eq!(fixture.distinct_keys(), 1, "the call was sent again");
    assert_eq!(fixture.published().await, [PLAIN]);
    fixture.world.end().await;
}

async fn a_callee_is_repaired_before_its_caller_is_resubmitted(bench: Bench) {
    assert_repair_continues(bench, ["invoice", "o"]).await;
}

async fn a_callee_is_repaired_after_its_caller_is_resubmitted(bench: Bench) {
    assert_repair_continues(bench, ["o", "invoice"]).await;
}

/// Returns the reply of its call, or the kind of its failure. Holding the step delays the function's reaction.
async fn order_that_handles_failures(context: Context) -> Result<Ending, Raised> {
    let invoice = context.call(INVOICE, "invoice", "");
    context.step("pay").await?;
    match invoice.await {
        Ok(reply) => Ok(returned(&reply.unwrap_or_default())),
        Err(Raised::Failed(failure)) => Ok(returned(&failure.kind)),
        Err(other) => Err(other),
    }
}

async fn a_handled_failure_dismisses_the_callee(bench: Bench) {
    let fixture = Fixture::start(bench, order_that_handles_failures).await;
    fixture.break_step(PLAIN);
    fixture.send("o", "start", ORDER, "").await;
    assert_eq!(fixture.until_ended("o").await, completed(BROKEN));

    let callee = fixture.until_event("invoice", Outcome::Skipped).await;
    let resubmitted = fixture.world.act(ActionKind::Resubmit, callee.event_id.as_str()).await;
    assert!(matches!(resubmitted, Err(sprag_api::Error::Conflict(_))), "{resubmitted:?}");
    assert_eq!(fixture.published().await, ["pay"]);
    fixture.world.end().await;
}

fn is_dismissing(workflow: &Workflow) -> bool {
    workflow.operations.values().any(|operation| matches!(&operation.wait, Wait::Call(call) if call.is_dismissing))
}

async fn a_repair_overtakes_a_dismissal(bench: Bench) {
    let fixture = Fixture::start(bench, order_that_handles_failures).await;
    fixture.hold_step("pay");
    fixture.break_step(PLAIN);
    fixture.send("o", "start", ORDER, "").await;
    let callee = fixture.until_event("invoice", Outcome::Failed).await;

    fixture.hold_step(PLAIN);
    fixture.repair_step(PLAIN);
    fixture.world.act_now(ActionKind::Resubmit, callee.event_id.as_str()).await;
    until("the repair runs", async || fixture.tries().iter().filter(|name| *name == PLAIN).count() == 2).await;
    fixture.release_step("pay");
    fixture.until_workflow("o", is_dismissing).await;

    fixture.release_step(PLAIN);
    assert_eq!(fixture.until_ended("o").await, completed(PLAIN));
    fixture.world.until_idle().await;
    assert_eq!(fixture.world.outcome(callee.event_id.as_str()).await, Some(Outcome::Completed));
    assert_eq!(fixture.published().await, ["pay", PLAIN]);
    fixture.world.end().await;
}

async fn a_cancellation_passes_over_a_shielded_call(bench: Bench) {
    let fixture = Fixture::start(bench, |context| async move {
        context.shielded_call(INVOICE, "invoice").await?;
        context.shielded_step("after").await?;
        context.step("cancelled").await.map(|_| returned("done"))
    })
    .await;
    fixture.hold_step(PLAIN);
    fixture.send("o", "start", ORDER, "").await;
    until("the callee runs", async || fixture.tries() == [PLAIN]).await;
    fixture.send("o", "cancel", CANCEL_TYPE, "{}").await;
    let order = fixture.until_workflow("o", |order| order.cancellation.is_some()).await;
    assert!(order.operations.values().all(|operation| !operation.is_cancelled));

    fixture.release_step(PLAIN);
    assert!(matches!(fixture.until_ended("o").await, Phase::Cancelled(_)));
    assert_eq!(fixture.tries(), [PLAIN, "after"]);
    fixture.world.end().await;
}

async fn a_cancelled_plain_callee_is_dismissed_when_it_fails(bench: Bench) {
    let fixture = Fixture::start(bench, |context| async move {
        context.call(INVOICE, "invoice", "").await?;
        Ok(returned("invoiced"))
    })
    .await;
    fixture.hold_step(PLAIN);
    fixture.break_step(PLAIN);
    fixture.send("o", "start", ORDER, "").await;
    until("the callee runs", async || fixture.tries() == [PLAIN]).await;
    fixture.send("o", "cancel", CANCEL_TYPE, "{}").await;
    fixture.until_workflow("o", |order| order.cancellation.is_some()).await;

    fixture.release_step(PLAIN);
    assert!(matches!(fixture.until_ended("o").await, Phase::Cancelled(_)));
    let failed = EventFilter { outcomes: vec![Outcome::Failed], ..EventFilter::default() };
    let events = fixture.world.store.events(&failed, &Page::default()).await.expect("the store answers");
    assert!(events.items.is_empty(), "{:?}", events.items);
    fixture.world.end().await;
}

async fn one_resubmission_calls_a_skipped_callee_again(bench: Bench) {
    let fixture = Fixture::start(bench, |context| async move {
        context.call(INVOICE, "invoice", "").await?;
        Ok(returned("invoiced"))
    })
    .await;
    fixture.break_step(PLAIN);
    fixture.send("o", "start", ORDER, "").await;
    let caller = fixture.until_event("o", Outcome::Failed).await;
    let callee = fixture.until_event("invoice", Outcome::Failed).await;
    fixture.world.act_and_wait(ActionKind::Skip, callee.event_id.as_str()).await;
    fixture.until_event("o", Outcome::Deferred).await;
    let parked_by = sprag_clock::now();
    until("the clock has advanced", async || sprag_clock::now() > parked_by).await;

    fixture.repair_step(PLAIN);
    fixture.resubmit(&caller).await;
    assert_eq!(fixture.until_ended("o").await, completed("invoiced"));
    assert_eq!(fixture.distinct_keys(), 2);
    fixture.world.end().await;
}

/// Returns once the caller has failed, and the retention of its callee's answer and event is over.
async fn outlast_dead_letter(bench: Bench, catches: Arc<AtomicBool>) -> (Fixture, OutcomeWrite) {
    const RETENTION: Duration = Duration::from_secs(15);
    let setup = Setup { remembers: InboxConfig { retention: RETENTION, ..InboxConfig::default() }, ..Setup::default() };
    let fixture = Fixture::start_with(bench, setup, move |context| {
        let catches = Arc::clone(&catches);
        async move {
            match context.call(INVOICE, "invoice", POISON).await {
                Err(Raised::Failed(failure)) if catches.load(Ordering::SeqCst) => Ok(returned(&failure.kind)),
                result => result.map(|_| returned("invoiced")),
            }
        }
    })
    .await;
    fixture.send("o", "start", ORDER, "").await;
    let caller = fixture.until_event("o", Outcome::Failed).await;
    let callee = fixture.until_event("invoice", Outcome::DeadLettered).await;
    tokio::time::sleep(2 * RETENTION).await;
    let keep = Retention { now: sprag_clock::now(), bodies: RETENTION, outcomes: RETENTION, audit: RETENTION };
    fixture.world.store.purge_tracking(&keep, 1_000).await.expect("the store answers");
    assert_eq!(fixture.world.outcome(callee.event_id.as_str()).await, None);
    (fixture, caller)
}

/// The keys of calls, and of the workflows of the callee's session.
async fn count_callee_keys(fixture: &Fixture) -> usize {
    let rows = fixture.world.store.state_scan(&ENDPOINT.into(), "", None, 1_000).await.expect("the store answers");
    let is_other = |key: &str| key.starts_with(keys::RECORDS) || key.contains("/erased-");
    rows.iter().filter(|(key, _)| call::is_key(key) && !is_other(key)).count()
}

async fn a_dead_letter_can_be_dismissed_after_the_retention(bench: Bench) {
    let catches = Arc::new(AtomicBool::new(false));
    let (fixture, caller) = outlast_dead_letter(bench, Arc::clone(&catches)).await;
    catches.store(true, Ordering::SeqCst);
    fixture.resubmit(&caller).await;
    assert_eq!(fixture.until_ended("o").await, completed(POISON));
    fixture.until_event("invoice", Outcome::Skipped).await;
    until("the call's keys have expired", async || count_callee_keys(&fixture).await == 0).await;
    fixture.world.end().await;
}

async fn a_dead_letter_can_be_erased_after_the_retention(bench: Bench) {
    let (fixture, _) = outlast_dead_letter(bench, Arc::default()).await;
    assert_ne!(count_callee_keys(&fixture).await, 0);
    let world = &fixture.world;
    let queues = Arc::new(world.engine().clone());
    let erasure = ErasureConfig { queues, store: world.endpoint.records.clone(), remnants: Arc::new(NoRemnants) };
    let base = assembly::operations_config(&Setup::default(), &world.endpoint, &world.script, &world.counters);
    let operations = sprag_operations::build(OperationsConfig { erasure: Some(erasure), ..base });
    let sessions = vec!["invoice".into()];
    let request = Forget { sessions, reason: Some("requested".into()), confirm: true, ..Forget::default() };
    operations.erasure.forget(request, &operator()).await.expect("the session is erased");
    assert_eq!(count_callee_keys(&fixture).await, 0);
    fixture.world.end().await;
}

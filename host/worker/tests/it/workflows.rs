//! Rules of workflows that depend on an operator's actions, on restarts or on limits.

mod calls;
mod cancelled_loops;
mod cells;
mod children;
mod compensations;
mod fixture;
mod interruptions;
mod joins;
mod late_input;
mod moves;
mod overlap;
mod repeated_steps;
mod round_trips;
mod saves;
mod settings;
mod shared_sessions;
mod signal_copies;
mod unapplied;
mod undo;
mod undo_repairs;
mod unshielded;
mod wide;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use sprag_api::{CancelScheduled, EventAction};
use sprag_core::{
    action::ActionKind,
    message::{Body, Value, property},
    outcome::{Failure, Outcome},
    run::End,
    workflow::{CANCEL_TYPE, Ending, MAX_OPEN, Workflow, control::Control, keys, kind},
};
use sprag_transport::Part;
use sprag_worker::InboxConfig;

use self::fixture::{BROKEN, Fixture, completed, error_kind, final_answer};
use crate::{
    bench::on_bench,
    fake_workflow::{BATCH, Context, DECISION, ORDER, Raised, document, message, returned},
    limits::limits,
    world::{Bench, ENDPOINT, HOUR, SOURCE, Setup, World, operator, retries, simulated, soak_size, until, wish_for},
};

macro_rules! on_atomic_engines {
    ($($name:ident)*) => {
        $crate::bench::on_bench! { embedded Embedded: $($name)* }
        $crate::bench::on_bench! { postgres_engine PostgresEngine: $($name)* }
    };
}
use on_atomic_engines;

on_atomic_engines! {
    a_resubmission_continues_at_the_failed_step
    a_returned_step_is_not_repeated_when_the_function_fails
    a_second_start_is_a_dead_letter_until_the_workflow_has_ended
    a_refused_signal_is_a_dead_letter_and_can_be_corrected
    consecutive_steps_need_no_replay_and_add_no_hops
    a_restart_keeps_the_caller_and_signals_and_changes_the_keys
}

simulated! {
    a_long_journal_survives_the_host_and_expires
    open_operations_are_limited
    steps_count_under_the_key_of_the_start_message
    a_source_without_sessions_refuses_workflows
    a_refused_message_fails_its_step
    an_unreceived_start_message_is_a_dead_letter
    an_operator_cannot_cancel_the_retry_of_a_wake
    a_handler_gets_cancellations_at_an_endpoint_without_workflows
}

on_bench! { memory Memory: the_split_engine_refuses_workflows }
on_bench! { service_bus ServiceBus: the_split_engine_refuses_workflows }

const RECEIVING: &str = "receive Decision";

async fn three_steps(context: Context) -> Result<Ending, Raised> {
    for name in ["reserve", "pay", "ship"] {
        context.step(name).await?;
    }
    Ok(returned("shipped"))
}

async fn a_resubmission_continues_at_the_failed_step(bench: Bench) {
    let fixture = Fixture::start(bench, three_steps).await;
    fixture.break_step("pay");
    let call = fixture.call("o", "").await;
    let wake = fixture.until_event("o", Outcome::Failed).await;
    assert_eq!(error_kind(&wake), BROKEN);
    assert_eq!(fixture.published().await, ["reserve"]);

    fixture.repair_step("pay");
    fixture.resubmit(&wake).await;
    assert_eq!(fixture.until_ended("o").await, completed("shipped"));
    assert_eq!(final_answer(call).await, Ok("shipped".to_owned()));
    assert_eq!(fixture.tries(), ["reserve", "pay", "pay", "ship"]);
    assert_eq!(fixture.distinct_keys(), 3);
    assert_eq!(fixture.published().await, ["reserve", "pay", "ship"]);
    fixture.world.end().await;
}

async fn a_returned_step_is_not_repeated_when_the_function_fails(bench: Bench) {
    let has_bug = Arc::new(AtomicBool::new(true));
    let shared = Arc::clone(&has_bug);
    let fixture = Fixture::start(bench, move |context| {
        let has_bug = Arc::clone(&shared);
        async move {
            context.step("pay").await?;
            if has_bug.load(Ordering::SeqCst) {
                return Err(Raised::Failed(Failure::new("bug", "after the payment").into()));
            }
            context.step("ship").await?;
            Ok(returned("shipped"))
        }
    })
    .await;
    fixture.send("o", "start", ORDER, "").await;
    let wake = fixture.until_event("o", Outcome::Failed).await;
    assert_eq!(error_kind(&wake), "bug");
    assert_eq!(fixture.published().await, ["pay"]);

    has_bug.store(false, Ordering::SeqCst);
    fixture.resubmit(&wake).await;
    assert_eq!(fixture.until_ended("o").await, completed("shipped"));
    assert_eq!(fixture.tries(), ["pay", "ship"]);
    fixture.world.end().await;
}

async fn a_second_start_is_a_dead_letter_until_the_workflow_has_ended(bench: Bench) {
    let fixture = Fixture::start(bench, |context| async move {
        context.step("reserve").await?;
        context.receive(None).await?;
        Ok(returned(&context.body))
    })
    .await;
    fixture.send("o", "first", ORDER, "first").await;
    fixture.until_waiting("o", RECEIVING).await;
    fixture.send("o", "second", ORDER, "second").await;
    let second = fixture.until_event("o", Outcome::DeadLettered).await;
    assert_eq!(second.event_id.as_str(), "second");
    assert_eq!(error_kind(&second), kind::STILL_RUNNING);
    fixture.send("o", "decision", DECISION, "yes").await;
    assert_eq!(fixture.until_ended("o").await, completed("first"));

    fixture.send("o", "third", ORDER, "third").await;
    fixture.until_waiting("o", RECEIVING).await;
    assert_eq!(fixture.tries(), ["reserve", "reserve"]);
    assert_eq!(fixture.distinct_keys(), 2);
    fixture.world.end().await;
}

async fn a_refused_signal_is_a_dead_letter_and_can_be_corrected(bench: Bench) {
    let fixture = Fixture::start(bench, |context| async move {
        match context.receive(None).await?.as_deref() {
            Some("yes") => Ok(returned("approved")),
            other => Err(Raised::DeadLetter(format!("{other:?} is not a decision"))),
        }
    })
    .await;
    fixture.send("o", "start", ORDER, "").await;
    fixture.send("o", "decision", DECISION, "perhaps").await;
    let refused = fixture.until_event("o", Outcome::DeadLettered).await;
    assert_eq!(refused.event_type.as_str(), DECISION);
    let letters = fixture.world.peek(SOURCE, Part::DeadLetters).await;
    assert_eq!(letters.len(), 1);
    assert_eq!(letters[0].message.body, Body::Data("perhaps".into()));
    let workflow = fixture.workflow("o").await.expect("it is stored");
    assert_eq!(workflow.waiting_for(), [RECEIVING]);
    assert_eq!(workflow.failure, None);

    let resubmission = wish_for(ActionKind::Resubmit, refused.event_id.as_str(), None);
    let corrected = EventAction { body: Some(Body::Data("yes".into())), ..resubmission };
    fixture.world.operations.actions.act(corrected, &operator()).await.expect("the resubmission is accepted");
    assert_eq!(fixture.until_ended("o").await, completed("approved"));
    fixture.world.end().await;
}

/// Each step publishes a message, which would fail after 32 hops.
async fn consecutive_steps_need_no_replay_and_add_no_hops(bench: Bench) {
    let names = || (0..200).map(|number| format!("item {number}")).collect::<Vec<_>>();
    let fixture = Fixture::start(bench, move |context| async move {
        for name in names() {
            context.step(&name).await?;
        }
        Ok(returned("done"))
    })
    .await;
    fixture.send("o", "start", ORDER, "").await;
    assert_eq!(fixture.until_ended("o").await, completed("done"));
    assert_eq!(fixture.published().await, names());
    assert!(fixture.starts() <= 2, "the function has started {} times", fixture.starts());
    fixture.world.end().await;
}

async fn a_restart_keeps_the_caller_and_signals_and_changes_the_keys(bench: Bench) {
    let fixture = Fixture::start(bench, |context| async move {
        context.step("poll").await?;
        if context.body.len() < 3 {
            return Ok(Ending::Restarted(Some(document(&format!("{}x", context.body)))));
        }
        let decision = context.receive(None).await?.unwrap_or_default();
        Ok(returned(&format!("{} {decision}", context.body)))
    })
    .await;
    fixture.send("o", "decision", DECISION, "yes").await;
    let call = fixture.call("o", "x").await;
    assert_eq!(fixture.until_ended("o").await, completed("xxx yes"));
    assert_eq!(final_answer(call).await, Ok("xxx yes".to_owned()));
    assert_eq!(fixture.published().await, ["poll"; 3]);
    assert_eq!(fixture.distinct_keys(), 3);
    assert_eq!(fixture.workflow("o").await.expect("it is stored").journal.operations, 2);
    fixture.world.end().await;
}

/// The record and the data of the session's workflows.
async fn count_keys(fixture: &Fixture) -> usize {
    let rows = fixture.world.store.state_scan(&ENDPOINT.into(), "", None, u32::MAX).await.expect("the store answers");
    rows.iter().filter(|(key, _)| keys::is_key(key)).count()
}

async fn a_long_journal_survives_the_host_and_expires() {
    const RETENTION: Duration = Duration::from_secs(15);
    // More parts than one read of the journal returns.
    let count = soak_size(160, 10_000);
    let names = move || (0..count).map(|number| format!("{number:0200}")).collect::<Vec<_>>();
    let setup = Setup { remembers: InboxConfig { retention: RETENTION, ..InboxConfig::default() }, ..Setup::default() };
    let fixture = Fixture::start_with(Bench::Embedded, setup, move |context| async move {
        let mut results: Vec<String> = Vec::new();
        for name in names() {
            results.extend(context.step(&name).await?);
        }
        context.receive(None).await?;
        Ok(returned(&results.concat()))
    })
    .await;
    fixture.send("o", "start", ORDER, "").await;
    let parts = fixture.until_waiting("o", RECEIVING).await.journal.parts as usize;
    assert!(parts > 16, "the journal has {parts} parts");
    assert_eq!(count_keys(&fixture).await, parts + 1);

    assert!(fixture.world.stop().await.is_empty());
    let starts = fixture.starts();
    fixture.start_host().await;
    let decisions = ["received", "left over"].map(|id| message("o", id, DECISION, "yes"));
    fixture.world.send(decisions.into()).await;
    assert_eq!(fixture.until_ended("o").await, completed(&names().concat()));
    assert_eq!(fixture.starts(), starts + 1);
    assert_eq!(fixture.tries(), names());

    let ended_at = sprag_clock::now();
    until("the workflow's keys are deleted", async || count_keys(&fixture).await == 0).await;
    assert!(sprag_clock::now().since(ended_at) > RETENTION - Duration::from_secs(1));
    fixture.world.until_idle().await;
    fixture.world.end().await;
}

async fn open_operations_are_limited() {
    let fixture = Fixture::start(Bench::Embedded, |context| async move {
        let count: usize = context.body.parse().expect("the body is a number");
        let sleeps: Vec<_> = (0..count).map(|_| context.sleep(HOUR)).collect();
        for sleep in sleeps {
            sleep.await?;
        }
        Ok(returned("done"))
    })
    .await;
    fixture.send("most", "most", ORDER, &MAX_OPEN.to_string()).await;
    fixture.send("more", "more", ORDER, &(MAX_OPEN + 1).to_string()).await;
    assert_eq!(fixture.until_workflow("most", Workflow::is_running).await.operations.len(), MAX_OPEN);
    assert_eq!(error_kind(&fixture.until_event("more", Outcome::Failed).await), kind::LIMIT);
    assert_eq!(fixture.workflow("more").await, None);
    fixture.world.end().await;
}

async fn steps_count_under_the_key_of_the_start_message() {
    let setup = Setup { limits: limits(None, None, Some(1)), ..Setup::default() };
    let fixture = Fixture::start_with(Bench::Embedded, setup, |context| async move {
        // The step's wake is then a delivery of its own, which cannot inherit the permit of the start.
        context.sleep(Duration::from_secs(1)).await?;
        context.step(&context.session).await?;
        Ok(returned("done"))
    })
    .await;
    let start = |session: &str, tenant: &str| {
        let mut start = message(session, session, ORDER, "");
        start.set_property("tenant", Value::string(tenant));
        start
    };
    fixture.hold_step("a1");
    fixture.world.send(vec![start("a1", "a")]).await;
    until("the first step runs", async || fixture.tries() == ["a1"]).await;
    fixture.world.send(vec![start("a2", "a"), start("b1", "b")]).await;
    assert_eq!(fixture.until_ended("b1").await, completed("done"));
    assert_eq!(fixture.workflow("a2").await, None);

    fixture.release_step("a1");
    assert_eq!(fixture.until_ended("a2").await, completed("done"));
    assert_eq!(fixture.published().await, ["b1", "a1", "a2"]);
    fixture.world.end().await;
}

async fn a_refused_message_fails_its_step() {
    let fixture = Fixture::start(Bench::Embedded, |context| async move {
        match context.step("notify").await {
            Err(Raised::Failed(failure)) => Ok(returned(&failure.text)),
            other => other.map(|_| returned("notified")),
        }
    })
    .await;
    let mut start = message("o", "start", ORDER, "");
    start.subject = Some(ORDER.into());
    start.set_property(property::HOP_COUNT, Value::Long(32));
    fixture.world.send(vec![start]).await;
    let refusal = "the message has passed through 32 handlers, which indicates a loop";
    assert_eq!(fixture.until_ended("o").await, completed(refusal));
    assert_eq!(fixture.tries(), ["notify"]);
    assert!(fixture.published().await.is_empty());
    fixture.world.end().await;
}

async fn an_unreceived_start_message_is_a_dead_letter() {
    let fixture = Fixture::start(Bench::Embedded, |context| async move {
        context.sleep(Duration::from_secs(5)).await?;
        Ok(returned(&context.body))
    })
    .await;
    fixture.world.send(["first", "second"].map(|id| message("o", id, BATCH, id)).into()).await;
    assert_eq!(fixture.until_ended("o").await, completed("first"));
    let letter = fixture.until_event("o", Outcome::DeadLettered).await;
    assert_eq!(error_kind(&letter), kind::NOT_RECEIVED);

    fixture.resubmit(&letter).await;
    assert_eq!(fixture.until_ended("o").await, completed("second"));
    fixture.world.end().await;
}

async fn an_operator_cannot_cancel_the_retry_of_a_wake() {
    let mut retry = retries(2).expect("it is a policy");
    retry.schedule.base = HOUR;
    let setup = Setup { retry: Some(retry), ..Setup::default() };
    let fixture = Fixture::start_with(Bench::Embedded, setup, three_steps).await;
    fixture.break_step("pay");
    fixture.send("o", "start", ORDER, "").await;
    fixture.until_event("o", Outcome::Failed).await;

    let sequence_number = fixture.world.peek(SOURCE, Part::Scheduled).await[0].sequence;
    let request = CancelScheduled { entity: SOURCE.into(), sequence_number, reason: None };
    let refused = fixture.world.operations.scheduled.cancel_scheduled(request, &operator()).await;
    assert!(matches!(&refused, Err(sprag_api::Error::Conflict(text)) if text.contains("workflow")), "{refused:?}");
    assert_eq!(fixture.world.peek(SOURCE, Part::Scheduled).await.len(), 1);
    fixture.world.end().await;
}

async fn a_handler_gets_cancellations_at_an_endpoint_without_workflows() {
    let world = World::start(Bench::Embedded, Setup::default(), |_, _| End::Done).await;
    world.send(vec![message("o", "cancel", CANCEL_TYPE, "not JSON")]).await;
    world.until_outcome("cancel", Outcome::Completed).await;
    world.end().await;
}

async fn assert_refused(bench: Bench, setup: Setup, reason: &str) {
    const WAKE: &str = "wf-0123456789abcdef-1";
    let outcome = if setup.sessions { Outcome::Failed } else { Outcome::DeadLettered };
    let fixture = Fixture::start_with(bench, setup, three_steps).await;
    fixture.send("o", "start", ORDER, "").await;
    fixture.world.until_outcome("start", outcome).await;
    let failure = fixture.world.row("start").await.and_then(|row| row.outcome.error).expect("it has an error");
    assert_eq!(failure.kind, kind::UNAVAILABLE);
    assert!(failure.text.contains(reason), "{failure:?}");
    // A wake from before the configuration changed must stay repairable.
    let mut wake = message("other", WAKE, "Order.continue", "");
    Control::Wake { has_caller: false, limit_key: None, repair: None, is_requested: false, crashes: None }
        .mark(&mut wake);
    fixture.world.send(vec![wake]).await;
    fixture.world.until_outcome(WAKE, outcome).await;
    assert_eq!(fixture.starts(), 0);
    fixture.world.end().await;
}

async fn the_split_engine_refuses_workflows(bench: Bench) {
    assert_refused(bench, Setup::default(), "the embedded or the PostgreSQL engine").await;
}

async fn a_source_without_sessions_refuses_workflows() {
    assert_refused(Bench::Embedded, Setup { sessions: false, ..Setup::default() }, "a source with sessions").await;
}

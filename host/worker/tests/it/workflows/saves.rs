//! Consecutive steps stay in one delivery, which saves before each outside effect. The function cannot tell.

use std::time::Duration;

use futures_util::future::join;
use sprag_core::{
    circuit::Settings,
    message::{Body, Message, Value},
    outcome::{Outcome, kind},
    workflow::{CANCEL_TYPE, Ending, Phase},
};
use sprag_transport::Part;

use super::{
    fixture::{BROKEN, Fixture, PLAIN, READ_THEN_REQUEST, READ_THEN_WAIT, completed, error_kind, final_answer},
    on_atomic_engines, three_steps,
};
use crate::{
    fake_workflow::{DECISION, INVOICE, ORDER, message, race, returned},
    limits::limits,
    world::{Bench, HOUR, SOURCE, Setup, simulated, until},
};

on_atomic_engines! {
    three_requests_take_one_delivery
    a_request_starts_after_the_earlier_steps_have_committed
    a_request_can_follow_a_read_of_uncommitted_state
    a_refused_commit_fails_only_the_step_that_causes_it
    a_message_during_a_step_precedes_the_next
    a_cancellation_during_a_step_keeps_the_next_from_sending
    a_conflict_after_a_save_repeats_only_its_step
    a_step_that_fails_in_a_repeated_turn_is_not_tried_again
    a_copy_of_a_start_that_has_saved_is_a_duplicate
}

// A step that takes long does not share a commit, so these count commits on virtual time.
simulated! {
    local_steps_share_the_commit_of_the_start
    a_crash_in_any_step_repeats_only_that_step
    a_step_that_a_crash_interrupts_precedes_a_cancellation
    a_start_that_shares_its_id_continues_after_a_crash
    a_failed_save_loses_and_repeats_no_effect
    steps_after_a_signal_stay_in_its_wake
    parallel_steps_begin_in_the_delivery_of_the_start
    a_long_loop_ends_its_delivery_now_and_then
    a_failure_is_left_to_a_wake
    a_slow_step_does_not_hold_back_the_earlier_ones
    an_open_wait_lets_the_queue_decide
    a_wait_after_a_step_sees_the_queued_signal
    a_deployment_takes_effect_at_the_next_step
    a_stop_ends_the_turn_after_its_step
    a_message_that_can_expire_does_not_stand_for_a_wake
    a_limit_counts_every_step
    a_failed_step_is_no_success_for_the_circuit
    a_workflow_that_is_discarded_keeps_its_steps
}

const STEPS: [&str; 3] = ["reserve", "pay", "ship"];

async fn until_tried(fixture: &Fixture, step: &str) {
    until(&format!("{step} has begun"), async || fixture.tries().iter().any(|name| name == step)).await;
}

/// Returns while the request of `step` is in flight.
async fn start_and_hold(fixture: &Fixture, step: &str) {
    fixture.hold_step(step);
    fixture.send("o", "start", ORDER, "").await;
    until_tried(fixture, step).await;
}

async fn three_requests_take_one_delivery(bench: Bench) {
    let fixture = Fixture::start(bench, three_steps).await;
    assert_eq!(final_answer(fixture.call("o", "").await).await, Ok("shipped".to_owned()));
    assert_eq!((fixture.count_events("o").await, fixture.world.count(|it| &it.received), fixture.starts()), (1, 1, 1));
    assert_eq!(fixture.published().await, STEPS);
    assert_eq!(fixture.distinct_keys(), 3);
    let history = fixture.world.history("o").await;
    let published = history.iter().filter_map(|line| line.published.as_ref()).map(|published| published.count);
    assert_eq!(published.sum::<u32>(), 3, "flows and erasures find the messages of every step");
    fixture.world.end().await;
}

async fn local_steps_share_the_commit_of_the_start() {
    let fixture = Fixture::start(Bench::Embedded, three_steps).await;
    fixture.set_local_steps(&STEPS);
    assert_eq!(final_answer(fixture.call("o", "").await).await, Ok("shipped".to_owned()));
    assert_eq!((fixture.count_events("o").await, fixture.world.history("o").await.len()), (1, 1));
    assert_eq!(fixture.published().await, STEPS);
    fixture.world.end().await;
}

async fn a_request_starts_after_the_earlier_steps_have_committed(bench: Bench) {
    let fixture = Fixture::start(bench, three_steps).await;
    fixture.set_local_steps(&["reserve", "ship"]);
    start_and_hold(&fixture, "pay").await;
    assert_eq!(fixture.published().await, ["reserve"]);
    assert_eq!(fixture.workflow("o").await.expect("it is stored").waiting_for(), ["step pay"]);

    fixture.release_step("pay");
    assert_eq!(fixture.until_ended("o").await, completed("shipped"));
    assert_eq!(fixture.published().await, STEPS);
    assert_eq!((fixture.count_events("o").await, fixture.starts()), (1, 1));
    fixture.world.end().await;
}

async fn a_request_can_follow_a_read_of_uncommitted_state(bench: Bench) {
    let fixture = Fixture::start(bench, |context| async move {
        context.step("count locally").await?;
        context.step(READ_THEN_REQUEST).await?;
        Ok(returned("done"))
    })
    .await;
    fixture.set_local_steps(&["count locally", READ_THEN_REQUEST]);
    fixture.send("o", "start", ORDER, "").await;
    assert_eq!(fixture.until_ended("o").await, completed("done"));
    assert_eq!(fixture.counter().await, 2);
    assert_eq!((fixture.tries().len(), fixture.world.count(|it| &it.state_conflicts)), (2, 0));
    fixture.world.end().await;
}

async fn a_conflict_after_a_save_repeats_only_its_step(bench: Bench) {
    let fixture = Fixture::start(bench, |context| async move {
        context.step("reserve").await?;
        context.step(READ_THEN_WAIT).await?;
        Ok(returned("done"))
    })
    .await;
    start_and_hold(&fixture, READ_THEN_WAIT).await;
    until("it has read the counter", async || fixture.held_tries() == 1).await;
    fixture.set_counter(1).await;
    fixture.release_step(READ_THEN_WAIT);
    assert_eq!(fixture.until_ended("o").await, completed("done"));
    assert_eq!(fixture.tries(), ["reserve", READ_THEN_WAIT, READ_THEN_WAIT]);
    assert_eq!((fixture.counter().await, fixture.count_events("o").await), (2, 1));
    fixture.world.end().await;
}

async fn a_step_that_fails_in_a_repeated_turn_is_not_tried_again(bench: Bench) {
    let fixture = Fixture::start(bench, |context| async move {
        context.step("reserve").await?;
        context.step(READ_THEN_WAIT).await?;
        Ok(returned("done"))
    })
    .await;
    start_and_hold(&fixture, READ_THEN_WAIT).await;
    until("it has read the counter", async || fixture.held_tries() == 1).await;
    fixture.set_counter(1).await;
    fixture.break_repeats();
    fixture.release_step(READ_THEN_WAIT);
    assert_eq!(error_kind(&fixture.until_event("o", Outcome::Failed).await), BROKEN);
    assert_eq!(fixture.tries(), ["reserve", READ_THEN_WAIT, READ_THEN_WAIT]);
    fixture.world.end().await;
}

async fn a_copy_of_a_start_that_has_saved_is_a_duplicate(bench: Bench) {
    let fixture = Fixture::start(bench, three_steps).await;
    start_and_hold(&fixture, "pay").await;
    fixture.world.send(vec![message("o", "start", ORDER, ""), message("other", "start", ORDER, "")]).await;
    fixture.until_event("other", Outcome::DeadLettered).await;
    fixture.release_step("pay");
    assert_eq!(fixture.until_ended("o").await, completed("shipped"));
    assert_eq!(fixture.tries(), STEPS);
    fixture.world.end().await;
}

async fn a_message_during_a_step_precedes_the_next(bench: Bench) {
    let fixture = Fixture::start(bench, three_steps).await;
    start_and_hold(&fixture, "pay").await;
    fixture.send("o", "invoice", INVOICE, "").await;
    fixture.release_step("pay");
    assert_eq!(fixture.until_ended("o").await, completed("shipped"));
    assert_eq!(fixture.tries(), ["reserve", "pay", PLAIN, "ship"]);
    fixture.world.end().await;
}

async fn a_cancellation_during_a_step_keeps_the_next_from_sending(bench: Bench) {
    let fixture = Fixture::start(bench, three_steps).await;
    start_and_hold(&fixture, "pay").await;
    fixture.send("o", "cancel", CANCEL_TYPE, "").await;
    fixture.release_step("pay");
    assert!(matches!(fixture.until_ended("o").await, Phase::Cancelled(_)));
    assert_eq!(fixture.tries(), ["reserve", "pay"]);
    assert_eq!(fixture.published().await, ["reserve", "pay"]);
    fixture.world.end().await;
}

async fn a_crash_in_any_step_repeats_only_that_step() {
    for (inbox, step) in [true, false].into_iter().flat_map(|inbox| STEPS.map(|step| (inbox, step))) {
        // The message has no delivery left, and its save makes up for that.
        let setup = Setup { inbox, deliveries: 1, ..Setup::default() };
        let fixture = Fixture::start_with(Bench::Embedded, setup, three_steps).await;
        fixture.hold_step(step);
        let call = fixture.call("o", "").await;
        until_tried(&fixture, step).await;
        fixture.world.kill().await;
        fixture.release_step(step);
        fixture.start_host().await;
        assert_eq!(fixture.until_ended("o").await, completed("shipped"));
        assert_eq!(final_answer(call).await, Ok("shipped".to_owned()));
        let twice = STEPS.into_iter().flat_map(|name| vec![name; if name == step { 2 } else { 1 }]);
        assert_eq!(fixture.tries(), Vec::from_iter(twice));
        assert_eq!((fixture.distinct_keys(), fixture.published().await), (3, STEPS.map(String::from).into()));
        assert_eq!(fixture.world.outcome("o").await, Some(Outcome::Completed));
        assert!(fixture.world.peek(SOURCE, Part::DeadLetters).await.is_empty());
        fixture.world.end().await;
    }
}

async fn a_step_that_a_crash_interrupts_precedes_a_cancellation() {
    let fixture = Fixture::start(Bench::Embedded, three_steps).await;
    start_and_hold(&fixture, "pay").await;
    fixture.send("o", "cancel", CANCEL_TYPE, "").await;
    fixture.world.kill().await;
    fixture.release_step("pay");
    fixture.start_host().await;
    assert!(matches!(fixture.until_ended("o").await, Phase::Cancelled(_)));
    assert_eq!(fixture.tries(), ["reserve", "pay", "pay"]);
    assert_eq!(fixture.published().await, ["reserve", "pay"]);
    fixture.world.end().await;
}

/// CloudEvents with one id and different sources are different events.
async fn a_start_that_shares_its_id_continues_after_a_crash() {
    let start = |session: &str| {
        let mut event = Message { session_id: Some(session.into()), body: Body::Data("".into()), ..Message::default() };
        for (name, text) in [("specversion", "1.0"), ("type", ORDER), ("id", "1"), ("source", session)] {
            event.set_property(&format!("cloudEvents:{name}"), Value::string(text));
        }
        vec![event]
    };
    let fixture = Fixture::start(Bench::Embedded, three_steps).await;
    fixture.world.send(start("first")).await;
    assert_eq!(fixture.until_ended("first").await, completed("shipped"));

    fixture.hold_step("pay");
    fixture.world.send(start("second")).await;
    until("the request is in flight", async || fixture.held_tries() == 1).await;
    fixture.send("second", "cancel", CANCEL_TYPE, "").await;
    fixture.world.kill().await;
    fixture.release_step("pay");
    fixture.start_host().await;
    assert!(matches!(fixture.until_ended("second").await, Phase::Cancelled(_)));
    assert_eq!(fixture.tries()[STEPS.len()..], ["reserve", "pay", "pay"]);
    fixture.world.end().await;
}

async fn a_failed_save_loses_and_repeats_no_effect() {
    for step in STEPS {
        let fixture = Fixture::start(Bench::Embedded, three_steps).await;
        start_and_hold(&fixture, step).await;
        fixture.world.commits.crash_after(Some(0));
        fixture.release_step(step);
        until("the commit has failed", async || fixture.world.commits.failures() > 0).await;
        fixture.world.commits.crash_after(None);
        assert_eq!(fixture.until_ended("o").await, completed("shipped"));
        assert_eq!((fixture.tries().len(), fixture.distinct_keys()), (4, 3));
        assert_eq!(fixture.published().await, STEPS);
        fixture.world.end().await;
    }
}

async fn steps_after_a_signal_stay_in_its_wake() {
    let fixture = Fixture::start(Bench::Embedded, |context| async move {
        context.receive(None).await?;
        three_steps(context).await
    })
    .await;
    fixture.send("o", "start", ORDER, "").await;
    fixture.send("o", "decision", DECISION, "yes").await;
    assert_eq!(fixture.until_ended("o").await, completed("shipped"));
    assert_eq!(fixture.count_events("o").await, 3, "the start, the signal and one wake");
    fixture.world.end().await;
}

async fn parallel_steps_begin_in_the_delivery_of_the_start() {
    let fixture = Fixture::start(Bench::Embedded, |context| async move {
        let (reserved, paid) = join(context.step("reserve"), context.step("pay")).await;
        reserved.and(paid).and(context.step("ship").await)?;
        Ok(returned("shipped"))
    })
    .await;
    start_and_hold(&fixture, "reserve").await;
    until("the other step has committed", async || fixture.published().await == ["pay"]).await;
    fixture.release_step("reserve");
    assert_eq!(fixture.until_ended("o").await, completed("shipped"));
    assert_eq!(fixture.published().await, ["pay", "reserve", "ship"]);
    assert_eq!(fixture.count_events("o").await, 1);
    fixture.world.end().await;
}

async fn a_long_loop_ends_its_delivery_now_and_then() {
    let names = || (0..250).map(|number| format!("item {number}")).collect::<Vec<_>>();
    for (local_steps, events) in [(names(), 1), (Vec::new(), 3)] {
        let fixture = Fixture::start(Bench::Embedded, move |context| async move {
            for name in names() {
                context.step(&name).await?;
            }
            Ok(returned("done"))
        })
        .await;
        fixture.set_local_steps(&Vec::from_iter(local_steps.iter().map(String::as_str)));
        fixture.send("o", "start", ORDER, "").await;
        assert_eq!(fixture.until_ended("o").await, completed("done"));
        assert_eq!(fixture.published().await, names());
        assert_eq!((fixture.count_events("o").await, fixture.starts()), (events, 1));
        fixture.world.end().await;
    }
}

async fn a_failure_is_left_to_a_wake() {
    for local_steps in [&STEPS[..], &[]] {
        let fixture = Fixture::start(Bench::Embedded, three_steps).await;
        fixture.set_local_steps(local_steps);
        fixture.break_step("pay");
        let call = fixture.call("o", "").await;
        let wake = fixture.until_event("o", Outcome::Failed).await;
        assert_eq!((error_kind(&wake), wake.event_type.as_str()), (BROKEN, "Order.continue"));
        assert_eq!(fixture.world.outcome("o").await, Some(Outcome::Completed));
        assert_eq!(fixture.tries(), ["reserve", "pay"]);
        assert_eq!(fixture.published().await, ["reserve"]);
        let workflow = fixture.workflow("o").await.expect("it is stored");
        assert_eq!(workflow.failed_step.as_deref(), Some("step pay"));
        assert!(!workflow.has_failed_try());

        fixture.repair_step("pay");
        fixture.resubmit(&wake).await;
        assert_eq!(fixture.until_ended("o").await, completed("shipped"));
        assert_eq!(final_answer(call).await, Ok("shipped".to_owned()));
        assert_eq!(fixture.published().await, STEPS);
        fixture.world.end().await;
    }
}

async fn a_refused_commit_fails_only_the_step_that_causes_it(bench: Bench) {
    let fixture = Fixture::start(bench, three_steps).await;
    fixture.misdirect_step("ship");
    for (session, local_steps) in [("local", &STEPS[..]), ("requests", &[])] {
        let earlier = fixture.published().await.len();
        fixture.set_local_steps(local_steps);
        fixture.send(session, session, ORDER, "").await;
        let wake = fixture.until_event(session, Outcome::Failed).await;
        assert_eq!((error_kind(&wake), wake.event_type.as_str()), (kind::COMPONENT_ERROR, "Order.continue"));
        assert_eq!(fixture.published().await[earlier..], ["reserve", "pay"]);
    }
    fixture.world.end().await;
}

async fn a_slow_step_does_not_hold_back_the_earlier_ones() {
    let fixture = Fixture::start(Bench::Embedded, three_steps).await;
    fixture.set_local_steps(&STEPS);
    start_and_hold(&fixture, "pay").await;
    until("the first step has committed", async || fixture.published().await == ["reserve"]).await;
    fixture.release_step("pay");
    assert_eq!(fixture.until_ended("o").await, completed("shipped"));
    assert_eq!(fixture.tries(), STEPS);
    assert_eq!(fixture.published().await, STEPS);
    fixture.world.end().await;
}

async fn an_open_wait_lets_the_queue_decide() {
    let fixture = Fixture::start(Bench::Embedded, |context| async move {
        // The signal is queued behind the start, and its wait is opened first.
        let decision = race(context.receive(None), context.step("reserve")).await?;
        Ok(returned(&decision.unwrap_or_default()))
    })
    .await;
    fixture.set_local_steps(&STEPS);
    fixture.world.send(vec![message("o", "start", ORDER, ""), message("o", "stop", DECISION, "stop")]).await;
    assert_eq!(fixture.until_ended("o").await, completed("stop"));
    assert!(fixture.published().await.is_empty());

    fixture.send("p", "second", ORDER, "").await;
    assert_eq!(fixture.until_ended("p").await, completed("reserve"));
    fixture.world.end().await;
}

async fn a_wait_after_a_step_sees_the_queued_signal() {
    let fixture = Fixture::start(Bench::Embedded, |context| async move {
        context.step("reserve").await?;
        let decision = context.receive(Some(Duration::ZERO)).await?;
        Ok(returned(decision.as_deref().unwrap_or("timed out")))
    })
    .await;
    fixture.set_local_steps(&STEPS);
    fixture.world.send(vec![message("o", "start", ORDER, ""), message("o", "decision", DECISION, "yes")]).await;
    assert_eq!(fixture.until_ended("o").await, completed("yes"));
    fixture.world.end().await;
}

async fn a_deployment_takes_effect_at_the_next_step() {
    let fixture = Fixture::start(Bench::Embedded, |context| async move {
        context.step("reserve").await?;
        context.step("pay").await?;
        context.step("ship").await?;
        Ok(returned(&context.version.to_string()))
    })
    .await;
    start_and_hold(&fixture, "pay").await;
    fixture.deploy(2, &[]).await;
    fixture.release_step("pay");
    assert_eq!(fixture.until_ended("o").await, completed("2"));
    assert_eq!(fixture.tries(), STEPS);
    fixture.world.end().await;
}

async fn a_stop_ends_the_turn_after_its_step() {
    let fixture = Fixture::start(Bench::Embedded, three_steps).await;
    start_and_hold(&fixture, "pay").await;
    fixture.world.tell_stop();
    fixture.release_step("pay");
    assert!(fixture.world.stop().await.is_empty());
    assert_eq!(fixture.published().await, ["reserve", "pay"]);
    fixture.start_host().await;
    assert_eq!(fixture.until_ended("o").await, completed("shipped"));
    assert_eq!(fixture.tries(), STEPS);
    fixture.world.end().await;
}

async fn a_message_that_can_expire_does_not_stand_for_a_wake() {
    for (of_queue, of_message) in [(Some(HOUR), None), (None, Some(HOUR))] {
        let setup = Setup { ttl: of_queue, ..Setup::default() };
        let fixture = Fixture::start_with(Bench::Embedded, setup, three_steps).await;
        fixture.hold_step("pay");
        fixture.world.send(vec![Message { time_to_live: of_message, ..message("o", "start", ORDER, "") }]).await;
        until_tried(&fixture, "pay").await;
        fixture.world.kill().await;
        fixture.release_step("pay");
        tokio::time::sleep(HOUR * 2).await;
        fixture.start_host().await;
        assert_eq!(fixture.until_ended("o").await, completed("shipped"));
        assert!(fixture.world.peek(SOURCE, Part::DeadLetters).await.is_empty());
        fixture.world.end().await;
    }
}

async fn a_limit_counts_every_step() {
    let setup = Setup { limits: limits(Some("1/s"), None, None), ..Setup::default() };
    let fixture = Fixture::start_with(Bench::Embedded, setup, three_steps).await;
    fixture.set_local_steps(&STEPS);
    let began = tokio::time::Instant::now();
    fixture.send("o", "start", ORDER, "").await;
    assert_eq!(fixture.until_ended("o").await, completed("shipped"));
    assert_eq!(began.elapsed().as_secs(), 3, "the start and each step take one of the rate's seconds");
    fixture.world.end().await;
}

async fn a_failed_step_is_no_success_for_the_circuit() {
    let circuit = Some(Settings { minimum_runs: 2, failure_percentage: 100, ..Settings::default() });
    let fixture = Fixture::start_with(Bench::Embedded, Setup { circuit, ..Setup::default() }, three_steps).await;
    fixture.break_step("reserve");
    for session in ["o", "p"] {
        fixture.send(session, session, ORDER, "").await;
        fixture.until_event(session, Outcome::Failed).await;
    }
    until("the circuit opens", async || fixture.world.count(|it| &it.circuit_opened) == 1).await;
    fixture.world.end().await;
}

async fn a_workflow_that_is_discarded_keeps_its_steps() {
    let fixture = Fixture::start(Bench::Embedded, |context| async move {
        three_steps(context).await?;
        Ok(Ending::Discarded("not needed".to_owned()))
    })
    .await;
    fixture.set_local_steps(&STEPS);
    fixture.send("o", "start", ORDER, "").await;
    assert!(matches!(fixture.until_ended("o").await, Phase::Failed(_)));
    assert_eq!((fixture.published().await, fixture.count_events("o").await), (STEPS.map(String::from).into(), 1));
    fixture.world.end().await;
}

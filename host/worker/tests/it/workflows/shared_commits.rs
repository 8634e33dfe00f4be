//! Steps without outside effects share a commit, and the function cannot tell.

use std::time::Duration;

use futures_util::future::join;
use sprag_core::{
    outcome::{Outcome, kind},
    workflow::{Ending, Phase},
};

use super::{
    fixture::{BROKEN, Fixture, completed, error_kind, final_answer},
    on_atomic_engines, three_steps,
};
use crate::{
    fake_workflow::{Context, DECISION, ORDER, Raised, message, race, returned},
    limits::limits,
    world::{Bench, Setup, simulated, until},
};

on_atomic_engines! {
    a_request_starts_after_the_earlier_steps_have_committed
    a_refused_commit_fails_only_the_step_that_causes_it
}

// A step that takes long does not share a commit, so these count commits on virtual time.
simulated! {
    known_local_steps_share_the_commit_of_the_start
    a_step_with_a_request_commits_at_once
    a_loop_commits_in_groups_without_a_replay
    a_failure_ahead_of_the_commit_is_not_a_try
    a_slow_step_does_not_hold_back_the_earlier_ones
    an_open_wait_lets_the_queue_decide
    a_wait_after_a_step_sees_the_queued_signal
    a_limit_counts_every_step
    a_workflow_that_is_discarded_keeps_its_steps
}

const STEPS: [&str; 3] = ["reserve", "pay", "ship"];

/// A host that has run one order, and so knows its steps as local.
async fn start_trained<F>(
    bench: Bench,
    setup: Setup,
    function: impl Fn(Context) -> F + Send + Sync + 'static,
) -> Fixture
where
    F: Future<Output = Result<Ending, Raised>> + Send + 'static,
{
    let fixture = Fixture::start_with(bench, setup, function).await;
    fixture.set_local_steps(&STEPS);
    fixture.send("first", "first", ORDER, "").await;
    fixture.until_ended("first").await;
    fixture
}

/// The steps that have committed since the first order.
async fn later_steps(fixture: &Fixture) -> Vec<String> {
    fixture.published().await.split_off(STEPS.len())
}

async fn known_local_steps_share_the_commit_of_the_start() {
    let fixture = start_trained(Bench::Embedded, Setup::default(), three_steps).await;
    assert_eq!(fixture.count_events("first").await, 4);
    assert_eq!(final_answer(fixture.call("o", "").await).await, Ok("shipped".to_owned()));
    assert_eq!(fixture.count_events("o").await, 1);
    assert_eq!(later_steps(&fixture).await, STEPS);
    assert_eq!(fixture.distinct_keys(), 6);
    fixture.world.end().await;
}

async fn a_request_starts_after_the_earlier_steps_have_committed(bench: Bench) {
    let fixture = start_trained(bench, Setup::default(), three_steps).await;
    fixture.set_local_steps(&["reserve", "ship"]);
    fixture.hold_step("pay");
    fixture.send("o", "start", ORDER, "").await;
    until("the request is sent", async || fixture.tries()[STEPS.len()..].contains(&"pay".to_owned())).await;
    assert_eq!(later_steps(&fixture).await, ["reserve"]);

    fixture.release_step("pay");
    assert_eq!(fixture.until_ended("o").await, completed("shipped"));
    assert_eq!(later_steps(&fixture).await, STEPS);
    fixture.world.end().await;
}

async fn a_step_with_a_request_commits_at_once() {
    let fixture = start_trained(Bench::Embedded, Setup::default(), three_steps).await;
    fixture.set_local_steps(&["reserve", "ship"]);
    // Only the first of these orders loses its instance to the wrong prediction.
    for (session, instances) in [("a", 2), ("b", 1)] {
        let starts = fixture.starts();
        fixture.send(session, session, ORDER, "").await;
        assert_eq!(fixture.until_ended(session).await, completed("shipped"));
        assert_eq!(fixture.count_events(session).await, 3, "the start with `reserve`, then `pay`, then `ship`");
        assert_eq!(fixture.starts() - starts, instances);
    }
    fixture.world.end().await;
}

async fn a_loop_commits_in_groups_without_a_replay() {
    let names = || (0..250).map(|number| format!("item {number}")).collect::<Vec<_>>();
    let fixture = Fixture::start(Bench::Embedded, move |context| async move {
        for name in names() {
            context.step(&name).await?;
        }
        Ok(returned("done"))
    })
    .await;
    fixture.set_local_steps(&Vec::from_iter(names().iter().map(String::as_str)));
    fixture.send("o", "start", ORDER, "").await;
    assert_eq!(fixture.until_ended("o").await, completed("done"));
    assert_eq!(fixture.published().await, names());
    assert_eq!((fixture.count_events("o").await, fixture.starts()), (4, 1));
    fixture.world.end().await;
}

async fn a_failure_ahead_of_the_commit_is_not_a_try() {
    let fixture = start_trained(Bench::Embedded, Setup::default(), three_steps).await;
    fixture.break_step("pay");
    let starts = fixture.starts();
    let call = fixture.call("o", "").await;
    let wake = fixture.until_event("o", Outcome::Failed).await;
    assert_eq!(fixture.starts() - starts, 2, "the try that counts does not see what the other has left in memory");
    assert_eq!((error_kind(&wake), wake.event_type.as_str()), (BROKEN, "Order.continue"));
    assert_eq!(later_steps(&fixture).await, ["reserve"]);
    let workflow = fixture.workflow("o").await.expect("it is stored");
    assert_eq!(workflow.failed_step.as_deref(), Some("step pay"));
    assert!(!workflow.has_failed_try());

    fixture.repair_step("pay");
    fixture.resubmit(&wake).await;
    assert_eq!(fixture.until_ended("o").await, completed("shipped"));
    assert_eq!(final_answer(call).await, Ok("shipped".to_owned()));
    assert_eq!(later_steps(&fixture).await, STEPS);
    fixture.world.end().await;
}

async fn a_refused_commit_fails_only_the_step_that_causes_it(bench: Bench) {
    let fixture = start_trained(bench, Setup::default(), three_steps).await;
    fixture.misdirect_step("ship");
    fixture.send("o", "start", ORDER, "").await;
    let wake = fixture.until_event("o", Outcome::Failed).await;
    assert_eq!((error_kind(&wake), wake.event_type.as_str()), (kind::COMPONENT_ERROR, "Order.continue"));
    assert_eq!(later_steps(&fixture).await, ["reserve", "pay"]);
    fixture.world.end().await;
}

async fn a_slow_step_does_not_hold_back_the_earlier_ones() {
    let fixture = start_trained(Bench::Embedded, Setup::default(), three_steps).await;
    fixture.hold_step("pay");
    fixture.send("o", "start", ORDER, "").await;
    until("the first step has committed", async || later_steps(&fixture).await == ["reserve"]).await;
    fixture.release_step("pay");
    assert_eq!(fixture.until_ended("o").await, completed("shipped"));
    assert_eq!(later_steps(&fixture).await, STEPS);
    fixture.world.end().await;
}

async fn an_open_wait_lets_the_queue_decide() {
    let fixture = start_trained(Bench::Embedded, Setup::default(), |context| async move {
        if context.body.is_empty() {
            return three_steps(context).await;
        }
        // The signal is queued behind the start, and its wait is opened first.
        let decision = race(context.receive(None), context.step("reserve")).await?;
        Ok(returned(&decision.unwrap_or_default()))
    })
    .await;
    fixture.world.send(vec![message("o", "start", ORDER, "race"), message("o", "stop", DECISION, "stop")]).await;
    assert_eq!(fixture.until_ended("o").await, completed("stop"));
    assert!(later_steps(&fixture).await.is_empty());

    fixture.world.send(vec![message("p", "second", ORDER, "race")]).await;
    assert_eq!(fixture.until_ended("p").await, completed("reserve"));
    fixture.world.end().await;
}

async fn a_wait_after_a_step_sees_the_queued_signal() {
    let fixture = start_trained(Bench::Embedded, Setup::default(), |context| async move {
        if context.body.is_empty() {
            return three_steps(context).await;
        }
        context.step("reserve").await?;
        let decision = context.receive(Some(Duration::ZERO)).await?;
        Ok(returned(decision.as_deref().unwrap_or("timed out")))
    })
    .await;
    fixture.world.send(vec![message("o", "start", ORDER, "wait"), message("o", "decision", DECISION, "yes")]).await;
    assert_eq!(fixture.until_ended("o").await, completed("yes"));
    fixture.world.end().await;
}

async fn a_limit_counts_every_step() {
    let setup = Setup { limits: limits(None, None, Some(1)), ..Setup::default() };
    let fixture = start_trained(Bench::Embedded, setup, three_steps).await;
    fixture.send("o", "start", ORDER, "").await;
    assert_eq!(fixture.until_ended("o").await, completed("shipped"));
    assert_eq!(fixture.count_events("o").await, 4);
    fixture.world.end().await;
}

async fn a_workflow_that_is_discarded_keeps_its_steps() {
    let fixture = start_trained(Bench::Embedded, Setup::default(), |context| async move {
        let (reserved, paid) = join(context.step("reserve"), context.step("pay")).await;
        reserved.and(paid).and(context.step("ship").await)?;
        Ok(Ending::Discarded("not needed".to_owned()))
    })
    .await;
    fixture.send("o", "start", ORDER, "").await;
    assert!(matches!(fixture.until_ended("o").await, Phase::Failed(_)));
    assert_eq!((later_steps(&fixture).await, fixture.count_events("o").await), (STEPS.map(String::from).into(), 1));
    fixture.world.end().await;
}

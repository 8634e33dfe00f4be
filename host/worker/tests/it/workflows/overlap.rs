//! Steps that are open together run together, and instances are kept across waits.

use std::time::Duration;

use futures_util::future::{BoxFuture, join, join3, try_join, try_join_all};
use sprag_core::{
    outcome::Outcome,
    workflow::{CANCEL_TYPE, Ending, Phase, kind},
};
use sprag_worker::limits::Limits;
use tokio::time::sleep;

use super::{
    fixture::{BROKEN, COUNTER, Fixture, PLAIN, UNREACHABLE, completed, error_kind},
    interruptions::fail,
};
use crate::{
    fake_workflow::{Context, DECISION, INVOICE, ORDER, Raised, race, returned},
    world::{Bench, Setup, simulated, until},
};

simulated! {
    each_step_commits_when_it_ends
    a_wake_begins_the_same_steps_whatever_the_host_has_learnt
    steps_take_turns_for_state
    steps_begin_at_the_endpoints_rate
    other_branches_continue_during_a_long_step
    a_catch_follows_the_successes_beside_the_failure
    a_workflow_fails_only_after_its_running_steps_have_committed
    a_cancellation_waits_for_running_steps
    no_try_begins_while_a_failure_waits_for_a_long_step
    a_pool_continues_after_a_caught_failure
    only_a_scope_ends_the_other_branch_of_a_failed_join
    the_end_waits_for_the_running_try_of_a_loser
    a_forced_cancellation_aborts_the_requests
    a_blocked_session_repeats_no_request
    a_shutdown_lets_running_steps_commit_and_begins_no_others
    a_step_gives_up_at_its_last_attempt
    a_long_workflow_is_not_replayed
}

/// Virtual time advances only once the host has done all that it can.
const SETTLED: Duration = Duration::from_secs(5);

async fn start<F>(held: &[&str], broken: &[&str], function: impl Fn(Context) -> F + Send + Sync + 'static) -> Fixture
where
    F: Future<Output = Result<Ending, Raised>> + Send + 'static,
{
    let fixture = Fixture::start(Bench::Embedded, function).await;
    held.iter().for_each(|name| fixture.hold_step(name));
    broken.iter().for_each(|name| fixture.break_step(name));
    fixture.send("o", "start", ORDER, "").await;
    until("the held steps run", async || fixture.held_tries() == held.len()).await;
    fixture
}

async fn join_steps(context: Context, names: &[&str]) -> Result<Ending, Raised> {
    let results = try_join_all(names.iter().map(|name| context.step(name))).await?;
    Ok(returned(&Vec::from_iter(results.into_iter().flatten()).join(" ")))
}

async fn each_step_commits_when_it_ends() {
    let fixture = start(&["a", "b", "c"], &[], |context| join_steps(context, &["a", "b", "c"])).await;
    let order = ["c", "a", "b"];
    for (index, name) in order.iter().enumerate() {
        sleep(Duration::from_secs(70)).await;
        fixture.release_step(name);
        until("the step commits", async || fixture.published().await == order[..=index]).await;
    }
    assert_eq!(fixture.until_ended("o").await, completed("a b c"));
    assert_eq!((fixture.tries().len(), fixture.distinct_keys()), (3, 3));
    assert_eq!(fixture.count_events("o").await, 3, "waiting needs no turn");
    fixture.world.end().await;
}

/// Otherwise a redelivered wake could leave out a step whose request its lost turn has sent, and then cancel it.
async fn a_wake_begins_the_same_steps_whatever_the_host_has_learnt() {
    // The open receive keeps the steps out of the start's turn.
    let fixture = Fixture::start(Bench::Embedded, |context| async move {
        let steps = try_join(context.step("note"), context.step("charge"));
        try_join(steps, context.receive(None)).await.map(|_| returned("done"))
    })
    .await;
    fixture.set_local_steps(&["note", "charge"]);
    for (index, session) in ["unknown", "known"].into_iter().enumerate() {
        fixture.hold_step("note");
        fixture.hold_step("charge");
        fixture.send(session, session, ORDER, "").await;
        until("both steps run", async || fixture.held_tries() == 2).await;
        fixture.release_step("note");
        fixture.release_step("charge");
        until("both steps commit", async || fixture.published().await.len() == 2 * (index + 1)).await;
    }
    fixture.world.end().await;
}

async fn steps_take_turns_for_state() {
    const NAMES: [&str; 3] = ["count 1", "count 2", "count 3"];
    let fixture = start(&NAMES, &[], |context| join_steps(context, &NAMES)).await;
    NAMES.iter().for_each(|name| fixture.release_step(name));
    assert_eq!(fixture.until_ended("o").await, completed(&NAMES.join(" ")));
    let count = fixture.world.store.state_get(&fixture.world.endpoint.name, COUNTER).await.expect("the store answers");
    assert_eq!(count.expect("it was written").value, "+++");
    assert_eq!(fixture.tries(), NAMES);
    fixture.world.end().await;
}

async fn steps_begin_at_the_endpoints_rate() {
    const NAMES: [&str; 4] = ["a", "b", "c", "d"];
    let limits = Limits { rate: "1/s".parse().ok(), per_key: None };
    let fixture =
        Fixture::start_with(Bench::Embedded, Setup { limits, ..Setup::default() }, |it| join_steps(it, &NAMES)).await;
    NAMES.iter().for_each(|name| fixture.hold_step(name));
    fixture.send("o", "start", ORDER, "").await;
    until("the first step runs", async || fixture.held_tries() > 0).await;
    sleep(Duration::from_millis(500)).await;
    for count in 1..=NAMES.len() {
        assert_eq!(fixture.held_tries(), count);
        sleep(Duration::from_secs(1)).await;
    }
    NAMES.iter().for_each(|name| fixture.release_step(name));
    assert_eq!(fixture.until_ended("o").await, completed("a b c d"));
    fixture.world.end().await;
}

async fn other_branches_continue_during_a_long_step() {
    let fixture = start(&["slow"], &[UNREACHABLE], |context| async move {
        let branch = async {
            context.sleep(SETTLED).await?;
            context.step(UNREACHABLE).await?;
            context.receive(None).await?;
            context.call(INVOICE, "o", "").await?;
            context.step("last").await
        };
        try_join(context.step("slow"), branch).await.map(|_| returned("done"))
    })
    .await;
    until("the step is retried", async || fixture.tries().len() == 3).await;
    fixture.repair_step(UNREACHABLE);
    fixture.until_waiting("o", &format!("receive {DECISION}")).await;
    sleep(SETTLED).await;
    fixture.send("o", "decision", DECISION, "").await;
    until("the branch ends", async || fixture.published().await == [UNREACHABLE, PLAIN, "last"]).await;
    fixture.release_step("slow");
    assert_eq!(fixture.until_ended("o").await, completed("done"));
    assert_eq!(fixture.tries(), ["slow", UNREACHABLE, UNREACHABLE, UNREACHABLE, PLAIN, "last"]);
    fixture.world.end().await;
}

/// Books a flight beside `other`, and cancels it after an error if it knows of the booking.
async fn trip(context: Context, other: &str, catches_failures: bool) -> Result<Ending, Raised> {
    let mut is_booked = false;
    let flight = async { context.step("flight").await.map(|_| is_booked = true) };
    let other = async {
        match other {
            "signal" => context.receive(None).await.map(|_| returned("")),
            "timeout" => context.sleep(SETTLED / 2).await.and(fail(BROKEN)),
            "bad result" => context.step(other).await.and(fail(BROKEN)),
            _ => context.step(other).await.map(|_| returned("")),
        }
    };
    let result = try_join(other, flight).await;
    if is_booked && result.as_ref().is_err_and(|error| catches_failures || matches!(error, Raised::Cancelled)) {
        context.shielded_step("cancel flight").await?;
    }
    result.map(|_| returned("booked"))
}

async fn a_catch_follows_the_successes_beside_the_failure() {
    let fixture = start(&["flight"], &["hotel"], |context| trip(context, "hotel", true)).await;
    sleep(SETTLED).await;
    fixture.release_step("flight");
    fixture.until_event("o", Outcome::Failed).await;
    assert_eq!(fixture.tries(), ["hotel", "flight", "cancel flight"]);
    assert_eq!(fixture.published().await, ["flight", "cancel flight"]);
    fixture.world.end().await;
}

async fn a_workflow_fails_only_after_its_running_steps_have_committed() {
    for (other, is_repaired) in [("hotel", true), ("hotel", false), ("bad result", false), ("timeout", false)] {
        let fixture = start(&["flight"], &["hotel"], move |context| trip(context, other, false)).await;
        sleep(SETTLED).await;
        fixture.release_step("flight");
        let event = fixture.until_event("o", Outcome::Failed).await;
        assert_eq!(error_kind(&event), BROKEN, "{other}");
        assert_eq!(fixture.published().await.pop().as_deref(), Some("flight"), "{other}");
        let before = fixture.tries().len();
        if is_repaired {
            fixture.repair_step("hotel");
            fixture.resubmit(&event).await;
        } else {
            fixture.send("o", "cancel", CANCEL_TYPE, "{}").await;
        }
        assert_eq!(fixture.until_ended("o").await == completed("booked"), is_repaired, "{other}");
        // A cancellation replaces no result, so the function fails on a bad one again.
        let expected = (other != "bad result").then_some(if is_repaired { "hotel" } else { "cancel flight" });
        assert_eq!(fixture.tries()[before..], *expected.as_slice(), "{other}");
        fixture.world.end().await;
    }
}

async fn a_cancellation_waits_for_running_steps() {
    let fixture = start(&["flight"], &[], |context| trip(context, "signal", false)).await;
    fixture.send("o", "cancel", CANCEL_TYPE, "{}").await;
    fixture.until_workflow("o", |workflow| workflow.cancellation.is_some()).await;
    sleep(SETTLED).await;
    fixture.release_step("flight");
    assert!(matches!(fixture.until_ended("o").await, Phase::Cancelled(_)));
    assert_eq!(fixture.tries(), ["flight", "cancel flight"]);
    fixture.world.end().await;
}

async fn no_try_begins_while_a_failure_waits_for_a_long_step() {
    let fixture = start(&["slow"], &["hotel"], |context| async move {
        let later = async { context.sleep(SETTLED).await.and(context.step("later").await) };
        let (hotel, slow, later) = join3(context.step("hotel"), context.step("slow"), later).await;
        slow.and(later).map(|_| returned(if hotel.is_err() { "no hotel" } else { "booked" }))
    })
    .await;
    sleep(2 * SETTLED).await;
    assert_eq!(fixture.tries(), ["hotel", "slow"]);
    fixture.release_step("slow");
    assert_eq!(fixture.until_ended("o").await, completed("no hotel"));
    assert_eq!(fixture.published().await, ["slow", "later"]);
    fixture.world.end().await;
}

async fn a_pool_continues_after_a_caught_failure() {
    let fixture = start(&["slow"], &["hotel"], |context| async move {
        let worker = async {
            context.step("hotel").await.expect_err("it is broken");
            context.step("next").await
        };
        try_join(worker, context.step("slow")).await.map(|_| returned("done"))
    })
    .await;
    sleep(SETTLED).await;
    fixture.release_step("slow");
    assert_eq!(fixture.until_ended("o").await, completed("done"));
    assert_eq!(fixture.published().await, ["slow", "next"]);
    fixture.world.end().await;
}

/// The branch outlives the failed join, as a promise or a task does.
async fn fail_beside_branch(
    context: Context,
    branch: &mut Option<BoxFuture<'static, Result<(), Raised>>>,
) -> Result<(), Raised> {
    let hotel = context.step("hotel");
    let branch = branch.insert(Box::pin(async move {
        context.step("reserve").await?;
        context.step("charge").await.map(drop)
    }));
    try_join(hotel, branch).await.map(drop)
}

async fn only_a_scope_ends_the_other_branch_of_a_failed_join() {
    for has_scope in [true, false] {
        let fixture = start(&["reserve"], &["hotel"], move |context| async move {
            let mut branch = None;
            let joined = if has_scope {
                context.scope(|scope| fail_beside_branch(scope, &mut branch)).await
            } else {
                fail_beside_branch(context.clone(), &mut branch).await
            };
            joined.expect_err("it is broken");
            context.step("release").await?;
            let is_charged = branch.expect("it has begun").await.is_ok();
            Ok(returned(&is_charged.to_string()))
        })
        .await;
        sleep(SETTLED).await;
        fixture.release_step("reserve");
        assert_eq!(fixture.until_ended("o").await, completed(&(!has_scope).to_string()));
        let expected =
            if has_scope { &["hotel", "reserve", "release"][..] } else { &["hotel", "reserve", "charge", "release"] };
        assert_eq!(fixture.tries(), expected);
        fixture.world.end().await;
    }
}

async fn the_end_waits_for_the_running_try_of_a_loser() {
    for is_shielded in [false, true] {
        let fixture = start(&["slow"], &[], move |context| async move {
            let slow = if is_shielded { context.shielded_step("slow") } else { context.step("slow") };
            Ok(returned(&race(slow, context.sleep(SETTLED / 2)).await?.unwrap_or("late".to_owned())))
        })
        .await;
        sleep(SETTLED).await;
        assert_eq!(fixture.held_tries(), 1);
        fixture.release_step("slow");
        assert_eq!(fixture.until_ended("o").await, completed("late"));
        assert_eq!(fixture.published().await, ["slow"]);
        assert_eq!(fixture.tries(), ["slow"]);
        fixture.world.end().await;
    }
}

async fn a_forced_cancellation_aborts_the_requests() {
    for names in [&["a"][..], &["a", "b"]] {
        let fixture = start(names, &[], move |context| join_steps(context, names)).await;
        fixture.send("o", "gentle", CANCEL_TYPE, "{}").await;
        sleep(SETTLED).await;
        assert_eq!(fixture.held_tries(), names.len());
        fixture.send("o", "forced", CANCEL_TYPE, r#"{"force":true}"#).await;
        assert!(matches!(fixture.until_ended("o").await, Phase::Cancelled(_)));
        until("the tries are aborted", async || fixture.held_tries() == 0).await;
        assert_eq!(fixture.tries(), names);
        assert!(fixture.published().await.is_empty());
        fixture.world.end().await;
    }
}

async fn a_blocked_session_repeats_no_request() {
    let fixture = start(&["a", "b"], &[PLAIN], |context| join_steps(context, &["a", "b"])).await;
    fixture.send("o", "other", INVOICE, "").await;
    fixture.release_step("a");
    let event = fixture.until_event("o", Outcome::Failed).await;
    sleep(SETTLED).await;
    fixture.release_step("b");
    sleep(SETTLED).await;
    fixture.repair_step(PLAIN);
    fixture.resubmit(&event).await;
    assert_eq!(fixture.until_ended("o").await, completed("a b"));
    assert_eq!(fixture.tries(), ["a", "b", PLAIN, PLAIN]);
    fixture.world.end().await;
}

async fn a_shutdown_lets_running_steps_commit_and_begins_no_others() {
    let fixture = start(&["a", "b"], &[], |context| async move {
        let branch = async { context.step("a").await.and(context.step("c").await) };
        try_join(branch, context.step("b")).await.map(|_| returned("done"))
    })
    .await;
    let release = async {
        for name in ["a", "b"] {
            sleep(Duration::from_secs(1)).await;
            fixture.release_step(name);
        }
    };
    join(fixture.world.stop(), release).await;
    assert_eq!(fixture.published().await, ["a", "b"]);
    fixture.start_host().await;
    assert_eq!(fixture.until_ended("o").await, completed("done"));
    assert_eq!(fixture.tries(), ["b", "a", "c"]);
    fixture.world.end().await;
}

async fn a_step_gives_up_at_its_last_attempt() {
    let fixture = start(&[], &[UNREACHABLE], |context| async move {
        context.limited_step(UNREACHABLE, None, Some(2)).await.map(|_| returned("reached"))
    })
    .await;
    assert_eq!(error_kind(&fixture.until_event("o", Outcome::Failed).await), kind::GAVE_UP);
    assert_eq!(fixture.tries(), [UNREACHABLE; 2]);
    fixture.world.end().await;
}

async fn a_long_workflow_is_not_replayed() {
    let fixture = start(&[], &[], |context| async move {
        loop {
            let number = context.receive(None).await?.unwrap_or_default();
            let (one, other) = join(context.step(&format!("a{number}")), context.step(&format!("b{number}"))).await;
            one.and(other)?;
        }
    })
    .await;
    let mut starts = Vec::new();
    for number in 1..=20 {
        fixture.send("o", &number.to_string(), DECISION, &number.to_string()).await;
        until("both steps commit", async || fixture.published().await.len() == 2 * number).await;
        starts.push(fixture.starts());
    }
    assert_eq!(starts[4], starts[19], "{starts:?}");
    assert_eq!((fixture.tries().len(), fixture.distinct_keys()), (40, 40));
    fixture.world.end().await;
}

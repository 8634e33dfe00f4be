//! Steps that are open together run together, and instances are kept across waits.

use std::time::Duration;

use futures_util::future::{join, select, try_join, try_join_all};
use sprag_core::{
    outcome::Outcome,
    workflow::{CANCEL_TYPE, Ending, Operation, Phase, StepLimits, kind},
};
use sprag_worker::limits::Limits;
use tokio::time::sleep;

use super::{
    fixture::{BROKEN, COUNTER, Fixture, PLAIN, UNREACHABLE, completed, error_kind},
    interruptions::fail,
};
use crate::{
    fake_workflow::{Context, DECISION, INVOICE, ORDER, Raised, race, returned},
    world::{Bench, HOUR, Setup, simulated, until},
};

simulated! {
    each_step_commits_when_it_ends
    a_wake_begins_the_same_steps_whatever_the_host_has_learnt
    steps_take_turns_for_state
    steps_begin_at_the_endpoints_rate
    steps_of_an_earlier_sdk_run_one_at_a_time
    other_branches_continue_during_a_long_step
    a_catch_follows_the_successes_beside_the_failure
    a_workflow_fails_only_after_its_running_steps_have_committed
    a_cancellation_waits_for_running_steps
    a_failure_beside_a_long_step_delays_no_unrelated_work
    a_pool_continues_after_a_caught_failure
    a_failed_joins_next_step_does_not_begin_beside_the_compensation
    the_end_aborts_a_loser_and_waits_for_a_protected_one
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
    let fixture = Fixture::start_overlapping(Setup::default(), function).await;
    held.iter().for_each(|name| fixture.hold_step(name));
    broken.iter().for_each(|name| fixture.break_step(name));
    fixture.send("o", "start", ORDER, "").await;
    until("the held steps run", async || fixture.held_tries() == held.len()).await;
    fixture
}

async fn join_steps(context: Context, names: &[&str]) -> Result<Ending, Raised> {
    let results = try_join_all(names.iter().map(|name| context.limited_step(name, HOUR))).await?;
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
    assert_eq!(fixture.count_events("o").await, 4, "waiting needs no turn");
    fixture.world.end().await;
}

/// Otherwise a redelivered wake could leave out a step whose request its lost turn has sent, and then cancel it.
async fn a_wake_begins_the_same_steps_whatever_the_host_has_learnt() {
    // The open receive keeps the steps out of the start's turn.
    let fixture = Fixture::start_overlapping(Setup::default(), |context| async move {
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
    let fixture = Fixture::start_overlapping(Setup { limits, ..Setup::default() }, |it| join_steps(it, &NAMES)).await;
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

async fn steps_of_an_earlier_sdk_run_one_at_a_time() {
    let fixture = Fixture::start(Bench::Embedded, |context| join_steps(context, &["a", "b"])).await;
    fixture.hold_step("a");
    fixture.send("o", "start", ORDER, "").await;
    sleep(SETTLED).await;
    assert_eq!(fixture.tries(), ["a"]);
    fixture.release_step("a");
    assert_eq!(fixture.until_ended("o").await, completed("a b"));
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
    let flight = async { context.limited_step("flight", HOUR).await.map(|_| is_booked = true) };
    let other = async {
        match other {
            "signal" => context.receive(None).await.map(|_| returned("")),
            "timeout" => context.sleep(SETTLED / 2).await.and(fail(BROKEN)),
            "bad result" => context.limited_step(other, HOUR).await.and(fail(BROKEN)),
            _ => context.limited_step(other, HOUR).await.map(|_| returned("")),
        }
    };
    let result = try_join(other, flight).await;
    if is_booked && result.as_ref().is_err_and(|error| catches_failures || matches!(error, Raised::Cancelled)) {
        context.step("cancel flight").await?;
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
        assert_eq!(fixture.tries()[before..], [if is_repaired { "hotel" } else { "cancel flight" }], "{other}");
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

async fn a_failure_beside_a_long_step_delays_no_unrelated_work() {
    for case in ["deadline", "settled join", "earlier race"] {
        let fixture = start(&["slow"], &["hotel"], move |context| async move {
            let step = |name| context.limited_step(name, HOUR);
            match case {
                "deadline" => drop(select(try_join(step("hotel"), step("slow")), context.sleep(SETTLED)).await),
                "settled join" => {
                    let later = Box::pin(async { context.sleep(SETTLED).await.and(step("later").await) });
                    select(join(step("hotel"), step("slow")), later).await;
                }
                _ => {
                    race(step("slow"), context.sleep(SETTLED)).await?;
                    step("hotel").await.expect_err("it is broken");
                }
            }
            Ok(returned(case))
        })
        .await;
        assert_eq!(fixture.until_ended("o").await, completed(case));
        fixture.world.end().await;
    }
}

async fn a_pool_continues_after_a_caught_failure() {
    let fixture = start(&["slow"], &["hotel"], |context| async move {
        let worker = async {
            context.limited_step("hotel", HOUR).await.expect_err("it is broken");
            context.limited_step("next", HOUR).await
        };
        try_join(worker, context.limited_step("slow", HOUR)).await.map(|_| returned("done"))
    })
    .await;
    until("the next job commits", async || fixture.published().await == ["next"]).await;
    fixture.release_step("slow");
    assert_eq!(fixture.until_ended("o").await, completed("done"));
    fixture.world.end().await;
}

async fn a_failed_joins_next_step_does_not_begin_beside_the_compensation() {
    for (then, is_charged) in [("end", false), ("wait", true), ("await the branch", true)] {
        let fixture = start(&["reserve"], &["hotel"], move |context| async move {
            let step = |name| context.limited_step(name, HOUR);
            // It outlives the join, as a promise or a task does.
            let mut branch = Box::pin(async { step("reserve").await.and(step("charge").await) });
            try_join(step("hotel"), &mut branch).await.expect_err("it is broken");
            step("release").await?;
            step("apologise").await?;
            match then {
                "wait" => drop(context.sleep(SETTLED).await?),
                "await the branch" => drop(branch.await?),
                _ => {}
            }
            Ok(returned(then))
        })
        .await;
        sleep(SETTLED).await;
        fixture.release_step("reserve");
        assert_eq!(fixture.until_ended("o").await, completed(then));
        let mut expected = vec!["hotel", "reserve", "release", "apologise"];
        expected.extend(is_charged.then_some("charge"));
        assert_eq!(fixture.tries(), expected, "{then}");
        fixture.world.end().await;
    }
}

async fn the_end_aborts_a_loser_and_waits_for_a_protected_one() {
    for is_protected in [false, true] {
        let fixture = start(&["slow"], &[], move |context| async move {
            let slow = if is_protected { context.step("slow") } else { context.limited_step("slow", HOUR) };
            Ok(returned(&race(slow, context.sleep(SETTLED / 2)).await?.unwrap_or("late".to_owned())))
        })
        .await;
        sleep(SETTLED).await;
        assert_eq!(fixture.held_tries(), usize::from(is_protected));
        fixture.release_step("slow");
        assert_eq!(fixture.until_ended("o").await, completed("late"));
        assert_eq!(fixture.published().await.len(), usize::from(is_protected));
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
        let limits = StepLimits { timeout: None, max_attempts: Some(2) };
        let name = UNREACHABLE.to_owned();
        let step = Operation::Step { name, give_up_after: None, is_cancellable: true, arguments: None, limits };
        context.open(step).await.map(|_| returned("reached"))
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

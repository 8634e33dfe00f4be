//! Steps that are open together, in the combinators of the `futures` crate.

use std::pin::pin;

use futures_util::future::{Either, join, join_all, select, try_join};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use serde_json::json;
use sprag_handler::{Failure, state};

use super::*;

fn count(_key: &str) -> Result<u32, Failure> {
    let count = state::get_json::<u32>("count")?.unwrap_or(0) + 1;
    state::set_json("count", &count)?;
    Ok(count)
}

fn decline(key: &str) -> Result<u32, Failure> {
    count(key)?;
    Err(Failure::failed("declined", "no funds"))
}

fn tried(host: &TestHost) -> Vec<&str> {
    host.tries.iter().map(|tried| tried.name.as_str()).collect()
}

#[test]
fn a_failed_join_knows_the_successes_of_its_other_steps() {
    let mut host = host!(async |w: Context, _| {
        let mut is_reserved = false;
        let reserve = w.step("reserve", count).inspect(|result| is_reserved = result.is_ok());
        Ok((kind(try_join(w.step("charge", decline), reserve).await), is_reserved))
    });
    start(&mut host);
    assert_eq!(output(&host), json!(["declined", true]));
    assert_eq!(host.state.get_json("count"), Some(1));
}

#[test]
fn each_step_of_a_large_join_commits_once() {
    let mut host = host!(async |w: Context, _| {
        join_all((0..40).map(|_| w.step("count", count))).await.into_iter().collect::<Result<Vec<_>, _>>()
    });
    start(&mut host);
    assert_eq!(output(&host), json!(Vec::from_iter(1..=40)));
}

#[test]
fn the_loser_of_a_select_keeps_its_outcome() {
    let mut host = host!(async |w: Context, _| {
        let losers = join(w.step("second", count), w.step("third", decline));
        let Either::Left((first, losers)) = select(w.step("first", count), losers).await else { unreachable!() };
        w.sleep(seconds(5)).await?;
        let (second, third) = losers.await;
        Ok((first?, second?, kind(third)))
    });
    start(&mut host);
    host.advance(seconds(5));
    assert_eq!(output(&host), json!([1, 2, "declined"]));
    assert_eq!(try_times(&host), [0, 0, 0]);
}

#[test]
fn an_unordered_set_runs_each_step_once_while_its_loop_is_busy() {
    let mut host = host!(async |w: Context, _| {
        let mut steps = FuturesUnordered::from_iter(["a", "b", "c"].map(|name| w.step(name, count)));
        let mut counts = Vec::new();
        while let Some(result) = steps.next().await {
            counts.push(result?);
            w.step("log", |_| Ok(())).await?;
        }
        Ok(counts)
    });
    start(&mut host);
    assert_eq!(output(&host), json!([1, 2, 3]));
    assert_eq!(tried(&host), ["a", "b", "c", "log", "log", "log"]);
}

#[test]
fn an_unpolled_step_does_not_begin_with_an_older_one() {
    let mut host = host!(async |w: Context, _| {
        let mut older = w.step("older", count);
        let mut held = w.step("held", count).max_attempts(1);
        assert!(join(&mut older, &mut held).now_or_never().is_none());
        Ok([older.await?, held.await?])
    });
    start(&mut host);
    assert_eq!(output(&host), json!([1, 2]));
}

#[test]
fn a_function_fails_only_after_its_steps_have_ended() {
    let mut host = host!(async |w: Context, _| {
        let bug = w.step("first", count).map(|_| Err::<(), _>(Failure::failed("bug", "").into()));
        try_join(bug, w.step("second", count)).await
    });
    assert_eq!(failure(start(&mut host)).kind(), "bug");
    assert_eq!(failure(host.resubmit()).kind(), "bug");
    assert_eq!(tried(&host), ["first", "second"]);
}

#[test]
fn unpolled_steps_pause_among_many_others() {
    let mut host = host!(async |w: Context, _| {
        let flaky = |key: &str| if context::attempt() == 1 { Err(Failure::transient("down")) } else { count(key) };
        let others = || join_all((0..16).map(|_| w.step("other", flaky)));
        let holder = async {
            let set = FuturesUnordered::from_iter([w.step("member", flaky).max_attempts(2)]);
            let mut held = join(w.step("held", flaky).max_attempts(2), set.map(kind).collect::<String>());
            drop(select(&mut held, w.sleep(Duration::from_millis(1))).await);
            w.sleep(seconds(5)).await?;
            let (step, member) = held.await;
            Ok([kind(step), member])
        };
        let (_, (kinds, _)) = join(others(), join(holder, others())).await;
        kinds
    });
    start(&mut host);
    host.advance(seconds(10));
    assert_eq!(output(&host), json!(["ok", "ok"]));
}

#[test]
fn a_pool_gets_each_failure_after_the_results_of_its_running_steps() {
    let mut host = host!(async |w: Context, _| {
        let steps = stream::iter([decline, count, decline, count]).map(|code| w.step("job", code));
        Ok(steps.buffer_unordered(2).map(kind).collect::<Vec<_>>().await)
    });
    start(&mut host);
    assert_eq!(output(&host), json!(["ok", "declined", "ok", "declined"]));
}

#[test]
fn a_step_in_a_set_does_not_keep_the_cancellation_from_its_waits() {
    let mut host = host!(async |w: Context, _| {
        let step = w.step("stuck", |_| Err(Failure::transient("down"))).cancellable(false);
        FuturesUnordered::from_iter([step.left_future(), w.sleep(seconds(60)).right_future()]).select_next_some().await
    });
    start(&mut host);
    host.cancel("withdrawn");
    assert_eq!(host.workflow("Flow").phase, Phase::Cancelled);
}

#[test]
fn a_receive_in_a_pool_is_cancelled_after_a_caught_failure() {
    let mut host = host!(async |w: Context, _| {
        let jobs: [Branch<'_, u32>; 3] = [
            Box::pin(w.step("stuck", |_| Err(Failure::transient("down"))).cancellable(false)),
            Box::pin(w.step("charge", decline)),
            Box::pin(receive_number(&w, "Go")),
        ];
        Ok(stream::iter(jobs).buffer_unordered(3).map(kind).take(2).collect::<Vec<_>>().await)
    });
    start(&mut host);
    host.cancel("withdrawn");
    assert_eq!(output(&host), json!(["declined", "cancelled"]));
}

#[test]
fn a_scope_ends_a_branch_that_outlives_its_failed_join() {
    let mut host = host!(async |w: Context, _| {
        let booking = w.scope(async |w| {
            let branch = pin!(w.step("reserve", count).then(|_| w.step("ship", count)));
            try_join(w.step("charge", decline), branch).await
        });
        assert!(booking.await.is_err());
        w.step("release", count).await
    });
    start(&mut host);
    assert_eq!(tried(&host), ["charge", "reserve", "release"]);
}

#[test]
#[deny(unfulfilled_lint_expectations)]
#[expect(unused_must_use, reason = "the test does not compile without this warning")]
fn a_forgotten_await_is_a_compiler_warning() {
    async fn forget(w: Context, _: Message) -> Result<(), Error> {
        w.step("forgotten", count).max_attempts(1);
        Ok(())
    }

    let mut host = host!(forget);
    start(&mut host);
    assert!(tried(&host).is_empty());
}

//! Steps that are open together, in the combinators of the `futures` crate.

use futures_util::future::{Either, join, join_all, select, try_join};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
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

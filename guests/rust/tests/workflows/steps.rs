//! Steps, their failures, and replay.

use std::sync::atomic::{AtomicU32, Ordering};
use std::task::Poll;

use serde_json::json;
use sprag_handler::testing::Response;
use sprag_handler::{Failure, Outgoing, http, log, state};

use super::*;

fn count() -> Result<u32, Failure> {
    let count = state::get_json::<u32>("count")?.unwrap_or(0) + 1;
    state::set_json("count", &count)?;
    Outgoing::new("out", "Counted").publish()?;
    Ok(count)
}

#[test]
fn each_step_commits_once_also_with_crashes() {
    for (crash_in_steps, requests) in [(false, 1), (true, 2)] {
        let mut host = host!(async |w: Context, _| {
            log::info("started");
            let url = String::from("https://api.test/");
            let mut counts = Vec::new();
            for _ in 0..2 {
                let step = w.step("count", |key| {
                    http::post(&url).header("key", key).send()?;
                    count()
                });
                counts.push(step.await?);
            }
            Ok(counts)
        });
        host.crash_in_steps = crash_in_steps;
        host.http(|_| Ok(Response::new(200)));
        let run = start(&mut host);
        assert_eq!(output(&host), json!([1, 2]));
        assert_eq!(run.logs.len(), 1);
        assert_eq!(run.published.len(), 2);
        assert_ne!(run.published[0].message_id, run.published[1].message_id);
        assert_ne!(host.tries[0].key, host.tries[1].key);
        let keys = host.tries.iter().flat_map(|tried| vec![&tried.key; requests]);
        assert!(run.requests.iter().map(|request| &request.headers["key"]).eq(keys));
    }
}

#[test]
fn failed_tries_back_off_and_leave_no_effects() {
    let mut host = host!(async |w: Context, _| {
        let step = w.step("pay", |_| {
            count()?;
            match context::delivery_count() {
                1 => panic!("a bug"),
                2 => Err(Failure::transient("busy").retry_after(seconds(10))),
                3..=7 => Err(Failure::transient("down")),
                _ => Ok(context::attempt()),
            }
        });
        Ok((step.await?, clock()))
    });
    assert!(start(&mut host).published.is_empty());
    assert_eq!(host.workflow("Flow").waiting_for, ["step pay"]);
    host.advance(seconds(1000));
    assert_eq!(try_times(&host), [0, 1, 11, 15, 23, 39, 69, 99]);
    assert!(host.tries.iter().all(|tried| tried.key == host.tries[0].key));
    assert_eq!(host.state.get_json("count"), Some(1));
    assert_eq!(output(&host), json!([8, 99]));
}

#[cfg(feature = "any-error")]
#[test]
fn an_ordinary_error_is_retried_in_a_step_and_fails_outside() {
    let mut host = host!(async |w: Context, _| {
        w.step("parse", |_| Ok(if context::attempt() == 1 { "x" } else { "1" }.parse::<u32>()?)).await?;
        Ok("x".parse::<u32>()?)
    });
    start(&mut host);
    assert_eq!(failure(host.advance(seconds(1)).remove(0)).kind(), "error");
    assert_eq!(try_times(&host), [0, 1]);
}

#[test]
fn the_function_catches_the_failures_of_steps() {
    let mut host = host!(async |w: Context, _| {
        let nested = w.step("nested", |_| {
            drop(w.sleep(seconds(1)));
            count()
        });
        Ok([
            kind(w.step("failed", |_| Err::<(), _>(Failure::failed("declined", ""))).await),
            kind(w.step("dead", |_| Err::<(), _>(Failure::dead_letter("unreadable", ""))).await),
            kind(w.step("nan", |_| Ok(f64::NAN)).await),
            kind(nested.await),
            kind(w.step(" ", |_| Ok(())).await),
            kind(w.step("slow", |_| Err::<(), _>(Failure::transient(""))).give_up_after(seconds(5)).await),
        ])
    });
    start(&mut host);
    host.advance(seconds(60));
    let kinds = ["declined", "unreadable", "bad-result", "nested-operation", "workflow-invalid", "gave-up"];
    assert_eq!(output(&host), json!(kinds));
    assert_eq!(try_times(&host)[4..], [0, 1, 3, 5]);
    assert!(host.state.is_empty());
}

#[test]
fn a_resubmission_continues_at_the_failed_step() {
    let mut host = host!(async |w: Context, _| {
        let count = w.step("count", |_| count()).await?;
        w.step("pay", |_| state::get("card")?.ok_or(Failure::failed("declined", "no card"))).await?;
        Ok(count)
    });
    assert_eq!(failure(start(&mut host)).to_string(), "declined: step pay: no card");
    assert_eq!(host.workflow("Flow").phase, Phase::Failed);
    host.state.set_json("card", &1);
    host.resubmit();
    assert_eq!(output(&host), 1);
}

#[test]
fn a_step_is_recorded_even_if_the_function_then_fails() {
    let mut host = host!(async |w: Context, _| {
        w.step("count", |_| count()).await?;
        Ok(f64::NAN)
    });
    assert_eq!(failure(start(&mut host)).kind(), "bad-result");
    assert_eq!(failure(host.resubmit()).kind(), "bad-result");
    assert_eq!(host.state.get_json("count"), Some(1));
}

#[test]
fn effects_need_a_step_and_a_failed_start_stores_nothing() {
    let mut host = host!(async |_, message: Message| {
        Ok(match message.text() {
            Some("state") => state::get("key").is_ok(),
            Some("http") => http::get("https://api.test/").send().is_ok(),
            #[cfg(feature = "sql")]
            Some("sql") => sprag_handler::sql::database("db").execute("SELECT 1", &[]).is_ok(),
            _ => Outgoing::new("out", "Early").publish().is_ok(),
        })
    });
    for effect in ["state", "http", "sql", "publish"] {
        let run = host.deliver(Message { session_id: Some("s".into()), ..Message::new("Flow", effect) });
        assert_eq!(failure(run).kind(), "needs-step");
        assert!(host.workflow_in("s", "Flow").is_none());
    }
}

#[test]
fn a_replay_that_differs_fails() {
    static RUNS: AtomicU32 = AtomicU32::new(0);
    let mut host =
        host!(async |w: Context, _| w.step(RUNS.fetch_add(1, Ordering::Relaxed).to_string(), |_| Ok(())).await);
    let error = failure(start(&mut host));
    assert_eq!(error.kind(), "nondeterministic");
    assert!(error.text().contains("step 0") && error.text().contains("step 1"), "{error}");
}

#[test]
fn destructors_have_no_effects_when_the_function_is_suspended() {
    struct Guard;

    impl Drop for Guard {
        fn drop(&mut self) {
            log::info("dropped");
            assert!(count().is_err());
        }
    }

    let mut host = host!(async |w: Context, _| {
        let _guard = Guard;
        w.step("nothing", |_| Ok(())).await?;
        w.sleep(seconds(1)).await
    });
    let run = start(&mut host);
    assert!(run.result.is_ok() && run.logs.is_empty() && run.published.is_empty(), "{run:?}");
    assert_eq!(host.workflow("Flow").waiting_for, ["sleep"]);
}

#[test]
fn a_step_pauses_while_the_function_does_not_poll_it() {
    let mut host = host!(async |w: Context, _| {
        let mut step = w.step("held", |_| count());
        let first = std::future::poll_fn(|context| Poll::Ready(std::pin::Pin::new(&mut step).poll(context))).await;
        assert!(first.is_pending());
        w.sleep(seconds(10)).await?;
        step.await
    });
    start(&mut host);
    host.advance(seconds(10));
    assert_eq!(try_times(&host), [10]);
    assert_eq!(output(&host), 1);
}

#[test]
fn limits_end_a_step_and_cannot_be_zero() {
    let mut host = host!(async |w: Context, _| {
        let step = || w.step("pay", |_| Err::<(), _>(Failure::transient("down")));
        let error = step().max_attempts(3).timeout(seconds(1)).await.unwrap_err();
        Ok([error.to_string(), kind(step().max_attempts(0).await), kind(step().timeout(seconds(0)).await)])
    });
    start(&mut host);
    host.advance(seconds(60));
    let invalid = "workflow-invalid";
    assert_eq!(output(&host), json!(["gave-up: step pay: gave up at try 3: down", invalid, invalid]));
    assert_eq!(try_times(&host), [0, 1, 3]);
}

#[test]
fn only_a_step_reports_progress() {
    let mut host = host!(async |w: Context, _| {
        w.step("render", |_| w.report_progress(&50)).await?;
        let large = w.step("large", |_| w.report_progress(&"x".repeat(64 << 10))).await;
        Ok([kind(large), kind(w.report_progress(&1).map_err(Error::from))])
    });
    start(&mut host);
    assert_eq!(output(&host), json!(["output-limit", "needs-step"]));
    assert_eq!(host.tries[0].progress[0].bytes(), b"50");
}

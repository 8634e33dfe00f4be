//! Scopes and joins of Rust's futures. The shared scenarios cover the rules that all languages have.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use serde_json::json;
use sprag_handler::testing::{CallResult, TestHost};
use sprag_handler::workflow::{Context, Error, Phase, join_all, race, try_join_all};
use sprag_handler::{Failure, Message, context, state};

use super::{Branch, failure, host, kind, output, seconds, start, try_times};

fn started(mut host: TestHost) -> TestHost {
    start(&mut host);
    host
}

fn steps(host: &TestHost) -> Vec<&str> {
    host.tries.iter().map(|tried| tried.name.as_str()).collect()
}

/// A name that ends with `!` fails.
fn act(name: &str) -> Result<(), Failure> {
    if name.ends_with('!') { Err(Failure::failed(name, "it was asked to fail")) } else { Ok(()) }
}

async fn step(w: &Context, name: &str) -> Result<(), Error> {
    w.step(name, |_| act(name)).await
}

async fn shielded(w: &Context, name: &str) -> Result<(), Error> {
    w.step(name, |_| act(name)).cancellable(false).await
}

/// Succeeds at its third try, after 3 seconds.
async fn slow(w: &Context, name: &str) -> Result<(), Error> {
    w.step(name, |_| if context::attempt() < 3 { Err(Failure::transient("down")) } else { Ok(()) }).await
}

async fn charge(w: &Context, refund: &str) -> Result<(), Error> {
    step(w, "charge").await?;
    let Err(error) = w.receive("Go").await else { return Ok(()) };
    shielded(w, "void").await?;
    shielded(w, refund).await?;
    Err(error)
}

async fn poll_once(mut future: Pin<&mut impl Future>) {
    assert!(poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await.is_pending());
}

#[test]
fn every_branch_of_a_cancelled_join_compensates() {
    let joins = [
        host!(async |w, _| try_join_all([(); 3].map(|()| charge(&w, "refund"))).await),
        host!(async |w, _| Result::<Vec<()>, _>::from_iter(join_all([(); 3].map(|()| charge(&w, "refund"))).await)),
    ];
    for mut host in joins.map(started) {
        host.cancel("changed my mind");
        assert_eq!(steps(&host), [["charge"; 3], ["void"; 3], ["refund"; 3]].concat());
        assert_eq!(host.workflow("Flow").phase, Phase::Cancelled);
    }
}

#[test]
fn a_cancellation_does_not_hide_a_failed_compensation() {
    let mut host = started(host!(async |w, _| {
        let first: Branch<'_, ()> = Box::pin(async { w.receive("Stop").await.map(drop) });
        try_join_all([first, Box::pin(charge(&w, "refund!"))]).await
    }));
    assert_eq!(failure(host.cancel("changed my mind")).kind(), "refund!");
}

/// Joins two of these branches, and returns the kind of the error. With `is_wrapped`, the errors have another type.
async fn join_branches(w: &Context, names: [String; 2], is_wrapped: bool) -> String {
    let branches = names.map(async |name| match name.as_str() {
        "waits" => w.receive("Stop").await.map(drop),
        "fails" => step(w, "pay!").await,
        "compensates" => charge(w, "refund!").await,
        "tolerates" => {
            assert!(shielded(w, "audit!").await.is_err());
            w.receive("Go").await.map(drop)
        }
        "ignores" => {
            let result = w.receive("Go").await.map(drop);
            assert!(shielded(w, "release!").await.is_err());
            result
        }
        "replaces" => w.receive("Go").await.map(drop).or_else(|_| Ok(act("own!")?)),
        "nests" => {
            let slow = async {
                let result = w.receive("Go").await.map(drop);
                w.sleep(seconds(1)).cancellable(false).await?;
                w.receive("Go").await.and(result)
            };
            let inner: [Branch<'_, ()>; 2] = [Box::pin(charge(w, "refund!")), Box::pin(slow)];
            try_join_all(inner).await.map(drop)
        }
        other => panic!("there is no branch {other}"),
    });
    if !is_wrapped {
        return kind(try_join_all(branches).await);
    }
    let wrapped = branches.map(async |branch| branch.await.map_err(|error| (w, error)));
    kind(try_join_all(wrapped).await.map_err(|(_, error)| error))
}

#[test]
fn a_join_ranks_its_branches_by_their_last_error_whatever_its_type() {
    let cases = [
        (["waits", "fails"], "pay!"),
        (["tolerates", "fails"], "pay!"),
        (["replaces", "fails"], "pay!"),
        (["fails", "compensates"], "refund!"),
        (["fails", "nests"], "refund!"),
        // The branch with the failed compensation comes first, and has chosen to return its cancellation.
        (["ignores", "fails"], "cancelled"),
    ];
    for (names, expected) in cases {
        for is_wrapped in [false, true] {
            let mut host = host!(async |w, message: Message| {
                let (names, is_wrapped) = message.json()?;
                Ok(join_branches(&w, names, is_wrapped).await)
            });
            host.deliver(Message::new("Flow", json!([names, is_wrapped]).to_string()));
            host.advance(seconds(1));
            assert_eq!(output(&host), json!(expected), "{names:?}, wrapped: {is_wrapped}");
        }
    }
}

#[test]
fn a_failed_join_cancels_its_other_branches_and_nothing_else() {
    let mut host = started(host!(async |w, _| {
        let mut outside = pin!(w.receive("Stop"));
        poll_once(outside.as_mut()).await;
        let failing: Branch<'_, ()> = Box::pin(async {
            w.sleep(seconds(1)).await?;
            step(&w, "flight!").await
        });
        let nested = Box::pin(async { try_join_all([charge(&w, "refund")]).await.map(drop) });
        let firm = w.scope(async |w| {
            w.sleep(seconds(5)).await?;
            step(&w, "firm").await
        });
        let joined = kind(try_join_all([failing, nested, Box::pin(firm.cancellable(false))]).await);
        step(&w, "undo").await?;
        Ok((joined, kind(outside.await)))
    }));
    host.advance(seconds(5));
    host.deliver(Message::new("Stop", ""));
    assert_eq!(steps(&host), ["charge", "flight!", "void", "refund", "firm", "undo"]);
    assert_eq!(output(&host), json!(["flight!", "ok"]));
}

#[test]
fn the_code_after_a_failed_join_knows_of_a_step_that_was_running() {
    let host = started(host!(async |w, _| {
        let booked = RefCell::new(Vec::new());
        let book = async |name| {
            step(&w, name).await?;
            booked.borrow_mut().push(name);
            step(&w, "confirm").await
        };
        let joined = kind(try_join_all([book("hotel!"), book("flight")]).await);
        Ok((joined, booked.take()))
    }));
    assert_eq!(steps(&host), ["hotel!", "flight"]);
    assert_eq!(output(&host), json!(["hotel!", ["flight"]]));
}

#[test]
fn a_join_whose_step_has_failed_can_be_repaired() {
    let mut host = started(host!(async |w, _| {
        let waiting: Branch<'_, ()> = Box::pin(async { w.receive("Go").await.map(drop) });
        let paying = w.step("pay", |_| act(if state::get("fixed")?.is_some() { "" } else { "pay!" }));
        try_join_all([waiting, Box::pin(paying)]).await.map(drop)
    }));
    assert_eq!(host.workflow("Flow").phase, Phase::Failed);
    host.state.set_json("fixed", &true);
    host.resubmit();
    host.deliver(Message::new("Go", ""));
    assert_eq!(steps(&host), ["pay", "pay"]);
    assert_eq!(output(&host), json!(null));
}

#[test]
fn an_open_step_is_retried_while_the_function_awaits_something_else() {
    let mut host = started(host!(async |w, _| {
        let mut picking = pin!(slow(&w, "pick"));
        let first = w.wait([&mut picking]).timeout(seconds(2)).await?;
        w.receive("Go").await?;
        picking.await?;
        Ok(first.is_some())
    }));
    host.advance(seconds(10));
    assert_eq!(try_times(&host), [0, 1, 3]);
    host.deliver(Message::new("Go", ""));
    assert_eq!(output(&host), json!(false));
}

#[test]
fn a_wait_returns_the_first_future_and_removes_its_timer() {
    let mut host = started(host!(async |w, _| {
        let mut waits = [w.receive("Stop"), w.receive("Go")];
        let first = w.wait(&mut waits).timeout(seconds(60)).await?.map(|(index, signal)| (index, kind(signal)));
        let [stop, _] = waits;
        stop.await?;
        Ok(first)
    }));
    host.deliver(Message::new("Go", ""));
    assert_eq!(host.workflow("Flow").waiting_for, ["receive Stop"]);
    host.deliver(Message::new("Stop", ""));
    assert_eq!(output(&host), json!([1, "ok"]));
}

#[test]
fn a_step_that_is_put_aside_before_the_function_waits_opens_at_its_next_poll() {
    let mut host = started(host!(async |w, _| {
        let mut set = FuturesUnordered::<Branch<'_, ()>>::new();
        set.push(Box::pin(step(&w, "aside")));
        set.push(Box::pin(async { Ok(()) }));
        while let Some(result) = set.next().await {
            result?;
            w.sleep(seconds(5)).await?;
        }
        Ok(())
    }));
    host.advance(seconds(10));
    assert_eq!(try_times(&host), [5]);
    assert_eq!(output(&host), json!(null));
}

#[test]
fn a_failure_that_the_function_never_polls_fails_the_workflow() {
    let mut host = started(host!(async |w, _| {
        let mut paying = pin!(w.call("bank", "Pay"));
        poll_once(paying.as_mut()).await;
        w.receive("Go").await.map(drop)
    }));
    host.answer(0, CallResult::failed("declined", "no funds"));
    assert_eq!(failure(host.deliver(Message::new("Go", ""))).kind(), "declined");
}

#[test]
fn a_failure_after_a_wait_is_logged() {
    let mut host = started(host!(async |w, _| {
        let mut paying = pin!(w.call("bank", "Pay"));
        w.wait([&mut paying]).timeout(seconds(1)).await?;
        w.receive("Go").await.map(drop)
    }));
    host.advance(seconds(1));
    host.answer(0, CallResult::failed("declined", "no funds"));
    let run = host.deliver(Message::new("Go", ""));
    assert_eq!(run.logs[0].text, "a future has failed after its wait had ended: declined: no funds");
    assert_eq!(output(&host), json!(null));
}

#[test]
fn a_wait_does_not_handle_a_failure_that_its_future_drops() {
    let mut host = started(host!(async |w, _| {
        let mut work = pin!(async {
            let mut paying = pin!(w.call("bank", "Pay"));
            poll_once(paying.as_mut()).await;
            w.receive("Go").await.map(drop)
        });
        w.wait([&mut work]).await?.1
    }));
    host.answer(0, CallResult::failed("declined", "no funds"));
    assert_eq!(failure(host.deliver(Message::new("Go", ""))).kind(), "declined");
}

/// Drops the future after a second.
async fn leave_open(w: &Context, future: impl Future) -> Result<(), Error> {
    w.wait([&mut pin!(future)]).timeout(seconds(1)).await.map(drop)
}

#[test]
fn a_shielded_call_that_is_dropped_at_the_end_fails_the_workflow() {
    let functions = [
        host!(async |w, _| leave_open(&w, w.call("bank", "Refund").cancellable(false)).await),
        host!(async |w, _| leave_open(&w, w.scope(|w| w.call("bank", "Refund").cancellable(false))).await),
    ];
    for mut host in functions.map(started) {
        host.advance(seconds(1));
        assert_eq!(failure(host.answer(0, CallResult::failed("closed", "no account"))).kind(), "closed");
    }
}

#[test]
fn a_shielded_call_that_is_dropped_at_the_end_of_a_body_fails_its_scope() {
    let mut host = started(host!(async |w, _| {
        Ok(kind(w.scope(async |w| leave_open(&w, w.call("bank", "Refund").cancellable(false)).await).await))
    }));
    host.advance(seconds(1));
    host.answer(0, CallResult::failed("closed", "no account"));
    assert_eq!(output(&host), json!("closed"));
}

#[test]
fn a_running_shielded_step_that_is_dropped_at_the_end_of_a_body_fails_its_scope() {
    let host = started(host!(async |w, _| {
        let racing = w.scope(async |w| {
            let first: Branch<'_, ()> = Box::pin(step(&w, "pick"));
            race([first, Box::pin(shielded(&w, "audit!"))]).await
        });
        Ok(kind(racing.await))
    }));
    assert_eq!(steps(&host), ["pick", "audit!"]);
    assert_eq!(output(&host), json!("audit!"));
}

#[test]
fn a_dropped_scope_neither_retries_nor_compensates() {
    let mut host = started(host!(async |w, _| {
        let work = w.scope(async |w| {
            let result = slow(&w, "pick").await;
            shielded(&w, "release").await?;
            result
        });
        let branches: [Branch<'_, ()>; 2] = [Box::pin(work), Box::pin(w.sleep(seconds(2)))];
        race(branches).await?;
        w.sleep(seconds(10)).await
    }));
    host.advance(seconds(12));
    assert_eq!(steps(&host), ["pick", "pick"]);
    assert_eq!(output(&host), json!(null));
}

#[test]
fn an_uncaught_timeout_fails_the_workflow() {
    let mut host = started(host!(async |w, _| w.scope(|w| w.sleep(seconds(9))).timeout(seconds(1)).await));
    assert_eq!(failure(host.advance(seconds(1)).remove(0)).kind(), "timed-out");
}

//! Waits that the function holds without awaiting them. They stay open, and the oldest takes the oldest signal.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};

use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use serde_json::json;
use sprag_handler::Failure;
use sprag_handler::workflow::{join_all, race, try_join_all};

use super::*;

fn send_numbers(host: &mut TestHost, count: u32) {
    for number in 1..=count {
        host.deliver(Message::new("Go", number.to_string()));
    }
}

#[test]
fn the_losers_of_a_select_take_the_next_signals() {
    let mut host = host!(async |w: Context, _| {
        let mut bare = pin!(receive_number(&w, "Go"));
        let mut nested = pin!(try_join_all([race([receive_number(&w, "Go")])]));
        drop(select(select(&mut bare, &mut nested), w.sleep(seconds(1))).await);
        w.sleep(seconds(1)).await?;
        Ok((receive_number(&w, "Go").await?, nested.await?, bare.await?))
    });
    start(&mut host);
    host.advance(seconds(1));
    send_numbers(&mut host, 3);
    host.advance(seconds(1));
    assert_eq!(output(&host), json!([3, [2], 1]));
}

#[test]
fn a_reused_deadline_elapses_while_the_function_awaits_something_else() {
    let mut host = host!(async |w: Context, _| {
        let mut deadline = w.sleep(seconds(2));
        let mut count = 0;
        while matches!(select(w.receive("Go"), &mut deadline).await, Either::Left(_)) {
            count += 1;
            w.sleep(seconds(3)).await?;
        }
        Ok(count)
    });
    start(&mut host);
    send_numbers(&mut host, 2);
    host.advance(seconds(4));
    send_numbers(&mut host, 1);
    host.advance(seconds(9));
    assert_eq!(output(&host), 1);
}

#[test]
fn a_wait_that_was_polled_without_a_waker_takes_its_signal() {
    let mut host = host!(async |w: Context, _| {
        let mut early = pin!(race([receive_number(&w, "Go")]));
        assert!(early.as_mut().now_or_never().is_none());
        w.sleep(seconds(1)).await?;
        Ok([receive_number(&w, "Go").await?, early.await?])
    });
    start(&mut host);
    send_numbers(&mut host, 2);
    host.advance(seconds(1));
    assert_eq!(output(&host), json!([2, 1]));
}

#[test]
fn an_unordered_set_keeps_the_order_of_its_outcomes_while_its_loop_is_busy() {
    let mut host = host!(async |w: Context, _| {
        let sleeps = [4, 3, 2, 1].map(|delay| race([w.sleep(seconds(delay))]).map(move |_| delay));
        let mut sleeps = FuturesUnordered::from_iter(sleeps);
        let mut order = Vec::new();
        while let Some(delay) = sleeps.next().await {
            order.push(delay);
            w.sleep(seconds(10)).await?;
        }
        Ok(order)
    });
    start(&mut host);
    host.advance(seconds(60));
    assert_eq!(output(&host), json!([1, 2, 3, 4]));
}

#[test]
fn an_unordered_set_keeps_a_signal_that_came_before_the_cancellation() {
    let mut host = host!(async |w: Context, _| {
        let mut set = FuturesUnordered::from_iter([receive_number(&w, "Go"), receive_number(&w, "Go")]);
        let numbers = [set.select_next_some().await?, receive_number(&w, "Go").await?];
        let fail_once = |_: &str| if context::attempt() == 1 { Err(Failure::transient("down")) } else { Ok(()) };
        w.step("reserve", fail_once).cancellable(false).await?;
        Ok((numbers, kind(w.sleep(seconds(1)).await), set.select_next_some().await?))
    });
    start(&mut host);
    send_numbers(&mut host, 3);
    host.cancel("withdrawn");
    host.advance(seconds(2));
    assert_eq!(output(&host), json!([[1, 3], "cancelled", 2]));
}

#[test]
fn the_loser_in_an_unordered_set_takes_the_next_signal() {
    let mut host = host!(async |w: Context, _| {
        let mut set = FuturesUnordered::from_iter(["Stop", "Go"].map(|name| race([receive_number(&w, name)])));
        let winner = set.select_next_some().await?;
        w.sleep(seconds(1)).await?;
        Ok([winner, receive_number(&w, "Go").await?, set.select_next_some().await?])
    });
    start(&mut host);
    host.deliver(Message::new("Stop", "0"));
    send_numbers(&mut host, 2);
    host.advance(seconds(1));
    assert_eq!(output(&host), json!([0, 2, 1]));
}

#[test]
fn an_awaited_unordered_set_is_cancelled() {
    let mut host =
        host!(async |w: Context, _| FuturesUnordered::from_iter([w.sleep(seconds(1))]).select_next_some().await);
    start(&mut host);
    host.cancel("withdrawn");
    assert_eq!(host.workflow("Flow").phase, Phase::Cancelled);
}

#[test]
fn an_outcome_does_not_poll_the_other_members_of_a_join() {
    let mut host = host!(async |w: Context, _| {
        let polls = &Cell::new(0);
        let members = (1..=50).map(|delay| {
            let mut sleep = w.sleep(seconds(delay));
            poll_fn(move |context| {
                polls.set(polls.get() + 1);
                Pin::new(&mut sleep).poll(context)
            })
        });
        race([join_all(members)]).await;
        Ok(polls.get())
    });
    start(&mut host);
    host.advance(seconds(50));
    // One poll opens a sleep, and one takes its outcome.
    assert_eq!(output(&host), 2 * 50);
}

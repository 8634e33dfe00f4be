//! Sleeps, signals, calls, their combinations, and how a workflow ends.

use serde_json::json;
use sprag_handler::testing::CallResult;
use sprag_handler::workflow::{self, Workflow, join_all, race, try_join_all};
use sprag_handler::{Failure, Handler, Success};

use super::*;

#[test]
fn early_signals_are_kept_in_order_and_a_receive_times_out() {
    let mut host = host!(async |w: Context, _| {
        w.sleep(seconds(5)).await?;
        let mut received = Vec::new();
        while let Some(signal) = w.receive_any(["Go", "Stop"]).timeout(seconds(10)).await? {
            received.push((signal.json::<u32>()?, clock()));
        }
        Ok((received, clock(), kind(w.receive("Undeclared").await)))
    });
    host.deliver(Message::new("Stop", "1"));
    start(&mut host);
    host.deliver(Message::new("Go", "2"));
    host.advance(seconds(8));
    assert_eq!(host.workflow("Flow").waiting_for, ["receive Go or Stop"]);
    host.deliver(Message::new("Go", "3"));
    host.advance(seconds(60));
    assert_eq!(output(&host), json!([[[1, 5], [2, 5], [3, 8]], 18, "workflow-invalid"]));
}

#[test]
fn an_unreadable_signal_is_a_dead_letter_and_the_workflow_keeps_waiting() {
    let mut host = host!(async |w: Context, _| receive_number(&w, "Go").await);
    start(&mut host);
    assert_eq!(failure(host.deliver(Message::new("Go", "x"))).kind(), "bad-body");
    host.deliver(Message { unwrapped: Some(b"7".to_vec()), ..Message::new("Go", "an envelope") });
    assert_eq!(output(&host), 7);
}

#[test]
fn a_race_abandons_its_losers() {
    let mut host = host!(async |w: Context, _| {
        let branches: [Branch<()>; 3] = [
            Box::pin(async { w.receive("Go").await.map(drop) }),
            Box::pin(w.step("down", |_| Err(Failure::transient("")))),
            Box::pin(w.sleep(seconds(2))),
        ];
        race(branches).await?;
        receive_number(&w, "Go").await
    });
    start(&mut host);
    host.advance(seconds(60));
    assert_eq!(host.workflow("Flow").waiting_for, ["receive Go"]);
    assert_eq!(try_times(&host), [0, 1]);
    host.deliver(Message::new("Go", "1"));
    assert_eq!(output(&host), 1);
}

#[test]
fn a_join_continues_in_the_order_of_the_outcomes() {
    let mut host = host!(async |w: Context, _| {
        let branch = async |delay: u64| {
            w.sleep(seconds(delay)).await?;
            w.step(delay.to_string(), |_| Ok(delay)).await
        };
        try_join_all([3, 1, 2].map(&branch)).await
    });
    start(&mut host);
    host.advance(seconds(3));
    assert_eq!(Vec::from_iter(host.tries.iter().map(|tried| &tried.name)), ["1", "2", "3"]);
    assert_eq!(output(&host), json!([3, 1, 2]));
}

#[test]
fn calls_return_replies_and_failures() {
    let mut host = host!(async |w: Context, _| {
        let calls = ["Json", "Empty", "Bytes", "Late", "Fail"].map(|name| w.call("other", name).session("s").json(&1));
        let mut replies = join_all(calls).await;
        let failure = replies.pop().map(kind);
        let replies = replies.into_iter().collect::<Result<Vec<_>, _>>()?;
        assert!(replies[1].is_absent());
        assert_eq!(replies[2].content_type(), Some("image/png"));
        let invalid = kind(w.call("other", "Json").json(&f64::NAN).await);
        Ok(json!([replies[0].json::<u32>()?, replies[2].bytes(), replies[3].json::<u32>()?, failure, invalid]))
    });
    host.call(|call| match call.event_type.as_str() {
        "Json" => CallResult::json(&(call.input.json::<u32>().unwrap() + 1)),
        "Empty" => CallResult::json(&()),
        "Bytes" => CallResult::body([255], "image/png"),
        "Fail" => CallResult::failed("no-stock", ""),
        _ => CallResult::pending(),
    });
    start(&mut host);
    assert_eq!(host.workflow("Flow").waiting_for, ["call Late at other"]);
    host.answer(3, CallResult::json(&4));
    assert_eq!(output(&host), json!([2, [255], 4, "no-stock", "json"]));
    assert_eq!(Vec::from_iter(host.calls().iter().map(|call| call.session_id.as_deref())), [Some("s"); 5]);
}

#[test]
fn a_resubmission_repeats_a_failed_call() {
    let mut host = host!(async |w: Context, _| Ok(w.call("other", "Ship").await?.json::<u32>()?));
    start(&mut host);
    assert_eq!(failure(host.answer(0, CallResult::failed("no-stock", ""))).kind(), "no-stock");
    host.resubmit();
    host.answer(1, CallResult::json(&1));
    assert_eq!(output(&host), 1);
}

#[test]
fn a_restart_has_new_keys_and_keeps_signals_and_status() {
    let mut host = host!(async |w: Context, message: Message| {
        let round: u32 = message.json()?;
        w.step("work", |_| Ok(())).await?;
        if round < 2 {
            w.set_status(&round)?;
            return w.restart(&(round + 1));
        }
        w.discard::<()>(receive_number(&w, "Go").await?.to_string())
    });
    host.deliver(Message::new("Go", "7"));
    host.deliver(Message::new("Flow", "0"));
    assert_ne!(host.tries[1].key, host.tries[2].key);
    let progress = host.workflow("Flow");
    assert_eq!(progress.status.json::<u32>().unwrap(), 1);
    let error = progress.error.unwrap();
    assert_eq!((progress.phase, error.kind.as_str(), error.text.as_str()), (Phase::Failed, "discarded", "7"));
}

#[test]
fn a_session_runs_one_workflow_of_a_type() {
    let mut host = host!(async |w: Context, _| w.sleep(seconds(1)).await);
    start(&mut host);
    assert!(
        matches!(start(&mut host).result, Err(sprag_handler::Failure::DeadLetter(it)) if it.reason == "still-running")
    );
    host.advance(seconds(1));
    assert!(host.workflow("Flow").output.is_absent());
    assert!(matches!(start(&mut host).result, Ok(Success::Done)));
}

#[test]
fn invalid_waits_fail_the_function() {
    let mut host = host!(async |w: Context, message: Message| match message.text() {
        Some("idle") => std::future::pending().await,
        Some("long") => w.sleep(Duration::MAX).await,
        Some("many") => try_join_all((0..1001).map(|_| w.sleep(seconds(1)))).await.map(drop),
        _ => w.set_status(&"x".repeat(64 << 10)),
    });
    for (body, kind) in [("idle", "invalid"), ("long", "invalid"), ("many", "limit"), ("status", "limit")] {
        assert_eq!(failure(host.deliver(Message::new("Flow", body))).kind(), format!("workflow-{kind}"));
    }
}

#[test]
fn workflows_share_signals_and_plain_handlers_read_their_progress() {
    async fn collect(w: Context, _: Message) -> Result<u32, Error> {
        w.set_status(&receive_number(&w, "Item").await?)?;
        receive_number(&w, "First").await
    }

    struct Mixed;

    impl Handler for Mixed {
        const EVENT_TYPES: &[&str] = &["Query"];
        const WORKFLOWS: &[Workflow] = &[
            Workflow::new("First", &collect).receives(&["Item", "First"]),
            Workflow::new("Second", &async |w: Context, _| receive_number(&w, "Item").await).receives(&["Item"]),
        ];

        fn handle(_: Message) -> Result<Success, Failure> {
            let status = workflow::progress("First").map(|progress| progress.status.json::<u32>()).transpose()?;
            Ok(Success::discard(format!("{status:?}")))
        }
    }

    assert_eq!(sprag_handler::__describe::<Mixed>().event_types, ["Query", "First", "Item", "Second"]);
    let mut host = TestHost::new::<Mixed>();
    for event_type in ["First", "Second", "Item"] {
        host.deliver(Message { session_id: Some("s".into()), ..Message::new(event_type, "5") });
    }
    for (session, expected) in [("s", "Some(5)"), ("other", "None")] {
        let run = host.deliver(Message { session_id: Some(session.into()), ..Message::new("Query", "") });
        assert!(matches!(&run.result, Ok(Success::Discard(status)) if status == expected), "{run:?}");
    }
    host.deliver(Message { session_id: Some("s".into()), ..Message::new("First", "6") });
    assert_eq!(host.workflow("First").output.json::<u32>().unwrap(), 6);
    assert_eq!(host.workflow("Second").output.json::<u32>().unwrap(), 5);
}

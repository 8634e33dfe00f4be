//! The data of errors, the signals that they reject, and invalid arguments and keys.

use std::sync::atomic::{AtomicU32, Ordering};

use serde_json::json;
use sprag_handler::Failure;
use sprag_handler::testing::CallResult;
use sprag_handler::workflow::{join_all, try_join_all};

use super::*;

fn decline(code: Option<u32>) -> Result<(), Failure> {
    let failure = Failure::failed("declined", "no");
    Err(match code {
        Some(code) => failure.with_details(&code),
        None => failure,
    })
}

#[test]
fn errors_with_equal_texts_keep_their_own_details() {
    let mut host = host!(async |w: Context, _| {
        let mut results =
            join_all([Some(1), None, Some(2), Some(1)].map(|it| w.step("pay", move |_| decline(it)))).await;
        results.push(w.call("other", "Pay").await.map(drop));
        results.push(results[2].clone());
        let details = results.into_iter().map(|result| result.unwrap_err().details::<u32>());
        Ok(details.collect::<Result<Vec<_>, _>>()?)
    });
    host.call(|_| CallResult::failed("declined", "no").with_details(&3));
    start(&mut host);
    assert_eq!(output(&host), json!([1, null, 2, 1, 3, 2]));
}

#[cfg(feature = "any-error")]
#[test]
fn details_survive_added_context() {
    let mut host = host!(async |w: Context, _| {
        let error = w.step("pay", |_| Ok(anyhow::Context::context(decline(Some(51)), "visa")?)).await.unwrap_err();
        Ok((error.text().to_owned(), error.details::<u32>()?))
    });
    start(&mut host);
    assert_eq!(output(&host), json!(["visa: no", 51]));
}

#[test]
fn a_resubmission_repeats_only_the_cause_of_a_reworded_error() {
    let mut host = host!(async |w: Context, _| {
        let pay = |_: &str| sprag_handler::state::get("card")?.map_or_else(|| decline(None), |_| Ok(()));
        // The sleep ends last, so the journal has both failures.
        let parts: [Branch<'_, ()>; 3] =
            [Box::pin(w.step("tip", pay)), Box::pin(w.step("pay", pay)), Box::pin(w.sleep(seconds(1)))];
        let results = join_all(parts).await;
        if let Err(cause) = &results[1] {
            return Err(Failure::failed("incomplete", "not paid").with_cause(cause).into());
        }
        Ok(results[0].is_ok())
    });
    start(&mut host);
    host.advance(seconds(1));
    assert_eq!(host.workflow("Flow").phase, Phase::Failed);
    host.state.set_json("card", &1);
    host.resubmit();
    assert_eq!(output(&host), json!(false));
}

#[test]
fn the_error_that_is_returned_chooses_the_rejected_signal() {
    let mut host = host!(async |w: Context, _| {
        let signals = try_join_all([w.receive("Go"), w.receive("Go")]).await?;
        let required = signals[0].json::<u32>();
        let optional = signals[1].json::<u32>().ok();
        Ok((required?, optional))
    });
    start(&mut host);
    for body in ["x", "y", "1"] {
        host.deliver(Message::new("Go", body));
    }
    assert_eq!(host.dead_signals[0].message.text(), Some("x"));
}

#[test]
fn a_valid_signal_is_not_rejected_for_an_earlier_message() {
    for (start, first) in [("x", "1"), ("1", "x")] {
        let mut host = host!(async |w: Context, message: Message| {
            let first = w.receive("Go").await?;
            w.receive("Stop").await?;
            Ok(message.json::<u32>()? + first.json::<u32>()?)
        });
        host.deliver(Message::new("Flow", start));
        host.deliver(Message::new("Go", first));
        assert_eq!(failure(host.deliver(Message::new("Stop", "1"))).kind(), "bad-body");
        assert_eq!(host.workflow("Flow").phase, Phase::Failed);
        assert!(host.dead_signals.is_empty());
    }
}

#[test]
fn a_replay_compares_arguments_and_keys() {
    static RUNS: AtomicU32 = AtomicU32::new(0);
    for operation in ["step", "receive"] {
        let mut host = host!(async |w: Context, message: Message| {
            let input = json!({ "run": RUNS.fetch_add(1, Ordering::Relaxed) });
            match message.text() {
                Some("step") => w.step("pay", |_| Ok(())).args(&input).await,
                _ => w.receive("Go").timeout(seconds(0)).key(&input).await.map(drop),
            }?;
            // The test host replays the function after each step.
            w.step("last", |_| Ok(())).await
        });
        assert_eq!(failure(host.deliver(Message::new("Flow", operation))).kind(), "nondeterministic");
    }
}

#[test]
fn invalid_arguments_keys_and_details_are_reported() {
    let mut host = host!(async |w: Context, _| {
        let fail = |details: Value| move |_: &str| Err::<(), _>(Failure::failed("declined", "").with_details(&details));
        Ok([
            kind(w.step("pay", |_| Ok(())).args(&(UNIX_EPOCH - seconds(1))).await),
            kind(w.receive("Go").key(&"legal").await),
            kind(w.step("pay", fail("x".repeat(16 << 10).into())).await),
        ])
    });
    assert!(start(&mut host).logs[0].text.contains("will not get its details"));
    assert_eq!(output(&host), json!(["workflow-invalid", "workflow-invalid", "declined"]));
}

#[test]
fn an_option_after_the_first_poll_is_refused() {
    let mut host = host!(async |w: Context, _| {
        let mut receive = w.receive("Go");
        w.wait([&mut receive]).timeout(seconds(1)).await?;
        let mut scope = w.scope(async |w| w.receive("Stop").await);
        w.wait([&mut scope]).timeout(seconds(1)).await?;
        Ok([kind(receive.cancellable(false).await), kind(scope.timeout(seconds(1)).await)])
    });
    start(&mut host);
    host.advance(seconds(2));
    assert_eq!(output(&host), json!(["workflow-invalid", "workflow-invalid"]));
}

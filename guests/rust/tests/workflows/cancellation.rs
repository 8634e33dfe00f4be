//! Where a cancellation is raised.

use serde_json::json;
use sprag_handler::testing::CallResult;
use sprag_handler::workflow::{CANCEL_WORKFLOW, join_all};
use sprag_handler::{Failure, Success};

use super::*;

fn succeed_at_try(number: u32) -> impl Fn(&str) -> Result<(), Failure> {
    move |_| if context::attempt() < number { Err(Failure::transient("down")) } else { Ok(()) }
}

#[test]
fn an_uncaught_cancellation_ends_the_workflow() {
    let mut host = host!(async |w: Context, _| w.sleep(seconds(1)).await);
    start(&mut host);
    host.deliver(Message::new(CANCEL_WORKFLOW, r#"{"workflow":"Other"}"#));
    assert_eq!(host.workflow("Flow").phase, Phase::Running);
    host.cancel("too late");
    let progress = host.workflow("Flow");
    assert_eq!(progress.phase, Phase::Cancelled);
    assert_eq!(progress.error.unwrap().text, "too late");
}

#[test]
fn it_is_raised_at_all_open_operations_except_shielded_ones() {
    let mut host = host!(async |w: Context, _| {
        let branches: [Branch<()>; 4] = [
            Box::pin(w.sleep(seconds(60))),
            Box::pin(async { w.receive("Go").await.map(drop) }),
            Box::pin(w.step("cancellable", succeed_at_try(2))),
            Box::pin(w.step("protected", succeed_at_try(2)).cancellable(false)),
        ];
        let kinds = Vec::from_iter(join_all(branches).await.into_iter().map(kind));
        w.step("compensate", succeed_at_try(2)).cancellable(false).await?;
        Ok(kinds)
    });
    start(&mut host);
    host.cancel("first");
    host.advance(seconds(1));
    assert!(matches!(host.cancel("second").result, Ok(Success::Discard(_))));
    host.advance(seconds(1));
    assert_eq!(output(&host), json!(["cancelled", "cancelled", "cancelled", "ok"]));
}

#[test]
fn a_sent_call_passes_it_on_and_waits_for_the_callee() {
    let cases = [(CallResult::failed("any", ""), "cancelled"), (CallResult::json(&()), "ok")];
    for (answer, first) in cases {
        let mut host = host!(async |w: Context, _| {
            let first = kind(w.call("other", "First").await);
            let step = kind(w.step("untried", |_| Ok(())).await);
            Ok([first, step, kind(w.call("other", "Second").await)])
        });
        start(&mut host);
        host.deliver(Message::new(CANCEL_WORKFLOW, ""));
        assert!(host.calls()[0].is_cancelled);
        assert_eq!(host.workflow("Flow").phase, Phase::Running);
        host.call(|_| CallResult::json(&()));
        host.answer(0, answer);
        assert_eq!(output(&host), json!([first, "cancelled", "cancelled"]));
        assert_eq!(host.calls().len(), 1);
    }
}

#[test]
fn a_recorded_failure_in_a_join_can_be_retried_but_a_cancellation_does_not_replace_it() {
    let mut host = host!(async |w: Context, _| {
        let ship = |_: &str| sprag_handler::state::get("courier")?.map(drop).ok_or(Failure::failed("no-courier", ""));
        let branches: [Branch<()>; 2] = [Box::pin(w.step("ship", ship)), Box::pin(w.sleep(seconds(1)))];
        let result = join_all(branches).await.remove(0);
        if result.as_ref().is_err_and(Error::is_cancelled) {
            w.step("refund", |_| Ok(())).cancellable(false).await?;
        }
        result
    });
    start(&mut host);
    assert_eq!(failure(host.advance(seconds(1)).remove(0)).kind(), "no-courier");

    let mut repaired = host.clone();
    repaired.state.set_json("courier", &1);
    repaired.resubmit();
    assert_eq!(repaired.workflow("Flow").phase, Phase::Completed);

    host.cancel("withdrawn");
    assert_eq!(Vec::from_iter(host.tries.iter().map(|tried| &tried.name)), ["ship"]);
    assert_eq!(host.workflow("Flow").phase, Phase::Cancelled);
}

#[test]
fn a_compensation_without_a_shield_is_reported() {
    for is_shielded in [false, true] {
        let mut host = host!(async |w: Context, message: Message| {
            let result = w.sleep(seconds(60)).await;
            w.step("refund", |_| Ok(())).cancellable(!message.json::<bool>()?).await?;
            result
        });
        host.deliver(Message::new("Flow", is_shielded.to_string()));
        host.cancel("withdrawn");
        assert_eq!(host.tries.len(), usize::from(is_shielded));
        assert_eq!(host.warnings.len(), usize::from(!is_shielded));
        assert!(host.warnings.iter().all(|text| text.contains("`step refund`")), "{:?}", host.warnings);
    }
}

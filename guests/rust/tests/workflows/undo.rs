//! Undos of Rust's futures. The shared scenarios cover the rules that all languages have.

use std::time::Duration;

use sprag_handler::testing::{CallResult, TestHost};
use sprag_handler::workflow::{Context, Error, Phase, race};
use sprag_handler::{Failure, context, state};

use super::{Branch, failure, host, seconds, start};

fn steps(host: &TestHost) -> Vec<&str> {
    host.tries.iter().filter(|tried| tried.failure.is_none()).map(|tried| tried.name.as_str()).collect()
}

/// Succeeds at this try.
async fn book(w: &Context, name: &str, attempt: u32) -> Result<(), Error> {
    let code = |_: &str| if context::attempt() < attempt { Err(Failure::transient("down")) } else { Ok(()) };
    w.step(name, code).undo(|_, ()| Ok(())).await
}

#[test]
fn an_undo_gets_the_result_and_borrows_variables_that_have_since_been_dropped() {
    let mut host = host!(async |w: Context, _| {
        {
            let key = String::from("undone");
            w.step("book", |_| Ok(3)).undo(|_, rooms: u32| state::set_json(&key, &rooms)).await?;
        }
        w.call("billing", "Charge").undo(|_, reply| state::set_json("refunded", &reply.json::<u32>()?)).await?;
        w.receive("Go").await.map(drop)
    });
    start(&mut host);
    host.answer(0, CallResult::json(&7));
    host.cancel("too late");
    assert_eq!(host.workflow("Flow").phase, Phase::Cancelled);
    assert_eq!(steps(&host), ["book", "undo call Charge at billing", "undo book"]);
    assert_eq!([&host.state["undone"][..], &host.state["refunded"][..]], [b"3", b"7"]);
}

#[test]
fn a_dropped_scope_finishes_its_tried_step_and_undoes() {
    let mut host = host!(async |w: Context, _| {
        let work = w.scope(async |w| {
            book(&w, "flight", 1).await?;
            book(&w, "hotel", 3).await
        });
        let branches: [Branch<()>; 2] = [Box::pin(work), Box::pin(w.sleep(Duration::from_millis(1_500)))];
        race(branches).await
    });
    start(&mut host);
    host.advance(seconds(10));
    assert_eq!(host.workflow("Flow").phase, Phase::Completed);
    assert_eq!(steps(&host), ["flight", "hotel", "undo hotel", "undo flight"]);
}

#[test]
fn dropped_undos_do_not_run() {
    let mut host = host!(async |w: Context, _| {
        book(&w, "final", 1).await?;
        w.drop_undos()?;
        book(&w, "open", 1).await?;
        w.receive("Go").await.map(drop)
    });
    start(&mut host);
    host.cancel("too late");
    assert_eq!(steps(&host), ["final", "open", "undo open"]);
}

#[test]
fn a_deadline_that_applies_to_nothing_fails() {
    let mut host =
        host!(async |w: Context, _| w.scope(async |_| w.receive("Go").await.map(drop)).timeout(seconds(1)).await);
    start(&mut host);
    let run = host.advance(seconds(1)).pop().unwrap();
    assert_eq!(failure(run).kind(), "workflow-invalid");
}

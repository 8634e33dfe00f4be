//! How the test host drives `sprag`.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, UNIX_EPOCH};

use sprag_handler::testing::{CallResult, Response, TestHost};
use sprag_handler::workflow::{Context, Error, Phase, Workflow};
use sprag_handler::{Failure, Handler, Message, http, state};

async fn approve(w: Context, _: Message) -> Result<u32, Error> {
    Ok(w.receive("Go").await?.json()?)
}

async fn pay(w: Context, _: Message) -> Result<u16, Error> {
    let charge = |_: &str| {
        state::set_json("count", &(state::get_json::<u32>("count")?.unwrap_or(0) + 1))?;
        match http::get("https://api.invalid/").send()?.status {
            402 => Err(Failure::failed("declined", "the card was declined")),
            status => Ok(status),
        }
    };
    w.step("charge", charge).await
}

async fn ship(w: Context, _: Message) -> Result<(), Error> {
    w.call("shipping", "Ship").await.map(drop)
}

struct Orders;

impl Handler for Orders {
    const WORKFLOWS: &[Workflow] = &[
        Workflow::new("Approve", &approve).receives(&["Go"]),
        Workflow::new("Pay", &pay),
        Workflow::new("Ship", &ship),
    ];
}

fn create_host() -> TestHost {
    let mut host = TestHost::new::<Orders>();
    host.now = Some(UNIX_EPOCH);
    host
}

#[test]
fn a_clone_continues_on_its_own() {
    let mut original = create_host();
    original.deliver(Message::new("Approve", ""));
    let mut clone = original.clone();
    original.deliver(Message::new("Go", "1"));
    assert_eq!(clone.workflow("Approve").phase, Phase::Running);
    clone.deliver(Message::new("Go", "2"));
    assert_eq!([original, clone].map(|host| host.workflow("Approve").output.json::<u32>().unwrap()), [1, 2]);
}

#[test]
fn only_the_try_that_returns_commits() {
    let mut host = create_host();
    host.crash_in_steps = true;
    host.http(|_| Ok(Response::new(402)));
    let run = host.deliver(Message::new("Pay", ""));
    assert!(matches!(run.result, Err(Failure::Failed(failed)) if failed.kind == "declined"));
    assert_eq!((run.requests.len(), host.tries.len()), (2, 1));
    host.http(|_| Ok(Response::new(201)));
    assert!(host.resubmit().result.is_ok());
    assert_eq!(host.workflow("Pay").output.json::<u16>().unwrap(), 201);
    assert_eq!(host.state.get_json("count"), Some(1));
}

#[test]
fn a_stubbed_call_gets_the_cancellation() {
    let mut host = create_host();
    host.deliver(Message::new("Ship", ""));
    host.cancel("no longer needed");
    assert!(host.calls()[0].is_cancelled);
    assert_eq!(host.calls()[0].session_id, None);
    host.answer(0, CallResult::failed("stopped", "it has stopped"));
    assert_eq!(host.workflow("Ship").phase, Phase::Cancelled);
}

#[test]
fn a_signal_expires_if_its_workflow_never_starts() {
    let mut host = create_host();
    host.deliver(Message::new("Go", "1"));
    host.advance(Duration::from_secs(8 * 86_400));
    let dead = Vec::from_iter(host.dead_signals.iter().map(|it| (it.workflow.as_str(), it.reason.as_str())));
    assert_eq!(dead, [("Approve", "not-received")]);
}

#[test]
fn a_stubs_panic_fails_the_test() {
    let mut host = create_host();
    host.http(|_| panic!("unexpected"));
    let panic = catch_unwind(AssertUnwindSafe(|| host.deliver(Message::new("Pay", "")))).unwrap_err();
    assert_eq!(panic.downcast_ref::<&str>(), Some(&"unexpected"));
}

//! The parts of `TestHost` that the comparison with the runtime cannot cover.
#![cfg(all(feature = "http", feature = "state"))]

use std::time::{Duration, UNIX_EPOCH};

use sprag_handler::testing::{Response, TestHost};
use sprag_handler::{Failure, Handler, Message, Outgoing, Success, context, http, state};

struct Reminders;

impl Handler for Reminders {
    const EVENT_TYPES: &[&str] = &["Due"];

    fn handle(message: Message) -> Result<Success, Failure> {
        state::set("last", &message.body)?;
        assert!(!message.body.is_empty(), "empty body");
        let delay = Duration::from_secs(http::get("https://api.test/delay").send()?.json()?);
        Outgoing::new("reminders", "Remind").schedule(context::now() + delay)?;
        Ok(Success::Done)
    }
}

#[test]
fn the_clock_can_be_frozen() {
    let mut host = TestHost::new::<Reminders>();
    host.now = Some(UNIX_EPOCH);
    host.http(|_| Ok(Response::new(200).json(&60)));
    assert_eq!(host.deliver(Message::new("Due", "1")).published[0].at, Some(UNIX_EPOCH + Duration::from_secs(60)));
}

#[test]
fn a_panic_or_a_missing_stub_fails_the_run_and_commits_nothing() {
    let mut host = TestHost::new::<Reminders>();
    for (body, kind, text) in [("", "trap", "empty body"), ("1", "http-denied", "no http stub")] {
        let run = host.deliver(Message::new("Due", body));
        assert!(
            matches!(&run.result, Err(Failure::Failed(it)) if it.kind == kind && it.text.contains(text)),
            "{run:?}"
        );
        assert!(host.state.is_empty());
    }
}

#[test]
#[should_panic = "wrong request"]
fn a_panic_in_a_stub_fails_the_test() {
    let mut host = TestHost::new::<Reminders>();
    host.http(|_| panic!("wrong request"));
    host.deliver(Message::new("Due", "1"));
}

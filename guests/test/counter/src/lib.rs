//! Checks exactly-once, in-order processing with one small state value per session: `APPLIED MISPLACED`.
//!
//! A body starts with the message's position in its session, from 1. A message that is applied at another position
//! counts as misplaced. Options follow, and a second line is padding:
//!
//! - `wait=MILLISECONDS` sleeps.
//! - `publish=ENTITY` publishes the position in the same session.
//! - `fail=ATTEMPTS` fails that many attempts, after writing the state.

use sprag_handler::{Failure, Handler, Message, Outgoing, Success, context, state};
use wasip2::clocks::monotonic_clock;

struct Counter;

impl Handler for Counter {
    const EVENT_TYPES: &[&str] = &["Count"];

    fn handle(message: Message) -> Result<Success, Failure> {
        let session = message.session_id.as_deref().expect("the message has a session");
        let body = std::str::from_utf8(&message.body).expect("the body is text");
        let mut words = body.lines().next().unwrap_or_default().split(' ');
        let position = number(words.next().unwrap_or_default());

        let stored = state::get(session)?.unwrap_or_else(|| b"0 0".to_vec());
        let stored = String::from_utf8_lossy(&stored);
        let (applied, misplaced) = stored.split_once(' ').expect("the state has two numbers");
        let applied = number(applied) + 1;
        let misplaced = number(misplaced) + u64::from(position != applied);
        state::set(session, format!("{applied} {misplaced}").as_bytes())?;

        for option in words {
            match option.split_once('=') {
                Some(("wait", time)) => monotonic_clock::subscribe_duration(number(time) * 1_000_000).block(),
                Some(("publish", entity)) => {
                    Outgoing::new(entity, "Count").bytes(position.to_string()).publish()?;
                }
                Some(("fail", attempts)) if u64::from(context::attempt()) > number(attempts) => {}
                Some(("fail", _)) => return Err(Failure::failed("requested", option)),
                _ => return Err(Failure::dead_letter("unknown-option", option)),
            }
        }
        Ok(Success::Done)
    }
}

fn number(text: &str) -> u64 {
    text.parse().expect(text)
}

sprag_handler::export!(Counter);

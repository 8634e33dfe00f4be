//! Named timers.
//!
//! A timer is a scheduled message to the endpoint's own source, plus a state key that holds the message's id. Both are
//! part of the unit of work, so they commit together on every engine. Cancelling or replacing a timer changes only the
//! key: the message still arrives, and is discarded because its id no longer matches.

use std::time::Duration;

use crate::{
    ids::SessionId,
    message::{Message, Value, property},
    run::{StateRead, UnitOfWork},
    session_keys,
};

/// Handlers can neither read nor write state keys that start with this.
pub const KEY_PREFIX: &str = "$sprag/timer/";

/// A timer with at least this delay starts a new chain of hops, so it can recur forever. A shorter one counts as a hop,
/// which stops a busy loop.
pub const RECURRING_DELAY: Duration = Duration::from_secs(1);

/// The state key of a timer: `$sprag/timer/SESSION/NAME`. Only releases up to 0.6.0 have set timers without a session.
pub fn key(session: Option<&SessionId>, name: &str) -> String {
    let session = session.map(session_keys::escape).unwrap_or_default();
    format!("{KEY_PREFIX}{session}/{name}")
}

pub fn is_key(key: &str) -> bool {
    key.starts_with(KEY_PREFIX)
}

/// The timer's name within a state key. `None` for a handler's own key.
pub fn name_in_key(key: &str) -> Option<&str> {
    Some(key.strip_prefix(KEY_PREFIX)?.split_once('/')?.1)
}

/// One setting of a timer. Retries and resubmissions have other message ids, so the id travels in a property.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timer<'a> {
    pub id: &'a str,
    pub name: &'a str,
}

impl<'a> Timer<'a> {
    /// `None` for an ordinary message.
    pub fn of(message: &'a Message) -> Option<Self> {
        let (id, name) = message.text_property(property::TIMER)?.split_once(':')?;
        Some(Self { id, name })
    }

    /// Makes the message this timer's.
    pub fn mark(self, message: &mut Message) {
        message.set_property(property::TIMER, Value::string(format!("{}:{}", self.id, self.name)));
    }
}

impl Message {
    /// Whether this is a timer's message, which goes directly to the endpoint's source, even to a subscription.
    pub fn is_timer(&self) -> bool {
        Timer::of(self).is_some()
    }
}

/// The part of a discarded run that still commits: deleting the key of the timer that fired.
pub fn cleanup(unit: &UnitOfWork) -> UnitOfWork {
    let is_timer_read = |read: &&StateRead| matches!(read, StateRead::Key { key, .. } if is_key(key));
    UnitOfWork {
        reads: unit.reads.iter().filter(is_timer_read).cloned().collect(),
        writes: unit.writes.iter().filter(|write| is_key(&write.key) && write.value.is_none()).cloned().collect(),
        ..UnitOfWork::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn separators_in_sessions_and_names_do_not_collide() {
        for (session, name, expected) in [
            (Some("a/b"), "c", "$sprag/timer/a%2Fb/c"),
            (Some("a"), "b/c", "$sprag/timer/a/b/c"),
            (Some("a%2Fb"), "c", "$sprag/timer/a%252Fb/c"),
            (None, "a/b:c", "$sprag/timer//a/b:c"),
        ] {
            let timer = Timer { id: "1f", name };
            let mut message = Message::default();
            timer.mark(&mut message);
            assert_eq!(key(session.map(SessionId::from).as_ref(), name), expected);
            assert_eq!(name_in_key(expected), Some(name));
            assert_eq!(Timer::of(&message), Some(timer));
        }
    }
}

//! Idle timeouts. Azure closes unused links and connections, so clients must cope with that here too (A79).
//!
//! A link to an entity is detached when nothing has been sent, received, settled or requested for it, even if it is a
//! receiver with credit. A connection is closed when it has no link to an entity and gets no request. Links for
//! requests and replies have no timeout of their own.

use std::{collections::HashMap, hash::Hash, time::Duration};

use sprag_amqp::{condition, performative::AmqpError};
use tokio::time::Instant;

use crate::amqp::failure::Failure;

/// The longest that a connection may take to attach its first link, as on Azure.
const FIRST_LINK: Duration = Duration::from_secs(60);

/// `None` disables a timeout.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    pub(super) link: Option<Duration>,
    pub(super) connection: Option<Duration>,
}

/// The last activity of a connection and its links, which `K` identifies.
#[derive(Debug)]
pub(super) struct Idle<K> {
    limits: Limits,
    links: HashMap<K, Instant>,
    /// The connection's last activity and its timeout, while it has no links.
    unlinked: Option<(Instant, Duration)>,
    /// No link is due before this. It may be early, because activity does not move it.
    next_check: Option<Instant>,
}

impl<K: Copy + Hash + Ord> Idle<K> {
    pub(super) fn new(limits: Limits, now: Instant) -> Self {
        let unlinked = limits.connection.map(|limit| (now, limit.min(FIRST_LINK)));
        Self { limits, links: HashMap::new(), unlinked, next_check: None }
    }

    pub(super) fn add(&mut self, link: K, now: Instant) {
        self.unlinked = None;
        self.links.insert(link, now);
        self.next_check = self.next_check.into_iter().chain(self.limits.link.map(|limit| now + limit)).min();
    }

    pub(super) fn touch(&mut self, link: K, now: Instant) {
        if let Some(used) = self.links.get_mut(&link) {
            *used = now;
        }
    }

    pub(super) fn remove(&mut self, link: K, now: Instant) {
        if self.links.remove(&link).is_some() && self.links.is_empty() {
            self.unlinked = self.limits.connection.map(|limit| (now, limit));
        }
    }

    pub(super) fn touch_connection(&mut self, now: Instant) {
        if let Some((since, _)) = &mut self.unlinked {
            *since = now;
        }
    }

    /// When to check for due links and a due connection.
    pub(super) fn next(&self) -> Option<Instant> {
        self.next_check.into_iter().chain(self.unlinked.map(|(since, limit)| since + limit)).min()
    }

    /// The links that have timed out, in order. The caller removes them or adds them again.
    pub(super) fn due_links(&mut self, now: Instant) -> Vec<K> {
        let Some(limit) = self.limits.link.filter(|_| self.next_check.is_some_and(|at| at <= now)) else {
            return Vec::new();
        };
        let mut due: Vec<K> = self.links.iter().filter(|(_, at)| **at + limit <= now).map(|(link, _)| *link).collect();
        due.sort_unstable();
        self.next_check = self.links.values().map(|used| *used + limit).filter(|at| *at > now).min();
        due
    }

    /// Returns the connection's timeout, once, when it has passed.
    pub(super) fn due_connection(&mut self, now: Instant) -> Option<Duration> {
        self.unlinked.take_if(|(since, limit)| *since + *limit <= now).map(|(_, limit)| limit)
    }
}

pub(super) fn link_failure(is_sender: bool, limit: Duration) -> Failure {
    let (code, class) = if is_sender { ("publisher", "Publisher") } else { ("consumer", "Consumer") };
    let seconds = limit.as_secs();
    let limit = format!("{:02}:{:02}:{:02}", seconds / 3_600, seconds / 60 % 60, seconds % 60);
    Failure::idle(format!(
        "The link is force detached. Code: {code}. Details: AmqpMessage{class}.IdleTimerExpired: Idle timeout: {limit}."
    ))
}

pub(super) fn connection_error(limit: Duration) -> AmqpError {
    let text = "The connection was closed because it did not have any active links in the past";
    AmqpError::new(condition::CONNECTION_FORCED, format!("{text} {} milliseconds.", limit.as_millis()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);
    const LIMITS: Limits = Limits { link: Some(Duration::from_secs(600)), connection: Some(Duration::from_secs(300)) };

    #[test]
    fn an_idle_link_is_due() {
        let start = Instant::now();
        let mut idle = Idle::new(LIMITS, start);
        idle.add(1, start);
        idle.add(2, start + MINUTE);
        assert_eq!(idle.next(), Some(start + 10 * MINUTE));
        idle.touch(1, start + 9 * MINUTE);
        assert!(idle.due_links(start + 10 * MINUTE).is_empty(), "it was used");
        assert_eq!(idle.next(), Some(start + 11 * MINUTE));
        assert_eq!(idle.due_links(start + 11 * MINUTE), [2]);
        idle.remove(2, start + 11 * MINUTE);
        assert_eq!(idle.next(), Some(start + 19 * MINUTE));
        assert!(idle.due_links(start + 19 * MINUTE - Duration::from_millis(1)).is_empty());
        assert_eq!(idle.due_links(start + 19 * MINUTE), [1]);
        assert_eq!(idle.due_connection(start + 19 * MINUTE), None);
    }

    #[test]
    fn a_connection_without_links_is_due() {
        let start = Instant::now();
        let mut idle = Idle::new(LIMITS, start);
        assert_eq!(idle.next(), Some(start + MINUTE));
        assert_eq!(idle.due_connection(start + MINUTE - Duration::from_millis(1)), None);
        assert_eq!(Idle::<u8>::new(LIMITS, start).due_connection(start + MINUTE), Some(MINUTE));
        idle.touch_connection(start + MINUTE / 2);
        assert_eq!(idle.due_connection(start + MINUTE), None);
        idle.add(1, start + MINUTE);
        assert_eq!(idle.due_connection(start + 10 * MINUTE), None);
        idle.remove(1, start + 10 * MINUTE);
        assert_eq!(idle.due_connection(start + 14 * MINUTE), None);
        idle.touch_connection(start + 14 * MINUTE);
        assert_eq!(idle.due_connection(start + 15 * MINUTE), None);
        assert_eq!(idle.due_connection(start + 19 * MINUTE), Some(5 * MINUTE));
        assert!(idle.due_links(start + 19 * MINUTE).is_empty());
        assert_eq!(idle.next(), None, "reported once");
    }

    #[test]
    fn without_limits_nothing_is_due() {
        let start = Instant::now();
        let mut idle = Idle::new(Limits { link: None, connection: None }, start);
        idle.add(1, start);
        assert_eq!((idle.next(), idle.due_links(start + 1_000 * MINUTE)), (None, Vec::new()));
        idle.remove(1, start);
        assert_eq!((idle.next(), idle.due_connection(start + 1_000 * MINUTE)), (None, None));
    }
}

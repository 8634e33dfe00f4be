//! What an endpoint's worker knows about messages that it could not conclude. The stall check reads it.

use std::{
    collections::HashMap,
    fmt::Display,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use sprag_core::{
    ids::{SequenceNumber, SessionId},
    outcome::clip,
};
use tokio::time::Instant;

/// Bounds the memory used during an outage. Further sessions can still be reported, but without their error.
const MAX_RELEASES: usize = 1_000;

/// What a claim covers: a session, or one message of a source without sessions.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Subject {
    Session(SessionId),
    Message(SequenceNumber),
}

impl Subject {
    pub fn new(session: Option<&SessionId>, sequence: SequenceNumber) -> Self {
        session.cloned().map_or(Self::Message(sequence), Self::Session)
    }
}

/// Consecutive attempts that ended without a commit.
#[derive(Debug, Clone)]
pub struct Releases {
    pub count: u32,
    pub first_at: Instant,
    pub last_at: Instant,
    /// The backoff delay after the last one.
    pub delay: Duration,
    pub error: String,
}

#[derive(Debug, Default)]
pub struct Progress {
    commits: AtomicU64,
    /// Spares commits the lock while `releases` is empty.
    has_releases: AtomicBool,
    releases: Mutex<HashMap<Subject, Releases>>,
    error: Mutex<Option<(Instant, String)>>,
}

impl Progress {
    pub(crate) fn record_commit(&self, subject: impl FnOnce() -> Subject) {
        self.commits.fetch_add(1, Relaxed);
        if self.has_releases.load(Relaxed) {
            let mut all = self.releases.lock();
            all.remove(&subject());
            self.has_releases.store(!all.is_empty(), Relaxed);
        }
    }

    pub(crate) fn record_release(&self, subject: Subject, error: &str, delay: Duration) {
        let (mut all, now) = (self.releases.lock(), Instant::now());
        let (count, first_at) = match all.get(&subject) {
            Some(earlier) => (earlier.count.saturating_add(1), earlier.first_at),
            None if all.len() < MAX_RELEASES => (1, now),
            None => return,
        };
        all.insert(subject, Releases { count, first_at, last_at: now, delay, error: clip(error) });
        self.has_releases.store(true, Relaxed);
    }

    /// Records a failure of the source or the store, which affects the whole endpoint.
    pub(crate) fn record_error(&self, error: &dyn Display) {
        *self.error.lock() = Some((Instant::now(), clip(&error.to_string())));
    }

    pub fn commits(&self) -> u64 {
        self.commits.load(Relaxed)
    }

    /// First forgets subjects that are overdue by `max_age`, because another host has probably concluded them.
    pub fn releases(&self, max_age: Duration) -> HashMap<Subject, Releases> {
        let mut all = self.releases.lock();
        all.retain(|_, it| it.last_at.elapsed() < it.delay.saturating_add(max_age));
        all.clone()
    }

    pub fn recent_error(&self, max_age: Duration) -> Option<String> {
        self.error.lock().clone().filter(|(at, _)| at.elapsed() < max_age).map(|(_, error)| error)
    }
}

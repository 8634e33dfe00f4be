//! Backoff for sessions that are lost again and again before any of their messages is settled.
//!
//! A lock ends with its link, and the broker offers the session again at once. The session is therefore accepted again
//! and held without credit for its delay, during which the broker offers the other sessions.

use std::{collections::HashMap, time::Duration};

use parking_lot::Mutex;
use sprag_clock::Backoff;
use sprag_core::ids::{EntityName, SessionId};
use tokio::time::Instant;
use tracing::{debug, warn};

use crate::fault::Fault;

/// A session that has not failed for this long after its delay starts over. Another host may have processed it.
const FORGET_AFTER: Duration = Duration::from_secs(600);

pub(super) struct SessionFailures {
    backoff: Backoff,
    sessions: Mutex<HashMap<(EntityName, SessionId), Failure>>,
}

struct Failure {
    cause: Fault,
    backoff: Backoff,
    retry_at: Instant,
    is_held: bool,
}

impl SessionFailures {
    pub(super) fn new(backoff: Backoff) -> Self {
        Self { backoff, sessions: Mutex::default() }
    }

    /// The first failure has no delay, so that sessions resume at once after a lost connection.
    pub(super) fn record(&self, source: &EntityName, session: &SessionId, cause: Fault) {
        let now = Instant::now();
        let key = (source.clone(), session.clone());
        let mut sessions = self.sessions.lock();
        sessions.retain(|_, failure| now < failure.retry_at + FORGET_AFTER);
        let Some(mut backoff) = sessions.get(&key).map(|earlier| earlier.backoff) else {
            // An expired lock and a lost connection say nothing about this session.
            if cause.is_lock_lost() || matches!(cause, Fault::Gone(_)) {
                debug!(%source, %session, %cause, "a session was lost");
            } else {
                warn!(%source, %session, %cause, "a session's link has ended, and its lock with it");
            }
            sessions.insert(key, Failure { cause, backoff: self.backoff, retry_at: now, is_held: false });
            return;
        };
        let delay = backoff.next_delay();
        warn!(%source, %session, %cause, again_in = ?delay, "a session keeps failing; retrying it after a delay");
        sessions.insert(key, Failure { cause, backoff, retry_at: now + delay, is_held: false });
    }

    /// Whether the session has failed since one of its messages was last settled.
    pub(super) fn contains(&self, source: &EntityName, session: &SessionId) -> bool {
        self.sessions.lock().contains_key(&(source.clone(), session.clone()))
    }

    pub(super) fn reset(&self, source: &EntityName, session: &SessionId) {
        let mut sessions = self.sessions.lock();
        if !sessions.is_empty() {
            sessions.remove(&(source.clone(), session.clone()));
        }
    }

    /// How long the caller must hold a session that the broker has just granted, if it may not use it yet.
    ///
    /// Fails with the session's last cause if it should be held already. Then even a link without credit fails, and
    /// only a pause of the caller can prevent a tight loop.
    pub(super) fn start_hold(&self, source: &EntityName, session: &SessionId) -> Result<Option<Duration>, Fault> {
        let mut sessions = self.sessions.lock();
        let Some(failure) = sessions.get_mut(&(source.clone(), session.clone())) else { return Ok(None) };
        let delay = failure.retry_at.saturating_duration_since(Instant::now());
        if delay.is_zero() {
            return Ok(None);
        }
        if std::mem::take(&mut failure.is_held) {
            return Err(Fault::Link(format!("session {session} keeps failing: {}", failure.cause)));
        }
        failure.is_held = true;
        Ok(Some(delay))
    }
}

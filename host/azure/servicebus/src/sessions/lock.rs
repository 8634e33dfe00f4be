//! The part of a held session that both clients share: the expiry of its lock, and its parked messages.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use sprag_core::ids::{EntityName, SessionId};
use sprag_transport::{Error, Session};
use tokio::time::Instant;
use tracing::warn;

use super::{namespace::Namespace, parked::ParkedMessages};
use crate::config::EntitySettings;

/// A peeked message arrives within this time. The broker may show an expired message and never deliver it.
pub(crate) const PEEKED_WAIT: Duration = Duration::from_secs(1);
/// During a backoff delay, a session's lock is renewed when this fraction of it is left.
pub(crate) const RENEW_AT: u32 = 3;

/// Whether a lock that was just granted needs a renewal. It began at an unknown time since the request, so after a
/// long wait only a renewal shows when it expires.
pub(crate) fn is_start_uncertain(requested_at: Instant, lock_duration: Duration) -> bool {
    requested_at.elapsed() > lock_duration / 8
}

pub(crate) struct SessionLock {
    pub(crate) namespace: Arc<Namespace>,
    pub(crate) source: EntitySettings,
    pub(crate) id: SessionId,
    pub(crate) parked: ParkedMessages,
    /// In the past once the lock is lost or released.
    expires_at: Mutex<Instant>,
}

impl SessionLock {
    pub(crate) fn new(namespace: &Arc<Namespace>, source: &EntityName, id: SessionId, requested_at: Instant) -> Self {
        let settings = namespace.settings(source);
        Self {
            namespace: Arc::clone(namespace),
            parked: ParkedMessages::new(Arc::clone(namespace), source, id.clone()),
            expires_at: Mutex::new(requested_at + settings.lock_duration),
            source: settings,
            id,
        }
    }

    pub(crate) fn expires_at(&self) -> Instant {
        *self.expires_at.lock()
    }

    pub(crate) fn remaining(&self) -> Duration {
        self.expires_at().saturating_duration_since(Instant::now())
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.remaining().is_zero() { Err(Error::LockLost) } else { Ok(()) }
    }

    pub(crate) fn expire(&self) {
        *self.expires_at.lock() = Instant::now();
    }

    /// Records a renewal at the source, and renews the lock on the parked messages if it is held (P17). If that one is
    /// lost, it releases `session` too (P18).
    pub(crate) async fn finish_renewal(&self, session: &dyn Session, requested_at: Instant) -> Result<Duration, Error> {
        {
            let mut expires_at = self.expires_at.lock();
            *expires_at = (requested_at + self.source.lock_duration).max(*expires_at);
        }
        let renewed = self.parked.renew().await;
        if matches!(renewed, Err(Error::LockLost)) {
            warn!(source = %self.source.name, session = %self.id, "the lock on a session's parked messages is lost");
            session.release(Duration::ZERO).await?;
        }
        renewed.map(|()| self.remaining())
    }
}

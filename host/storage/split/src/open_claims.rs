//! Detects hosts that crashed while they held a session.
//!
//! Service Bus counts no delivery when a dead process's connection closes, and the flight recorder may be on another
//! host or gone with its disk. So the store counts each claim with its fencing token, and the release subtracts it.
//! A claim that is still counted when the session is claimed again has ended with its host.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use sprag_clock::Backoff;
use sprag_core::ids::SessionId;
use sprag_store::Error;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use crate::parts::Parts;

const RETRY: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
/// How long a release or commit waits for the store to close claims. After that they are closed in the background.
const CLOSE_WAIT: Duration = Duration::from_secs(2);

/// Per session, the open claims that this process has yet to close. They are no evidence of a crash.
#[derive(Default)]
pub(crate) struct OwnClaims(Mutex<HashMap<SessionId, u32>>);

/// One unit of [`OwnClaims`].
struct OwnClaim {
    all: Arc<OwnClaims>,
    session: SessionId,
}

impl OwnClaims {
    fn count(&self, session: &SessionId) -> u32 {
        self.0.lock().get(session).copied().unwrap_or(0)
    }

    fn add(self: &Arc<Self>, session: &SessionId) -> OwnClaim {
        *self.0.lock().entry(session.clone()).or_default() += 1;
        OwnClaim { all: Arc::clone(self), session: session.clone() }
    }
}

impl Drop for OwnClaim {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        match all.get_mut(&self.session) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(all.remove(&self.session)),
        }
    }
}

/// One claim's part in the store's count. Dropping it without [`ClaimRecord::close`] leaves the claim open.
pub(crate) struct ClaimRecord {
    parts: Arc<Parts>,
    own: Arc<OwnClaims>,
    opened: Mutex<Vec<OwnClaim>>,
    crashes: AtomicU32,
    follows_crash: AtomicBool,
}

impl ClaimRecord {
    pub(crate) fn new(parts: Arc<Parts>, own: Arc<OwnClaims>) -> Self {
        Self { parts, own, opened: Mutex::default(), crashes: 0.into(), follows_crash: false.into() }
    }

    /// Returns the fencing token.
    pub(crate) async fn open(&self, session: &SessionId) -> Result<i64, Error> {
        let Parts { endpoint, store, .. } = &*self.parts;
        // Read first: a claim that is closed meanwhile then lowers the result, which blames no message.
        let own = self.own.count(session);
        let opened = store.open_claim(endpoint, session).await?;
        self.opened.lock().push(self.own.add(session));
        let crashes = opened.unclosed.saturating_sub(own);
        self.crashes.store(crashes, Relaxed);
        if crashes > 0 {
            self.follows_crash.store(true, Relaxed);
            warn!(%endpoint, %session, crashes, "a host ended without releasing this session; its next message counts as interrupted");
        }
        Ok(opened.token)
    }

    /// The crashes that count against the session's next run.
    pub(crate) fn crashes(&self) -> u32 {
        self.crashes.load(Relaxed)
    }

    /// Stays true after [`Self::clear_crashes`].
    pub(crate) fn follows_crash(&self) -> bool {
        self.follows_crash.load(Relaxed)
    }

    /// A message has been processed without a crash, so the earlier ones must not count against its successors.
    pub(crate) async fn clear_crashes(&self, session: &SessionId) {
        let claims = (0..self.crashes.swap(0, Relaxed)).map(|_| self.own.add(session)).collect();
        self.close_all(claims).await;
    }

    pub(crate) async fn close(&self) {
        let claims = std::mem::take(&mut *self.opened.lock());
        self.close_all(claims).await;
    }

    /// Retries for as long as the store is unavailable, so that an outage is not taken for a crash.
    async fn close_all(&self, claims: Vec<OwnClaim>) {
        if claims.is_empty() {
            return;
        }
        let parts = Arc::clone(&self.parts);
        let closing = tokio::spawn(async move {
            let (Parts { endpoint, store, .. }, mut backoff) = (&*parts, RETRY);
            for claim in claims {
                while let Err(error) = store.close_claim(endpoint, &claim.session).await {
                    if !matches!(error, Error::Unavailable(_)) {
                        warn!(%endpoint, session = %claim.session, %error, "cannot close a claim; it will count as a crash");
                        break;
                    }
                    sleep(backoff.next_delay()).await;
                }
            }
        });
        if timeout(CLOSE_WAIT, closing).await.is_err() {
            debug!(endpoint = %self.parts.endpoint, "the store has not closed a claim yet; retrying in the background");
        }
    }
}

//! Keeps a queue with sessions to one engine. Two engines would each get a part of a session's messages.
//!
//! The reader holds the lock of a reserved session, which needs no right beyond Listen, and ends with its holder.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use sprag_engine::POSITIONS;
use sprag_store::{Store, shared::SharedState};
use sprag_transport::{Error, Session};
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use super::{error::SourceError, queue::SourceQueue};

const SESSION: &str = "sprag-connector-owner";
/// In [`POSITIONS`].
const ENGINE_KEY: &str = "servicebus-engine";
/// Covers the release by the previous holder, or another engine's look at the state.
const ACCEPT_WAIT: Duration = Duration::from_secs(1);
/// How long another engine leaves a free queue to its owner, which may only be restarting or reconnecting.
const OWNER_GRACE: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const RELEASE_WAIT: Duration = Duration::from_secs(1);

/// Another engine's state, and since when its session has been free. It outlasts a connection.
pub(super) type Vacancy = Mutex<Option<(Bytes, Instant)>>;

pub(super) struct Ownership(Arc<dyn Session>);

impl Ownership {
    pub(super) async fn acquire(
        queue: &SourceQueue,
        store: &Arc<dyn Store>,
        vacancy: &Vacancy,
    ) -> Result<Self, SourceError> {
        let shared = SharedState::in_namespace(Arc::clone(store), POSITIONS);
        let new_id = random_id()?;
        let engine = shared.insert(ENGINE_KEY, &new_id, None).await?.unwrap_or(new_id);
        let session = match queue.transport.accept(&queue.name, &SESSION.into(), ACCEPT_WAIT).await {
            Err(Error::SessionHeld(_)) => {
                vacancy.lock().take();
                return Err(SourceError::Owned(queue.name.clone()));
            }
            accepted => accepted?,
        };
        let ownership = Self(session);
        match ownership.record(queue, &engine, vacancy).await {
            Ok(()) => Ok(ownership),
            Err(error) => {
                ownership.release().await;
                Err(error)
            }
        }
    }

    /// Names this engine in the session's state. That is a JSON object, which direct mode reads as an idle session.
    async fn record(&self, queue: &SourceQueue, engine: &str, vacancy: &Vacancy) -> Result<(), SourceError> {
        let prefix = format!(r#"{{"spragEngine":"{engine}","#);
        let state = self.0.state().await?;
        if let Some(state) = state.filter(|state| !state.is_empty() && !state.starts_with(prefix.as_bytes())) {
            let mut vacancy = vacancy.lock();
            vacancy.take_if(|(earlier, _)| *earlier != state);
            if vacancy.get_or_insert((state, Instant::now())).1.elapsed() < OWNER_GRACE {
                return Err(SourceError::RecentlyOwned(queue.name.clone()));
            }
            warn!(queue = %queue.name, "taking the queue over from another engine, which keeps the messages that it has stored");
        }
        // A new value shows the other engines that the owner has been back.
        let state = format!(r#"{prefix}"spragLease":"{}"}}"#, random_id()?);
        Ok(self.0.set_state(Some(state.into())).await?)
    }

    pub(super) fn check(&self) -> Result<(), SourceError> {
        if self.0.remaining().is_zero() { Err(SourceError::OwnershipLost) } else { Ok(()) }
    }

    /// Renews the lock until it is lost.
    pub(super) async fn keep(self: Arc<Self>, lock_duration: Duration) {
        while self.check().is_ok() {
            if self.0.remaining() < lock_duration * 2 / 3
                && let Err(error) = self.0.renew().await
            {
                debug!(%error, "cannot renew the lock of a connector's queue");
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    pub(super) async fn until_lost(&self) -> SourceError {
        while self.check().is_ok() {
            sleep(CHECK_INTERVAL).await;
        }
        SourceError::OwnershipLost
    }

    pub(super) async fn release(&self) {
        let released = tokio::time::timeout(RELEASE_WAIT, self.0.release(Duration::ZERO)).await;
        if !matches!(released, Ok(Ok(()))) {
            debug!(?released, "cannot release the lock of a connector's queue; it will expire");
        }
    }
}

fn random_id() -> Result<String, SourceError> {
    Ok(format!("{:016x}", getrandom::u64().map_err(SourceError::Random)?))
}

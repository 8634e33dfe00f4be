//! Stops a host from serving an endpoint that has been handed to another engine, however long that host was frozen.
//!
//! The token is the version of [`ENDPOINT_FENCE_KEY`]. Every write lists it among its state reads, so the store checks
//! it in the write's own transaction.

use std::sync::{Arc, OnceLock};

use sprag_core::{
    effect::StoreWrite,
    ids::EndpointName,
    run::{StateRead, Version},
};
use sprag_store::{ENDPOINT_FENCE_KEY, Error, Store};
use tokio::sync::watch;
use tracing::debug;

/// Permits everything until it has a token. Clones share one state.
#[derive(Clone, Default)]
pub struct EndpointFence {
    token: Arc<OnceLock<Version>>,
    is_revoked: watch::Sender<bool>,
}

impl EndpointFence {
    pub fn shared_token(&self) -> Arc<OnceLock<Version>> {
        Arc::clone(&self.token)
    }

    /// Only the first call has an effect.
    pub fn set_token(&self, version: Version) {
        self.token.get_or_init(|| version);
    }

    /// Compares the token with the store's. That only spares useless runs, so a failure is left to the next write.
    pub async fn refresh(&self, store: &dyn Store, endpoint: &EndpointName) {
        let Some(token) = self.token.get() else { return };
        match store.state_get(endpoint, ENDPOINT_FENCE_KEY).await {
            Ok(row) if row.as_ref().map(|row| row.version).unwrap_or_default() == *token => {}
            Ok(_) => self.is_revoked.send_modify(|is_revoked| *is_revoked = true),
            Err(error) => debug!(%endpoint, %error, "cannot read the endpoint's fencing token"),
        }
    }

    /// Returns once [`Self::refresh`] has found the token outdated.
    pub async fn wait_until_revoked(&self) {
        // This fence has a sender, so the channel stays open.
        drop(self.is_revoked.subscribe().wait_for(|is_revoked| *is_revoked).await);
    }

    pub(crate) fn is_revoked(&self) -> bool {
        *self.is_revoked.borrow()
    }

    pub(crate) fn guard(&self, write: &mut StoreWrite) {
        let read = self.token.get().map(|&version| StateRead::Key { key: ENDPOINT_FENCE_KEY.to_owned(), version });
        write.unit.reads.extend(read);
    }

    /// Tells an outdated token from any other conflict of a guarded write.
    pub(crate) async fn classify<T>(
        &self,
        store: &dyn Store,
        endpoint: &EndpointName,
        result: Result<T, Error>,
    ) -> Result<T, Error> {
        if !matches!(result, Err(Error::StateConflict)) {
            return result;
        }
        self.refresh(store, endpoint).await;
        if self.is_revoked() { Err(Error::Fenced) } else { result }
    }
}

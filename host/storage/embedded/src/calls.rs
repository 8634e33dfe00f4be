//! [`CallSupport`] on the embedded engine, whose callers all wait in this process.

use std::sync::Arc;

use sprag_core::{
    ids::{EndpointName, EntityName},
    message::Message,
};
use sprag_entities::{EntityIndex, Prepared};
use sprag_macros::async_trait;
use sprag_transport::{Awaited, CallSupport, Callers, Destination, Error, Priority, SentCall};

use crate::{Engine, messages, shared::Shared};

struct WaitingCaller {
    shared: Arc<Shared>,
    entity: EntityIndex,
    awaited: Awaited,
}

impl Drop for WaitingCaller {
    fn drop(&mut self) {
        self.shared.index.lock().remove_caller(self.entity, &self.awaited);
    }
}

#[async_trait]
impl CallSupport for Engine {
    async fn destinations(&self, entity: &EntityName, message: Option<&Message>) -> Result<Vec<Destination>, Error> {
        self.shared.topology().destinations(entity, message)
    }

    async fn send_call(
        &self,
        entity: &EntityName,
        endpoint: &EndpointName,
        message: Message,
    ) -> Result<SentCall, Error> {
        let at = self.position(entity)?;
        let batch = self.prepare(at, vec![message])?;
        // Other subscribers, and a store in another database, must not keep the effects of a message that is then lost.
        let passes_on = self.shared.topology().entities[at].spec.passes_on();
        let mut receipts = if passes_on || !self.shared.served.read().contains(endpoint) {
            self.send_prepared(at, batch).await?
        } else {
            let bytes = batch.iter().map(Prepared::bytes).sum();
            self.shared.write_provisional(bytes, move |tx| messages::send_all(tx, at, &batch)).await?
        };
        Ok(SentCall { receipt: receipts.pop().expect("each message has a receipt"), volatile: None })
    }

    async fn sync_calls(&self) -> Result<(), Error> {
        self.shared.wal.sync().await.map_err(|error| {
            tracing::error!(error, "syncing the log failed; writes are disabled until the host restarts");
            self.shared.close(error.clone());
            Error::Unavailable(format!("the call may not be on disk: {error}"))
        })
    }

    fn prioritize(&self, source: &EntityName, awaited: Awaited) -> Option<Priority> {
        let topology = self.shared.topology();
        let entity = topology.position(source)?;
        if topology.entities[entity].spec.requires_session != matches!(awaited, Awaited::Session(_)) {
            return None;
        }
        self.shared.with_index(|index| index.add_caller(entity, &awaited));
        Some(Box::new(WaitingCaller { shared: Arc::clone(&self.shared), entity, awaited }))
    }

    fn callers(&self) -> &Callers {
        &self.inner.callers
    }
}

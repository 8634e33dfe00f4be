//! [`CallSupport`] on the embedded engine, whose callers all wait in this process.

use std::sync::Arc;

use sprag_core::{
    ids::{EndpointName, EntityName, SequenceNumber},
    message::Message,
};
use sprag_entities::{EntityIndex, Prepared};
use sprag_macros::async_trait;
use sprag_transport::{Awaited, CallSupport, Callers, Destination, Error, Priority, SentCall};

use crate::{
    Engine,
    index::{Change, Place},
    messages,
    shared::Shared,
    writer::Tx,
};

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
        let bytes = batch.iter().map(Prepared::bytes).sum();
        let send = move |tx: &mut Tx<'_>| {
            let receipt = messages::send_all(tx, at, &batch)?.pop().expect("each message has a receipt");
            Ok(SentCall { receipt, copies: if passes_on { list_copies(tx) } else { Vec::new() }, volatile: None })
        };
        if passes_on || !self.shared.served.read().contains(endpoint) {
            return Ok(self.shared.write(bytes, send).await?);
        }
        Ok(self.shared.write_provisional(bytes, send).await?)
    }

    async fn sync_calls(&self) -> Result<(), Error> {
        self.shared.wal.sync().await.map_err(|error| {
            let error = error.to_string();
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

fn list_copies(tx: &Tx<'_>) -> Vec<(EntityName, Awaited)> {
    let copy = |change: &Change| {
        let Change::Insert { entity, slot, place: Place::Active, .. } = change else { return None };
        let spec = &tx.topology.entities[*entity].spec;
        (!spec.requires_session).then(|| (spec.name.clone(), Awaited::Message(SequenceNumber(slot.seq))))
    };
    tx.effects.changes.iter().filter_map(copy).collect()
}

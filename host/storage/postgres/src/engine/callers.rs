//! [`CallSupport`] on the PostgreSQL engine, where one host can run a call for which another has the caller.

use sprag_core::{
    ids::{EndpointName, EntityName},
    message::Message,
};
use sprag_macros::async_trait;
use sprag_transport::{Awaited, CallSupport, Callers, Destination, Error, Priority, SentCall};

use super::{awaited::Target, handle::PostgresEngine, lane::Lane};

#[async_trait]
impl CallSupport for PostgresEngine {
    async fn destinations(&self, entity: &EntityName, message: Option<&Message>) -> Result<Vec<Destination>, Error> {
        // Reloads the catalog if another host has declared the entity since.
        self.queues.entity(entity).await?;
        self.queues.catalog().topology.destinations(entity, message)
    }

    async fn send_call(
        &self,
        entity: &EntityName,
        endpoint: &EndpointName,
        message: Message,
    ) -> Result<SentCall, Error> {
        let sent = self.queues.send_call(entity, endpoint, message, None, self.local_claims(endpoint)).await?;
        Ok(sent.expect("the send has no condition"))
    }

    async fn send_new_call(
        &self,
        entity: &EntityName,
        endpoint: &EndpointName,
        message: &Message,
    ) -> Result<Option<SentCall>, Error> {
        // Other endpoints keep their ids in another database.
        if !self.queues.0.served.read().contains(endpoint) {
            return Ok(None);
        }
        let id = message.message_id.as_ref();
        self.queues.send_call(entity, endpoint, message.clone(), id, self.local_claims(endpoint)).await
    }

    fn prioritize(&self, source: &EntityName, awaited: Awaited) -> Option<Priority> {
        // Sending to an unknown source reports the error.
        let entity = self.queues.catalog().get(source).ok()?;
        let target = match (awaited, entity.spec.requires_session) {
            (Awaited::Session(session), true) => Target::Lane(Lane::session(entity.id, &session)),
            (Awaited::Message(sequence), false) => Target::Message(sequence.0),
            (Awaited::Key(lane), false) => Target::Lane(Lane(lane)),
            _ => return None,
        };
        Some(Box::new(self.queues.0.awaited.register(entity.id, target)))
    }

    fn callers(&self) -> &Callers {
        self.queues.0.wake.callers()
    }

    fn notify_callers(&self, key: u64) {
        self.queues.0.wake.notify_callers(key);
    }
}

//! [`CallSupport`] on the PostgreSQL engine, where one host can run a call for which another has the caller.

use async_trait::async_trait;
use sprag_core::{
    ids::{EndpointName, EntityName},
    message::Message,
};
use sprag_transport::{CallSupport, Callers, Destination, Error, Receipt};

use super::handle::PostgresEngine;

#[async_trait]
impl CallSupport for PostgresEngine {
    async fn destinations(&self, entity: &EntityName, message: Option<&Message>) -> Result<Vec<Destination>, Error> {
        // Reloads the catalog if another host has declared the entity since.
        self.queues.entity(entity).await?;
        self.queues.catalog().topology.destinations(entity, message)
    }

    async fn send_call(&self, entity: &EntityName, _: &EndpointName, message: Message) -> Result<Receipt, Error> {
        let mut receipts = self.queues.send_messages(entity, vec![message]).await?;
        Ok(receipts.pop().expect("each message has a receipt"))
    }

    fn callers(&self) -> &Callers {
        self.queues.0.wake.callers()
    }

    fn notify_callers(&self, key: u64) {
        self.queues.0.wake.notify_callers(key);
    }
}

//! [`CallSupport`] on the embedded engine, whose callers all wait in this process.

use async_trait::async_trait;
use sprag_core::{ids::EntityName, message::Message};
use sprag_transport::{CallSupport, Callers, Destination, Error};

use crate::Engine;

#[async_trait]
impl CallSupport for Engine {
    async fn destinations(&self, entity: &EntityName, message: Option<&Message>) -> Result<Vec<Destination>, Error> {
        self.shared.topology().destinations(entity, message)
    }

    fn callers(&self) -> &Callers {
        &self.inner.callers
    }
}

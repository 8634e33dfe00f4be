//! A call that a crash of the database can lose while its caller waits.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use sprag_api::Result;
use sprag_core::{
    ids::{EntityName, MessageId},
    message::Message,
};
use sprag_transport::VolatileCall;
use sprag_worker::EndpointConfig;

pub(super) struct VolatileSend {
    call: Box<dyn VolatileCall>,
    entity: EntityName,
    message: Message,
    is_durable: AtomicBool,
}

impl VolatileSend {
    pub(super) fn new(call: Box<dyn VolatileCall>, entity: EntityName, message: Message) -> Self {
        Self { call, entity, message, is_durable: AtomicBool::new(false) }
    }

    /// Flushes the call, or sends it again if it is lost. Copies run in their session's order, so the first one's record
    /// keeps the others from running.
    pub(super) async fn make_durable(&self, endpoint: &EndpointConfig, id: &MessageId) -> Result<()> {
        if self.is_durable.load(Relaxed) {
            return Ok(());
        }
        if !self.call.flush().await? && endpoint.call_records().read(id.as_str()).await?.record.is_none() {
            tracing::info!(endpoint = %endpoint.name, "the database has lost an unanswered call; sending it again");
            endpoint.transport.send(&self.entity, vec![self.message.clone()]).await?;
        }
        self.is_durable.store(true, Relaxed);
        Ok(())
    }
}

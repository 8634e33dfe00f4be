//! Destinations on a broker other than the endpoint's own.

use std::{collections::BTreeMap, sync::Arc};

use async_trait::async_trait;
use sprag_core::{ids::EntityName, message::Message};
use sprag_transport::Error;

/// Takes one message per call. A sink has no atomic batches, so a later message could overtake a rejected one.
#[async_trait]
pub trait Sink: Send + Sync + 'static {
    /// Returns once the message is durable. The sink limits its own concurrency, and fails at once during an outage.
    async fn send(&self, message: &Message) -> Result<(), Error>;

    /// Makes a round trip to the broker. `Unavailable` means that this host cannot send to it.
    async fn probe(&self) -> Result<(), Error>;
}

/// By the name that handlers publish to.
pub type Sinks = BTreeMap<EntityName, Arc<dyn Sink>>;

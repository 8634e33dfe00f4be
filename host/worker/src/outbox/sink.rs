//! Destinations on a broker other than the endpoint's own.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use sprag_core::{ids::EntityName, message::Message};
use sprag_macros::async_trait;
use sprag_transport::{Error, Transport};

/// The rows of one claim, unless a sink asks for more.
pub(crate) const CLAIM_SIZE: u32 = 100;
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Takes one message per call. A sink has no atomic batches, so a later message could overtake a rejected one.
#[async_trait]
pub trait Sink: Send + Sync + 'static {
    /// Returns once the message is durable. The sink limits its own concurrency, and fails at once during an outage.
    /// It waits for a slow broker, because the relay repeats a failed send. It never gets a scheduled message.
    async fn send(&self, message: &Message) -> Result<(), Error>;

    /// Makes a round trip to the broker. `Unavailable` means that this host cannot send to it.
    async fn probe(&self) -> Result<(), Error>;

    /// After a failed send, a broker counts as unreachable if for this long neither a probe ends nor a send succeeds.
    fn probe_timeout(&self) -> Duration {
        PROBE_TIMEOUT
    }

    /// Fails the sends that have not left this host, now and later. A backlog could outlast the shutdown, and the
    /// messages that were unconfirmed at the exit would be published again.
    fn begin_shutdown(&self) {}

    /// How many rows the relay should claim at once. Consecutive rows often share a session, so a sink that combines
    /// concurrent sends needs many rows.
    fn claim_size(&self) -> u32 {
        CLAIM_SIZE
    }
}

/// By the name that handlers publish to.
pub type Sinks = BTreeMap<EntityName, Arc<dyn Sink>>;

/// A Service Bus namespace or the host's engine. Unlike a sink, it takes batches, scheduled messages and any entity.
#[derive(Clone)]
pub struct Broker {
    pub transport: Arc<dyn Transport>,
    /// An entity that the host may read, for probes. Without one, an outage shows only as failed sends.
    pub source: Option<EntityName>,
}

/// By the prefix of their destinations, such as `prod:`.
pub type Brokers = BTreeMap<EntityName, Broker>;

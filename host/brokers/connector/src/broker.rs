//! What a connector needs from a broker.
//!
//! After any error, the connector drops the subscription, closes the connection and connects again. The broker must
//! then redeliver every unacknowledged message, in order and before newer ones. Any call is cancelled if the lease is
//! lost, with the same requirement.

use std::time::Duration;

use sprag_engine::{Inbound, PositionWrite};

use crate::ConnectorStatus;

/// An ordered stream of messages on a broker, which one host reads at a time.
pub trait BrokerSource: Send + Sync + 'static {
    type Error: std::error::Error + Send + 'static;
    type Connection: BrokerConnection<Error = Self::Error>;

    /// Its name on the broker, for logs.
    fn name(&self) -> &str;

    /// The connector reports returned errors. `status` is for problems that do not end the connection.
    fn connect(&self, status: &ConnectorStatus) -> impl Future<Output = Result<Self::Connection, Self::Error>> + Send;
}

/// A connection serves at most one lease. The methods are listed in the order of their first call.
pub trait BrokerConnection: Send + Sync {
    type Error: Send;
    type Subscription: BrokerSubscription<Error = Self::Error>;
    type Probe: BrokerProbe;

    /// Fails if the source is missing or inaccessible. Standby hosts call it too, so it must take no messages.
    fn check_source(&self) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Polled while the connector waits for the lease or for room, so it must make no round trip.
    fn ensure_connected(&self) -> Result<(), Self::Error>;

    /// Called once this host has the lease. The lease fences the previous holder's writes, but that host may be frozen
    /// and still hold the oldest messages. Returns when it can no longer disturb their order.
    fn take_over(&mut self) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// The probe runs concurrently with the following calls, also during a pause.
    fn probe(&self) -> Self::Probe;

    /// Waits until subscribing is safe. Unlike [`Self::subscribe`], it is cancelled at shutdown.
    fn wait_until_ready(&mut self) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Starts deliveries, or resumes them after a pause, at the first unacknowledged message.
    fn subscribe(&self) -> impl Future<Output = Result<Self::Subscription, Self::Error>> + Send;

    /// Must return soon even if the broker does not respond, because the lease is released afterwards.
    fn close(&self) -> impl Future<Output = ()> + Send;
}

/// Compares the stored messages with those on the broker.
pub trait BrokerProbe: Send {
    type Error: std::error::Error + Send;

    /// Returns once every message that the source had at the time of the call is stored, even if newer ones keep
    /// arriving. An error does not end the connection, and the call is repeated.
    fn wait_until_caught_up(&mut self) -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// Deliveries until the next pause. The connector stores each batch and returns its receipt before any other call.
pub trait BrokerSubscription: Send {
    type Error: Send;
    /// What the subscription needs to know about a batch once it is stored, such as its position in the source.
    type Receipt: Send;

    /// How long the connector may take [remaining batches](Self::remaining_batch) before a pause.
    const DRAIN_LIMIT: Duration;

    /// Waits for messages. Cancelling the call must lose nothing.
    fn next_batch(&mut self) -> impl Future<Output = Result<SourceBatch<Self::Receipt>, Self::Error>> + Send;

    /// Reports that a batch is stored. A returned batch is stored next, before anything is acknowledged.
    fn mark_stored(
        &mut self,
        receipt: Self::Receipt,
    ) -> impl Future<Output = Result<Option<SourceBatch<Self::Receipt>>, Self::Error>> + Send;

    /// Whether deliveries must stop although the queue has room. The subscription wakes the connector with a batch,
    /// which may be empty. After the pause, [`BrokerConnection::wait_until_ready`] decides when they resume.
    fn must_pause(&self) -> bool {
        false
    }

    /// Acknowledges the stored messages.
    fn acknowledge(&mut self) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Waits for all messages that were received but withheld from their batch, and returns them. They are stored
    /// before a pause, however long that takes.
    fn withheld_batch(
        &mut self,
    ) -> impl Future<Output = Result<Option<SourceBatch<Self::Receipt>>, Self::Error>> + Send;

    /// Messages that the broker has sent ahead and that should be stored before a pause. `None`: there are no more, or
    /// fetching them again costs nothing.
    fn remaining_batch(
        &mut self,
    ) -> impl Future<Output = Result<Option<SourceBatch<Self::Receipt>>, Self::Error>> + Send;

    /// Stops deliveries and acknowledges the stored messages. The others stay on the broker, in order.
    fn pause(self) -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// Messages that are stored together, in order.
pub struct SourceBatch<Receipt> {
    /// A message that cannot be processed carries a rejection, and becomes a dead letter.
    pub messages: Vec<Inbound>,
    /// How many messages count against the backlog limit. A withheld message counts when it is received, not again when
    /// it is returned.
    pub received: u64,
    /// For a source that is a log: the position after the messages, which is stored in their transaction.
    pub position: Option<PositionWrite>,
    pub receipt: Receipt,
}

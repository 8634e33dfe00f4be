//! How a connector moves another broker's messages into a queue of an engine.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use sprag_core::{
    effect::StoreWrite,
    ids::EntityName,
    message::Message,
    run::{StateRead, StateWrite, UnitOfWork, Version},
    time::Timestamp,
};
use sprag_macros::async_trait;

use crate::Error;

/// The namespace of the store's state that holds the connectors' positions in their sources.
pub const POSITIONS: &str = "\u{1}positions";

#[async_trait]
pub trait Ingress: Send + Sync + 'static {
    /// Takes the exclusive right to feed `queue`, for the queue's lock duration. `None`: another host has it.
    async fn acquire(&self, queue: &EntityName) -> Result<Option<Arc<dyn Feed>>, Error>;
}

/// After its lease has expired, storing and renewing fail with [`Error::LockLost`] and change nothing.
#[async_trait]
pub trait Feed: Send + Sync {
    /// Stores all messages durably and in order, or none. A message that the queue can never accept (no session id,
    /// too large) becomes one of its dead letters, so every error is temporary. If it has a valid session and no
    /// rejection, a [placeholder](sprag_core::unreadable::placeholder) is queued in its place.
    async fn store(&self, batch: Vec<Inbound>) -> Result<(), Error>;

    /// Stores the messages and the position after them in one transaction. Returns false, and stores nothing, if the
    /// position has another version. So a batch that is repeated after an error with an unknown result is stored once.
    async fn store_with_position(&self, batch: Vec<Inbound>, position: PositionWrite) -> Result<bool, Error>;

    /// Records that every message that the broker had `age` ago is stored. An age is independent of this host's clock.
    async fn set_watermark(&self, age: Duration) -> Result<(), Error>;

    /// The last watermark on the engine's clock, also that of an earlier holder. A restart can move it back.
    fn watermark(&self) -> Option<Timestamp>;

    /// The number of active messages in the queue. The cost does not depend on that number.
    async fn backlog(&self) -> Result<u64, Error>;

    /// Extends the lease and returns its remaining time.
    async fn renew(&self) -> Result<Duration, Error>;

    async fn release(&self) -> Result<(), Error>;
}

/// A compare-and-set of one key in [`POSITIONS`].
#[derive(Debug, Clone, PartialEq)]
pub struct PositionWrite {
    pub key: String,
    /// The version that the batch was read from.
    pub version: Version,
    pub value: Bytes,
}

impl PositionWrite {
    pub fn to_store_write(&self) -> StoreWrite {
        let unit = UnitOfWork {
            reads: vec![StateRead::Key { key: self.key.clone(), version: self.version }],
            writes: vec![StateWrite { key: self.key.clone(), value: Some(self.value.clone()), ttl: None }],
            ..UnitOfWork::default()
        };
        StoreWrite { unit, ..StoreWrite::default() }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct Inbound {
    /// Shared, so that keeping a batch for a retry copies no message.
    pub message: Arc<Message>,
    /// Set if the message goes straight to the dead letters.
    pub rejection: Option<Rejection>,
}

/// Why a message is a dead letter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    pub reason: String,
    pub description: String,
}

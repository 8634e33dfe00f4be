//! How a connector moves another broker's messages into a queue of an engine.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use sprag_core::{ids::EntityName, message::Message};

use crate::Error;

#[async_trait]
pub trait Ingress: Send + Sync + 'static {
    /// Takes the exclusive right to feed `queue`, for the queue's lock duration. `None`: another host has it.
    async fn acquire(&self, queue: &EntityName) -> Result<Option<Arc<dyn Feed>>, Error>;
}

/// After its lease has expired, `store` and `renew` fail with [`Error::LockLost`] and change nothing.
#[async_trait]
pub trait Feed: Send + Sync {
    /// Stores all messages durably and in order, or none. A message that the queue can never accept (no session id,
    /// too large) becomes one of its dead letters, so every error is temporary.
    async fn store(&self, batch: Vec<Inbound>) -> Result<(), Error>;

    /// The number of active messages in the queue. The cost does not depend on that number.
    async fn backlog(&self) -> Result<u64, Error>;

    /// Extends the lease and returns its remaining time.
    async fn renew(&self) -> Result<Duration, Error>;

    async fn release(&self) -> Result<(), Error>;
}

#[derive(Debug, Clone, PartialEq)]
pub struct Inbound {
    pub message: Message,
    /// Set if the message goes straight to the dead letters.
    pub rejection: Option<Rejection>,
}

/// Why a message is a dead letter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    pub reason: String,
    pub description: String,
}

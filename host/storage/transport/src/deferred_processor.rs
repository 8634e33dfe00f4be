//! The entities through which NimBus drains parked messages.

use std::time::Duration;

use sprag_core::message::{Delivery, LockToken};
use sprag_macros::async_trait;

use crate::error::Error;

/// Takes the place of NimBus's deferred-message processor for one endpoint.
#[async_trait]
pub trait DeferredProcessor: Send + Sync {
    /// Locks the next request to drain a session. `None` after `wait`.
    async fn receive(&self, wait: Duration) -> Result<Option<Delivery>, Error>;

    async fn complete(&self, lock: LockToken) -> Result<(), Error>;

    async fn dead_letter(&self, lock: LockToken, reason: &str) -> Result<(), Error>;
}

//! Live events, statistics and health.

use async_trait::async_trait;
use sprag_core::ids::EndpointName;

use crate::{
    Result,
    view::{Health, LiveEvent, Overview},
};

#[async_trait]
pub trait Monitoring {
    /// Subscribes to the events that happen from now on.
    fn live(&self) -> Box<dyn Live>;
    /// Statistics for the last hour.
    async fn overview(&self, endpoint: Option<&EndpointName>) -> Result<Overview>;
    /// The results of the health checks.
    async fn health(&self) -> Health;
}

#[async_trait]
pub trait Live: Send {
    /// The next event, or `None` once the host has stopped. Cancellation-safe.
    async fn next(&mut self) -> Option<LiveEvent>;
}

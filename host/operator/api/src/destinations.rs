//! Lookups of entities and endpoints, for creating and authorising tokens.

use async_trait::async_trait;
use sprag_core::ids::{EndpointName, EntityName};

use crate::Result;

#[async_trait]
pub trait Destinations {
    /// The queue or subscription that an endpoint reads. This does no I/O, so it can run for every request.
    fn endpoint_source(&self, endpoint: &EndpointName) -> Option<&EntityName>;
    /// Fails with [`crate::Error::NotFound`] unless the engine or a remote broker has the entity.
    async fn check_entity(&self, entity: &EntityName) -> Result<()>;
}

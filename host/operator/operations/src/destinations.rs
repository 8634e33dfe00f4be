//! Lookups of entities and endpoints, for creating and authorising tokens.

use async_trait::async_trait;
use sprag_api::{Result, destinations::Destinations};
use sprag_core::ids::{EndpointName, EntityName};

use crate::Host;

#[async_trait]
impl Destinations for Host {
    fn endpoint_source(&self, endpoint: &EndpointName) -> Option<&EntityName> {
        self.config.endpoints.iter().find(|config| config.name == *endpoint).map(|config| &config.source)
    }

    async fn check_entity(&self, entity: &EntityName) -> Result<()> {
        self.transport_of(entity).await.map(drop)
    }
}

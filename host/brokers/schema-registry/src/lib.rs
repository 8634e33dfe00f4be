//! A client for Confluent's Schema Registry API, and decoders for its schemas. They need the feature `client`.

#[cfg(feature = "client")]
mod client;
mod options;

use std::sync::Arc;

pub use options::{Login, RegistryOptions};
use sprag_kafka::registry::SchemaRegistry;

/// Does not connect yet. `None` if this build has no client.
#[cfg(feature = "client")]
pub fn registry(options: RegistryOptions) -> Option<Arc<dyn SchemaRegistry>> {
    Some(Arc::new(client::Client::new(options)))
}

/// Does not connect yet. `None` if this build has no client.
#[cfg(not(feature = "client"))]
pub fn registry(_options: RegistryOptions) -> Option<Arc<dyn SchemaRegistry>> {
    None
}

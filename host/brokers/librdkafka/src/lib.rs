//! Sprag's Kafka client, on librdkafka. It is compiled only with the feature `client`.

#[cfg(feature = "client")]
mod client;
mod options;

use std::sync::Arc;

pub use options::{ClusterOptions, Sasl, SecretSource, TlsOptions};
use sprag_kafka::client::Cluster;

/// Does not connect yet. `None` if this build has no client.
#[cfg(feature = "client")]
pub fn cluster(options: ClusterOptions) -> Option<Arc<dyn Cluster>> {
    Some(Arc::new(client::KafkaCluster::new(options)))
}

/// Does not connect yet. `None` if this build has no client.
#[cfg(not(feature = "client"))]
pub fn cluster(_options: ClusterOptions) -> Option<Arc<dyn Cluster>> {
    None
}

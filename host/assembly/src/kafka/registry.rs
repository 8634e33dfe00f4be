//! Turns `schema_registry` into a client.

use std::sync::Arc;

use sprag_config::Kafka;
use sprag_kafka::registry::SchemaRegistry;
use sprag_schema_registry::{Login, RegistryOptions};

/// Does not connect yet.
pub(super) fn client(cluster: &Kafka) -> Option<Arc<dyn SchemaRegistry>> {
    let section = cluster.schema_registry.clone()?;
    let url = section.url.clone();
    let ca_files = cluster.ca_files.iter().chain(&section.ca_files).cloned().collect();
    let username = section.username.clone();
    let dead_letter_unknown = section.dead_letter_unknown;
    let login = section.has_login().then(|| Login { username, secret: Box::new(move || Ok(section.read_secret()?)) });
    sprag_schema_registry::registry(RegistryOptions { url, ca_files, login, dead_letter_unknown })
}

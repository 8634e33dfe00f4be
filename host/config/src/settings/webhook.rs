//! A receiver of notifications.

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use sprag_core::ids::{EndpointName, EntityName};
use sprag_hooks::{Address, Secret};
use sprag_worker::signal::Lifecycle;

#[derive(Debug, Clone)]
pub struct Webhook {
    pub name: String,
    pub signals: BTreeSet<Lifecycle>,
    /// None selects all endpoints.
    pub endpoints: Option<BTreeSet<EndpointName>>,
    pub texts: bool,
    pub attempts: u32,
    pub capacity: usize,
    pub to: WebhookTo,
}

#[derive(Debug, Clone)]
pub enum WebhookTo {
    Web {
        address: Address,
        secrets: Vec<Secret>,
        timeout: Duration,
        authorities: Vec<PathBuf>,
    },
    /// Without `transport`, the entity is in the host's engine.
    Entity {
        transport: Option<String>,
        entity: EntityName,
    },
}

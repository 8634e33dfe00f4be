//! A hook's settings.

use std::{collections::BTreeSet, path::PathBuf, sync::Arc, time::Duration};

use sprag_core::ids::{EndpointName, EntityName};
use sprag_transport::Transport;
use sprag_worker::signal::Lifecycle;

use crate::{Address, Secret};

pub struct Config {
    pub name: String,
    pub signals: BTreeSet<Lifecycle>,
    /// `None`: all. Signals that concern no endpoint are always sent.
    pub endpoints: Option<BTreeSet<EndpointName>>,
    /// Whether notifications include handlers' errors and reasons.
    pub texts: bool,
    /// The maximum number of queued signals.
    pub capacity: usize,
    /// Attempts per notification before it is dropped.
    pub attempts: u32,
    pub to: To,
}

/// The destination of notifications.
pub enum To {
    Web {
        address: Address,
        /// One secret, or two during a rotation.
        secrets: Vec<Secret>,
        timeout: Duration,
        /// PEM files with CA certificates to trust in addition to the system's.
        authorities: Vec<PathBuf>,
    },
    Entity {
        transport: Arc<dyn Transport>,
        entity: EntityName,
        /// The endpoints that read the entity. Their own signals are left out, because they would feed back into it.
        readers: BTreeSet<EndpointName>,
    },
}

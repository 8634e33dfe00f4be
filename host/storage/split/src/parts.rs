//! What a split engine is built from.

use std::{collections::BTreeSet, sync::Arc};

use sprag_core::ids::{EndpointName, EntityName};
use sprag_store::Store;
use sprag_transport::{EntitySettings, ReceivingTransport};

use crate::endpoint_fence::EndpointFence;

pub struct Parts {
    pub endpoint: EndpointName,
    pub source: EntityName,
    pub transport: Arc<dyn ReceivingTransport>,
    pub store: Arc<dyn Store>,
    /// The configured settings of a remote source.
    pub expected: Option<EntitySettings>,
    /// Other hosts may receive from the source.
    pub is_shared: bool,
    /// The destinations, and the prefixes of brokers, that `transport` does not have.
    pub external: BTreeSet<EntityName>,
    pub endpoint_fence: EndpointFence,
}

impl Parts {
    /// Whether a message's earlier holder can be unknown to this process. That is so even for a single host on a remote
    /// source: it accepts a session again after a link drops during a run, or restarts with a new disk.
    pub(crate) fn has_other_holders(&self) -> bool {
        self.is_shared || self.expected.is_some()
    }
}

//! The status that each host publishes for the others.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sprag_core::ids::{EndpointName, EntityName, SessionId};

#[derive(Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct HostStatus {
    /// A client of this host is streaming live events.
    pub(super) has_listeners: bool,
    /// The index of the next live event that this host will publish.
    pub(super) next_event: u64,
    pub(super) endpoints: BTreeMap<EndpointName, EndpointStatus>,
    /// The entities in this host's configuration.
    pub(super) entities: BTreeSet<EntityName>,
}

#[derive(Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct EndpointStatus {
    /// How often operators have paused or resumed the endpoint through this host.
    pub(super) intake_changes: u64,
    pub(super) unreadable: BTreeSet<SessionId>,
}

pub(super) type Peers = BTreeMap<String, HostStatus>;

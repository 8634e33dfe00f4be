//! The errors of reading from Kafka and publishing to it.

use serde::{Deserialize, Serialize};

use crate::partitions::PartitionSet;

#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    #[error("cannot reach Kafka: {0}")]
    Unreachable(String),
    /// The rest of the cluster may work.
    #[error("cannot reach the consumer group's coordinator: {0}")]
    NoCoordinator(String),
    /// The topic's other partitions work.
    #[error("no leader responds for {partitions} of {0:?}", partitions = .1.label())]
    NoLeader(String, PartitionSet),
    #[error("cannot log in to Kafka: {0}")]
    LoginRefused(String),
    #[error("topic {0:?} does not exist; create it with Kafka's tools")]
    MissingTopic(String),
    /// An access control list forbids the request. The text names the resource and the permission to grant.
    #[error("Kafka denies access to {0}")]
    Denied(String),
    /// The request can be repeated later, and the cluster is not down.
    #[error("{0}")]
    Delayed(String),
    #[error("the consumer group {0:?} has active members; stop them, or set another `group`")]
    GroupInUse(String),
    /// Repeating the request cannot help.
    #[error("{0}")]
    Refused(String),
    #[error("cannot use the Schema Registry: {0}")]
    Registry(String),
    /// A partition has lost records that were already read, and has other records at their offsets.
    #[error("Kafka has replaced records that were already read")]
    Diverged(Divergence),
    #[error("cannot read the endpoint's queue: {0}")]
    Queue(#[source] sprag_transport::Error),
    #[error("cannot access the stored offsets or keys: {0}")]
    Store(#[from] sprag_store::Error),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Divergence {
    /// The partition and its first replaced offset, if the client can tell.
    pub at: Option<(i32, i64)>,
}

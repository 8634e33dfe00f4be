//! An endpoint's source on Service Bus.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::ids::EntityName;

use crate::schema::{duration, name};

/// A source on Service Bus.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
pub struct Remote {
    /// The NAME of a [servicebus.NAME], [rabbitmq.NAME] or [kafka.NAME]. Default: the host's engine.
    #[serde(default)]
    #[schemars(with = "Option<String>", transform = name, example = &"prod")]
    pub transport: String,
    /// Service Bus only. `nimbus` uses the entities of the NimBus endpoint with the same name; omit `queue` and
    /// `topic`.
    #[schemars(extend("default" = "sprag"))]
    pub topology: Topology,
    /// `None` for a queue, and with the NimBus topology.
    #[serde(skip)]
    pub subscription: Option<Subscription>,
    /// Service Bus only: whether the queue requires sessions.
    #[schemars(extend("default" = true))]
    pub requires_session: bool,
    /// With `transport`: how long a failed host keeps its locks. On Service Bus, at least 5s and equal to the queue's.
    #[schemars(transform = duration("1s", "5m"), extend("default" = "30s"))]
    pub lock_duration: Duration,
    /// With `transport`: deliveries before a message is dead-lettered. On Service Bus, it must match the queue's.
    #[schemars(range(min = 1, max = 2_000), extend("default" = 10))]
    pub max_delivery_count: u32,
    /// With `transport`: discard a message whose id was seen within this window. On Service Bus, `sprag topology apply`
    /// creates the source with it. Not for Kafka. Default: off.
    #[schemars(transform = duration("20s", "7d"), example = &"1h")]
    pub duplicate_window: Option<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum SourceMode {
    Direct,
    Connector,
}

/// The entity on Service Bus that feeds an endpoint's source in connector mode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceBusSource {
    /// A queue, or `TOPIC/SUBSCRIPTION` without forwarding.
    pub queue: EntityName,
    pub remote: Remote,
    pub max_backlog: Option<u64>,
}

/// Sprag gives an endpoint a queue and a second one for parked messages. NimBus gives it a topic with subscriptions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Topology {
    #[serde(rename = "sprag")]
    Own,
    Nimbus,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscription {
    pub topic: EntityName,
    pub name: String,
    pub filter: Option<String>,
}

impl Subscription {
    /// Its name as an entity.
    pub fn entity(&self) -> EntityName {
        format!("{}/{}", self.topic, self.name).into()
    }
}

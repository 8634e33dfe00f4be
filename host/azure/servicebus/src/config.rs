//! How the transport is opened.

use std::{num::NonZeroU32, sync::Arc, time::Duration};

use sprag_core::ids::{EndpointName, EntityName};

use crate::{connection_string::ConnectionString, token::TokenSource};

/// How deliveries are settled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Settle {
    /// With an `update-disposition` request. A release still uses the link, because the request has no such status.
    Management,
    /// With a disposition on the link, as Microsoft's SDKs do, and with a request if the link fails.
    #[default]
    Link,
}

/// What is known of an entity. AMQP does not tell it: it comes from the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EntitySettings {
    pub name: EntityName,
    pub requires_session: bool,
    /// As the entity has it: locks are counted with it from the moment of asking, on monotonic time (A15).
    pub lock_duration: Duration,
    pub max_delivery_count: u32,
}

impl EntitySettings {
    /// As a new entity is on Azure, with sessions: locks of 30 s, 10 deliveries.
    pub fn sessions(name: impl Into<EntityName>) -> Self {
        Self { requires_session: true, ..Self::plain(name) }
    }

    /// The same without sessions.
    pub fn plain(name: impl Into<EntityName>) -> Self {
        Self {
            name: name.into(),
            requires_session: false,
            lock_duration: Duration::from_secs(30),
            max_delivery_count: 10,
        }
    }
}

#[derive(Clone)]
pub struct Config {
    pub connection: ConnectionString,
    /// Where to re-read the connection string, so that its key can be rotated. Ignored with `tokens`.
    pub connection_source: Option<crate::ConnectionSource>,
    /// In place of the connection string's credential.
    pub tokens: Option<Arc<dyn TokenSource>>,
    /// The entities that this host serves or lists. Others can be sent to.
    pub entities: Vec<EntitySettings>,
    /// Endpoints on NimBus's topology (P21, [`crate::topology::wanted_nimbus`]). Each receives from the subscription of its name on the topic of its
    /// name, which `entities` calls `<endpoint>/<endpoint>`; what is sent to that goes to the topic, so that this endpoint alone gets it.
    pub nimbus: Vec<EndpointName>,
    /// Entities that are fed by a subscription of a topic, each with that subscription (`topic/subscription`): what cannot be handed on stays
    /// there among its dead letters.
    pub ingress: Vec<(EntityName, EntityName)>,
    pub settle: Settle,
    /// Replaces TCP, TLS and WebSockets. The administration API is then used only if `administration_port` is set.
    pub connector: Option<crate::Connector>,
    /// Overrides the connection string's `TransportType`.
    pub websockets: Option<bool>,
    pub proxy: Option<crate::Proxy>,
    /// Port of the administration API, which provides message counts.
    pub administration_port: Option<u16>,
    /// Messages per second that listings and counts may peek. The Standard tier has 1,000 credits per second in all.
    pub peek_rate: NonZeroU32,
    /// How often dead-letter queues are polled.
    pub dead_letter_interval: Duration,
    /// The first delay after a throttled operation. Azure asks for two seconds.
    pub throttle_delay: Duration,
    /// How long one request, send or link may take. Default 30 s.
    pub operation_timeout: Duration,
    /// A broker that is silent for so long is gone (it is asked for a sign of life at half of it). Default 30 s.
    pub idle_timeout: Duration,
    /// The size limit of the namespace's messages. It bounds how many a session prefetches.
    pub max_message_size: u64,
    /// Between two tries to connect, at first and at most. Default 200 ms and 30 s.
    pub backoff: (Duration, Duration),
    /// Certificates (PEM) of authorities beside the platform's.
    pub extra_roots: Vec<std::path::PathBuf>,
}

impl Config {
    pub(crate) fn uses_websockets(&self) -> bool {
        self.websockets.unwrap_or(self.connection.websockets)
    }

    pub fn new(connection: ConnectionString) -> Self {
        Self {
            connection,
            connection_source: None,
            tokens: None,
            entities: Vec::new(),
            nimbus: Vec::new(),
            ingress: Vec::new(),
            settle: Settle::default(),
            connector: None,
            websockets: None,
            proxy: None,
            administration_port: None,
            peek_rate: NonZeroU32::new(400).expect("not zero"),
            dead_letter_interval: Duration::from_secs(60),
            throttle_delay: Duration::from_secs(2),
            operation_timeout: Duration::from_secs(30),
            idle_timeout: Duration::from_secs(30),
            max_message_size: 256 << 10,
            backoff: (Duration::from_millis(200), Duration::from_secs(30)),
            extra_roots: Vec::new(),
        }
    }
}

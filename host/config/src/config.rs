//! A resolved configuration, and the facts that follow from several of its sections.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use sprag_core::ids::{EntityName, HandlerName};
use sprag_runtime::HandlerConfig;
use sprag_worker::Keep;

use crate::{
    posted_services::PostedService,
    settings::{
        endpoint::Endpoint,
        entities::{Queue, Topic},
        host::{Embedded, HostOptions},
        kafka::Kafka,
        rabbitmq::RabbitMq,
        servicebus::ServiceBus,
        source::Remote,
        store::{Database, StoreRef},
        telemetry::Telemetry,
        webhook::Webhook,
    },
};

/// The name of the configuration file.
pub const FILE: &str = "sprag.toml";

const DEFAULT_POOL: u32 = 16;
/// With SQL, the default pool has this many connections, and two for each SQL endpoint.
const DEFAULT_SQL_POOL: u32 = 22;

#[derive(Debug, Clone)]
pub struct Config {
    /// None when there is no file.
    pub file: Option<PathBuf>,
    /// The text that was parsed. It holds references to secrets, never their values.
    pub text: String,
    pub host: HostOptions,
    pub keep: Keep,
    /// None if the API accepts only the host's own tokens.
    pub oidc: Option<sprag_server::oidc::Settings>,
    pub embedded: Embedded,
    pub queues: Vec<Queue>,
    pub topics: Vec<Topic>,
    pub servicebus: BTreeMap<String, ServiceBus>,
    /// The names of `[servicebus.NAME]`. An offline configuration has them too, although its `servicebus` is empty.
    pub namespaces: Vec<String>,
    pub rabbitmq: BTreeMap<String, RabbitMq>,
    pub kafka: BTreeMap<String, Kafka>,
    pub stores: BTreeMap<String, Database>,
    pub endpoints: Vec<Endpoint>,
    pub handlers: BTreeMap<HandlerName, HandlerConfig>,
    /// Empty unless the file was read for the upgrade.
    pub posted_services: BTreeMap<HandlerName, PostedService>,
    pub ingresses: Vec<sprag_applications::ingress::IngressSettings>,
    pub webhooks: Vec<Webhook>,
    pub schedules: Vec<sprag_schedules::Schedule>,
    pub telemetry: Telemetry,
    /// The warnings about how values are written.
    pub(crate) source_warnings: Vec<String>,
}

/// The settings that a source has on any broker.
pub(crate) struct SourceSettings {
    pub requires_session: bool,
    pub lock_duration: Duration,
    pub max_delivery_count: u32,
}

impl Config {
    /// The names of the service handlers.
    pub fn services(&self) -> impl Iterator<Item = &HandlerName> {
        self.handlers.iter().filter(|(_, handler)| handler.service).map(|(name, _)| name)
    }

    /// The endpoints that have this handler in their `handlers`.
    pub fn endpoints_of<'a>(&'a self, handler: &'a HandlerName) -> impl Iterator<Item = &'a Endpoint> {
        self.endpoints.iter().filter(move |endpoint| endpoint.handlers.contains(handler))
    }

    /// The number of endpoints whose handlers can use SQL in a store.
    pub fn sql_endpoints(&self, store: &str) -> usize {
        self.endpoints.iter().filter(|endpoint| endpoint.has_sql() && endpoint.store.name() == store).count()
    }

    /// The size of a store's connection pool. A host lowers the default if the server allows few connections.
    pub fn pool(&self, store: &str, database: &Database) -> u32 {
        let with_queries = self.endpoints.iter().filter(|it| !it.queries.is_empty() && it.store.name() == store);
        let queries: u32 = with_queries.map(|endpoint| endpoint.query_concurrency).sum();
        let others = match self.sql_endpoints(store) as u32 {
            0 => DEFAULT_POOL,
            endpoints => DEFAULT_SQL_POOL + 2 * endpoints,
        };
        // Queries never use more than a quarter of the total.
        database.pool.unwrap_or(others + queries.min(others / 3))
    }

    /// Every entity that can be sent to.
    pub fn entities(&self) -> impl Iterator<Item = &EntityName> {
        self.queues.iter().map(|queue| &queue.name).chain(self.topics.iter().map(|topic| &topic.name))
    }

    /// The names under which handlers publish to RabbitMQ and Kafka.
    pub fn remote_destinations(&self) -> impl Iterator<Item = &EntityName> {
        let exchanges = self.rabbitmq.values().flat_map(|broker| &broker.exchanges).map(|exchange| &exchange.name);
        exchanges.chain(self.kafka.values().flat_map(|cluster| &cluster.topics))
    }

    /// Every destination that the file declares.
    pub fn destinations(&self) -> impl Iterator<Item = &EntityName> {
        self.entities().chain(self.remote_destinations())
    }

    /// The settings of an endpoint's source, when it is the embedded engine's.
    pub fn source_of(&self, endpoint: &Endpoint) -> Option<&Queue> {
        self.sources().find(|queue| endpoint.remote.is_none() && queue.name == endpoint.source)
    }

    /// Every embedded entity that can be received from.
    pub fn sources(&self) -> impl Iterator<Item = &Queue> {
        self.queues.iter().chain(self.topics.iter().flat_map(|topic| &topic.subscriptions))
    }

    /// Whether an endpoint has sessions.
    pub fn has_sessions(&self, endpoint: &Endpoint) -> bool {
        self.source_settings(endpoint).is_some_and(|source| source.requires_session)
    }

    pub(crate) fn source_settings(&self, endpoint: &Endpoint) -> Option<SourceSettings> {
        if let Some(&Remote { requires_session, lock_duration, max_delivery_count, .. }) = endpoint.remote.as_ref() {
            return Some(SourceSettings { requires_session, lock_duration, max_delivery_count });
        }
        let &Queue { requires_session, lock_duration, max_delivery_count, .. } = self.source_of(endpoint)?;
        Some(SourceSettings { requires_session, lock_duration, max_delivery_count })
    }

    /// The timeout of a statement or another write on a store: `default`, but at most a third of the shortest lock.
    ///
    /// A lock is renewed while at least half of it is left, so the write ends before its message's lock does (P5).
    pub fn time_in_store(&self, store: &str, default: Duration) -> Duration {
        let is_store = |used: &StoreRef| matches!(used, StoreRef::Named(name) if name == store);
        let is_engine = self.host.engine.as_deref() == Some(store);
        let users = self.endpoints.iter().filter(|endpoint| {
            (is_engine && endpoint.remote.is_none())
                || is_store(&endpoint.store)
                || endpoint.inbox_beside().is_some_and(is_store)
        });
        let locks = users.filter_map(|endpoint| self.source_settings(endpoint)).map(|source| source.lock_duration);
        locks.min().map_or(default, |lock| default.min(lock / 3))
    }
}

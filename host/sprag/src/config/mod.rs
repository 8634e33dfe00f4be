//! Reads `sprag.toml` into a [`Config`].
//!
//! Each section's module declares its keys as struct fields and checks how they combine. [`schema`] derives a JSON
//! Schema from those structs. [`parse`] applies environment overrides, validates, deserializes and resolves.

mod circuit;
mod document;
mod endpoint;
mod entities;
mod environment;
mod handler;
mod host;
mod identity;
mod ingress;
mod json;
mod limits;
mod parse;
mod rabbitmq;
mod retry;
mod sample;
mod schedule;
mod schema;
mod secrets;
mod servicebus;
mod short_form;
mod source;
mod store;
mod telemetry;
mod tracking;
mod units;
mod validate;
mod warnings;
mod webhook;

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
    sync::LazyLock,
    time::Duration,
};

use sprag_core::ids::{EntityName, HandlerName};
use sprag_runtime::HandlerConfig;
use sprag_worker::Keep;

use document::{Document, SYNTAX};
pub(crate) use document::{Finding, nearest};
pub(crate) use endpoint::{Endpoint, Mode};
pub(crate) use entities::{Queue, Topic};
pub(crate) use host::{Embedded, Host, Listen, SharedKey};
pub(crate) use rabbitmq::{RabbitMq, RabbitSource};
pub(crate) use sample::sample;
pub(crate) use schema::json_schema;
pub(crate) use servicebus::ServiceBus;
pub(crate) use source::{Remote, Subscription, Topology};
pub(crate) use store::{Database, StoreKind, StoreRef};
pub(crate) use telemetry::Telemetry;
pub(crate) use units::{duration as parse_duration, limits as show_limits, reference, show_duration};
pub(crate) use webhook::{Webhook, WebhookTo};

/// The name of the file.
pub(crate) const FILE: &str = "sprag.toml";

#[derive(Debug, Clone)]
pub(crate) struct Config {
    /// None when there is no file.
    pub file: Option<PathBuf>,
    /// The text that was parsed. It holds references to secrets, never their values.
    pub text: String,
    pub host: Host,
    pub keep: Keep,
    /// None: only the host's own tokens count.
    pub oidc: Option<sprag_console::oidc::Settings>,
    pub embedded: Embedded,
    pub queues: Vec<Queue>,
    pub topics: Vec<Topic>,
    pub servicebus: BTreeMap<String, ServiceBus>,
    pub rabbitmq: BTreeMap<String, RabbitMq>,
    pub stores: BTreeMap<String, Database>,
    pub endpoints: Vec<Endpoint>,
    pub handlers: BTreeMap<HandlerName, HandlerConfig>,
    pub ingresses: Vec<sprag_console::ingress::Settings>,
    pub webhooks: Vec<Webhook>,
    pub schedules: Vec<sprag_schedules::Schedule>,
    pub telemetry: Telemetry,
}

/// Connections that a store has where nothing else is said, and those that runs with SQL leave to everything else (P36).
const USUAL_POOL: u32 = 16;
const BESIDE_SQL: u32 = 2;

/// A queue, a topic, an endpoint with an inbox and a handler, with every other key at its default.
static DEFAULTS: LazyLock<Config> = LazyLock::new(|| {
    let text = "queue = [{ name = 'q' }]\ntopic = [{ name = 't' }]\nhandler.h = {}\n\
                endpoint = [{ name = 'e', source.queue = 'q', inbox = {} }]";
    Document::new(text, Path::new("."), &[]).parse().expect("the defaults are valid")
});

pub(crate) fn default_queue(name: &str) -> Queue {
    Queue { name: name.into(), ..DEFAULTS.queues[0].clone() }
}

pub(crate) fn default_topic(name: &str) -> Topic {
    Topic { name: name.into(), ..DEFAULTS.topics[0].clone() }
}

fn default_endpoint(name: &str, source: EntityName, host: &Host) -> Endpoint {
    let inbox =
        DEFAULTS.endpoints[0].inbox.clone().map(|inbox| endpoint::Inbox { store: host.default_store(), ..inbox });
    Endpoint { name: name.into(), source, store: host.default_store(), inbox, ..DEFAULTS.endpoints[0].clone() }
}

/// Why there is no configuration: everything that is wrong with it.
#[derive(Debug, Clone)]
pub(crate) struct Wrong {
    pub file: PathBuf,
    pub findings: Vec<Finding>,
}

impl fmt::Display for Wrong {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, finding) in self.findings.iter().enumerate() {
            if index > 0 {
                f.write_str("\n")?;
            }
            match (&finding.variable, finding.at) {
                (Some(variable), _) => write!(f, "environment variable {variable}")?,
                (None, Some((line, column))) => write!(f, "{}:{line}:{column}", self.file.display())?,
                (None, None) => write!(f, "{}", self.file.display())?,
            }
            write!(f, ": {} [{}]", finding.text, finding.code)?;
        }
        Ok(())
    }
}

impl Config {
    /// Reads a file. Relative paths in it are meant beside it.
    pub(crate) fn load(file: &Path) -> Result<Self, Wrong> {
        Self::read(file, &environment::variables(), false)
    }

    /// Reads a file without secrets or environment overrides. References stay as they are written, and Service Bus
    /// namespaces and webhooks are left out.
    pub(crate) fn load_offline(file: &Path) -> Result<Self, Wrong> {
        Self::read(file, &[], true)
    }

    fn read(file: &Path, variables: &[environment::Variable], is_offline: bool) -> Result<Self, Wrong> {
        let wrong = |findings| Wrong { file: file.to_owned(), findings };
        let unreadable = |text| wrong(vec![Finding { at: None, variable: None, code: SYNTAX, text }]);
        let text = units::read_text(file).map_err(|error| unreadable(format!("cannot be read: {error}")))?;
        let base = file.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
        let config = Document { is_offline, ..Document::new(&text, base, variables) }.parse().map_err(wrong)?;
        Ok(Self { file: Some(file.to_owned()), text, ..config })
    }

    /// What `sprag dev` runs without a file: one endpoint named after the folder on a session queue of the same name, with every
    /// handler and the embedded inbox on (spec 9).
    pub(crate) fn for_folder(folder: &Path) -> Result<Self, Wrong> {
        Document::new("", folder, &environment::variables())
            .parse()
            .map(|config| config.with_folder(folder))
            .map_err(|findings| Wrong { file: folder.join(FILE), findings })
    }

    pub(crate) fn with_folder(self, folder: &Path) -> Self {
        let name = folder_name(folder);
        let mut config = self;
        config.queues.push(Queue { requires_session: true, ..default_queue(&name) });
        config.endpoints.push(default_endpoint(&name, EntityName::from(name.as_str()), &config.host));
        config
    }

    /// The same for handlers of which several claim one event type (P28): a topic instead of the queue, with a subscription and an
    /// endpoint for each of those handlers, and one for the rest together. Everything else stays as it is.
    pub(crate) fn with_conflicts(self, folder: &Path, conflicting: &[HandlerName], rest: &[HandlerName]) -> Self {
        let name = folder_name(folder);
        let mut config = self;
        config.queues.retain(|queue| queue.name.as_str() != name);
        config.endpoints.retain(|endpoint| endpoint.name.as_str() != name);
        let mut subscriptions = Vec::new();
        let mut add = |endpoint: String, handlers: Vec<HandlerName>| {
            let entity = format!("{name}/{endpoint}");
            subscriptions.push(Queue { requires_session: true, ..default_queue(&entity) });
            let defaults = default_endpoint(&endpoint, EntityName::from(entity), &config.host);
            config.endpoints.push(Endpoint { handlers, ..defaults });
        };
        if !rest.is_empty() {
            add(name.clone(), rest.to_vec());
        }
        for handler in conflicting {
            add(format!("{name}-{handler}"), vec![handler.clone()]);
        }
        config.topics.push(Topic { subscriptions, ..default_topic(&name) });
        config
    }

    /// The settings of a handler; the defaults when it has no section.
    pub(crate) fn handler(&self, name: &HandlerName) -> HandlerConfig {
        let config = self.handlers.get(name).unwrap_or_else(|| &DEFAULTS.handlers["h"]).clone();
        HandlerConfig { name: Some(name.clone()), ..config }
    }

    /// Connections that a store needs at least, so that no run with SQL waits for another one's (P36).
    pub(crate) fn needed_pool(&self, store: &str) -> u32 {
        let with_sql = self.endpoints.iter().filter(|endpoint| endpoint.has_sql() && endpoint.store.name() == store);
        let runs: u32 = with_sql.map(|endpoint| endpoint.concurrency).sum();
        if runs == 0 { 1 } else { runs + BESIDE_SQL }
    }

    pub(crate) fn pool(&self, store: &str, database: &Database) -> u32 {
        let with_queries = self.endpoints.iter().filter(|it| !it.queries.is_empty() && it.store.name() == store);
        let queries: u32 = with_queries.map(|endpoint| endpoint.query_concurrency).sum();
        let others = self.needed_pool(store).max(USUAL_POOL);
        // Queries never use more than a quarter of the total.
        database.pool.unwrap_or(others + queries.min(others / 3))
    }

    /// Every entity that can be sent to.
    pub(crate) fn entities(&self) -> impl Iterator<Item = &EntityName> {
        self.queues.iter().map(|queue| &queue.name).chain(self.topics.iter().map(|topic| &topic.name))
    }

    /// The names under which handlers publish to RabbitMQ.
    pub(crate) fn exchanges(&self) -> impl Iterator<Item = &EntityName> {
        self.rabbitmq.values().flat_map(|broker| &broker.exchanges).map(|exchange| &exchange.name)
    }

    /// Every name that the handlers of the engine's endpoints can publish to.
    pub(crate) fn destinations(&self) -> impl Iterator<Item = &EntityName> {
        self.entities().chain(self.exchanges())
    }

    /// The settings of an endpoint's source, when it is the embedded engine's.
    pub(crate) fn source_of(&self, endpoint: &Endpoint) -> Option<&Queue> {
        self.sources().find(|queue| endpoint.remote.is_none() && queue.name == endpoint.source)
    }

    /// Every embedded entity that can be received from.
    pub(crate) fn sources(&self) -> impl Iterator<Item = &Queue> {
        self.queues.iter().chain(self.topics.iter().flat_map(|topic| &topic.subscriptions))
    }

    /// Whether an endpoint has sessions.
    pub(crate) fn has_sessions(&self, endpoint: &Endpoint) -> bool {
        self.source_settings(endpoint).is_some_and(|source| source.requires_session)
    }

    /// The session, lock and delivery settings of an endpoint's source, on any broker.
    fn source_settings(&self, endpoint: &Endpoint) -> Option<Queue> {
        let Some(&Remote { requires_session, lock_duration, max_delivery_count, .. }) = endpoint.remote.as_ref() else {
            return self.source_of(endpoint).cloned();
        };
        Some(Queue { requires_session, lock_duration, max_delivery_count, ..default_queue(endpoint.source.as_str()) })
    }

    /// How long a statement, or another call that changes something, may take on a store that would let it take `usual`: a third of the shortest lock, so that
    /// it ends while the lock of its message holds (P5). What is held is renewed when half of its lock is left, or before.
    pub(crate) fn time_in_store(&self, store: &str, usual: Duration) -> Duration {
        let is_it = |used: &StoreRef| matches!(used, StoreRef::Named(name) if name == store);
        let is_engine = self.host.engine.as_deref() == Some(store);
        let users = self.endpoints.iter().filter(|endpoint| {
            (is_engine && endpoint.remote.is_none())
                || is_it(&endpoint.store)
                || endpoint.inbox_beside().is_some_and(is_it)
        });
        let locks = users.filter_map(|endpoint| self.source_settings(endpoint)).map(|source| source.lock_duration);
        locks.min().map_or(usual, |lock| usual.min(lock / 3))
    }
}

/// What the file-less endpoint is called.
pub(crate) fn folder_name(folder: &Path) -> String {
    let name =
        folder.canonicalize().ok().as_deref().and_then(Path::file_name).map(|name| name.to_string_lossy().into_owned());
    match name {
        Some(name) if validate::check_name(&name).is_ok() => name,
        _ => "main".to_owned(),
    }
}

#[cfg(test)]
pub(crate) mod tests;

//! `[[endpoint]]`, and whether an endpoint's source and stores fit together.

use std::{collections::BTreeSet, fs};

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;
use sprag_core::{
    format::{Format, FormatConfig, PublishFormat},
    ids::EntityName,
};
use sprag_worker::limits::Limits;

use super::{
    circuit,
    entities::check_entity,
    limits::PerKeySection,
    retry::RetrySection,
    routing_keys::{self, RoutingKeySection},
    source::{Source, SourceSection},
};
use crate::{
    config::Config,
    destinations::DestinationNames,
    document::{BAD_VALUE, DUPLICATE, MISSING, Node, UNKNOWN_NAME},
    schema::{name, one_of},
    settings::{
        endpoint::{Endpoint, Inbox, Mode, unresolved_source},
        source::{Remote, Topology},
        store::{StoreKind, StoreRef},
    },
    short_form,
};

#[derive(Deserialize, JsonSchema)]
pub(crate) struct EndpointSection {
    /// { queue = NAME } or { topic = NAME, subscription = NAME }. Default: a session queue with the endpoint's name,
    /// which needs a [[queue]] only to change its settings.
    #[schemars(with = "Option<SourceSection>", example = json!({ "topic": "shop", "subscription": "billing" }))]
    source: SourceSection,
    #[serde(flatten)]
    endpoint: Endpoint,
    /// Automatic retries of failed events. Default: off.
    #[schemars(example = json!({ "base": "10s", "max": "5m", "attempts": 5 }))]
    retry: Option<RetrySection>,
    /// Format of incoming messages; `auto` detects it for each message (docs/connect/formats.md).
    #[schemars(transform = one_of(&[&["auto"], Format::NAMES].concat()), extend("default" = "auto"))]
    format: String,
    /// Format of published messages. Required if the endpoint may publish to a RabbitMQ exchange, except with the
    /// NimBus topology, where the endpoint's own topic defaults to `nimbus`.
    #[schemars(transform = one_of(PublishFormat::NAMES), extend("default" = "plain"))]
    publish_format: String,
    /// Property name or JSON path that holds the event type. Default: defined by the format.
    #[schemars(example = &"$.meta.type")]
    type_from: Option<String>,
    /// Event type of the messages that have none. Default: they are unsupported.
    #[schemars(transform = name, example = &"PaymentReceived")]
    default_type: Option<String>,
    /// Property name or JSON path that holds the deduplication id. Default: defined by the format.
    #[schemars(example = &"x-event-id")]
    id_from: Option<String>,
    /// Circuit breaker: pause the endpoint while too many runs fail. Default: off.
    #[schemars(example = json!({ "minimum_runs": 10, "open": "1m" }))]
    circuit: Option<circuit::CircuitSection>,
    /// Maximum runs per second (`/s`), minute (`/m`) or hour (`/h`), over all hosts (docs/run/concurrency.md).
    /// Default: no limit.
    #[schemars(example = &"50/s")]
    rate: Option<String>,
    /// Limits for each value of a property or JSON path, such as a tenant, over all hosts. Default: none.
    #[schemars(example = json!({ "from": "$.tenant", "concurrency": 4 }))]
    per_key: Option<PerKeySection>,
    /// NimBus routing keys of the events that the endpoint receives or publishes (docs/from-nimbus.md). Default: none.
    #[schemars(example = json!([{ "types": ["CustomerCreated"], "from": "$.ErpInstance", "accept": ["01"] }]))]
    routing_keys: Option<Vec<RoutingKeySection>>,
}

impl EndpointSection {
    /// `config` holds the endpoints that precede this one. A source with a connector adds its queue there.
    pub(crate) fn resolve(self, node: &Node<'_>, root: &Node<'_>, config: &mut Config) -> Endpoint {
        fn parse<T: std::str::FromStr<Err = String>>(node: &Node<'_>, text: Option<String>) -> Option<T> {
            node.check(BAD_VALUE, text?.parse())
        }
        let store = if node.has("store") { self.endpoint.store.resolve(root) } else { config.host.default_store() };
        let mut endpoint = Endpoint {
            inbox: self.endpoint.inbox.map(|inbox| inbox.resolve(&node.get("inbox"), root, &store)),
            store,
            retry: self.retry.map(|retry| retry.resolve(&node.get("retry"))),
            has_publish_format: node.has("publish_format"),
            has_source_key: !short_form::is_used(node),
            inbox_keys: node.has("inbox").then(|| {
                let inbox = node.get("inbox");
                let entry = |key: &str| Some((key.to_owned(), inbox.get(key).text()?.to_owned()));
                inbox.names().into_iter().filter_map(entry).collect()
            }),
            formats: FormatConfig {
                format: parse(&node.get("format"), Some(self.format).filter(|format| format != "auto")),
                publish_format: parse(&node.get("publish_format"), Some(self.publish_format)).unwrap_or_default(),
                type_from: parse(&node.get("type_from"), self.type_from),
                default_type: self.default_type.map(Into::into),
                id_from: parse(&node.get("id_from"), self.id_from),
                ..FormatConfig::default()
            },
            circuit: self.circuit.map(|circuit| circuit.0),
            limits: Limits {
                rate: parse(&node.get("rate"), self.rate),
                per_key: self.per_key.and_then(|per_key| per_key.resolve(&node.get("per_key"))),
            },
            routing_keys: routing_keys::resolve(self.routing_keys.unwrap_or_default(), &node.get("routing_keys")),
            ..self.endpoint
        };
        if config.endpoints.iter().any(|other| other.name == endpoint.name) {
            node.get("name").report(DUPLICATE, format!("there are two endpoints named {:?}", endpoint.name));
        }
        endpoint.check_queries(node, config);
        if let Some((entity, source)) = self.source.resolve(&node.get("source"), root, &endpoint.name, config) {
            endpoint.source = entity;
            match source {
                Source::Engine => {}
                Source::ServiceBus(remote) => endpoint.remote = Some(remote),
                Source::ServiceBusConnector(source) => endpoint.servicebus = Some(source),
                Source::RabbitMq(source) => endpoint.rabbitmq = Some(source),
                Source::Kafka(source) => endpoint.kafka = Some(source),
            }
            endpoint.default_to_sessions(config);
            endpoint.complete_inbox(&node.get("inbox"), config);
            endpoint.check_entities(node, root, config);
            endpoint.check_connector(&node.get("source"), root, config);
            endpoint.check_history_dropping(node);
            endpoint.check_reply_queues(node, |name| config.destinations().any(|other| other == name));
            if endpoint.kafka.is_none() && endpoint.formats.format.is_some_and(Format::needs_kafka) {
                node.reject("format", "this `format` needs a source on Kafka");
            }
            if endpoint.remote.as_ref().is_none_or(|remote| remote.topology != Topology::Nimbus) {
                node.forbid(&["routing_keys"], |key| format!("`{key}` needs a source with `topology = \"nimbus\"`"));
            }
            endpoint.check_short_history(root, config);
            endpoint.check_requirements(&node.get("name"), root, config);
        }
        endpoint
    }
}

impl Inbox {
    fn resolve(self, node: &Node<'_>, root: &Node<'_>, endpoint_store: &StoreRef) -> Self {
        let store = if node.has("store") { self.store.resolve(root) } else { endpoint_store.clone() };
        if store != *endpoint_store && self.mode != Mode::Record {
            let text = "an inbox of mode \"transaction\" or \"lease\" must use its endpoint's own store, because both \
                        commit in one transaction; remove `store`";
            node.reject("store", text);
        }
        Self { store, ..self }
    }
}

/// An endpoint without a list takes every handler, so a message that reaches two such endpoints would run twice.
pub(crate) fn check_handler_lists(root: &Node<'_>, config: &Config) {
    let nodes = root.get("endpoint").items();
    let unlisted = Vec::from_iter(nodes.iter().filter(|node| !node.has("handlers")));
    if nodes.len() < 2 || unlisted.is_empty() {
        return;
    }
    let known = known_handlers(root, config);
    let example = if known.is_empty() { vec!["NAME".to_owned()] } else { known };
    for node in unlisted {
        let fix = format!("add handlers = {example:?}, with only the handlers that it should run");
        node.report(MISSING, format!("{} needs `handlers`, because there are several endpoints; {fix}", node.label));
    }
}

/// The names of the handlers' sections and files, sorted. An unreadable folder adds none; the host reports it.
pub(super) fn known_handlers(root: &Node<'_>, config: &Config) -> Vec<String> {
    let files = fs::read_dir(&config.host.handlers).into_iter().flatten().flatten();
    let built = files.filter_map(|file| Some(file.file_name().to_str()?.strip_suffix(".wasm")?.to_owned()));
    Vec::from_iter(BTreeSet::from_iter(built.chain(root.get("handler").names().into_iter().map(str::to_owned))))
}

impl Endpoint {
    /// Its queue or subscription in the engine requires sessions, unless the configuration says otherwise.
    fn default_to_sessions(&self, config: &mut Config) {
        let subscriptions = config.topics.iter_mut().flat_map(|topic| &mut topic.subscriptions);
        let mut queues = config.queues.iter_mut().chain(subscriptions);
        if let Some(queue) = queues.find(|queue| self.remote.is_none() && queue.name == self.source) {
            queue.requires_session |= !queue.has_sessions_key;
        }
    }

    /// Applies the inbox's defaults that depend on the source.
    fn complete_inbox(&mut self, node: &Node<'_>, config: &Config) {
        // NimBus derives an id from the payload, so two distinct events can have the same one.
        if self.inbox_keys.is_none() && self.remote.as_ref().is_some_and(|it| it.topology == Topology::Nimbus) {
            self.inbox = None;
        }
        let needs_lease = !config.has_sessions(self) && self.inbox_beside().is_none();
        let Some(inbox) = &mut self.inbox else { return };
        if needs_lease && !node.has("mode") {
            inbox.mode = Mode::Lease;
        }
        if node.has("lease") && inbox.mode != Mode::Lease {
            node.reject("lease", "`lease` of an inbox requires `mode = \"lease\"`");
        }
    }

    fn check_queries(&self, node: &Node<'_>, config: &Config) {
        if self.queries.iter().any(|name| name.as_str() == "*") {
            node.reject("queries", "`queries` has no wildcard; list each type");
        }
        let store = config.stores.get(self.store.name());
        if !self.queries.is_empty() && store.is_some_and(|store| store.kind == StoreKind::SqlServer) {
            let cause = "SQL Server has no read-only transactions";
            node.reject("queries", format!("`queries` needs an embedded, PostgreSQL or in-memory store; {cause}"));
        }
    }

    /// The ids of skipped messages expire with the history, and so do results that a broker has yet to confirm.
    fn check_short_history(&self, root: &Node<'_>, config: &Config) {
        let history = config.keep.history;
        let is_atomic =
            self.remote.is_none() && self.store == config.host.default_store() && self.inbox_beside().is_none();
        let covers_inbox = self.inbox.as_ref().is_some_and(|inbox| inbox.retention <= history);
        if history.as_secs() < 3_600 && !(is_atomic && covers_inbox) {
            let text = format!(
                "with a `history` under 1h, endpoint {:?} could run a message twice; increase it, or give the endpoint \
                 a source and store in the engine and an inbox.retention that is no longer",
                self.name
            );
            root.get("retention").reject("history", text);
        }
    }

    fn check_history_dropping(&self, node: &Node<'_>) {
        const KEY: &str = "drop_history_when_full";
        if !self.drop_history_when_full {
            return;
        }
        if !matches!(self.store, StoreRef::Embedded(_)) {
            node.reject(KEY, format!("`{KEY}` needs the embedded store, because no other has a size limit; remove it"));
        } else if self.remote.is_some() {
            let cause = "a duplicate that waits there is recognised by its event's history";
            node.reject(KEY, format!("`{KEY}` cannot be used with Service Bus, because {cause}; remove it"));
        }
    }

    fn check_connector(&self, node: &Node<'_>, root: &Node<'_>, config: &Config) {
        let Some(source) = &self.servicebus else { return };
        let transport = &source.remote.transport;
        node.check_section(root, "servicebus", transport);
        if config.servicebus.get(transport).is_some_and(|namespace| namespace.by_azservicebus) {
            node.reject("mode", "`client = \"azservicebus\"` cannot serve connector mode; remove `client`");
        }
        if config.host.engine.is_none() && matches!(self.store, StoreRef::Named(_)) && !self.single_host {
            let text = "in connector mode, hosts that share only a store would each get a part of a session; set \
                        [host] engine to a PostgreSQL store, or `single_host = true` if no other host serves this \
                        endpoint";
            node.reject("mode", text);
        }
    }

    /// The namespace, unless it is the engine, and the entity from which the endpoint takes its producers' messages.
    fn origin(&self) -> (Option<&str>, &EntityName) {
        match self.service_bus_entity() {
            Some((entity, remote)) => (Some(&remote.transport), entity),
            None => (None, &self.source),
        }
    }

    fn check_entities(&self, node: &Node<'_>, root: &Node<'_>, config: &Config) {
        let Self { name, source, .. } = self;
        let has_source = |other: &Self| other.transport() == self.transport() && other.source == *source;
        if config.endpoints.iter().any(|other| has_source(other) || other.origin() == self.origin()) {
            let (_, source) = self.origin();
            let advice = "each would get only some of its messages; give each its own queue or subscription";
            node.get("source").report(DUPLICATE, format!("two endpoints read {source:?}, so {advice}"));
        }
        // The file does not list a remote broker's entities.
        if let Some(transport) = self.transport() {
            return node.get("source").check_section(root, "servicebus", transport);
        }
        check_entity(&node.get("source"), source, config.sources().map(|queue| &queue.name));
        if config.source_of(self).is_some_and(|queue| queue.forward_to.is_some()) {
            node.reject(
                "source",
                format!("endpoint {name:?} would receive no messages: its source forwards its messages"),
            );
        }
    }

    pub(crate) fn check_destinations(&self, node: &Node<'_>, config: &Config) {
        if self.source == unresolved_source() {
            return;
        }
        let names = DestinationNames::new(config);
        for (item, entity) in node.get("publish").items().iter().zip(self.publish.iter().flatten()) {
            let Err(error) = names.resolve(entity, self.namespace(), &|_| false) else { continue };
            if !config.namespaces.is_empty() {
                item.report(UNKNOWN_NAME, error);
            } else if config.rabbitmq.is_empty() && config.kafka.is_empty() {
                check_entity(item, entity, config.entities());
            } else {
                let known: Vec<&str> = config.destinations().map(EntityName::as_str).collect();
                let list =
                    if config.kafka.is_empty() { "`exchanges` in [rabbitmq.NAME]" } else { "`topics` in [kafka.NAME]" };
                let fix = &format!("declare a [[queue]] or [[topic]], or add it to {list}");
                item.check_reference(entity.as_str(), &known, &format!("there is no destination {entity:?}"), fix);
            }
        }
        if let Some(resolver) = self.resolver.as_ref().filter(|_| self.namespace().is_none()) {
            check_entity(&node.get("resolver"), resolver, config.entities());
        }
    }

    /// Checks what the endpoint needs from its stores, its broker and the host.
    fn check_requirements(&self, node: &Node<'_>, root: &Node<'_>, config: &Config) {
        let report = |code, text: &str| node.report(code, format!("endpoint {:?} {text}", self.name));
        let inbox = self.inbox_beside().map(|store| (store, "inbox.store", "inbox"));
        for (store, key, data) in std::iter::once((&self.store, "store", "records")).chain(inbox) {
            if let StoreRef::Named(name) = store {
                node.check_section(root, "store", name);
            } else if config.host.engine.is_some() && matches!(store, StoreRef::Embedded(_)) {
                report(BAD_VALUE, &format!("cannot use the embedded store with the PostgreSQL engine; remove `{key}`"));
            } else if self.remote.is_some() && !self.single_host {
                let text = format!(
                    "receives from Service Bus but keeps its {data} in this host only; use a shared database ({key} = \
                     NAME, with [store.NAME] kind = \"postgres\"), or set `single_host = true` if no other host \
                     serves it"
                );
                report(BAD_VALUE, &text);
            } else if config.host.engine.is_some() && !self.single_host {
                let fix = format!("remove `{key}`, or set `single_host = true` if no other host serves it");
                report(BAD_VALUE, &format!("uses a shared engine but keeps its {data} in this host only; {fix}"));
            }
        }
        const SQL: &str = "has an inbox of mode \"transaction\"";
        let store = self.store.name();
        match config.stores.get(store) {
            Some(database) if database.kind == StoreKind::Cosmos => {
                let problem = format!("keeps its records in [store.{store}], and Cosmos DB holds inboxes only");
                report(BAD_VALUE, &format!("{problem}: give it another `store`, and inbox = {{ store = {store:?} }}"));
            }
            Some(database) if self.has_sql() && database.sql_role.is_none() && !database.sql_as_store => {
                let role = "a database role (on SQL Server, a user) for handler SQL, without access to Sprag's tables";
                report(MISSING, &format!("{SQL}, so [store.{store}] needs `sql_role`: {role}"));
            }
            None if self.has_sql() && matches!(self.store, StoreRef::Memory(_)) => {
                report(BAD_VALUE, &format!("{SQL}, and the store \"memory\" has no SQL"));
            }
            _ => {}
        }
        if self.inbox.as_ref().is_some_and(|inbox| inbox.mode == Mode::Lease) && config.has_sessions(self) {
            let text = "has a source with sessions, which already prevent concurrent duplicates; remove \
                        `mode = \"lease\"`, or turn the sessions off with `requires_session = false`";
            report(BAD_VALUE, text);
        }
        let Some(Remote { topology, transport, .. }) = &self.remote else { return };
        if *topology == Topology::Nimbus && config.servicebus.get(transport).is_some_and(|it| it.by_azservicebus) {
            let text = "is on NimBus's topology, which `client = \"azservicebus\"` cannot serve: remove `client`";
            report(BAD_VALUE, text);
        }
        if config.host.engine.is_none() && !root.get("host").has("control_key") && !root.document.is_offline {
            let text = "receives from Service Bus, so [host] needs `control_key`, for instance control_key = \
                        \"env:SPRAG_CONTROL_KEY\": it signs the host's own messages, and is the same for all hosts \
                        that share the endpoint";
            report(MISSING, text);
        }
    }
}

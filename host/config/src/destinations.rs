//! Finds the broker that a destination's name refers to.

use std::collections::{BTreeMap, BTreeSet};

use sprag_core::ids::EntityName;

use crate::{
    config::Config,
    document::nearest,
    settings::{endpoint::Endpoint, source::Topology},
};

/// `engine:jobs` is the queue or topic `jobs` of the host's engine.
pub const ENGINE: &str = "engine";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    Engine(EntityName),
    /// A RabbitMQ exchange or a Kafka topic.
    Sink(EntityName),
    ServiceBus {
        namespace: String,
        entity: EntityName,
    },
}

impl Destination {
    /// The name for a sender on the engine.
    pub fn name(&self) -> EntityName {
        match self {
            Self::Engine(entity) | Self::Sink(entity) => entity.clone(),
            Self::ServiceBus { namespace, entity } => format!("{namespace}:{entity}").into(),
        }
    }
}

/// The destinations and brokers that a configuration names.
#[derive(Debug, Clone)]
pub struct DestinationNames {
    engine: BTreeSet<EntityName>,
    sinks: BTreeSet<EntityName>,
    /// Only `reply` reaches these, so no name resolves to them.
    reply_outboxes: Vec<EntityName>,
    namespaces: Vec<String>,
    /// The Service Bus queues and topics that endpoints read, each with its namespace.
    sources: BTreeSet<(String, EntityName)>,
    connectors: Vec<ConnectorNames>,
}

/// The names that a user may take for the queue of an endpoint with a connector.
#[derive(Debug, Clone)]
struct ConnectorNames {
    queue: EntityName,
    /// The endpoint's name, and its queue on the broker.
    own: Vec<EntityName>,
    /// These can have other readers.
    topics: Vec<EntityName>,
}

impl ConnectorNames {
    fn of(endpoint: &Endpoint) -> Option<Self> {
        let mut own = vec![EntityName::from(endpoint.name.as_str())];
        let mut topics = Vec::new();
        if let Some(source) = &endpoint.kafka {
            topics.extend(source.topics.iter().map(|topic| EntityName::from(topic.as_str())));
        } else if let Some(source) = &endpoint.rabbitmq {
            own.push(source.queue.as_str().into());
        } else {
            let source = endpoint.servicebus.as_ref()?;
            own.push(source.queue.clone());
            topics.extend(source.remote.subscription.iter().map(|it| it.topic.clone()));
        }
        Some(Self { queue: endpoint.source.clone(), own, topics })
    }
}

impl DestinationNames {
    pub fn new(config: &Config) -> Self {
        let mut sources = BTreeSet::new();
        for endpoint in &config.endpoints {
            let Some(namespace) = endpoint.namespace() else { continue };
            sources.extend(endpoint.namespace_entities().into_iter().map(|entity| (namespace.to_owned(), entity)));
        }
        Self {
            engine: config.entities().cloned().collect(),
            sinks: config.remote_destinations().cloned().collect(),
            reply_outboxes: config.endpoints.iter().filter_map(Endpoint::reply_outbox).collect(),
            namespaces: config.namespaces.clone(),
            sources,
            connectors: config.endpoints.iter().filter_map(ConnectorNames::of).collect(),
        }
    }

    /// For the names of connectors' endpoints and sources: the engine's queue, or advice if the name can mean more.
    pub fn connector_names(&self) -> BTreeMap<EntityName, Result<EntityName, String>> {
        let meaning = |name: &EntityName| match self.connectors_named(name)[..] {
            [only] if only.own.contains(name) && !self.sinks.contains(name) => Some(Ok(only.queue.clone())),
            _ => self.connector_advice(name).map(Err),
        };
        let names = self.connectors.iter().flat_map(|it| it.own.iter().chain(&it.topics));
        names.filter_map(|name| Some((name.clone(), meaning(name)?))).collect()
    }

    /// Which queue to use, if `name` is that of a connector's endpoint or source.
    pub fn connector_advice(&self, name: &EntityName) -> Option<String> {
        let queues = Vec::from_iter(self.connectors_named(name).into_iter().map(|it| format!("{:?}", it.queue)));
        let advice = format!("to reach an endpoint with a connector, use its queue {}", queues.join(" or "));
        (!queues.is_empty()).then(|| format!("the engine has no queue or topic {name:?}; {advice}"))
    }

    fn connectors_named(&self, name: &EntityName) -> Vec<&ConnectorNames> {
        self.connectors.iter().filter(|it| it.own.contains(name) || it.topics.contains(name)).collect()
    }

    /// The prefix of a namespace's or the engine's entities in the outbox. It must not begin any other name.
    pub fn prefix(&self, broker: &str) -> Result<EntityName, String> {
        if broker.contains(':') || (broker == ENGINE && self.namespaces.iter().any(|name| name == ENGINE)) {
            return Err(format!("the prefix \"{broker}:\" is ambiguous; rename [servicebus.{broker}]"));
        }
        let prefix = format!("{broker}:");
        match self.engine.iter().chain(&self.sinks).find(|name| name.as_str().starts_with(&prefix)) {
            Some(name) => Err(format!("the prefix {prefix:?} is ambiguous; rename the destination {name:?}")),
            None => Ok(prefix.into()),
        }
    }

    /// The names and prefixes whose messages the engine leaves to the outbox.
    pub fn outside_engine(&self) -> BTreeSet<EntityName> {
        self.namespace_prefixes().chain(self.sinks.iter().chain(&self.reply_outboxes).cloned()).collect()
    }

    /// The file's queues, topics and exchanges, and the Service Bus entities that its endpoints read.
    pub fn known(&self) -> impl Iterator<Item = &EntityName> {
        self.engine.iter().chain(&self.sinks).chain(self.sources.iter().map(|(_, entity)| entity))
    }

    /// The prefixes of the Service Bus namespaces, without those that are ambiguous.
    pub fn namespace_prefixes(&self) -> impl Iterator<Item = EntityName> {
        self.namespaces.iter().filter_map(|name| self.prefix(name).ok())
    }

    /// Whether this is the whole name of a queue, topic or exchange in the file.
    pub fn is_declared(&self, name: &EntityName) -> bool {
        self.engine.contains(name) || self.sinks.contains(name)
    }

    /// Whether an endpoint reads the entity. Service Bus ignores case.
    pub fn is_source(&self, namespace: &str, entity: &EntityName) -> bool {
        self.sources.iter().any(|(at, name)| at == namespace && name.as_str().eq_ignore_ascii_case(entity.as_str()))
    }

    /// `home` is the namespace of the sender's source. `is_in_engine` finds entities that the file does not declare.
    pub fn resolve(
        &self,
        name: &EntityName,
        home: Option<&str>,
        is_in_engine: &dyn Fn(&EntityName) -> bool,
    ) -> Result<Destination, String> {
        if self.sinks.contains(name) {
            return Ok(Destination::Sink(name.clone()));
        }
        let has_entity = |name: &EntityName| self.engine.contains(name) || is_in_engine(name);
        match name.as_str().split_once(':').filter(|_| !self.engine.contains(name)) {
            Some((ENGINE, entity)) => {
                self.prefix(ENGINE)?;
                let entity = EntityName::from(entity);
                if self.sinks.contains(&entity) || !has_entity(&entity) {
                    return Err(format!("the engine has no queue or topic {entity:?}"));
                }
                return Ok(Destination::Engine(entity));
            }
            Some((namespace, entity)) if self.namespaces.iter().any(|name| name == namespace) => {
                return on_service_bus(namespace, entity.into());
            }
            _ => {}
        }
        if let Some(namespace) = home {
            return on_service_bus(namespace, name.clone());
        }
        if has_entity(name) {
            return Ok(Destination::Engine(name.clone()));
        }
        let mut namespaces = self.namespaces.iter().filter(|namespace| self.is_source(namespace, name));
        match (namespaces.next(), namespaces.next()) {
            (Some(namespace), None) => on_service_bus(namespace, name.clone()),
            (Some(one), Some(other)) => {
                Err(format!("{name:?} is ambiguous; write \"{one}:{name}\" or \"{other}:{name}\""))
            }
            (None, _) => Err(self.connector_advice(name).unwrap_or_else(|| self.unknown(name))),
        }
    }

    fn unknown(&self, name: &EntityName) -> String {
        let mut text = format!("there is no queue or topic {name:?}");
        if let Some(namespace) = self.namespaces.first() {
            let entity = name.as_str().split_once(':').map_or(name.as_str(), |(_, entity)| entity);
            text.push_str(&format!("; for one on Service Bus, name its namespace, as in \"{namespace}:{entity}\""));
        }
        if let Some(near) = nearest(name.as_str(), self.known().map(EntityName::as_str)) {
            text.push_str(&format!("; did you mean {near:?}?"));
        }
        text
    }
}

fn on_service_bus(namespace: &str, entity: EntityName) -> Result<Destination, String> {
    if entity.as_str().trim().is_empty() || entity.as_str().contains(char::is_control) {
        return Err(format!("{entity:?} cannot be a queue or topic of [servicebus.{namespace}]"));
    }
    Ok(Destination::ServiceBus { namespace: namespace.to_owned(), entity })
}

impl Config {
    /// The destination of a schedule or an incoming webhook.
    pub fn destination(&self, name: &EntityName) -> Result<Destination, String> {
        let names = DestinationNames::new(self);
        let source = self.nimbus_source(name).filter(|_| !names.is_declared(name));
        let destination = names.resolve(source.as_ref().unwrap_or(name), None, &|_| false)?;
        if let Destination::ServiceBus { namespace, .. } = &destination {
            names.prefix(namespace)?;
        }
        Ok(destination)
    }

    /// The source of the NimBus endpoint with this topic. The topic's rules would drop a message without an address.
    fn nimbus_source(&self, topic: &EntityName) -> Option<EntityName> {
        self.endpoints.iter().find_map(|endpoint| {
            let namespace = &endpoint.remote.as_ref().filter(|it| it.topology == Topology::Nimbus)?.transport;
            let topic = topic.as_str().strip_prefix(&format!("{namespace}:")).unwrap_or(topic.as_str());
            topic
                .eq_ignore_ascii_case(endpoint.name.as_str())
                .then(|| format!("{namespace}:{}", endpoint.source).into())
        })
    }

    /// The endpoints that are known to receive the messages of a destination on a remote broker.
    pub fn remote_readers(&self, destination: &Destination) -> Vec<&Endpoint> {
        let reads = |endpoint: &&Endpoint| match destination {
            Destination::Engine(_) => false,
            Destination::ServiceBus { namespace, entity } => {
                let is_same = |name: &EntityName| name.as_str().eq_ignore_ascii_case(entity.as_str());
                endpoint.namespace() == Some(namespace) && endpoint.namespace_entities().iter().any(is_same)
            }
            Destination::Sink(name) => self.reads_sink(endpoint, name),
        };
        self.endpoints.iter().filter(reads).collect()
    }

    fn reads_sink(&self, endpoint: &Endpoint, name: &EntityName) -> bool {
        if let Some(source) = &endpoint.kafka {
            return source.topics.iter().any(|topic| topic == name.as_str())
                && self.kafka.get(&source.transport).is_some_and(|cluster| cluster.topics.contains(name));
        }
        let Some(source) = &endpoint.rabbitmq else { return false };
        let mut exchanges = self.rabbitmq.get(&source.transport).into_iter().flat_map(|broker| &broker.exchanges);
        exchanges.find(|it| it.name == *name).is_some_and(|it| {
            source.bindings.iter().any(|binding| binding.exchange == it.exchange)
                || (it.exchange.is_empty() && it.template.as_deref().unwrap_or(name.as_str()) == source.queue)
        })
    }

    /// The size limit of a destination on a remote broker. RabbitMQ's is not known, so it gets the engine's default.
    pub fn remote_size_limit(&self, destination: &Destination) -> usize {
        let limit = match destination {
            Destination::ServiceBus { namespace, .. } => self.servicebus.get(namespace).map(|it| it.max_message_size),
            Destination::Sink(name) => {
                self.kafka.values().find(|it| it.topics.contains(name)).and_then(|it| it.max_record_size)
            }
            Destination::Engine(_) => None,
        };
        limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(1 << 20)
    }
}

impl Endpoint {
    /// The Service Bus namespace of its source, in either mode.
    pub fn namespace(&self) -> Option<&str> {
        self.service_bus_entity().map(|(_, remote)| remote.transport.as_str())
    }

    /// The entities of its namespace that deliver to it.
    fn namespace_entities(&self) -> Vec<EntityName> {
        let Some((source, remote)) = self.service_bus_entity() else { return Vec::new() };
        let queue = remote.subscription.as_ref().is_none_or(|it| it.entity() != *source).then_some(source);
        remote.subscription.iter().map(|it| &it.topic).chain(queue).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BROKERS: &str = "
        servicebus = { eu = {}, us = {} }
        rabbitmq.main.exchanges = [{ name = 'Shop:Paid' }]
        queue = [{ name = 'jobs' }]
        endpoint = [
            { name = 'a', handlers = ['h'], publish = [], single_host = true, source = { transport = 'eu', queue = 'orders' } },
            { name = 'b', handlers = ['h'], publish = [], source = { transport = 'us', queue = 'orders', mode = 'connector' } },
            { name = 'c', handlers = ['h'], single_host = true, source = { transport = 'eu', topology = 'nimbus' } },
            { name = 'd', handlers = ['h'], single_host = true, inbox = true, source = { transport = 'us', topology = 'nimbus' } },
            { name = 'e', handlers = ['h'], publish = [], single_host = true, source = { transport = 'eu', topic = 'shop', subscription = 'e' } },
        ]
    ";

    #[test]
    fn only_an_unambiguous_name_means_a_connectors_queue() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("sprag.toml");
        let text = "
            kafka.main = { brokers = ['kafka:9092'], topics = ['audit'] }
            rabbitmq.mq = {}
            endpoint = [
                { name = 'orders', handlers = ['h'], source = { transport = 'main', topic = 'orders', start = 'latest' } },
                { name = 'billing', handlers = ['h'], source = { transport = 'main', topic = 'orders', start = 'latest' } },
                { name = 'audit', handlers = ['h'], source = { transport = 'main', topic = 'changes', start = 'latest' } },
                { name = 'mail', handlers = ['h'], source = { transport = 'mq', queue = 'letters', session_from = false } },
            ]
        ";
        std::fs::write(&file, text).unwrap();
        let names = DestinationNames::new(&Config::load_offline(&file).unwrap()).connector_names();
        for (name, queue) in [("billing", "billing.inbound"), ("mail", "mail.inbound"), ("letters", "mail.inbound")] {
            assert_eq!(names[name], Ok(queue.into()));
        }
        for (name, queue) in [("orders", "billing.inbound"), ("audit", "audit.inbound"), ("changes", "audit.inbound")] {
            assert!(names[name].as_ref().unwrap_err().contains(queue), "{name}");
        }
    }

    #[test]
    fn a_schedule_names_one_destination() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("sprag.toml");
        for (name, expected) in [
            ("jobs", Ok("jobs")),
            ("engine:jobs", Ok("jobs")),
            ("eu:jobs", Ok("eu:jobs")),
            ("us:orders", Ok("us:orders")),
            ("Shop:Paid", Ok("Shop:Paid")),
            ("b", Err("b.inbound")),
            ("d", Ok("us:d/d")),
            ("us:d", Ok("us:d/d")),
            ("orders", Err("is ambiguous")),
            ("shop", Ok("eu:shop")),
            ("c", Err("add `inbox = true`")),
            ("engine:orders", Err("the engine has no queue or topic")),
            ("asia:totals", Err("eu:totals")),
            ("eu:", Err("cannot be a queue or topic")),
        ] {
            let schedule = format!("schedule = [{{ name = 's', cron = '@daily', type = 'T', entity = '{name}' }}]");
            std::fs::write(&file, format!("{BROKERS}{schedule}")).unwrap();
            match (Config::load_offline(&file), expected) {
                (Ok(config), _) => assert_eq!(Ok(config.schedules[0].entity.as_str()), expected),
                (Err(error), _) => {
                    assert!(expected.is_err_and(|text| format!("{error:?}").contains(text)), "{error:?}")
                }
            }
        }
    }
}

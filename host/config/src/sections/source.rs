//! An endpoint's source.
//!
//! The topology is set per source, not per namespace, so that a NimBus namespace can migrate one endpoint at a time.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Deserialize;
use sprag_core::ids::{EndpointName, EntityName};
use toml::de::DeValue;

use super::{entities::default_queue, kafka, rabbitmq::SOURCE_KEYS};
use crate::{
    config::Config,
    document::{BAD_VALUE, DUPLICATE, MISSING, Node},
    schema::name,
    settings::{
        entities::Queue,
        kafka::{KafkaSource, KafkaSourceKeys},
        rabbitmq::RabbitSource,
        source::{Remote, ServiceBusSource, SourceMode, Subscription, Topology},
    },
};

/// Names that NimBus reserves for topics, subscriptions and addresses.
const NIMBUS_NAMES: [&str; 6] = ["Resolver", "Deferred", "DeferredProcessor", "Retry", "Continuation", "Manager"];

const RABBITMQ_ONLY: &[&str] = &["queue_type", "bindings"];
const SERVICE_BUS_ONLY: &[&str] = &["mode", "forward"];

#[derive(Deserialize, JsonSchema)]
#[schemars(extend("minProperties" = 1))]
pub(super) struct SourceSection {
    /// A queue.
    #[schemars(transform = name, example = &"orders")]
    queue: Option<EntityName>,
    /// A topic, together with `subscription`. On Kafka, a topic alone.
    #[schemars(transform = name, example = &"shop")]
    topic: Option<EntityName>,
    /// A subscription of `topic`.
    #[schemars(transform = name, example = &"billing")]
    subscription: Option<String>,
    /// Service Bus only: the subscription's SQL filter. Default: all messages.
    #[schemars(example = &"EventTypeId LIKE 'Order%'")]
    filter: Option<String>,
    /// Service Bus only. `direct` processes messages on the broker. `connector` stores them in the host's engine first,
    /// which workflows and calls need (docs/connect/azure-service-bus.md).
    #[schemars(extend("default" = "direct"))]
    mode: SourceMode,
    /// Service Bus only: the subscription forwards to a queue with the endpoint's name. If false, a connector reads the
    /// subscription itself.
    #[schemars(extend("default" = true))]
    forward: bool,
    #[serde(flatten)]
    remote: Remote,
    #[serde(flatten)]
    rabbitmq: RabbitSource,
    #[serde(flatten)]
    kafka: KafkaSourceKeys,
}

/// Where an endpoint's messages come from.
pub(super) enum Source {
    Engine,
    ServiceBus(Remote),
    ServiceBusConnector(ServiceBusSource),
    RabbitMq(RabbitSource),
    Kafka(KafkaSource),
}

impl SourceSection {
    /// Returns the entity that the endpoint receives from.
    pub(super) fn resolve(
        self,
        node: &Node<'_>,
        root: &Node<'_>,
        endpoint: &EndpointName,
        config: &mut Config,
    ) -> Option<(EntityName, Source)> {
        let transport = &self.remote.transport;
        if transport.is_empty() || config.rabbitmq.contains_key(transport) || config.kafka.contains_key(transport) {
            node.forbid(SERVICE_BUS_ONLY, |key| {
                format!("`{key}` of a source is for Service Bus only; check its `transport`")
            });
        }
        let is_connector = self.mode == SourceMode::Connector && !transport.is_empty();
        // An unknown transport is reported as the kind that the rest of the file suggests.
        let is_unknown = !transport.is_empty()
            && !config.rabbitmq.contains_key(transport)
            && !root.get("servicebus").names().contains(&transport.as_str());
        let suggests_kafka = kafka::SOURCE_KEYS.iter().any(|key| node.has(key))
            || (root.has("kafka") && !root.has("rabbitmq") && !root.has("servicebus"));
        if config.kafka.contains_key(transport) || (is_unknown && suggests_kafka) {
            node.check_section(root, "kafka", transport);
            return self.resolve_kafka(node, endpoint, config);
        }
        node.forbid(kafka::SOURCE_KEYS, |key| format!("`{key}` of a source is for Kafka only; check its `transport`"));
        let suggests_rabbitmq = root.has("rabbitmq") || SOURCE_KEYS.iter().any(|key| node.has(key));
        if config.rabbitmq.contains_key(transport)
            || (!transport.is_empty() && !root.has("servicebus") && suggests_rabbitmq && !is_connector)
        {
            node.check_section(root, "rabbitmq", transport);
            return self.resolve_rabbitmq(node, endpoint, config);
        }
        let foreign: Vec<_> =
            SOURCE_KEYS.iter().copied().filter(|key| !is_connector || *key != "max_backlog").collect();
        node.forbid(&foreign, |key| {
            let brokers = match key {
                "max_backlog" => "RabbitMQ, Kafka and `mode = \"connector\"`",
                _ if RABBITMQ_ONLY.contains(&key) => "RabbitMQ",
                _ => "RabbitMQ and Kafka",
            };
            format!("`{key}` of a source is for {brokers} only; check its `transport`")
        });
        if !transport.is_empty() && self.remote.lock_duration < Duration::from_secs(5) {
            node.reject("lock_duration", "`lock_duration` of a source on Service Bus must be at least 5s");
        }
        let may_skip_forwarding = is_connector && self.subscription.is_some();
        if !self.forward && !may_skip_forwarding {
            node.reject("forward", "`forward = false` needs a subscription and `mode = \"connector\"`");
        }
        if is_connector {
            return self.resolve_connector(node, endpoint, config);
        }
        let (entity, remote) = self.resolve_entity(node, endpoint)?;
        Some((entity, remote.map_or(Source::Engine, Source::ServiceBus)))
    }

    fn resolve_connector(
        self,
        node: &Node<'_>,
        endpoint: &EndpointName,
        config: &mut Config,
    ) -> Option<(EntityName, Source)> {
        if self.remote.topology == Topology::Nimbus {
            let cause = "NimBus looks for blocked sessions and parked messages on the broker";
            node.reject("mode", format!("`topology = \"nimbus\"` needs `mode = \"direct\"`, because {cause}"));
        }
        let name = self.add_inbound_queue(node, endpoint, self.remote.requires_session, config);
        let largest = config.servicebus.get(&self.remote.transport).map_or(0, |namespace| namespace.max_message_size);
        let inbound = config.queues.last_mut()?;
        inbound.max_message_size = inbound.max_message_size.max(largest);
        // The broker applies the window. A second one would discard the broker's replayed dead letters.
        inbound.duplicate_window = None;
        let max_backlog = self.rabbitmq.max_backlog;
        let forwards = self.forward;
        let (queue, remote) = self.resolve_entity(node, endpoint)?;
        let remote = remote?;
        let queue = remote.subscription.as_ref().filter(|_| !forwards).map_or(queue, Subscription::entity);
        Some((name, Source::ServiceBusConnector(ServiceBusSource { queue, remote, max_backlog })))
    }

    fn resolve_rabbitmq(
        self,
        node: &Node<'_>,
        endpoint: &EndpointName,
        config: &mut Config,
    ) -> Option<(EntityName, Source)> {
        node.forbid(&["topic", "subscription", "filter", "topology"], |key| {
            format!("a source on RabbitMQ has no `{key}`; use `queue` and `bindings`")
        });
        node.forbid(&["requires_session"], |key| format!("a source on RabbitMQ has no `{key}`; set `session_from`"));
        let Some(queue) = &self.queue else {
            node.report(MISSING, "a source on RabbitMQ needs `queue`");
            return None;
        };
        if !node.has("session_from") {
            let choices = "the header or JSON path that holds the session id, as in session_from = \"session-id\" for \
                           messages that Sprag publishes, or session_from = false to process messages in any order";
            node.report(MISSING, format!("a source on RabbitMQ needs `session_from`: {choices}"));
        }
        let name = self.add_inbound_queue(node, endpoint, self.rabbitmq.selector.is_some(), config);
        Some((name, Source::RabbitMq(self.rabbitmq.resolve(node, self.remote.transport, queue.as_str(), config))))
    }

    fn resolve_kafka(
        self,
        node: &Node<'_>,
        endpoint: &EndpointName,
        config: &mut Config,
    ) -> Option<(EntityName, Source)> {
        let foreign = [&["queue", "subscription", "filter", "topology", "requires_session"], RABBITMQ_ONLY].concat();
        node.forbid(&foreign, |key| format!("a source on Kafka has no `{key}`; use `topic`, `start` and `group`"));
        // The window compares the header `id`, whatever `id_from` or an envelope says, and would discard silently.
        node.forbid(&["duplicate_window"], |key| {
            format!("a source on Kafka has no `{key}`; use the endpoint's `inbox`")
        });
        if matches!(node.get("session_from").value, Some(DeValue::Boolean(false))) {
            let fix = "remove `session_from = false` to use the records' keys";
            node.reject("session_from", format!("a source on Kafka always has sessions; {fix}"));
        }
        let topics = self.kafka.resolve_topics(node, self.topic.as_ref())?;
        let name = self.add_inbound_queue(node, endpoint, true, config);
        let source = self.kafka.resolve(node, (self.remote.transport, topics), endpoint, self.rabbitmq, config);
        Some((name, Source::Kafka(source)))
    }

    /// Adds the queue that stores a connector's messages. It is named after the endpoint, because the name on the broker
    /// may also be that of a destination, or of a source on another broker.
    fn add_inbound_queue(
        &self,
        node: &Node<'_>,
        endpoint: &EndpointName,
        requires_session: bool,
        config: &mut Config,
    ) -> EntityName {
        let name = format!("{endpoint}.inbound");
        if name.contains('/') {
            node.report(BAD_VALUE, format!("the name of endpoint {endpoint:?} must not contain `/` with this source"));
        } else if config.destinations().any(|other| other.as_str() == name) {
            let text = format!("endpoint {endpoint:?} stores its messages in {name:?}, but that name is taken");
            node.report(DUPLICATE, text);
        }
        let Remote { lock_duration, max_delivery_count, duplicate_window, .. } = self.remote;
        config.queues.push(Queue {
            requires_session,
            lock_duration,
            max_delivery_count,
            duplicate_window,
            max_message_size: self.rabbitmq.max_message_size,
            // The source's keys decide both.
            has_sessions_key: true,
            has_size_key: true,
            ..default_queue(&name)
        });
        name.into()
    }

    fn resolve_entity(self, node: &Node<'_>, endpoint: &EndpointName) -> Option<(EntityName, Option<Remote>)> {
        let Self { mut remote, filter, .. } = self;
        let is_remote = !remote.transport.is_empty();
        if remote.topology == Topology::Nimbus {
            check_nimbus(node, &remote, endpoint.as_str());
            return is_remote.then(|| (sprag_servicebus::topology::nimbus_source_of(endpoint), Some(remote)));
        }
        let source = match (self.queue, self.topic, self.subscription) {
            (Some(queue), None, None) => {
                node.forbid(&["filter"], |key| format!("`{key}` of a source requires a subscription"));
                queue
            }
            // The subscription forwards to a queue, so the endpoint's messages to itself reach no other subscriber.
            (None, Some(topic), Some(name)) if is_remote => {
                remote.subscription = Some(Subscription { topic, name, filter });
                endpoint.as_str().into()
            }
            (None, Some(topic), Some(name)) => format!("{topic}/{name}").into(),
            _ => {
                node.report(BAD_VALUE, "a source must be { queue = NAME } or { topic = NAME, subscription = NAME }");
                return None;
            }
        };
        if !is_remote {
            let fix = "without `transport`, configure the queue or subscription";
            node.forbid(
                &["filter", "topology", "requires_session", "lock_duration", "max_delivery_count", "duplicate_window"],
                |key| format!("`{key}` of a source is for Service Bus or another remote broker; {fix}"),
            );
        }
        Some((source, is_remote.then_some(remote)))
    }
}

fn check_nimbus(node: &Node<'_>, remote: &Remote, endpoint: &str) {
    const NIMBUS: &str = "`topology = \"nimbus\"`";
    node.forbid(&["queue", "topic", "subscription", "filter"], |key| {
        format!("with {NIMBUS} topic and subscription are named after the endpoint: remove `{key}`")
    });
    node.forbid(&["duplicate_window"], |_| format!("{NIMBUS} does not support duplicate detection"));
    if !remote.requires_session {
        node.reject("requires_session", format!("{NIMBUS} requires sessions"));
    }
    if NIMBUS_NAMES.iter().any(|name| name.eq_ignore_ascii_case(endpoint)) || endpoint.contains('/') {
        node.reject("topology", format!("NimBus cannot have an endpoint named {endpoint:?}"));
    }
    if remote.transport.is_empty() {
        node.reject("topology", "`topology` of a source is for Service Bus: set `transport`");
    }
}

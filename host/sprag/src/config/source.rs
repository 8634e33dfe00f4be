//! An endpoint's source.
//!
//! The topology is set per source, not per namespace, so that a NimBus namespace can migrate one endpoint at a time.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Deserialize;
use sprag_core::ids::{EndpointName, EntityName};

use super::{
    document::{BAD_VALUE, Node},
    schema::{duration, name},
};

/// Names that NimBus reserves for topics, subscriptions and addresses.
const NIMBUS_NAMES: [&str; 6] = ["Resolver", "Deferred", "DeferredProcessor", "Retry", "Continuation", "Manager"];

#[derive(Deserialize, JsonSchema)]
#[schemars(extend("minProperties" = 1))]
pub(super) struct SourceSection {
    /// A queue.
    #[schemars(transform = name, example = &"orders")]
    queue: Option<EntityName>,
    /// A topic, together with `subscription`.
    #[schemars(transform = name, example = &"shop")]
    topic: Option<EntityName>,
    /// A subscription of `topic`.
    #[schemars(transform = name, example = &"billing")]
    subscription: Option<String>,
    /// Service Bus only: the subscription's SQL filter. Default: all messages.
    #[schemars(example = &"EventTypeId LIKE 'Order%'")]
    filter: Option<String>,
    #[serde(flatten)]
    remote: Remote,
}

/// A source on Service Bus.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
pub(crate) struct Remote {
    /// The NAME of a [servicebus.NAME]. Default: the embedded broker.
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
    /// Service Bus only: must match the queue's lock duration. Used to time lock renewals.
    #[schemars(transform = duration("5s", "5m"), extend("default" = "30s"))]
    pub lock_duration: Duration,
    /// Service Bus only: must match the queue's maximum delivery count.
    #[schemars(range(min = 1, max = 2_000), extend("default" = 10))]
    pub max_delivery_count: u32,
    /// Service Bus only. `sprag topology apply` creates the source with duplicate detection. Default: off.
    #[schemars(transform = duration("20s", "7d"), example = &"1h")]
    pub duplicate_window: Option<Duration>,
}

/// Sprag gives an endpoint a queue and a second one for parked messages. NimBus gives it a topic with subscriptions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Topology {
    #[serde(rename = "sprag")]
    Own,
    Nimbus,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Subscription {
    pub topic: EntityName,
    pub name: String,
    pub filter: Option<String>,
}

impl SourceSection {
    /// Returns the entity that the endpoint receives from, with its settings if it is on Service Bus.
    pub(super) fn resolve(self, node: &Node<'_>, endpoint: &EndpointName) -> Option<(EntityName, Option<Remote>)> {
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
            let fix = "for the embedded broker, configure the queue or subscription";
            node.forbid(
                &["filter", "topology", "requires_session", "lock_duration", "max_delivery_count", "duplicate_window"],
                |key| format!("`{key}` of a source is for Service Bus only; {fix}"),
            );
        }
        Some((source, is_remote.then_some(remote)))
    }
}

fn check_nimbus(node: &Node<'_>, remote: &Remote, endpoint: &str) {
    const NIMBUS: &str = "`topology = \"nimbus\"`";
    node.forbid(&["queue", "topic", "subscription", "filter"], |key| {
        format!("with {NIMBUS} topic and subscription are named after the endpoint: leave `{key}` out")
    });
    node.forbid(&["duplicate_window"], |_| format!("{NIMBUS} does not support duplicate detection"));
    if !remote.requires_session {
        node.reject("requires_session", format!("{NIMBUS} requires sessions"));
    }
    if NIMBUS_NAMES.iter().any(|name| name.eq_ignore_ascii_case(endpoint)) || endpoint.contains('/') {
        node.reject("topology", format!("NimBus cannot have an endpoint named {endpoint:?}"));
    }
    if remote.transport.is_empty() {
        node.reject("topology", "`topology` of a source is for Service Bus: name its `transport`");
    }
}

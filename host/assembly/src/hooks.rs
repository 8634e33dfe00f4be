//! Webhooks, and queues that are told what happens: put together from the configuration.

use std::collections::BTreeSet;

use sprag_config::{Config, WebhookTo};
use sprag_core::ids::{EndpointName, EntityName};
use sprag_hooks::{Hooks, To};
use sprag_worker::signal::Signals;

use crate::{
    failure::{Exit, Failure},
    resources::Resources,
};

/// Tells from now on.
pub(crate) fn start(config: &Config, resources: &Resources, signals: &Signals) -> Result<Hooks, Failure> {
    let hooks = config.webhooks.iter().map(|hook| sprag_hooks::Config {
        name: hook.name.clone(),
        signals: hook.signals.clone(),
        endpoints: hook.endpoints.clone(),
        texts: hook.texts,
        capacity: hook.capacity,
        attempts: hook.attempts,
        to: match &hook.to {
            WebhookTo::Web { address, secrets, timeout, authorities } => To::Web {
                address: address.clone(),
                secrets: secrets.clone(),
                timeout: *timeout,
                authorities: authorities.clone(),
            },
            WebhookTo::Entity { transport, entity } => To::Entity {
                transport: resources.transport(transport.as_deref()),
                entity: entity.clone(),
                readers: readers(config, transport.as_deref(), entity),
            },
        },
    });
    Hooks::start(hooks.collect(), signals)
        .map_err(|error| Failure::new(Exit::Configuration, format!("[[webhook]]: {error}")).code("SPR0104"))
}

/// The endpoints that get what is sent to an entity, also through a topic's subscriptions or entities that forward.
fn readers(config: &Config, transport: Option<&str>, entity: &EntityName) -> BTreeSet<EndpointName> {
    let mut reached = BTreeSet::new();
    let mut pending = vec![entity];
    while let Some(name) = pending.pop() {
        if reached.insert(name) {
            let topics = config.topics.iter().filter(|topic| topic.name == *name);
            pending.extend(topics.flat_map(|topic| &topic.subscriptions).map(|subscription| &subscription.name));
            pending.extend(config.sources().filter(|queue| queue.name == *name).flat_map(|queue| &queue.forward_to));
        }
    }
    let reads = |endpoint: &&sprag_config::Endpoint| match transport {
        None => endpoint.remote.is_none() && reached.contains(&endpoint.source),
        Some(transport) => endpoint.service_bus_entity().is_some_and(|(source, remote)| {
            transport == remote.transport
                && (source == entity || remote.subscription.as_ref().is_some_and(|it| it.topic == *entity))
        }),
    };
    config.endpoints.iter().filter(reads).map(|endpoint| endpoint.name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_reads_an_entity_is_found() {
        let text = r#"
[[queue]]
name = "operations"
forward_to = "hall"

[[topic]]
name = "hall"
subscriptions = [{ name = "desk" }, { name = "drawer", forward_to = "box" }]

[[queue]]
name = "box"

[[queue]]
name = "orders"

[[endpoint]]
name = "desk"
handlers = ["h"]
source = { topic = "hall", subscription = "desk" }

[[endpoint]]
name = "box"
handlers = ["h"]
source = { queue = "box" }

[[endpoint]]
name = "orders"
handlers = ["h"]
source = { queue = "orders" }
"#;
        let config = Config::parse(text, ".".as_ref()).unwrap();
        let found = |entity: &str| {
            readers(&config, None, &entity.into()).iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(found("operations"), "box desk");
        assert_eq!(found("hall"), "box desk");
        assert_eq!(found("orders"), "orders");
        assert_eq!(readers(&config, Some("prod"), &"orders".into()), BTreeSet::new());
    }
}

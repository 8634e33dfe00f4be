//! Webhooks, and queues that are told what happens: put together from the configuration.

use std::collections::BTreeSet;

use sprag_core::ids::{EndpointName, EntityName};
use sprag_hooks::{Hooks, To};
use sprag_worker::signal::Signals;

use super::parts::Parts;
use crate::{
    config::{Config, WebhookTo},
    failure::{Exit, Failure},
};

/// Tells from now on.
pub(super) fn start(config: &Config, parts: &Parts, signals: &Signals) -> Result<Hooks, Failure> {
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
                transport: parts.transport(transport.as_deref()),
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
    let mut reached = BTreeSet::from([entity.clone()]);
    if transport.is_none() {
        let queues = || config.queues.iter().chain(config.topics.iter().flat_map(|topic| &topic.subscriptions));
        loop {
            let is_new = |name: &EntityName| !reached.contains(name);
            let is_reached = |name: &EntityName| {
                reached.contains(name)
                    || name.as_str().split_once('/').is_some_and(|(topic, _)| reached.contains(topic))
            };
            let more: Vec<EntityName> = queues()
                .filter(|queue| is_reached(&queue.name))
                .flat_map(|queue| std::iter::once(&queue.name).chain(&queue.forward_to))
                .filter(|name| is_new(name))
                .cloned()
                .collect();
            if more.is_empty() {
                break;
            }
            reached.extend(more);
        }
    }
    let reads = |endpoint: &&crate::config::Endpoint| match &endpoint.remote {
        None => transport.is_none() && reached.contains(&endpoint.source),
        Some(remote) => {
            transport == Some(remote.transport.as_str())
                && (endpoint.source == *entity || remote.subscription.as_ref().is_some_and(|it| it.topic == *entity))
        }
    };
    config.endpoints.iter().filter(reads).map(|endpoint| endpoint.name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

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
source = { topic = "hall", subscription = "desk" }

[[endpoint]]
name = "box"
source = { queue = "box" }

[[endpoint]]
name = "orders"
source = { queue = "orders" }
"#;
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("sprag.toml");
        std::fs::write(&file, text).expect("written");
        let config = Config::load(Path::new(&file)).expect("it is right");
        let found = |entity: &str| {
            readers(&config, None, &entity.into()).iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(found("operations"), "box desk");
        assert_eq!(found("hall"), "box desk");
        assert_eq!(found("orders"), "orders");
        assert_eq!(readers(&config, Some("prod"), &"orders".into()), BTreeSet::new());
    }
}

//! What the configuration says of namespaces of Service Bus: their clients, the entities that endpoints need there (P21), and what is wrong with
//! those that are there.

use std::sync::Arc;

use sprag_servicebus::{
    ServiceBus, TokenSource,
    administration::{self, Administration},
    topology::{self, Problem, Wanted},
};

use sprag_config::{self as config, Config};
use sprag_core::ids::EntityName;
use sprag_transport::ReceivingTransport;

use crate::failure::{Exit, Failure};

fn refused(name: &str, error: &impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Configuration, format!("[servicebus.{name}]: {error}")).code("SPR0104")
}

/// The transport of a namespace. It does not connect before it is used.
pub fn transport(
    config: &Config,
    name: &str,
    namespace: &config::ServiceBus,
) -> Result<Arc<dyn ReceivingTransport>, Failure> {
    let entities = endpoints(config, name).map(|(endpoint, remote)| sprag_servicebus::EntitySettings {
        name: entity(endpoint).clone(),
        requires_session: remote.requires_session,
        lock_duration: remote.lock_duration,
        max_delivery_count: remote.max_delivery_count,
    });
    let options = sprag_servicebus::Config {
        tokens: tokens(name, namespace)?,
        connection_source: namespace
            .connection_file
            .clone()
            .map(|file| -> sprag_servicebus::ConnectionSource { Arc::new(move || Ok(file.read()?)) }),
        entities: entities.collect(),
        nimbus: endpoints(config, name)
            .filter(|(_, remote)| remote.topology == config::Topology::Nimbus)
            .map(|(endpoint, _)| endpoint.name.clone())
            .collect(),
        ingress: endpoints(config, name)
            .filter_map(|(endpoint, remote)| {
                let subscription = remote.subscription.as_ref()?.entity();
                (subscription != *entity(endpoint)).then(|| (entity(endpoint).clone(), subscription))
            })
            .collect(),
        settle: namespace.settle,
        websockets: namespace.websockets,
        proxy: namespace.proxy.clone(),
        administration_port: namespace.administration_port,
        peek_rate: namespace.peek_rate,
        dead_letter_interval: namespace.dead_letter_interval,
        operation_timeout: namespace.operation_timeout,
        idle_timeout: namespace.usable_idle_timeout(),
        max_message_size: namespace.max_message_size,
        extra_roots: namespace.authorities.clone(),
        ..sprag_servicebus::Config::new(namespace.connection.clone())
    };
    if namespace.by_azservicebus {
        return alternative(name, options);
    }
    match ServiceBus::new(options) {
        Ok(transport) => Ok(Arc::new(transport)),
        Err(error) => Err(refused(name, &error)),
    }
}

#[cfg(feature = "azservicebus")]
fn alternative(name: &str, options: sprag_servicebus::Config) -> Result<Arc<dyn ReceivingTransport>, Failure> {
    match sprag_servicebus::azservicebus::AzServiceBus::new(options) {
        Ok(transport) => Ok(Arc::new(transport)),
        Err(error) => Err(refused(name, &error)),
    }
}

#[cfg(not(feature = "azservicebus"))]
fn alternative(name: &str, _: sprag_servicebus::Config) -> Result<Arc<dyn ReceivingTransport>, Failure> {
    let how = "cargo build --release --features azservicebus";
    Err(refused(name, &format!("`client = \"azservicebus\"` needs a build with the feature azservicebus ({how})")))
}

/// The tokens of an identity, where one stands in place of a key.
fn tokens(name: &str, namespace: &config::ServiceBus) -> Result<Option<Arc<dyn TokenSource>>, Failure> {
    let Some(credential) = &namespace.credential else { return Ok(None) };
    match sprag_servicebus::Identity::from_name(credential, &namespace.authorities) {
        Ok(identity) => Ok(Some(Arc::new(identity))),
        Err(error) => Err(refused(name, &error)),
    }
}

/// Its administration.
pub fn administration(name: &str, namespace: &config::ServiceBus) -> Result<Administration, Failure> {
    let options = administration::Config {
        tokens: tokens(name, namespace)?,
        port: namespace.administration_port,
        proxy: namespace.proxy.clone(),
        extra_roots: namespace.authorities.clone(),
        ..administration::Config::new(namespace.connection.clone())
    };
    Administration::new(options).map_err(|error| refused(name, &error))
}

/// The queue or subscription that one of a namespace's [`endpoints`] reads there.
pub fn entity(endpoint: &config::Endpoint) -> &EntityName {
    endpoint.service_bus_entity().map_or(&endpoint.source, |(entity, _)| entity)
}

/// The endpoints that receive from a namespace, in either mode.
pub fn endpoints<'c>(
    config: &'c Config,
    name: &'c str,
) -> impl Iterator<Item = (&'c config::Endpoint, &'c config::Remote)> {
    config.endpoints.iter().filter_map(move |endpoint| {
        let (_, remote) = endpoint.service_bus_entity().filter(|(_, remote)| remote.transport == name)?;
        Some((endpoint, remote))
    })
}

/// The entities that endpoints need on a namespace.
pub fn wanted(config: &Config, name: &str) -> Vec<Wanted> {
    endpoints(config, name)
        .flat_map(|(endpoint, remote)| {
            if remote.topology == config::Topology::Nimbus {
                return topology::wanted_nimbus(&topology::NimbusEndpoint {
                    name: endpoint.name.clone(),
                    lock_duration: remote.lock_duration,
                    max_delivery_count: remote.max_delivery_count,
                    // Who takes what it publishes is for NimBus's own provisioning.
                    forwards: Vec::new(),
                });
            }
            let source = match &remote.subscription {
                None => topology::Source::Queue(entity(endpoint).clone()),
                Some(config::Subscription { topic, name, filter }) => {
                    topology::Source::Topic { topic: topic.clone(), subscription: name.clone(), filter: filter.clone() }
                }
            };
            let settings = topology::Endpoint {
                name: endpoint.name.clone(),
                source,
                requires_session: remote.requires_session,
                lock_duration: remote.lock_duration,
                max_delivery_count: remote.max_delivery_count,
            };
            let mut entities = match &endpoint.servicebus {
                Some(source) => topology::wanted_by_connector(&settings, &source.queue),
                None => topology::wanted(&settings),
            };
            if let Some(window) = remote.duplicate_window {
                topology::detect_duplicates(&mut entities, window);
            }
            entities
        })
        .collect()
}

/// What is wrong with the entities of a namespace. An error of the administration says nothing about them.
pub async fn problems(
    config: &Config,
    name: &str,
    namespace: &config::ServiceBus,
) -> Result<Result<Vec<Problem>, administration::Error>, Failure> {
    let administration = administration(name, namespace)?;
    let wanted = wanted(config, name);
    let current = topology::current(&administration, &wanted).await;
    Ok(current.map(|current| {
        let mut problems = topology::check(&wanted, &current);
        for (endpoint, _) in endpoints(config, name).filter(|(_, remote)| remote.topology == config::Topology::Nimbus) {
            let keys = endpoint.routing_keys.iter().filter(|key| key.from.is_some());
            let declared: Vec<_> = keys.flat_map(|key| &key.types).map(|name| name.as_str()).collect();
            problems.extend(topology::check_routing_keys(endpoint.name.as_str(), &declared, &current));
        }
        problems
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// P21: NimBus's topic and subscription have the endpoint's name.
    #[test]
    fn an_endpoint_on_nimbus_needs_topics_and_no_queue() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join(config::FILE);
        let text = "[servicebus.prod]\n[[endpoint]]\nname = 'billing'\nsingle_host = true\n\
                    source = { topology = 'nimbus', transport = 'prod' }";
        std::fs::write(&file, text).unwrap();
        let wanted = wanted(&Config::load_offline(&file).unwrap(), "prod");
        let names: Vec<_> = wanted.iter().map(|wanted| wanted.path.to_string()).collect();
        for path in ["topic billing", "subscription billing/billing", "subscription billing/Deferred", "topic Resolver"]
        {
            assert!(names.iter().any(|name| name == path), "{names:?}");
        }
        assert!(names.iter().all(|name| !name.starts_with("queue")), "{names:?}");
    }
}

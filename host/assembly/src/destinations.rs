//! Decides where the messages that an endpoint's handlers publish go, and whether they may.

pub(crate) mod listing;
pub(crate) mod lookup;

use std::{collections::BTreeMap, sync::Arc};

use sprag_config::{Config, Destination, DestinationNames, ENGINE, Endpoint, check_reply_queue};
use sprag_core::{
    format::PublishFormat,
    ids::EntityName,
    limits::{self, Violation},
    message::Message,
};
use sprag_runtime::{Destinations, ResolvedDestination};
use sprag_store::codec;

use self::lookup::{Location, Locations};
use crate::engine::HostEngine;

pub(crate) struct EndpointDestinations {
    names: DestinationNames,
    engine: HostEngine,
    publish: Option<Vec<EntityName>>,
    publish_format: PublishFormat,
    reply_queues: Vec<String>,
    reply_outbox: Option<EntityName>,
    /// The Service Bus namespace of the endpoint's source.
    home: Option<String>,
    /// That namespace is also the endpoint's transport.
    is_direct: bool,
    /// Any host may relay the endpoint's messages, and each has its own engine.
    has_several_engines: bool,
    locations: Locations,
    namespace_limits: BTreeMap<String, usize>,
    /// The largest message of an engine that emulates Service Bus.
    emulated_limit: Option<usize>,
}

impl EndpointDestinations {
    pub(crate) fn new(
        endpoint: &Endpoint,
        config: &Config,
        engine: HostEngine,
        locations: Locations,
        max_body: usize,
    ) -> Self {
        let limits = config
            .servicebus
            .iter()
            .map(|(name, namespace)| (name.clone(), usize::try_from(namespace.max_message_size).unwrap_or(usize::MAX)));
        Self {
            names: DestinationNames::new(config),
            engine,
            publish: endpoint.publish.clone(),
            publish_format: endpoint.formats.publish_format,
            reply_queues: endpoint.reply_queues.clone(),
            reply_outbox: endpoint.reply_outbox(),
            home: endpoint.namespace().map(str::to_owned),
            is_direct: endpoint.remote.is_some(),
            has_several_engines: endpoint.remote.is_some() && config.host.engine.is_none() && !endpoint.single_host,
            locations,
            namespace_limits: limits.collect(),
            emulated_limit: config.embedded.emulate.map(|_| max_body),
        }
    }

    fn find(&self, name: &EntityName) -> Result<Destination, String> {
        if self.reply_outbox.as_ref() == Some(name) {
            return Ok(Destination::Sink(name.clone()));
        }
        // A declared name can contain a colon too.
        let name = Some(listed_name(self.listed(), name)?).filter(|it| !self.names.is_declared(it)).unwrap_or(name);
        match (self.locations.get(name), &self.home) {
            (Some(Location::Engine), _) => Ok(Destination::Engine(name.clone())),
            // A direct endpoint's commit checks that the namespace has the entity.
            (Some(Location::Unknown), Some(home)) if !self.is_direct => Err(format!(
                "{name:?} is ambiguous, because the host could not check whether [servicebus.{home}] also has it; \
                 write \"{ENGINE}:{name}\" or \"{home}:{name}\""
            )),
            _ => self.find_from(self.home.as_deref(), name),
        }
    }

    fn find_from(&self, home: Option<&str>, name: &EntityName) -> Result<Destination, String> {
        self.names.resolve(name, home, &|name| self.engine.embedded().is_some_and(|it| it.target(name).is_ok()))
    }

    fn check_permission(&self, name: &EntityName, destination: &Destination) -> Result<(), String> {
        let is_same = |listed: &EntityName| self.find(listed).is_ok_and(|found| found == *destination);
        let is_allowed = self.publish.as_ref().is_none_or(|list| list.contains(name) || list.iter().any(is_same));
        if is_allowed { Ok(()) } else { Err(not_listed(name)) }
    }

    fn route(&self, destination: Destination) -> Result<ResolvedDestination, String> {
        let (broker, entity) = match &destination {
            Destination::Engine(entity) if self.has_several_engines => {
                return Err(format!(
                    "{entity:?} is in each host's own embedded engine, so a session's messages would be split among \
                     the hosts; set `single_host = true` on the endpoint, or use the PostgreSQL engine"
                ));
            }
            Destination::Engine(entity) => (self.is_direct.then_some(ENGINE), entity),
            Destination::Sink(entity) => (None, entity),
            Destination::ServiceBus { namespace, entity } => {
                let is_transport = self.is_direct && self.home.as_ref() == Some(namespace);
                // Without its prefix, the name may mean another destination.
                let is_plain = is_transport && self.find_from(Some(namespace), entity).as_ref() == Ok(&destination);
                ((!is_plain).then_some(namespace.as_str()), entity)
            }
        };
        let prefix = broker.map(|broker| self.names.prefix(broker)).transpose()?;
        Ok(ResolvedDestination { prefix, entity: entity.clone() })
    }

    /// The size limit of Service Bus, or of its emulation, at a destination. `None` stands for the endpoint's source.
    fn service_bus_limit(&self, destination: Option<&Destination>) -> Option<usize> {
        match destination {
            Some(Destination::ServiceBus { namespace, .. }) => self.namespace_limits.get(namespace).copied(),
            Some(Destination::Engine(_) | Destination::Sink(_)) => self.emulated_limit,
            None => {
                let own_namespace = self.home.as_ref().filter(|_| self.is_direct);
                own_namespace.and_then(|name| self.namespace_limits.get(name).copied()).or(self.emulated_limit)
            }
        }
    }

    /// The worker checks only the limits of the endpoint's own transport.
    fn check_engine_size(&self, entity: &EntityName, message: &Message) -> Result<(), Violation> {
        let (header, body) = codec::encode(message).map_err(|error| Violation::Invalid(error.to_string()))?;
        let size = (header.len() + body.len()) as u64;
        match self.engine.transport().max_message_size(entity) {
            Some(limit) if size > limit => Err(Violation::TooLarge(format!(
                "the message has {size} bytes with its headers; `max_message_size` of {entity} is {limit}"
            ))),
            _ => Ok(()),
        }
    }
}

impl Destinations for EndpointDestinations {
    fn listed(&self) -> &[EntityName] {
        self.publish.as_deref().unwrap_or_default()
    }

    fn check(&self, name: &EntityName) -> Result<(), String> {
        if self.reply_outbox.as_ref() == Some(name) {
            return Err(format!("{name:?} holds the endpoint's replies, and is not a destination"));
        }
        let destination = self.find(name)?;
        self.check_permission(name, &destination)?;
        self.route(destination).map(drop)
    }

    fn check_call(&self, name: &EntityName) -> Result<(), String> {
        let destination = self.find_from(None, name)?;
        if !matches!(destination, Destination::Engine(_))
            && let Some(advice) = self.names.connector_advice(name)
        {
            return Err(advice);
        }
        self.check_permission(name, &destination)
    }

    /// The prefix keeps the queue's name from selecting another broker.
    fn reply_queue(&self, queue: &str) -> Result<EntityName, String> {
        check_reply_queue(&self.reply_queues, queue)?;
        let name = match &self.reply_outbox {
            Some(outbox) => outbox.clone(),
            None => format!("{}{queue}", self.names.prefix(self.home.as_deref().unwrap_or(ENGINE))?).into(),
        };
        self.resolve(&name).map(|_| name)
    }

    fn resolve(&self, name: &EntityName) -> Result<ResolvedDestination, String> {
        self.route(self.find(name)?)
    }

    fn publish_format(&self) -> PublishFormat {
        self.publish_format
    }

    fn check_message(&self, name: &EntityName, message: &Message) -> Result<(), Violation> {
        let is_published = !message.is_timer() && name.as_str() != sprag_core::call::CALLER;
        let destination = is_published.then(|| self.find(name)).transpose().map_err(Violation::Invalid)?;
        if let Some(Destination::Engine(entity)) = &destination
            && self.is_direct
        {
            self.check_engine_size(entity, message)?;
        }
        let limit = self.service_bus_limit(destination.as_ref());
        limit.map_or(Ok(()), |limit| limits::check_service_bus(message, limit))
    }
}

/// What a reply-to address may name at an endpoint without `publish`.
pub(crate) struct ReplyScope(pub(crate) Arc<EndpointDestinations>);

impl Destinations for ReplyScope {
    fn check(&self, name: &EntityName) -> Result<(), String> {
        let namespace = match self.0.find(name) {
            Ok(Destination::ServiceBus { namespace, .. }) => Some(namespace),
            Ok(Destination::Engine(_) | Destination::Sink(_)) => None,
            // The endpoint's own check reports an unknown name.
            Err(_) => return Ok(()),
        };
        if namespace == self.0.home {
            return Ok(());
        }
        Err(format!("the reply-to address {name:?} is on another broker; to allow it, list it in `publish`"))
    }
}

/// With `publish = ["prod:results"]`, a handler's `results` means that entry.
fn listed_name<'a>(list: &'a [EntityName], name: &'a EntityName) -> Result<&'a EntityName, String> {
    if list.contains(name) {
        return Ok(name);
    }
    let mut entries = list.iter().filter(|entry| without_prefix(entry) == name.as_str());
    match (entries.next(), entries.next()) {
        (Some(one), Some(other)) => Err(format!("{name:?} is ambiguous; write {one:?} or {other:?}")),
        (entry, _) => Ok(entry.unwrap_or(name)),
    }
}

fn without_prefix(name: &EntityName) -> &str {
    name.as_str().split_once(':').map_or(name.as_str(), |(_, entity)| entity)
}

fn not_listed(name: &EntityName) -> String {
    format!("{name:?} is not in the endpoint's `publish`")
}

/// An endpoint's `publish` and `reply_queues` settings, without a check that the destination exists.
pub struct PublishList {
    publish: Option<Vec<EntityName>>,
    publish_format: PublishFormat,
    reply_queues: Vec<String>,
}

impl PublishList {
    pub fn new(endpoint: &Endpoint) -> Self {
        Self {
            publish: endpoint.publish.clone(),
            publish_format: endpoint.formats.publish_format,
            reply_queues: endpoint.reply_queues.clone(),
        }
    }
}

impl Destinations for PublishList {
    fn publish_format(&self) -> PublishFormat {
        self.publish_format
    }

    fn reply_queue(&self, queue: &str) -> Result<EntityName, String> {
        check_reply_queue(&self.reply_queues, queue).map(|()| queue.into())
    }

    fn check(&self, name: &EntityName) -> Result<(), String> {
        let Some(list) = &self.publish else { return Ok(()) };
        let listed = listed_name(list, name)?;
        let is_allowed = list.iter().any(|entry| entry == listed || entry.as_str() == without_prefix(name));
        if is_allowed { Ok(()) } else { Err(not_listed(name)) }
    }
}

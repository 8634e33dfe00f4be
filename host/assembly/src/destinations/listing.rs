//! Lists where a service's endpoint can publish, so that `once` can check a job's messages before its SQL commits.
//!
//! A library measures only a message's body and properties. The sizes here leave room for what the host adds. If that
//! depends on the body, they assume the worst, because a message cannot be corrected after the commit.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::Serialize;
use sprag_config::{Destination, ENGINE};
use sprag_core::{call, format::PublishFormat, ids::EntityName, message::property};
use sprag_runtime::{Destinations, Limits};
use sprag_worker::EndpointConfig;

use super::{EndpointDestinations, without_prefix};

/// For a message's ids, type, addresses and trace context.
const HEADER_BYTES: usize = 4 << 10;
/// For those, and a framework's headers or envelope.
const FORMAT_BYTES: usize = 8 << 10;
/// What `limits.outgoing_bytes` counts for a message besides its body.
const COUNTED_BYTES: usize = 512;

/// The engine's entities, which include those that clients have created.
pub(crate) type Entities = BTreeMap<EntityName, EntityRules>;

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct EntityRules {
    pub(crate) max_message_size: u64,
    pub(crate) requires_session: bool,
}

/// One member of a `welcome` frame's `destinations`.
#[derive(Serialize)]
pub(crate) struct DestinationList {
    entities: BTreeMap<EntityName, usize>,
    unchecked: Vec<EntityName>,
    needs_session: Vec<EntityName>,
    needs_namespace: bool,
    reserved_properties: &'static [&'static str],
    timer_bytes: usize,
    max_message_bytes: usize,
    max_total_bytes: usize,
}

pub(crate) struct DestinationLister {
    pub(crate) endpoint: EndpointConfig,
    pub(crate) destinations: Arc<EndpointDestinations>,
}

impl DestinationLister {
    pub(crate) fn list(&self, stored: &Entities, limits: &Limits) -> DestinationList {
        let Self { endpoint, destinations } = self;
        let mut allowed = self.candidates(stored.keys());
        allowed.retain(|name| destinations.check(name).is_ok());
        let needs_session = |name: &&EntityName| match destinations.find(name) {
            Ok(Destination::Engine(entity)) => stored.get(&entity).is_some_and(|rules| rules.requires_session),
            _ => false,
        };
        let source_limit = self.smallest_limit(None, endpoint.transport.max_message_size(&endpoint.source));
        let counted = COUNTED_BYTES.saturating_mul(limits.outgoing as usize).min(limits.outgoing_bytes / 8);
        DestinationList {
            entities: allowed.iter().filter_map(|name| self.max_size(name).map(|size| (name.clone(), size))).collect(),
            unchecked: self.unchecked(),
            needs_session: allowed.iter().filter(needs_session).cloned().collect(),
            needs_namespace: endpoint.formats.publish_format == PublishFormat::MassTransit,
            reserved_properties: &property::RESERVED,
            timer_bytes: room(source_limit, PublishFormat::Plain),
            max_message_bytes: room(endpoint.max_body, endpoint.formats.publish_format).min(limits.body),
            max_total_bytes: limits.outgoing_bytes - counted,
        }
    }

    /// Every spelling that may name a destination.
    fn candidates<'a>(&self, stored: impl Iterator<Item = &'a EntityName>) -> BTreeSet<EntityName> {
        let EndpointDestinations { names, publish, .. } = &*self.destinations;
        let mut prefixes = vec![String::new(), format!("{ENGINE}:")];
        let mut bare = BTreeSet::<EntityName>::new();
        match publish {
            Some(list) => {
                prefixes.extend(names.namespace_prefixes().map(|prefix| prefix.to_string()));
                bare.extend(list.iter().flat_map(|entry| [entry.clone(), without_prefix(entry).into()]));
            }
            None => {
                bare.extend(names.known().cloned());
                bare.extend(stored.cloned());
            }
        }
        bare.iter().flat_map(|name| prefixes.iter().map(move |it| EntityName::from(format!("{it}{name}")))).collect()
    }

    /// Whether a caller's address is valid depends on the handled message.
    fn unchecked(&self) -> Vec<EntityName> {
        let EndpointDestinations { names, publish, home, .. } = &*self.destinations;
        let mut prefixes = vec![EntityName::from(call::CALLER)];
        match (publish, home) {
            (Some(_), _) => {}
            (None, Some(_)) => prefixes.push("".into()),
            (None, None) => prefixes.extend(names.namespace_prefixes()),
        }
        prefixes
    }

    /// `None` if the name has no destination.
    fn max_size(&self, name: &EntityName) -> Option<usize> {
        let Self { endpoint, destinations } = self;
        let destination = destinations.find(name).ok()?;
        let (entity, stored_limit) = match &destination {
            Destination::Engine(entity) => (entity, destinations.engine.transport().max_message_size(entity)),
            Destination::Sink(entity) | Destination::ServiceBus { entity, .. } => (entity, None),
        };
        let format = match endpoint.formats.publish_format {
            PublishFormat::Plain if endpoint.nimbus.topic.as_ref() == Some(entity) => PublishFormat::NimBus,
            format => format,
        };
        Some(room(self.smallest_limit(Some(&destination), stored_limit), format))
    }

    fn smallest_limit(&self, destination: Option<&Destination>, stored_limit: Option<u64>) -> usize {
        let stored_limit = stored_limit.and_then(|limit| usize::try_from(limit).ok());
        let limits = [stored_limit, self.destinations.service_bus_limit(destination)];
        limits.into_iter().flatten().fold(self.endpoint.max_body, usize::min)
    }
}

/// The largest message that stays within `limit` once the host has written it in `format`.
fn room(limit: usize, format: PublishFormat) -> usize {
    let reserved = if format == PublishFormat::Plain { HEADER_BYTES } else { FORMAT_BYTES };
    // An entity with a tiny limit must still take small messages.
    let left = limit - reserved.min(limit / 2);
    match format {
        // A body that is not JSON is written in Base64.
        PublishFormat::CloudEvents => left / 4 * 3,
        // The body becomes a JSON string, in which each of its bytes may be escaped.
        PublishFormat::NimBus => left / 2,
        _ => left,
    }
}

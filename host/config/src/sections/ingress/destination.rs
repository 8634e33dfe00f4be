//! Checks that an ingress's destination accepts its messages, and that a redelivered webhook takes effect once.

use std::{collections::BTreeMap, time::Duration};

use sprag_core::ids::EntityName;
use sprag_embedded::EntityStatus;

use super::presets::Preset;
use crate::{
    config::Config,
    destinations::Destination,
    document::{MISSING, Node, UNKNOWN_NAME},
    sections::entities::check_entity,
    settings::{endpoint::Endpoint, entities::Queue},
    units::show_duration,
};

/// The longest `duplicate_window`.
const MAX_WINDOW: Duration = Duration::from_secs(7 * 24 * 3600);

/// A queue or subscription in which a message ends up.
struct DestinationQueue<'a> {
    name: &'a EntityName,
    requires_session: bool,
    endpoint: Option<&'a Endpoint>,
    /// How long duplicates are detected, by an entity on the route or by the endpoint's inbox.
    deduplication: Option<Duration>,
}

/// Raises the limits that the configuration does not state to what the provider needs: the message size of each entity
/// on the route, and the retention of each inbox.
pub(super) fn raise_limits(entity: &EntityName, preset: &Preset, config: &mut Config) {
    let readers = Vec::from_iter(targets(entity, config).iter().filter_map(|it| Some(it.endpoint?.name.clone())));
    for endpoint in config.endpoints.iter_mut().filter(|it| readers.contains(&it.name)) {
        let is_stated = endpoint.has_inbox_key("retention");
        if let Some(inbox) = endpoint.inbox.as_mut().filter(|_| !is_stated) {
            inbox.retention = inbox.retention.max(preset.redelivery_period);
        }
    }
    let Some(needed) = preset.max_body_megabytes.map(|size| room_in_mebibytes(size) << 20) else { return };
    let route = Vec::from_iter(route_windows(entity, config).into_keys().cloned());
    let queues = config.queues.iter_mut().map(|it| (&it.name, it.has_size_key, &mut it.max_message_size));
    let topics = config.topics.iter_mut().map(|it| (&it.name, it.has_size_key, &mut it.max_message_size));
    for (_, _, size) in queues.chain(topics).filter(|(name, is_stated, _)| !is_stated && route.contains(name)) {
        *size = needed.max(*size);
    }
}

/// A provider's "MB" may mean MiB, and a message's properties count towards its size.
fn room_in_mebibytes(megabytes: usize) -> u64 {
    megabytes as u64 + 1
}

/// Returns the entity's `max_message_size`, or `None` if there is no such entity.
pub(super) fn check(node: &Node<'_>, entity: &EntityName, has_sessions: bool, config: &Config) -> Option<usize> {
    let label = &node.label;
    let entity_node = node.get("entity");
    let Some((max_message_size, _)) = send_settings(entity, config) else {
        match (entity.as_str().split_once('/'), config.destination(entity)) {
            (Some((topic, _)), _) => {
                node.reject("entity", format!("{label} cannot send to a subscription; use {topic:?}"));
            }
            (None, Err(error)) if !config.namespaces.is_empty() => entity_node.report(UNKNOWN_NAME, error),
            (None, _) => check_entity(&entity_node, entity, config.destinations()),
        }
        return None;
    };
    // Such an endpoint's transport takes the sends to this name.
    let remote_reader = config.endpoints.iter().find(|it| it.remote.is_some() && it.source == *entity);
    if let Some(endpoint) = remote_reader.filter(|_| node.has("split")) {
        let cause = format!("endpoint {:?} reads {entity:?} from a remote broker", endpoint.name);
        let fix = "give the queue of the host's engine another name";
        node.reject("split", format!("{label} cannot store a batch in one transaction, because {cause}; {fix}"));
    }
    for DestinationQueue { name, requires_session, endpoint, deduplication } in targets(entity, config) {
        if requires_session && !has_sessions {
            let fix = "add `session_from`, for instance session_from = \"json:/customer_id\"";
            entity_node.report(MISSING, format!("{label} sends to {name:?}, which requires sessions; {fix}"));
        }
        if deduplication.is_none() {
            let fix = match endpoint {
                Some(endpoint) => format!("set `inbox = true` in endpoint {:?}", endpoint.name),
                None => format!("add an endpoint with an inbox, or set `duplicate_window = \"7d\"` on {entity:?}"),
            };
            let risk = format!("a redelivered webhook would take effect twice in {name:?}");
            entity_node.report(MISSING, format!("{label}: {risk}; {fix}"));
        }
    }
    Some(usize::try_from(max_message_size).unwrap_or(usize::MAX))
}

pub(super) fn requires_sessions(entity: &EntityName, config: &Config) -> bool {
    targets(entity, config).iter().any(|target| target.requires_session)
}

/// Where the destination falls short of what the provider needs.
pub(super) fn warnings(entity: &EntityName, preset: &Preset, config: &Config) -> Vec<String> {
    let mut warnings = Vec::new();
    let Some((max_message_size, status)) = send_settings(entity, config) else { return warnings };
    let provider = preset.provider;
    if !status.sends() {
        warnings.push(format!("it refuses every webhook, because {entity:?} is disabled for sending"));
    }
    if let Some(megabytes) = preset.max_body_megabytes.filter(|size| max_message_size < *size as u64 * 1_000_000) {
        warnings.push(format!(
            "{entity:?} accepts {max_message_size} bytes, but {provider} sends up to {megabytes} MB and does not \
             retry; set max_message_size = \"{}MiB\" on it",
            room_in_mebibytes(megabytes)
        ));
    }
    let needed = preset.redelivery_period;
    let keys =
        if needed > MAX_WINDOW { "the endpoint's inbox.retention" } else { "inbox.retention or duplicate_window" };
    for target in targets(entity, config) {
        if let Some(period) = target.deduplication.filter(|period| *period < needed) {
            warnings.push(format!(
                "{:?} detects duplicates for {}, but {provider} can redeliver an event for {}; raise {keys}",
                target.name,
                show_duration(period),
                show_duration(needed)
            ));
        }
    }
    warnings
}

/// The `max_message_size` and status of a queue or topic.
fn send_settings(entity: &EntityName, config: &Config) -> Option<(u64, EntityStatus)> {
    if let Some(destination) = remote(entity, config) {
        return Some((config.remote_size_limit(&destination) as u64, EntityStatus::Active));
    }
    let queues = config.queues.iter().map(|queue| (&queue.name, queue.max_message_size, queue.status));
    let topics = config.topics.iter().map(|topic| (&topic.name, topic.max_message_size, topic.status));
    queues.chain(topics).find(|(name, ..)| *name == entity).map(|(_, size, status)| (size, status))
}

fn remote(entity: &EntityName, config: &Config) -> Option<Destination> {
    config.destination(entity).ok().filter(|destination| !matches!(destination, Destination::Engine(_)))
}

/// Of a remote entity's readers, only the endpoints in this file are known.
fn remote_target<'a>(name: &'a EntityName, endpoint: &'a Endpoint, config: &Config) -> DestinationQueue<'a> {
    let window = match endpoint.service_bus_entity() {
        Some((_, remote)) => remote.duplicate_window,
        None => config.source_of(endpoint).and_then(|queue| queue.duplicate_window),
    };
    DestinationQueue {
        name,
        // The other connectors can take the session from the body.
        requires_session: endpoint.namespace().is_some() && config.has_sessions(endpoint),
        endpoint: Some(endpoint),
        deduplication: window.max(endpoint.inbox.as_ref().map(|inbox| inbox.retention)),
    }
}

/// The entities that a message passes, each with the duplicate window of its least protected route.
///
/// Follows subscriptions and forwarding. Filters are not evaluated, so every subscription counts.
fn route_windows<'a>(entity: &'a EntityName, config: &'a Config) -> BTreeMap<&'a EntityName, Option<Duration>> {
    let mut windows: BTreeMap<&EntityName, Option<Duration>> = BTreeMap::new();
    let mut pending = vec![(entity, None)];
    while let Some((name, upstream)) = pending.pop() {
        let topic = config.topics.iter().find(|topic| topic.name == *name);
        let queue = config.sources().find(|queue| queue.name == *name);
        let own = topic.map_or_else(|| queue?.duplicate_window, |topic| topic.duplicate_window);
        let window = own.max(upstream);
        // Only a shorter window is followed again.
        if windows.get(name).is_some_and(|known| *known <= window) {
            continue;
        }
        windows.insert(name, window);
        let subscriptions = topic.into_iter().flat_map(|topic| &topic.subscriptions).map(|it| &it.name);
        pending.extend(subscriptions.chain(queue.and_then(|it| it.forward_to.as_ref())).map(|next| (next, window)));
    }
    windows
}

fn targets<'a>(entity: &'a EntityName, config: &'a Config) -> Vec<DestinationQueue<'a>> {
    if let Some(destination) = remote(entity, config) {
        return config.remote_readers(&destination).into_iter().map(|it| remote_target(entity, it, config)).collect();
    }
    let windows = route_windows(entity, config);
    let target = |queue: &'a Queue| {
        let window = *windows.get(&queue.name)?;
        let endpoint = config.endpoints.iter().find(|it| it.remote.is_none() && it.source == queue.name);
        let retention = endpoint.and_then(|it| it.inbox.as_ref()).map(|inbox| inbox.retention);
        Some(DestinationQueue {
            name: &queue.name,
            requires_session: queue.requires_session,
            endpoint,
            deduplication: window.max(retention),
        })
    };
    config.sources().filter(|queue| queue.forward_to.is_none()).filter_map(target).collect()
}

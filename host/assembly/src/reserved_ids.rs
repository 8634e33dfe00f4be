//! Finds the entities at which the ids of each webhook and schedule are reserved.

use sprag_config::Config;
use sprag_core::{
    ids::EntityName,
    reserved_ids::{ReservedIds, ingress_prefix, schedule_prefix},
};

/// Each prefix with the entity to which its messages are sent.
pub(crate) fn prefixes(config: &Config) -> impl Iterator<Item = (String, &EntityName)> {
    let ingresses = config.ingresses.iter().map(|ingress| (ingress_prefix(&ingress.name), &ingress.entity));
    ingresses.chain(config.schedules.iter().map(|schedule| (schedule_prefix(&schedule.name), &schedule.entity)))
}

/// The prefixes whose messages can reach `entity`. Elsewhere these ids collide with nothing, and stay as they are.
pub(crate) fn at(config: &Config, entity: &EntityName) -> ReservedIds {
    prefixes(config).filter(|(_, start)| reaches(config, start, entity)).map(|(prefix, _)| prefix).collect()
}

/// Follows subscriptions and forwarding, without evaluating filters.
pub(crate) fn reaches(config: &Config, start: &EntityName, target: &EntityName) -> bool {
    let is_same = |one: &EntityName, other: &EntityName| one.as_str().eq_ignore_ascii_case(other.as_str());
    let mut visited = Vec::new();
    let mut pending = vec![start];
    while let Some(name) = pending.pop() {
        if is_same(name, target) {
            return true;
        }
        if visited.contains(&name) {
            continue;
        }
        visited.push(name);
        if let Some(topic) = config.topics.iter().find(|topic| is_same(&topic.name, name)) {
            pending.extend(topic.subscriptions.iter().map(|subscription| &subscription.name));
        }
        if let Some(queue) = config.sources().find(|queue| is_same(&queue.name, name)) {
            pending.extend(queue.forward_to.iter().chain(&queue.forward_dead_letters_to));
        }
    }
    false
}

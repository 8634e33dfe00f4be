//! What is declared, compiled, as a whole that is replaced and never changed.
//!
//! An entity's position in it is how everything else names the entity, so positions stay: one that was removed leaves its place empty
//! until the engine is opened again, marked in [`Live`], which all versions of the topology share. A command that was prepared before the
//! removal and runs after it meets the mark.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering::Relaxed},
    },
};

use sprag_core::{ids::EntityName, time::Timestamp};
use sprag_transport::Error;

use crate::{
    entity::{DEAD_LETTER_SUFFIX, DeclareError, EntityKind, EntitySpec, TRANSFER_DEAD_LETTER_SUFFIX},
    filter::Rule,
};

/// Position of an entity in the topology and in the index.
pub type EntityIndex = usize;

/// Some of an entity's messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Address {
    pub entity: EntityIndex,
    pub part: Letters,
}

/// Which of an entity's messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Letters {
    /// Those that are there to be received.
    Own,
    Dead,
    /// Those that could not be forwarded.
    Transfer,
}

impl Address {
    pub fn own(entity: EntityIndex) -> Self {
        Self { entity, part: Letters::Own }
    }

    /// Dead letters of either kind: no sessions, no delivery limit, no time to live.
    pub fn is_dead(self) -> bool {
        self.part != Letters::Own
    }
}

/// What every version of an entity shares.
#[derive(Debug, Default)]
pub struct Live {
    gone: AtomicBool,
    accessed_at: AtomicI64,
    /// The last use that is in the file.
    noted: AtomicI64,
    /// Who waits there or holds something.
    users: AtomicUsize,
}

impl Live {
    pub fn enter(&self) {
        self.users.fetch_add(1, Relaxed);
    }

    pub fn leave(&self, now: Timestamp) {
        self.accessed_at.store(now.0, Relaxed);
        self.users.fetch_sub(1, Relaxed);
    }

    pub fn is_in_use(&self) -> bool {
        self.users.load(Relaxed) > 0
    }

    /// Whether this use is a later one than the file has; it is to be written then.
    pub fn note(&self, last: Timestamp) -> bool {
        self.noted.swap(last.0, Relaxed) < last.0
    }

    /// From the file.
    pub fn remember(&self, last: Timestamp) {
        self.accessed_at.store(last.0, Relaxed);
        self.noted.store(last.0, Relaxed);
    }
}

#[derive(Debug, Clone)]
pub struct Entity {
    /// Its number in the file.
    pub id: i64,
    pub spec: EntitySpec,
    /// As configuration declared it last; none for one that only the administration knows.
    pub declared: Option<EntitySpec>,
    /// A subscription's.
    pub rules: Vec<Rule>,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
    pub live: Arc<Live>,
    /// A topic's subscriptions.
    pub subscriptions: Vec<EntityIndex>,
    /// Where its messages go on to; none when that entity is not there.
    pub forward_to: Option<EntityIndex>,
    pub forward_dead_letters_to: Option<EntityIndex>,
}

impl Entity {
    pub fn new(spec: EntitySpec, now: Timestamp) -> Self {
        Self {
            id: 0,
            spec,
            declared: None,
            rules: Vec::new(),
            created_at: now,
            updated_at: now,
            live: Arc::default(),
            subscriptions: Vec::new(),
            forward_to: None,
            forward_dead_letters_to: None,
        }
    }

    pub fn is_gone(&self) -> bool {
        self.live.gone.load(Relaxed)
    }

    pub fn set_gone(&self, gone: bool) {
        self.live.gone.store(gone, Relaxed);
    }

    pub fn touch(&self, now: Timestamp) {
        self.live.accessed_at.store(now.0, Relaxed);
    }

    /// When somebody last sent to it or received from it, as far as is known; else when it was last changed.
    pub fn accessed_at(&self) -> Timestamp {
        Timestamp(self.live.accessed_at.load(Relaxed)).max(self.updated_at)
    }

    pub fn rule(&self, name: &str) -> Option<usize> {
        self.rules.iter().position(|rule| rule.is(name))
    }
}

#[derive(Debug, Default)]
pub struct Topology {
    pub entities: Vec<Arc<Entity>>,
    by_name: HashMap<EntityName, EntityIndex>,
    /// Names compare without case, as on Azure; most are written as they were declared and are found without a copy.
    by_lower_name: HashMap<String, EntityIndex>,
}

impl Topology {
    /// With these entities, in this order.
    pub fn new(mut entities: Vec<Entity>) -> Self {
        let (mut by_name, mut by_lower_name) = (HashMap::new(), HashMap::new());
        for (n, entity) in entities.iter().enumerate().filter(|(_, entity)| !entity.is_gone()) {
            by_name.insert(entity.spec.name.clone(), n);
            by_lower_name.entry(entity.spec.name.as_str().to_lowercase()).or_insert(n);
        }
        let find = |name: &str| by_name.get(name).or_else(|| by_lower_name.get(&name.to_lowercase())).copied();
        let mut subscriptions: Vec<Vec<EntityIndex>> = vec![Vec::new(); entities.len()];
        for (n, entity) in entities.iter_mut().enumerate().filter(|(_, entity)| !entity.is_gone()) {
            if let Some(topic) = entity.spec.topic_name().and_then(find) {
                subscriptions[topic].push(n);
            }
            entity.forward_to = entity.spec.forward_to.as_ref().and_then(|name| find(name.as_str()));
            let dead = entity.spec.forward_dead_letters_to.as_ref();
            entity.forward_dead_letters_to = dead.and_then(|name| find(name.as_str()));
        }
        for (entity, subscriptions) in entities.iter_mut().zip(subscriptions) {
            entity.subscriptions = subscriptions;
        }
        Self { entities: entities.into_iter().map(Arc::new).collect(), by_name, by_lower_name }
    }

    pub fn position(&self, name: &EntityName) -> Option<EntityIndex> {
        self.find(name.as_str())
    }

    /// Whether the entity, or its topic, gives the messages that it receives a time to live.
    pub fn has_default_ttl(&self, name: &EntityName) -> Result<bool, Error> {
        let spec = &self.entities[self.address(name)?.entity].spec;
        let topic = spec.topic_name().and_then(|topic| self.find(topic));
        Ok(spec.default_ttl.is_some() || topic.is_some_and(|topic| self.entities[topic].spec.default_ttl.is_some()))
    }

    /// The entity, and all others whose messages can reach it through subscriptions and forwarding.
    pub fn upstream_of(&self, entity: EntityIndex) -> Vec<EntityIndex> {
        let mut found = vec![entity];
        let mut unvisited = vec![entity];
        while let Some(target) = unvisited.pop() {
            for (index, other) in self.entities.iter().enumerate() {
                let leads_to_target = other.forward_to == Some(target) || other.subscriptions.contains(&target);
                if leads_to_target && !found.contains(&index) {
                    found.push(index);
                    unvisited.push(index);
                }
            }
        }
        found
    }

    fn find(&self, name: &str) -> Option<EntityIndex> {
        let found = self.by_name.get(name).or_else(|| self.by_lower_name.get(&name.to_lowercase())).copied();
        found.filter(|at| !self.entities[*at].is_gone())
    }

    /// The entity or the dead letters that the name means.
    pub fn address(&self, name: &EntityName) -> Result<Address, Error> {
        if let Some(entity) = self.position(name) {
            return Ok(Address::own(entity));
        }
        let of = |suffix: &str, part: Letters| {
            let text = name.as_str();
            let (owner, end) = text.split_at_checked(text.len().checked_sub(suffix.len())?)?;
            let entity = self.find(owner).filter(|_| end.eq_ignore_ascii_case(suffix))?;
            Some(Address { entity, part })
        };
        of(TRANSFER_DEAD_LETTER_SUFFIX, Letters::Transfer)
            .or_else(|| of(DEAD_LETTER_SUFFIX, Letters::Dead))
            .ok_or_else(|| Error::NoSuchEntity(name.clone()))
    }

    /// Whether what is declared fits together: topics of subscriptions, ways of forwarding.
    pub fn check(&self) -> Result<(), DeclareError> {
        let on_loop = self.on_loops();
        for (n, entity) in self.entities.iter().enumerate().filter(|(_, entity)| !entity.is_gone()) {
            let spec = &entity.spec;
            let invalid = |problem: String| Err(DeclareError::Invalid { entity: spec.name.clone(), problem });
            if let Some(topic) = spec.topic_name()
                && self.find(topic).is_none_or(|at| self.entities[at].spec.kind != EntityKind::Topic)
            {
                return invalid(format!("there is no topic {topic:?}"));
            }
            if on_loop[n] && spec.forward_to.is_some() {
                return invalid("forward_to makes a loop".into());
            }
        }
        Ok(())
    }

    /// Whether what an entity names as the end of a way can be one. Asked when it is declared; it may be removed later.
    pub fn check_targets(&self, spec: &EntitySpec) -> Result<(), DeclareError> {
        let targets = [("forward_to", &spec.forward_to), ("forward_dead_letters_to", &spec.forward_dead_letters_to)];
        for (key, target) in targets {
            let Some(target) = target else { continue };
            let problem = match self.position(target).map(|at| &self.entities[at].spec.kind) {
                Some(EntityKind::Queue | EntityKind::Topic) => continue,
                Some(EntityKind::Subscription(_)) => format!("{key} names a subscription: {target:?}"),
                None => format!("{key} names {target:?}, which does not exist"),
            };
            return Err(DeclareError::Invalid { entity: spec.name.clone(), problem });
        }
        Ok(())
    }

    /// Which entities messages get to from a loop. A way that is only long is allowed, as on Azure: after [`MAX_HOPS`](crate::MAX_HOPS) it ends in the
    /// transfer dead letters.
    fn on_loops(&self) -> Vec<bool> {
        let onward = |at: EntityIndex| {
            let entity = &self.entities[at];
            entity.forward_to.iter().chain(&entity.subscriptions).copied()
        };
        let mut ways_in = vec![0_usize; self.entities.len()];
        (0..self.entities.len()).flat_map(onward).for_each(|to| ways_in[to] += 1);
        // Whoever nothing leads to is on none; without them, the next.
        let mut free: Vec<EntityIndex> = (0..ways_in.len()).filter(|at| ways_in[*at] == 0).collect();
        let mut on_loop = vec![true; self.entities.len()];
        while let Some(at) = free.pop() {
            on_loop[at] = false;
            for to in onward(at) {
                ways_in[to] -= 1;
                if ways_in[to] == 0 {
                    free.push(to);
                }
            }
        }
        on_loop
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::filter::FilterSpec;

    #[test]
    fn a_subscription_has_the_time_to_live_of_its_topic() {
        for default_ttl in [None, Some(Duration::from_secs(60))] {
            let topic = EntitySpec { default_ttl, ..EntitySpec::topic("orders") };
            let subscription = EntitySpec::subscription(&topic.name, "billing", FilterSpec::All);
            let topology = Topology::new([topic, subscription].map(|spec| Entity::new(spec, Timestamp(0))).into());
            assert_eq!(topology.has_default_ttl(&"orders/billing".into()).unwrap(), default_ttl.is_some());
        }
    }
}

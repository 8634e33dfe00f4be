//! The declared entities: stored in `sprag_entity`, and cached by each host as an immutable [`Catalog`].

use std::sync::Arc;

use sprag_core::{ids::EntityName, time::Timestamp};
use sprag_entities::{
    DEFAULT_RULE, DeclareError, EntityIndex, EntityKind, EntitySpec, EntityStatus, Letters, MAX_RULES, RuleSpec,
    Topology, UnmatchedLog,
};
use sprag_transport::{EntitySettings, Error};

use super::status::Observed;

#[derive(Debug)]
pub(super) struct Entity {
    pub(super) id: i32,
    pub(super) spec: EntitySpec,
}

/// The key in [`EntitySpec::other`] that marks a tombstone, with the name that the entity had.
const DELETED: &str = "deleted";

/// An entity's id is its position plus one, so a deleted entity leaves a tombstone.
#[derive(Default)]
pub(super) struct Catalog {
    pub(super) version: i64,
    pub(super) topology: Topology,
    pub(super) observed: Arc<Observed>,
    pub(super) unmatched: Arc<UnmatchedLog>,
    entities: Vec<Arc<Entity>>,
}

impl Entity {
    pub(super) fn index(&self) -> EntityIndex {
        self.id as usize - 1
    }

    pub(super) fn is_deleted(&self) -> bool {
        is_tombstone(&self.spec)
    }

    /// A disabled queue under a new name. Nothing is routed to it.
    pub(super) fn tombstone(&self) -> EntitySpec {
        EntitySpec {
            status: EntityStatus::Disabled,
            other: [(DELETED.to_owned(), self.spec.name.to_string())].into(),
            ..EntitySpec::queue(format!("$deleted/{}", self.id))
        }
    }
}

pub(super) fn is_tombstone(spec: &EntitySpec) -> bool {
    spec.other.contains_key(DELETED)
}

impl Catalog {
    pub(super) fn successor(&self, version: i64, specs: Vec<EntitySpec>) -> Result<Self, DeclareError> {
        Ok(Self {
            version,
            topology: Topology::new(specs.iter().map(compile).collect::<Result<_, _>>()?),
            observed: Arc::clone(&self.observed),
            unmatched: Arc::clone(&self.unmatched),
            entities: (1..).zip(specs).map(|(id, spec)| Arc::new(Entity { id, spec })).collect(),
        })
    }

    pub(super) fn get(&self, name: &EntityName) -> Result<Arc<Entity>, Error> {
        let index = self.topology.position(name).ok_or_else(|| Error::NoSuchEntity(name.clone()))?;
        Ok(Arc::clone(&self.entities[index]))
    }

    /// Also resolves the names of dead-letter queues.
    pub(super) fn address(&self, name: &EntityName) -> Result<(Arc<Entity>, Letters), Error> {
        self.topology.address(name).map(|at| (Arc::clone(&self.entities[at.entity]), at.part))
    }

    pub(super) fn settings(&self, name: &EntityName) -> Result<EntitySettings, Error> {
        let EntitySpec { requires_session, lock_duration, max_delivery_count, .. } = self.address(name)?.0.spec;
        Ok(EntitySettings { requires_session, lock_duration, max_delivery_count })
    }

    /// The entity, if it can be received from.
    pub(super) fn source(&self, name: &EntityName) -> Result<Arc<Entity>, Error> {
        let entity = self.get(name)?;
        let problem = match &entity.spec {
            spec if spec.kind == EntityKind::Topic => "it is a topic; use one of its subscriptions",
            spec if spec.forward_to.is_some() => "its messages are forwarded",
            spec if !spec.status.receives() => "its status disables receiving",
            _ => return Ok(entity),
        };
        Err(Error::Refused(format!("cannot receive from {name}: {problem}")))
    }

    /// By index, and therefore with tombstones.
    pub(super) fn all(&self) -> &[Arc<Entity>] {
        &self.entities
    }

    pub(super) fn existing(&self) -> impl Iterator<Item = &Arc<Entity>> {
        self.entities.iter().filter(|entity| !entity.is_deleted())
    }

    /// The entity of a stored row. A conflict if it is newer than this catalog.
    pub(super) fn by_id(&self, id: i32) -> Result<&Entity, sprag_store::Error> {
        let entity = usize::try_from(id - 1).ok().and_then(|index| self.entities.get(index));
        entity.map(Arc::as_ref).ok_or(sprag_store::Error::StateConflict)
    }

    /// Whether a message sent to the entity can reach one with `max_size`.
    pub(super) fn is_limited(&self, index: EntityIndex) -> bool {
        let entity = &self.topology.entities[index];
        entity.spec.max_size.is_some()
            || entity.forward_to.iter().chain(&entity.subscriptions).any(|to| self.is_limited(*to))
    }

    /// The catalog after a declaration.
    pub(super) fn merge(&self, declared: &[EntitySpec]) -> Result<Self, DeclareError> {
        let mut specs = Vec::from_iter(self.entities.iter().map(|entity| entity.spec.clone()));
        for spec in declared {
            let name = spec.name.as_str().to_lowercase();
            match specs.iter_mut().find(|old| old.name.as_str().to_lowercase() == name) {
                Some(old) => {
                    old.check_kind(spec)?;
                    *old = EntitySpec { name: old.name.clone(), ..spec.clone() };
                }
                None => specs.push(spec.clone()),
            }
        }
        let merged = self.successor(self.version + 1, specs)?;
        merged.topology.check()?;
        declared.iter().try_for_each(|spec| merged.topology.check_targets(spec))?;
        Ok(merged)
    }
}

fn compile(spec: &EntitySpec) -> Result<sprag_entities::Entity, DeclareError> {
    let mut rules = match &spec.kind {
        EntityKind::Subscription(filter) if spec.rules.is_empty() => vec![RuleSpec::new(DEFAULT_RULE, filter.clone())],
        _ => spec.rules.clone(),
    };
    let entity = spec.name.clone();
    if rules.len() > MAX_RULES {
        return Err(DeclareError::Invalid { entity, problem: format!("it has more than {MAX_RULES} rules") });
    }
    rules.sort_by(|a, b| a.name.cmp(&b.name));
    let rules = rules.into_iter().map(|rule| rule.check().and_then(|()| rule.compile(Timestamp(0))));
    let rules = rules.collect::<Result<_, _>>().map_err(|error| DeclareError::Filter { entity, error })?;
    let entity = sprag_entities::Entity { rules, ..sprag_entities::Entity::new(spec.clone(), Timestamp(0)) };
    entity.set_gone(is_tombstone(spec));
    Ok(entity)
}

//! The declared entities: stored in `sprag_entity`, and cached by each host as an immutable [`Catalog`].

use std::sync::Arc;

use sprag_core::{ids::EntityName, time::Timestamp};
use sprag_entities::{
    DEFAULT_RULE, DeclareError, EntityIndex, EntityKind, EntitySpec, EntityStatus, Letters, MAX_RULES, RuleSpec,
    Topology, UnmatchedLog,
};
use sprag_sql::common::fault::Fault;
use sprag_transport::Error;

use super::{PostgresEngine, send::Observed, transport_error, upkeep};
use crate::{
    connections::{Around, Step},
    driver::{ReadColumn as _, Text},
};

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

    /// A disabled queue under a new name. Hosts of release 0.2.0 load it like any other, and route nothing to it.
    fn tombstone(&self) -> EntitySpec {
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
    fn successor(&self, version: i64, specs: Vec<EntitySpec>) -> Result<Self, DeclareError> {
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
    fn merge(&self, declared: &[EntitySpec]) -> Result<Self, DeclareError> {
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

    fn save(&self, entity: &Entity) -> Result<Step<'static>, sprag_store::Error> {
        let spec = &entity.spec;
        let json = serde_json::to_string(spec).map_err(|error| sprag_store::Error::Invalid(error.to_string()))?;
        let topic = spec.topic_name().and_then(|name| self.topology.position(&name.into()));
        let size = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        Ok(Step {
            sql: SAVE,
            values: vec![
                Box::new(entity.id),
                Box::new(spec.name.as_str().to_lowercase()),
                Box::new(self.version),
                Box::new(json),
                Box::new(Text(spec.name.clone())),
                Box::new(topic.map(|index| self.entities[index].id)),
                Box::new(spec.status.sends()),
                Box::new(spec.requires_session),
                Box::new(size(spec.max_message_size)),
                Box::new(spec.max_size.map(size)),
                Box::new(spec.forward_to.is_some()),
            ],
        })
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

const LOAD: &str = "SELECT version, name, spec FROM sprag_entity ORDER BY id";

/// Waits for the sends that were routed with the previous catalog.
const LOCK: &str = "SELECT pg_advisory_xact_lock('sprag_entity'::regclass::integer, 0)";
const CHECK_VERSION: &str = "SELECT sprag_check_routes($1, '{}')";
const CHECK_EMPTY: &str = "SELECT sprag_raise('SP002', 'the entity is no longer empty') FROM sprag_depth \
     WHERE entity = $1 AND part <= 2 HAVING sum(messages) > 0";
const COUNT: &str = "SELECT coalesce(sum(messages), 0)::bigint FROM sprag_depth WHERE entity = $1 AND part <= $2";

const SAVE: &str = "INSERT INTO sprag_entity VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11) \
     ON CONFLICT (id) DO UPDATE SET name = $2, version = $3, spec = $4, declared_name = $5, topic = $6, \
     accepts_sends = $7, requires_session = $8, max_message_size = $9, max_size = $10, forwards = $11";

impl PostgresEngine {
    /// Adds or updates entities for all hosts, all or none. The latest declaration of an entity wins. Entities that it
    /// omits stay as they are.
    pub async fn declare(&self, specs: Vec<EntitySpec>) -> Result<(), DeclareError> {
        specs.iter().try_for_each(EntitySpec::validate)?;
        loop {
            self.load_catalog().await?;
            match self.try_declare(&specs).await {
                // Another host has made progress, so this ends.
                Err(DeclareError::Store(sprag_store::Error::StateConflict)) => {}
                result => return result,
            }
        }
    }

    async fn try_declare(&self, specs: &[EntitySpec]) -> Result<(), DeclareError> {
        let current = self.catalog();
        let (merged, mut steps) = (current.merge(specs)?, Vec::new());
        for entity in merged.all() {
            match current.entities.get(entity.index()) {
                Some(old) if old.spec == entity.spec => continue,
                Some(old) if old.spec.check_change(&entity.spec, 1).is_err() => {
                    old.spec
                        .check_change(&entity.spec, self.count_through(entity.id, super::lane::part::PARKED).await?)?;
                    steps.push(Step { sql: CHECK_EMPTY, values: vec![Box::new(entity.id)] });
                }
                _ => {}
            }
            steps.push(merged.save(entity)?);
        }
        if steps.is_empty() { Ok(()) } else { self.replace_catalog(merged, steps).await }
    }

    /// Deletes an entity for all hosts; a topic with its subscriptions. Its messages become unreachable at once, and
    /// upkeep purges those that exceed one batch. Declaring the name again creates an empty entity.
    pub async fn remove_entity(&self, name: &EntityName) -> Result<(), DeclareError> {
        loop {
            self.load_catalog().await?;
            match self.try_remove(name).await {
                Err(DeclareError::Store(sprag_store::Error::StateConflict)) => {}
                result => break result?,
            }
        }
        if let Err(error) = upkeep::purge_deleted(self).await {
            tracing::warn!(entity = %name, %error, "cannot purge the messages of a deleted entity; upkeep will retry");
        }
        Ok(())
    }

    async fn try_remove(&self, name: &EntityName) -> Result<(), DeclareError> {
        let current = self.catalog();
        let index = current.topology.position(name).ok_or_else(|| DeclareError::NoSuchEntity(name.clone()))?;
        let removed = [&[index], &current.topology.entities[index].subscriptions[..]].concat();
        let spec = |it: &Arc<Entity>| if removed.contains(&it.index()) { it.tombstone() } else { it.spec.clone() };
        let next = current.successor(current.version + 1, current.entities.iter().map(spec).collect())?;
        let steps = removed.iter().map(|&index| next.save(&next.entities[index])).collect::<Result<_, _>>()?;
        self.replace_catalog(next, steps).await
    }

    /// Commits the `steps` that store `next`. A conflict if the stored catalog is no longer its predecessor.
    async fn replace_catalog(&self, next: Catalog, mut steps: Vec<Step<'static>>) -> Result<(), DeclareError> {
        steps.insert(0, Step { sql: LOCK, values: Vec::new() });
        steps.insert(1, Step { sql: CHECK_VERSION, values: vec![Box::new(next.version - 1)] });
        self.call(|connection| Box::pin(async move { connection.together(Around::Both, &steps).await })).await?;
        self.install(next);
        self.0.wake.notify([upkeep::HINT]);
        Ok(())
    }

    /// The number of messages in the entity's parts up to and including `last`.
    pub(super) async fn count_through(&self, entity: i32, last: i16) -> Result<u64, sprag_store::Error> {
        let count = self.call(move |connection| {
            Box::pin(async move { Ok(connection.rows(COUNT, &[&entity, &last]).await?[0].read::<i64>(0)?) })
        });
        Ok(count.await?.unsigned_abs())
    }

    /// Like [`Catalog::get`], but also finds an entity that another host has just declared.
    pub(super) async fn entity(&self, name: &EntityName) -> Result<Arc<Entity>, Error> {
        if self.catalog().get(name).is_err() {
            self.load_catalog().await.map_err(transport_error)?;
        }
        self.catalog().get(name)
    }

    /// Brings the cached catalog up to date.
    pub(super) async fn load_catalog(&self) -> Result<(), sprag_store::Error> {
        self.observe(Vec::new()).await.map(drop)
    }

    pub(super) async fn read_catalog(&self) -> Result<(), sprag_store::Error> {
        let current = self.catalog();
        let loaded = self.call(|connection| {
            Box::pin(async move {
                let (mut version, mut specs) = (0, Vec::new());
                for row in connection.rows(LOAD, &[]).await? {
                    version = row.read::<i64>(0)?.max(version);
                    let (name, spec): (&str, _) = (row.read(1)?, serde_json::from_str(row.read(2)?));
                    specs.push(spec.map_err(|error| Fault::Unreadable(format!("entity {name}: {error}")))?);
                }
                current.successor(version, specs).map_err(|error| Fault::Unreadable(error.to_string()))
            })
        });
        loaded.await.map(|catalog| self.install(catalog))
    }

    fn install(&self, catalog: Catalog) {
        let mut current = self.0.catalog.write();
        if catalog.version > current.version {
            *current = Arc::new(catalog);
        }
    }
}

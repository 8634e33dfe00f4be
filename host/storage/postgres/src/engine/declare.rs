//! Changes the stored entities. A change commits only if no other host has changed them since they were read.

use std::sync::Arc;

use sprag_core::ids::EntityName;
use sprag_entities::{DeclareError, EntitySpec};

use super::{
    catalog::{Catalog, Entity},
    handle::PostgresEngine,
    lane::part,
    upkeep::{self, deleted::purge_deleted},
};
use crate::{connections::Step, driver::Text};

/// Waits for the sends that were routed with the previous catalog.
const LOCK: &str = "SELECT pg_advisory_xact_lock('sprag_entity'::regclass::integer, 0)";
const CHECK_VERSION: &str = "SELECT sprag_check_routes($1, '{}')";
const CHECK_EMPTY: &str = "SELECT sprag_raise('SP002', 'the entity is no longer empty') FROM sprag_depth \
     WHERE entity = $1 AND part <= 2 HAVING sum(messages) > 0";

const SAVE: &str = "INSERT INTO sprag_entity VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11) \
     ON CONFLICT (id) DO UPDATE SET name = $2, version = $3, spec = $4, declared_name = $5, topic = $6, \
     accepts_sends = $7, requires_session = $8, max_message_size = $9, max_size = $10, forwards = $11";

type Inherit<'a> = dyn Fn(&mut EntitySpec, &EntitySpec) + Sync + 'a;

impl PostgresEngine {
    /// Adds or updates entities for all hosts, all or none. The latest declaration of an entity wins. Entities that it
    /// omits stay as they are.
    pub async fn declare(&self, specs: Vec<EntitySpec>) -> Result<(), DeclareError> {
        self.declare_inheriting(specs, &|_, _| {}).await
    }

    /// As [`Self::declare`], but `inherit` can copy settings from an entity's stored spec, its second argument. No other
    /// host changes the entity in between.
    pub async fn declare_inheriting(&self, specs: Vec<EntitySpec>, inherit: &Inherit<'_>) -> Result<(), DeclareError> {
        specs.iter().try_for_each(EntitySpec::validate)?;
        loop {
            self.queues.load_catalog().await?;
            match self.try_declare(specs.clone(), inherit).await {
                // Another host has made progress, so this ends.
                Err(DeclareError::Store(sprag_store::Error::StateConflict)) => {}
                result => return result,
            }
        }
    }

    /// The entity's current settings, if it exists.
    pub async fn find_entity(&self, name: &EntityName) -> Result<Option<EntitySpec>, DeclareError> {
        self.queues.load_catalog().await?;
        let catalog = self.queues.catalog();
        Ok(catalog.topology.position(name).map(|index| catalog.all()[index].spec.clone()))
    }

    async fn try_declare(&self, mut specs: Vec<EntitySpec>, inherit: &Inherit<'_>) -> Result<(), DeclareError> {
        let current = self.queues.catalog();
        for spec in &mut specs {
            if let Some(index) = current.topology.position(&spec.name) {
                inherit(spec, &current.all()[index].spec);
            }
        }
        let (merged, mut steps) = (current.merge(&specs)?, Vec::new());
        for entity in merged.all() {
            match current.all().get(entity.index()) {
                Some(old) if old.spec == entity.spec => continue,
                Some(old) if old.spec.check_change(&entity.spec, 1).is_err() => {
                    old.spec.check_change(&entity.spec, self.queues.count_through(entity.id, part::PARKED).await?)?;
                    steps.push(Step { sql: CHECK_EMPTY, values: vec![Box::new(entity.id)] });
                }
                _ => {}
            }
            steps.push(save(&merged, entity)?);
        }
        if steps.is_empty() { Ok(()) } else { self.replace_catalog(merged, steps).await }
    }

    /// Deletes an entity for all hosts; a topic with its subscriptions. Its messages become unreachable at once, and
    /// upkeep purges those that exceed one batch. Declaring the name again creates an empty entity.
    pub async fn remove_entity(&self, name: &EntityName) -> Result<(), DeclareError> {
        loop {
            self.queues.load_catalog().await?;
            match self.try_remove(name).await {
                Err(DeclareError::Store(sprag_store::Error::StateConflict)) => {}
                result => break result?,
            }
        }
        if let Err(error) = purge_deleted(&self.queues).await {
            tracing::warn!(entity = %name, %error, "cannot purge the messages of a deleted entity; upkeep will retry");
        }
        Ok(())
    }

    async fn try_remove(&self, name: &EntityName) -> Result<(), DeclareError> {
        let current = self.queues.catalog();
        let index = current.topology.position(name).ok_or_else(|| DeclareError::NoSuchEntity(name.clone()))?;
        let removed = [&[index], &current.topology.entities[index].subscriptions[..]].concat();
        let spec = |it: &Arc<Entity>| if removed.contains(&it.index()) { it.tombstone() } else { it.spec.clone() };
        let next = current.successor(current.version + 1, current.all().iter().map(spec).collect())?;
        let steps = removed.iter().map(|&index| save(&next, &next.all()[index])).collect::<Result<_, _>>()?;
        self.replace_catalog(next, steps).await
    }

    /// Commits the `steps` that store `next`. A conflict if the stored catalog is no longer its predecessor.
    async fn replace_catalog(&self, next: Catalog, mut steps: Vec<Step<'static>>) -> Result<(), DeclareError> {
        steps.insert(0, Step { sql: LOCK, values: Vec::new() });
        steps.insert(1, Step { sql: CHECK_VERSION, values: vec![Box::new(next.version - 1)] });
        self.queues.transaction(steps).await?;
        self.queues.install(next);
        self.queues.0.wake.notify([upkeep::HINT]);
        Ok(())
    }
}

pub(super) fn save(catalog: &Catalog, entity: &Entity) -> Result<Step<'static>, sprag_store::Error> {
    let spec = &entity.spec;
    let json = serde_json::to_string(spec).map_err(|error| sprag_store::Error::Invalid(error.to_string()))?;
    let topic = spec.topic_name().and_then(|name| catalog.topology.position(&name.into()));
    let size = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
    Ok(Step {
        sql: SAVE,
        values: vec![
            Box::new(entity.id),
            Box::new(spec.name.as_str().to_lowercase()),
            Box::new(catalog.version),
            Box::new(json),
            Box::new(Text(spec.name.clone())),
            Box::new(topic.map(|index| catalog.all()[index].id)),
            Box::new(spec.status.sends()),
            Box::new(spec.requires_session),
            Box::new(size(spec.max_message_size)),
            Box::new(spec.max_size.map(size)),
            Box::new(spec.forward_to.is_some()),
        ],
    })
}

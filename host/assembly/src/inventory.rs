//! Finds the entities that an engine still holds after they were removed from the configuration.

use std::{collections::BTreeSet, sync::Arc};

use sprag_api::{
    Error,
    entities::{Entity, EntityOrigin},
};
use sprag_config::Config;
use sprag_core::ids::EntityName;
use sprag_embedded::{DeclareError, StoredEntity};
use sprag_macros::async_trait;
use sprag_operations::entities::{Declared, EntityStore};
use sprag_postgres::PostgresEngine;

use crate::{databases, engine::HostEngine, entities, failure::Failure, shared, terminal};

pub(crate) struct Inventory {
    engine: HostEngine,
    declared: Declared,
}

impl Inventory {
    /// Logs the removed entities. Call this after the configuration has been declared.
    pub(crate) async fn start(engine: &HostEngine, config: &Config) -> Result<Arc<Self>, Failure> {
        let this = Self { engine: engine.clone(), declared: declared(config) };
        for warning in warnings(&this.declared, &this.inventory().await.map_err(shared::unavailable)?) {
            tracing::warn!("{warning}");
        }
        Ok(Arc::new(this))
    }

    pub(crate) fn names(&self) -> BTreeSet<EntityName> {
        self.declared.names()
    }
}

#[async_trait]
impl EntityStore for Inventory {
    fn declared(&self) -> &Declared {
        &self.declared
    }

    async fn inventory(&self) -> Result<Vec<StoredEntity>, Error> {
        match &self.engine {
            HostEngine::Embedded(engine) => Ok(engine.inventory()),
            HostEngine::Postgres(engine, _) => Ok(engine.inventory().await?),
        }
    }

    async fn delete(&self, name: &EntityName) -> Result<(), Error> {
        let removed = match &self.engine {
            HostEngine::Embedded(engine) => engine.remove_entity(name).await,
            HostEngine::Postgres(engine, _) => engine.remove_entity(name).await,
        };
        removed.map_err(|error| match error {
            DeclareError::Store(error) => error.into(),
            DeclareError::NoSuchEntity(_) => Error::NotFound(error.to_string()),
            other => Error::Invalid(other.to_string()),
        })
    }

    async fn count_failed_staged(&self) -> Result<u64, Error> {
        match &self.engine {
            HostEngine::Embedded(_) => Ok(0),
            HostEngine::Postgres(engine, _) => Ok(engine.count_failed_staged().await?),
        }
    }

    fn advice(&self, entity: &Entity) -> String {
        advice(entity)
    }
}

/// Why the engine's entities cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    #[error(transparent)]
    Embedded(#[from] sprag_embedded::LoadError),
    #[error(transparent)]
    Postgres(#[from] sprag_postgres::OpenError),
}

/// A warning for each removed entity. Changes nothing, and works whether or not a host is running.
pub async fn check(config: &Config) -> Result<Vec<String>, CheckError> {
    let declared = declared(config);
    let stored = match &config.host.engine {
        None => {
            let is_removed = |stored: &StoredEntity| declared.describe(stored).origin == EntityOrigin::Removed;
            sprag_embedded::read_inventory(&config.host.data, is_removed)?
        }
        Some(name) => {
            let options = databases::postgres_options(config, name, &config.stores[name]);
            PostgresEngine::read_inventory(&options).await?
        }
    };
    Ok(warnings(&declared, &stored))
}

fn declared(config: &Config) -> Declared {
    entities::specs(config).iter().map(|spec| &spec.name).collect()
}

fn warnings(declared: &Declared, stored: &[StoredEntity]) -> Vec<String> {
    let entities = stored.iter().map(|stored| declared.describe(stored));
    entities.filter(|entity| entity.origin == EntityOrigin::Removed).map(|entity| advice(&entity)).collect()
}

fn advice(entity: &Entity) -> String {
    let kind = &entity.kind;
    let name = terminal::quote(entity.entity.as_str());
    format!(
        "{kind} {name} is not in the configuration, but still exists with {} and accepts more; declare it again, or \
         run `sprag entities delete {name}`",
        entity.contents()
    )
}

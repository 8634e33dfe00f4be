//! Compares the engine's entities with the configurations of the running hosts, and deletes those that none declares.
//!
//! Starting a host never deletes an entity: a mistake in the configuration, or a rollback, must not lose messages.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use sprag_api::{
    Caller, Entities, Error, Result,
    entities::{DeleteEntity, Entity, EntityDeletion, EntityOrigin},
    view::{HealthCheck, Listing},
};
use sprag_core::ids::EntityName;
use sprag_endpoints::{AuditWriter, EndpointDirectory};
use sprag_entities::{EntityKind, StoredEntity};
use sprag_macros::async_trait;

use crate::{
    cluster::Cluster,
    recovery::{engine::WorkflowEngine, pass::RecoveryPass},
};

/// Other checks report an engine that does not respond.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// The entities of a host's engine.
#[async_trait]
pub trait EntityStore: Send + Sync + 'static {
    /// The entities in this host's configuration.
    fn declared(&self) -> &Declared;
    async fn inventory(&self) -> Result<Vec<StoredEntity>>;
    async fn delete(&self, name: &EntityName) -> Result<()>;
    /// The number of messages from SQL that could not be routed.
    async fn count_failed_staged(&self) -> Result<u64>;
    /// The warning about a removed entity, with the command that deletes it.
    fn advice(&self, entity: &Entity) -> String;
}

/// A set of entity names, which compare without case.
#[derive(Debug, Clone, Default)]
pub struct Declared(BTreeSet<EntityName>);

impl<'a> FromIterator<&'a EntityName> for Declared {
    fn from_iter<I: IntoIterator<Item = &'a EntityName>>(names: I) -> Self {
        Self(names.into_iter().map(|name| fold(name.as_str())).collect())
    }
}

impl Declared {
    pub fn names(&self) -> BTreeSet<EntityName> {
        self.0.clone()
    }

    fn contains(&self, name: &EntityName) -> bool {
        self.0.contains(&fold(name.as_str()))
    }

    /// Describes a stored entity from the view of this configuration alone.
    pub fn describe(&self, stored: &StoredEntity) -> Entity {
        let StoredEntity { ref spec, was_declared, active, scheduled, parked, dead_letters } = *stored;
        let kind = match spec.kind {
            EntityKind::Queue => "queue",
            EntityKind::Topic => "topic",
            EntityKind::Subscription(_) => "subscription",
        };
        let origin = match (self.contains(&spec.name), was_declared) {
            (true, _) => EntityOrigin::Configuration,
            (false, true) => EntityOrigin::Removed,
            (false, false) => EntityOrigin::Administration,
        };
        Entity { entity: spec.name.clone(), kind: kind.to_owned(), origin, active, scheduled, parked, dead_letters }
    }
}

fn fold(name: &str) -> EntityName {
    name.to_lowercase().into()
}

pub(crate) struct EntityService {
    pub(crate) directory: EndpointDirectory,
    pub(crate) audit: AuditWriter,
    pub(crate) store: Option<Arc<dyn EntityStore>>,
    pub(crate) workflows: Option<WorkflowEngine>,
    pub(crate) cluster: Option<Arc<Cluster>>,
}

impl EntityService {
    fn entity_store(&self) -> Result<&dyn EntityStore> {
        self.store.as_deref().ok_or_else(|| Error::Invalid("this host has no engine of its own".to_owned()))
    }

    /// The checks `entities` and `staged`, which appear only while they fail. Neither affects readiness.
    pub(super) async fn checks(&self) -> Vec<HealthCheck> {
        let Some(store) = &self.store else { return Vec::new() };
        let found = tokio::time::timeout(CHECK_TIMEOUT, async {
            tokio::try_join!(self.inventory(), store.count_failed_staged())
        });
        let (inventory, failed) = match found.await.unwrap_or_else(|late| Err(Error::Unavailable(late.to_string()))) {
            Ok(found) => found,
            Err(error) => {
                tracing::debug!(%error, "cannot check for removed entities and failed staged messages");
                return Vec::new();
            }
        };
        let removed = inventory.iter().filter(|(_, entity)| entity.origin == EntityOrigin::Removed);
        let removed = Vec::from_iter(removed.map(|(_, entity)| store.advice(entity)));
        let reasons = [
            ("entities", (!removed.is_empty()).then(|| removed.join(". Also, "))),
            (
                "staged",
                (failed > 0).then(|| {
                    format!(
                        "{failed} of the messages from sprag_send could not be routed; see SELECT id, error FROM \
                     sprag_staged WHERE error IS NOT NULL"
                    )
                }),
            ),
        ];
        let failing = reasons.into_iter().filter(|(_, reason)| reason.is_some());
        failing.map(|(name, reason)| HealthCheck { name: name.to_owned(), ok: false, needed: false, reason }).collect()
    }

    /// Deleting a workflow's queue would leave it without its signals, and its callers without an answer.
    async fn refuse_if_workflows_run(&self, entities: &Declared) -> Result<()> {
        let Some(engine) = &self.workflows else { return Ok(()) };
        let mut sources = engine.sources().await?;
        sources.retain(|_, source| entities.contains(source));
        let Some(running) = engine.scan(sources).next().await? else { return Ok(()) };
        Err(Error::Conflict(format!(
            "cannot delete {:?}: endpoint {} has running workflows, such as {} in session {:?}; declare the endpoint \
             again and cancel them, or erase them with `sprag forget`",
            running.source, running.endpoint, running.workflow.event_type, running.workflow.session
        )))
    }

    async fn answer_callers(&self, deleted: &Declared) -> Result<()> {
        let Some(engine) = &self.workflows else { return Ok(()) };
        let sources = engine.sources().await?;
        let mut pass = RecoveryPass::new(engine, &sources);
        let mut scan = engine.scan(sources.clone());
        while let Some(caller) = scan.next().await? {
            for sent in caller.workflow.unanswered_calls() {
                if deleted.contains(&sent.entity) {
                    pass.recover_call(&caller, sent).await?;
                }
            }
        }
        Ok(())
    }

    /// The entities as the engine stores them. Empty if the host has no engine.
    pub(crate) async fn stored(&self) -> Result<Vec<StoredEntity>> {
        match &self.store {
            Some(store) => store.inventory().await,
            None => Ok(Vec::new()),
        }
    }

    async fn inventory(&self) -> Result<Vec<(StoredEntity, Entity)>> {
        let store = self.entity_store()?;
        let describe = |stored| {
            let entity = store.declared().describe(&stored);
            (stored, entity)
        };
        let mut entities = Vec::from_iter(store.inventory().await?.into_iter().map(describe));
        let others = match &self.cluster {
            Some(cluster) if entities.iter().any(|(_, it)| it.origin == EntityOrigin::Removed) => {
                cluster.remote_entities().await?
            }
            _ => BTreeSet::new(),
        };
        let elsewhere = Declared::from_iter(&others);
        for (_, entity) in &mut entities {
            if entity.origin == EntityOrigin::Removed && elsewhere.contains(&entity.entity) {
                entity.origin = EntityOrigin::OtherHost;
            }
        }
        Ok(entities)
    }
}

#[async_trait]
impl Entities for EntityService {
    async fn entities(&self) -> Result<Listing<Entity>> {
        Ok(Listing::whole(self.inventory().await?.into_iter().map(|(_, entity)| entity).collect()))
    }

    async fn check_entity(&self, entity: &EntityName) -> Result<()> {
        self.directory.transport_of(entity).await.map(drop)
    }

    async fn delete_entity(&self, request: DeleteEntity, caller: &Caller) -> Result<EntityDeletion> {
        let DeleteEntity { entity: ref name, dry_run, reason } = request;
        let entities = self.inventory().await?;
        let key = fold(name.as_str());
        let (doomed, remaining): (Vec<_>, Vec<_>) = entities.into_iter().partition(|(StoredEntity { spec, .. }, _)| {
            fold(spec.name.as_str()) == key || spec.topic_name().is_some_and(|topic| fold(topic) == key)
        });
        let entities = Vec::from_iter(doomed.into_iter().map(|(_, entity)| entity));
        if entities.is_empty() {
            return Err(Error::NotFound(format!(
                "the host's engine has no entity {name:?}; `sprag entities` lists them"
            )));
        }
        if let Some(problem) = entities.iter().find_map(|entity| obstacle(entity, &remaining)) {
            return Err(Error::Conflict(format!("cannot delete {name:?}: {problem}")));
        }
        let names = Declared::from_iter(entities.iter().map(|entity| &entity.entity));
        self.refuse_if_workflows_run(&names).await?;
        let mut audit_error = None;
        if !dry_run {
            self.entity_store()?.delete(name).await?;
            let messages = entities.iter().map(Entity::messages).sum();
            let target = entities[0].entity.to_string();
            audit_error =
                self.audit.record_done(None, caller, "delete-entity", target, reason, messages).await.audit_error;
            if let Err(error) = self.answer_callers(&names).await {
                tracing::warn!(entity = %name, %error, "cannot answer the calls to a deleted entity; retrying later");
            }
        }
        Ok(EntityDeletion { entities, dry_run, audit_error })
    }
}

/// Why the entity must stay.
fn obstacle(entity: &Entity, remaining: &[(StoredEntity, Entity)]) -> Option<String> {
    let name = &entity.entity;
    match entity.origin {
        EntityOrigin::Configuration => Some(format!(
            "this host's configuration declares {name:?}; remove it from sprag.toml and restart the host first"
        )),
        EntityOrigin::OtherHost => Some(format!(
            "another running host declares {name:?}; finish the deployment first. A host that has crashed counts as \
             running for 15 s"
        )),
        _ => remaining.iter().filter(|(_, other)| other.origin != EntityOrigin::Removed).find_map(|(other, _)| {
            let targets = Declared::from_iter(other.spec.forward_to.iter().chain(&other.spec.forward_dead_letters_to));
            targets.contains(name).then(|| format!("{:?} forwards to {name:?}; change that first", other.spec.name))
        }),
    }
}

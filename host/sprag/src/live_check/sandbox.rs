//! The temporary entities, schemas and directory of one live check.

use std::{fmt, io, path::Path as FilePath, time::Duration};

use sprag_assembly::{databases, engine::HostEngine, hostfile, namespaces, resources::Resources};
use sprag_config::{Config, Endpoint, Queue, StoreKind, StoreRef, Subscription, Topology};
use sprag_core::{format::nimbus, ids::EntityName};
use sprag_servicebus::{
    administration::{Administration, Path},
    topology,
};
use sprag_store::inbox::Inbox;
use sprag_worker::{EndpointConfig, Named};
use tempfile::TempDir;

use super::report::StepError;

pub(super) struct CheckSandbox {
    /// The user's connection settings, with one endpoint and only temporary names.
    config: Config,
    directory: TempDir,
    engine: Option<HostEngine>,
    /// In order of creation.
    resources: Vec<Resource>,
}

enum Resource {
    Entity(Administration, Path),
    Schema {
        store: String,
        schema: String,
    },
    /// A Cosmos DB container costs provisioned throughput, so the check uses the existing one.
    InboxRecords(Named<dyn Inbox>),
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Entity(_, path) => write!(f, "{path}"),
            Self::Schema { store, schema } => write!(f, "schema {schema} in [store.{store}]"),
            Self::InboxRecords(inbox) => write!(f, "inbox records in [store.{}]", inbox.name),
        }
    }
}

impl CheckSandbox {
    pub(super) fn new(original: &Config, model: &Endpoint) -> io::Result<Self> {
        let name = format!("sprag_check_{}", hostfile::random_hex(6));
        let directory = tempfile::Builder::new().prefix(&name).tempdir()?;
        let endpoint = rename(model, &name);
        let mut config = original.clone();
        config.host.data = directory.path().join("data");
        config.topics.clear();
        config.queues = Vec::from_iter(original.source_of(model).map(|source| Queue {
            name: endpoint.source.clone(),
            ttl: None,
            duplicate_window: None,
            max_message_size: 1 << 18,
            forward_to: None,
            forward_dead_letters_to: None,
            rules: Vec::new(),
            ..source.clone()
        }));
        config.servicebus.retain(|name, _| model.remote.as_ref().is_some_and(|remote| remote.transport == *name));
        config.rabbitmq.clear();
        config.kafka.clear();
        let engine = config.host.engine.clone().map(StoreRef::Named);
        let used = [Some(&model.store), model.inbox_beside(), engine.as_ref()];
        config.stores.retain(|name, _| used.contains(&Some(&StoreRef::Named(name.clone()))));
        // Numbered, because two stores can be in one database.
        for (number, database) in (1..).zip(config.stores.values_mut()) {
            database.auto_create_table = database.kind != StoreKind::Cosmos;
            database.schema = database.auto_create_table.then(|| format!("{name}_{number}"));
            database.inbox_schema.clone_from(&database.schema);
            database.sql_role = None;
            database.sql_as_store = false;
            database.pool = Some(4);
        }
        config.endpoints = vec![endpoint];
        Ok(Self { config, directory, engine: None, resources: Vec::new() })
    }

    pub(super) fn endpoint(&self) -> &Endpoint {
        &self.config.endpoints[0]
    }

    pub(super) fn directory(&self) -> &FilePath {
        self.directory.path()
    }

    pub(super) fn has_sessions(&self) -> bool {
        self.config.has_sessions(self.endpoint())
    }

    /// The entity that test messages are sent to.
    pub(super) fn entry(&self) -> &EntityName {
        let subscription = self.endpoint().remote.as_ref().and_then(|remote| remote.subscription.as_ref());
        subscription.map_or(&self.endpoint().source, |subscription| &subscription.topic)
    }

    pub(super) fn describe(&self) -> String {
        let names: Vec<_> = self.resources.iter().map(Resource::to_string).collect();
        if names.is_empty() { "a temporary data directory".to_owned() } else { names.join(", ") }
    }

    /// Call [`CheckSandbox::remove`] afterwards, also if this fails.
    pub(super) async fn create(&mut self) -> Result<EndpointConfig, StepError> {
        self.create_entities().await?;
        let config = &self.config;
        for (store, database) in &config.stores {
            let Some(schema) = database.schema.clone() else { continue };
            let created = databases::create_schema(config, store, database).await;
            created.map_err(|problem| format!("[store.{store}]: {}", problem.text()))?;
            self.resources.push(Resource::Schema { store: store.clone(), schema });
        }
        let engine = self.engine.insert(HostEngine::open(config).await.map_err(|failure| failure.text)?);
        engine.declare(config).await.map_err(|failure| failure.text)?;
        let membership = sprag_store::membership::Membership::generate();
        let parts = Resources::build(engine, membership, config).await.map_err(|failure| failure.text)?;
        let endpoint = parts.endpoint(&config.endpoints[0], config);
        if config.stores.values().any(|database| database.kind == StoreKind::Cosmos) {
            self.resources.push(Resource::InboxRecords(endpoint.inbox_at.clone()));
        }
        Ok(EndpointConfig { resolver: None, sql: None, ..endpoint })
    }

    async fn create_entities(&mut self) -> Result<(), StepError> {
        let Some((name, namespace)) = self.config.servicebus.first_key_value() else { return Ok(()) };
        let administration = namespaces::administration(name, namespace).map_err(|failure| failure.text)?;
        let mut wanted = namespaces::wanted(&self.config, name);
        // NimBus's topology includes the shared Resolver topic and a subscription that forwards to it.
        wanted.retain(|entity| {
            let path = entity.path.name();
            path.as_str().starts_with(self.endpoint().name.as_str()) && !path.as_str().ends_with(nimbus::RESOLVER)
        });
        // Subscriptions are deleted with their topic.
        for entity in wanted.iter().filter(|entity| !matches!(entity.path, Path::Subscription { .. })) {
            if administration.exists(&entity.path).await? {
                return Err(format!("{} already exists", entity.path).into());
            }
            // Listed before the request, which can take effect even if it reports an error.
            self.resources.push(Resource::Entity(administration.clone(), entity.path.clone()));
        }
        topology::apply(&administration, &wanted, &mut |_| {}).await?;
        Ok(())
    }

    /// Returns a message for each resource that could not be removed.
    pub(super) async fn remove(&mut self) -> Vec<String> {
        if let Some(engine) = self.engine.take() {
            engine.close().await;
        }
        let mut leftovers = Vec::new();
        while let Some(resource) = self.resources.pop() {
            if let Err(error) = self.delete(&resource).await {
                leftovers.push(format!("delete {resource} manually: {error}"));
            }
        }
        leftovers
    }

    async fn delete(&self, resource: &Resource) -> Result<(), StepError> {
        match resource {
            Resource::Entity(administration, path) => match administration.delete(path).await {
                Err(error) if error.is_not_found() => {}
                result => result?,
            },
            Resource::Schema { store, .. } => {
                let dropped = databases::drop_schema(&self.config, store, &self.config.stores[store]).await;
                dropped.map_err(|problem| problem.text().to_owned())?;
            }
            Resource::InboxRecords(inbox) => {
                let future = inbox.now().await?.after(Duration::from_secs(3_600));
                while inbox.purge(&self.endpoint().name, future, 100).await? > 0 {}
            }
        }
        Ok(())
    }
}

/// The endpoint with the same kind of source under a new name, and without settings that would filter test messages.
fn rename(model: &Endpoint, name: &str) -> Endpoint {
    let mut endpoint = Endpoint {
        name: name.into(),
        source: name.into(),
        concurrency: Some(sprag_config::Concurrency::Fixed(1)),
        circuit: None,
        limits: Default::default(),
        servicebus: None,
        rabbitmq: None,
        kafka: None,
        formats: Default::default(),
        ..model.clone()
    };
    if let Some(remote) = &mut endpoint.remote {
        remote.duplicate_window = None;
        if let Some(subscription) = &mut remote.subscription {
            *subscription = Subscription { topic: format!("{name}_topic").into(), name: name.into(), filter: None };
        }
        if remote.topology == Topology::Nimbus {
            endpoint.source = topology::nimbus_source_of(&endpoint.name);
        }
    }
    endpoint
}

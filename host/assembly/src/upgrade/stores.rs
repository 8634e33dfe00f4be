//! Opens each kind of store for an upgrade: first for reading, and after its migration for the conversions.

use std::{collections::BTreeMap, fmt::Display, sync::Arc, time::Duration};

use sprag_config::{Config, Database, Endpoint, StoreKind, StoreRef};
use sprag_core::ids::{EndpointName, EntityName};
use sprag_embedded::{Engine, StateReader, Upgrade};
use sprag_postgres::{PostgresEngine, PostgresStore};
use sprag_sqlserver::SqlServerStore;
use sprag_store::{
    State, Store,
    survey::{EventCount, QueuedTypes},
};
use sprag_transport::MessageBrowser;
use tokio::time::{Instant, sleep};

use super::report::{OutdatedStore, REFUSED};
use crate::{
    databases::{Problem, not_opened, postgres_options, sqlserver_options},
    engine::{self, blocking},
    failure::{Exit, Failure},
};

/// A server lists a closed connection until its process has ended.
const DISCONNECT_TIME: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The state of a store with any schema version.
pub(super) struct ReadableStore {
    /// The NAME of `[store.NAME]`, or `None` for the embedded engine.
    pub server: Option<String>,
    pub state: Arc<dyn State>,
    /// The endpoints and namespaces that have state. Empty in a store that cannot be an engine.
    pub endpoints: Vec<EndpointName>,
}

/// A store with the current schema.
pub(super) struct WritableStore {
    pub server: Option<String>,
    pub store: Arc<dyn Store>,
    /// `None` if it needs no upgrade.
    outdated: Option<Backend>,
}

enum Backend {
    Embedded(Engine),
    Postgres(PostgresEngine),
    SqlServer(String),
}

impl WritableStore {
    pub(super) fn is_outdated(&self) -> bool {
        self.outdated.is_some()
    }

    /// Its queues, if it is outdated and can be an engine.
    pub(super) fn outdated_queues(&self) -> Option<&dyn MessageBrowser> {
        match self.outdated.as_ref()? {
            Backend::Embedded(engine) => Some(engine),
            Backend::Postgres(engine) => Some(engine),
            Backend::SqlServer(_) => None,
        }
    }
}

/// The configured stores that have tables.
pub(super) struct WritableStores {
    pub all: Vec<WritableStore>,
    embedded: Option<Engine>,
}

impl WritableStores {
    pub(super) fn get(&self, server: Option<&str>) -> Option<&WritableStore> {
        self.all.iter().find(|store| store.server.as_deref() == server)
    }

    /// Writes the completion marks.
    pub(super) async fn complete(&self, config: &Config) -> Result<(), Failure> {
        for WritableStore { server, outdated, .. } in &self.all {
            let failed = |error| store_failure(server.as_deref(), error);
            match outdated {
                Some(Backend::Embedded(engine)) => engine.complete_upgrade().await.map_err(failed)?,
                Some(Backend::Postgres(engine)) => engine.complete_upgrade().await.map_err(failed)?,
                Some(Backend::SqlServer(name)) => {
                    let options = sqlserver_options(config, name, &config.stores[name]);
                    SqlServerStore::complete_upgrade(&options).await.map_err(refused(name))?;
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Frees the data directory.
    pub(super) async fn close(&self) {
        if let Some(engine) = &self.embedded {
            engine.close().await;
        }
    }
}

pub(super) fn store_failure(server: Option<&str>, error: impl Display) -> Failure {
    match server {
        Some(name) => Failure::failed(format!("[store.{name}]: {error}")).code("SPR0504"),
        None => Failure::failed(format!("the embedded engine: {error}")).code("SPR0406"),
    }
}

fn refused<E: Into<Problem>>(name: &str) -> impl Fn(E) -> Failure {
    move |error| not_opened(name, &error.into())
}

/// Cosmos DB holds only inbox records, whose form has not changed.
fn sql_stores(config: &Config) -> impl Iterator<Item = (&String, &Database)> {
    config.stores.iter().filter(|(_, database)| database.kind != StoreKind::Cosmos)
}

pub(super) fn read_embedded(config: &Config) -> Result<Option<StateReader>, Failure> {
    if config.host.engine.is_some() {
        return Ok(None);
    }
    StateReader::open(&config.host.data).map_err(engine::not_opened)
}

/// The stores that hosts refuse until they are upgraded.
pub(super) async fn outdated(config: &Config) -> Result<Vec<OutdatedStore>, Failure> {
    let mut stores = Vec::new();
    if let Some(reader) = read_embedded(config)?
        && let Some(from) = reader.outdated_version().map_err(engine::not_opened)?
    {
        let to = sprag_embedded::SCHEMA_VERSION;
        stores.push(OutdatedStore { name: "embedded".to_owned(), server: None, from, to, needs_administrator: false });
    }
    for (name, database) in sql_stores(config) {
        let (from, to) = if database.kind == StoreKind::Postgres {
            let from = PostgresStore::outdated_version(&postgres_options(config, name, database)).await;
            (from.map_err(refused(name))?, sprag_postgres::SCHEMA_VERSION)
        } else {
            let from = SqlServerStore::outdated_version(&sqlserver_options(config, name, database)).await;
            (from.map_err(refused(name))?, sprag_sqlserver::SCHEMA_VERSION)
        };
        stores.extend(from.map(|from| OutdatedStore {
            name: name.clone(),
            server: Some(name.clone()),
            from: from.into(),
            to: to.into(),
            needs_administrator: from < to && !database.auto_create_table,
        }));
    }
    Ok(stores)
}

/// The entities of the host's engine if it is among `outdated`, and whether each requires sessions.
pub(super) async fn outdated_entities(
    config: &Config,
    outdated: &[OutdatedStore],
) -> Result<BTreeMap<EntityName, bool>, Failure> {
    if outdated.iter().all(|store| store.server != config.host.engine) {
        return Ok(BTreeMap::new());
    }
    if let Some(name) = &config.host.engine {
        let options = postgres_options(config, name, &config.stores[name]);
        return PostgresStore::stored_entities(&options).await.map_err(refused(name));
    }
    let entities = read_embedded(config)?.map(|reader| reader.entities()).transpose();
    Ok(entities.map_err(|error| store_failure(None, error))?.unwrap_or_default())
}

/// The endpoint's events, if its store is among `outdated`.
pub(super) async fn outdated_events(
    config: &Config,
    outdated: &[OutdatedStore],
    endpoint: &Endpoint,
) -> Result<Vec<EventCount>, Failure> {
    let server = match &endpoint.store {
        StoreRef::Memory(_) => return Ok(Vec::new()),
        StoreRef::Embedded(_) => config.host.engine.as_ref(),
        StoreRef::Named(name) => Some(name),
    };
    if outdated.iter().all(|store| store.server.as_ref() != server) {
        return Ok(Vec::new());
    }
    let Some(name) = server else {
        let counts = read_embedded(config)?.map(|reader| reader.event_counts(&endpoint.name)).transpose();
        return Ok(counts.map_err(|error| store_failure(None, error))?.unwrap_or_default());
    };
    let database = &config.stores[name];
    if database.kind == StoreKind::Postgres {
        PostgresStore::event_counts(&postgres_options(config, name, database), &endpoint.name)
            .await
            .map_err(refused(name))
    } else {
        SqlServerStore::event_counts(&sqlserver_options(config, name, database), &endpoint.name)
            .await
            .map_err(refused(name))
    }
}

/// The active and scheduled messages of the endpoint's source, if that is in the engine, and the engine is outdated.
pub(super) async fn outdated_messages(
    config: &Config,
    outdated: &[OutdatedStore],
    endpoint: &Endpoint,
) -> Result<QueuedTypes, Failure> {
    let types = QueuedTypes::new(endpoint.formats.clone());
    if endpoint.remote.is_some() || outdated.iter().all(|store| store.server != config.host.engine) {
        return Ok(types);
    }
    if let Some(name) = &config.host.engine {
        let options = postgres_options(config, name, &config.stores[name]);
        return PostgresStore::count_queued(&options, &endpoint.source, types).await.map_err(refused(name));
    }
    let Some(reader) = read_embedded(config)? else { return Ok(types) };
    reader.count_queued(&endpoint.source, types).map_err(|error| store_failure(None, error))
}

/// The embedded engine first, and then the others by name. Leaves out those without state of hosts.
pub(super) async fn open_for_reading(config: &Config) -> Result<Vec<ReadableStore>, Failure> {
    let mut stores = Vec::new();
    if let Some(reader) = read_embedded(config)? {
        let endpoints = reader.endpoints().map_err(|error| store_failure(None, error))?;
        stores.push(ReadableStore { server: None, state: Arc::new(reader), endpoints });
    }
    for (name, database) in sql_stores(config) {
        if let Some((store, endpoints)) = open_unchecked(config, name, database).await? {
            stores.push(ReadableStore { server: Some(name.clone()), state: store, endpoints });
        }
    }
    Ok(stores)
}

pub(super) async fn open_unchecked(
    config: &Config,
    name: &str,
    database: &Database,
) -> Result<Option<(Arc<dyn Store>, Vec<EndpointName>)>, Failure> {
    let opened = if database.kind == StoreKind::Postgres {
        PostgresStore::open_unchecked(&postgres_options(config, name, database)).await.map_err(refused(name))?
    } else {
        let store = SqlServerStore::open_unchecked(&sqlserver_options(config, name, database)).await;
        store.map_err(refused(name))?.map(|store| (store, Vec::new()))
    };
    Ok(opened.map(|(store, endpoints)| (Arc::new(store) as _, endpoints)))
}

/// An old host checks the schema only at its start. This process must have closed its own connections.
pub(super) async fn refuse_connected_hosts(config: &Config, outdated: &[OutdatedStore]) -> Result<(), Failure> {
    for name in outdated.iter().filter_map(|store| store.server.as_deref()) {
        let database = &config.stores[name];
        let deadline = Instant::now() + DISCONNECT_TIME;
        loop {
            let is_last = Instant::now() >= deadline;
            let hosts = if database.kind == StoreKind::Postgres {
                PostgresStore::connected_hosts(&postgres_options(config, name, database))
                    .await
                    .map_err(refused(name))?
            } else {
                SqlServerStore::connected_hosts(&sqlserver_options(config, name, database))
                    .await
                    .map_err(refused(name))?
            };
            if hosts.is_empty() {
                break;
            }
            if is_last {
                let text = format!("hosts are still connected to [store.{name}]: {}", hosts.join(", "));
                return Err(Failure::new(Exit::DataHeld, text)
                    .code(REFUSED)
                    .help("stop all hosts that use this database, back it up, and run `sprag upgrade --apply --yes`"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// Migrates the schemas, and opens all stores. The servers come first, because they are the more likely to refuse.
pub(super) async fn migrate(
    config: &Config,
    embedded: Option<Upgrade>,
    outdated: &[OutdatedStore],
) -> Result<WritableStores, Failure> {
    let is_outdated = |server: Option<&str>| outdated.iter().any(|store| store.server.as_deref() == server);
    for (name, database) in sql_stores(config).filter(|(name, _)| is_outdated(Some(name))) {
        if database.kind == StoreKind::Postgres {
            PostgresStore::migrate_schema(postgres_options(config, name, database)).await.map_err(refused(name))?;
        } else {
            SqlServerStore::migrate_schema(sqlserver_options(config, name, database)).await.map_err(refused(name))?;
        }
    }
    // One may have started since the first check.
    refuse_connected_hosts(config, outdated).await?;

    let mut all = Vec::new();
    for (name, database) in sql_stores(config) {
        let server = Some(name.clone());
        if database.kind == StoreKind::Postgres && is_outdated(Some(name)) {
            let engine = PostgresEngine::open_for_upgrade(postgres_options(config, name, database)).await;
            let engine = engine.map_err(refused(name))?;
            let store = Arc::new(engine.store());
            all.push(WritableStore { server, store, outdated: Some(Backend::Postgres(engine)) });
        } else if let Some((store, _)) = open_unchecked(config, name, database).await? {
            let outdated = is_outdated(Some(name)).then(|| Backend::SqlServer(name.clone()));
            all.push(WritableStore { server, store, outdated });
        }
    }
    let embedded = blocking(|| embedded.map(Upgrade::migrate).transpose()).await?.map_err(engine::not_opened)?;
    all.extend(embedded.iter().map(|engine| WritableStore {
        server: None,
        store: Arc::new(engine.clone()),
        outdated: is_outdated(None).then(|| Backend::Embedded(engine.clone())),
    }));
    Ok(WritableStores { all, embedded })
}

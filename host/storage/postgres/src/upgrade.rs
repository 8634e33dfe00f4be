//! What `sprag upgrade` reads from a database of any schema version. `engine::upgrade` changes the database.

use std::{collections::BTreeMap, sync::Arc};

use sprag_core::ids::{EndpointName, EntityName};
use sprag_sql::{SqlStore, common::row::event_count};
use sprag_store::survey::{EventCount, QueuedTypes};

use crate::{
    abandoned::MID_STATEMENT,
    components::ComponentTable,
    driver::{ReadColumn as _, Text, convert},
    options::{OpenError, Options},
    pool::Connections,
    reindex, schema,
    store::PostgresStore,
};

/// The schema versions that added the expiry of state keys, the engine, and the table of components.
const HAS_EXPIRY: i32 = 5;
const HAS_ENGINE: i32 = 6;
const HAS_COMPONENTS: i32 = 10;

/// A host's connections hold the advisory lock `$1`, except those of the oldest hosts, which have only the application
/// name. The server does not show a connection's schema, so any whose user can write the tables counts.
const HOSTS: &str = "SELECT DISTINCT format('user %s at %s', usename, coalesce(host(client_addr), 'an unknown address')) \
     FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid() \
     AND has_table_privilege(usesysid, 'sprag_state', 'INSERT') \
     AND (application_name IN ('sprag', nullif(current_setting('application_name'), '')) \
       OR pid IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND classid = $1 AND objsubid = 2)) ORDER BY 1";

const ENTITIES: &str = "SELECT declared_name, requires_session FROM sprag_entity";

const EVENT_COUNTS: &str =
    "SELECT handler, digest, event_type, outcome, count(*) FROM sprag_event WHERE endpoint = $1 GROUP BY 1, 2, 3, 4";

/// The parts of a queue with active and with scheduled messages.
const QUEUED_PARTS: [i16; 2] = [0, 1];
/// A page is small, because its bodies are in memory together.
const QUEUED: &str = "SELECT seq, header, body FROM sprag_message WHERE part = $2 AND seq > $3 \
     AND entity = (SELECT min(id) FROM sprag_entity WHERE lower(declared_name) = lower($1)) ORDER BY seq LIMIT 64";

impl PostgresStore {
    /// The schema's version, if hosts refuse the database until it is upgraded.
    pub async fn outdated_version(options: &Options) -> Result<Option<i32>, OpenError> {
        Connections::new(options)?.open(|connection| Box::pin(schema::outdated_version(connection))).await
    }

    /// A store, and the endpoints that have state in it. With an older schema, it can only read state and components.
    /// `None` before the first schema in which hosts kept values of their own.
    pub async fn open_unchecked(options: &Options) -> Result<Option<(SqlStore, Vec<EndpointName>)>, OpenError> {
        let connections = Connections::new(options)?;
        let found = connections.open(|connection| Box::pin(async move { schema::version(&connection).await })).await?;
        if found < HAS_EXPIRY {
            return Ok(None);
        }
        let endpoints =
            connections.open(|connection| Box::pin(async move { Ok(reindex::endpoints(connection).await?) }));
        let endpoints = endpoints.await?;
        let mut store = SqlStore::new(Arc::new(connections.clone()), options.pool_size, 0, None);
        if found >= HAS_COMPONENTS {
            store = store.with_components(ComponentTable(Arc::new(connections)));
        }
        Ok(Some((store, endpoints)))
    }

    /// The engine's queues, topics and subscriptions, and whether each requires sessions.
    pub async fn stored_entities(options: &Options) -> Result<BTreeMap<EntityName, bool>, OpenError> {
        let connections = Connections::new(options)?;
        let entities = connections.open(|connection| {
            Box::pin(async move {
                let mut entities = BTreeMap::new();
                if schema::version(&connection).await? >= HAS_ENGINE {
                    for row in &connection.rows(ENTITIES, &[]).await? {
                        entities.insert(EntityName::from(row.read::<Text<String>>(0)?.0), row.read::<bool>(1)?);
                    }
                }
                Ok(entities)
            })
        });
        entities.await
    }

    /// Reads all events of the endpoint.
    pub async fn event_counts(options: &Options, endpoint: &EndpointName) -> Result<Vec<EventCount>, OpenError> {
        let endpoint = Text(endpoint.to_string());
        let connections = Connections::new(options)?;
        let counts = connections.open(move |connection| {
            Box::pin(async move {
                let rows = convert(connection.rows(EVENT_COUNTS, &[&endpoint]).await?)?;
                Ok(rows.iter().map(|row| event_count(row)).collect::<Result<Vec<_>, _>>()?)
            })
        });
        counts.await
    }

    /// Adds the entity's active and scheduled messages to `types`.
    pub async fn count_queued(
        options: &Options,
        entity: &EntityName,
        mut types: QueuedTypes,
    ) -> Result<QueuedTypes, OpenError> {
        let entity = Text(entity.to_string());
        let connections = Connections::new(options)?;
        let counted = connections.open(move |connection| {
            Box::pin(async move {
                if schema::version(&connection).await? < HAS_ENGINE {
                    return Ok(types);
                }
                for part in QUEUED_PARTS {
                    let mut after = i64::MIN;
                    loop {
                        let rows = connection.rows(QUEUED, &[&entity, &part, &after]).await?;
                        let Some(last) = rows.last() else { break };
                        after = last.read(0)?;
                        for row in &rows {
                            types.add(row.read(1)?, row.read(2)?);
                        }
                    }
                }
                Ok(types)
            })
        });
        counted.await
    }

    /// Describes the hosts that are connected. The caller's other connections to the database count too.
    pub async fn connected_hosts(options: &Options) -> Result<Vec<String>, OpenError> {
        let connections = Connections::new(options)?;
        let hosts = connections.open(|connection| {
            Box::pin(async move {
                let rows = connection.rows(HOSTS, &[&MID_STATEMENT]).await?;
                Ok(rows.iter().map(|row| row.read(0)).collect::<Result<Vec<String>, _>>()?)
            })
        });
        hosts.await
    }

    /// Migrates the schema if `auto_create_table` allows it, and checks it. Older releases then refuse the database.
    pub async fn migrate_schema(options: Options) -> Result<(), OpenError> {
        Self::prepare(Connections::new(&options)?, options, schema::Purpose::Upgrade).await.map(drop)
    }
}

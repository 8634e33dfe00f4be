//! The store's part of `sprag upgrade`.

use std::sync::Arc;

use sprag_core::ids::EndpointName;
use sprag_sql::{SqlStore, common::row::event_count};
use sprag_store::survey::EventCount;

use crate::{
    address::Address,
    options::{OpenError, Options},
    pool::Connections,
    schema,
    script::{Script, text},
    store::SqlServerStore,
};

/// The schema version that added the expiry of state keys.
const HAS_EXPIRY: i32 = 5;

/// Other sessions are visible only with `VIEW SERVER STATE`, or `VIEW DATABASE STATE` on Azure.
const HOSTS: &str = "SELECT s.login_name FROM sys.dm_exec_sessions AS s \
     WHERE s.database_id = DB_ID() AND s.session_id <> @@SPID AND s.program_name = ? ORDER BY s.login_name";

const EVENT_COUNTS: &str = "SELECT handler, digest, event_type, outcome, COUNT(*) FROM #event WHERE endpoint = ? \
     GROUP BY handler, digest, event_type, outcome";

impl SqlServerStore {
    /// The schema's version, if hosts refuse the database until it is upgraded.
    pub async fn outdated_version(options: &Options) -> Result<Option<i32>, OpenError> {
        Connections::new(options)?.open(|connection| Box::pin(schema::outdated_version(connection))).await
    }

    /// With an older schema, the store can only read state. `None` before the first schema in which hosts kept values
    /// of their own.
    pub async fn open_unchecked(options: &Options) -> Result<Option<SqlStore>, OpenError> {
        let connections = Connections::new(options)?;
        let found = connections.open(|connection| {
            Box::pin(async move {
                let names = connection.names();
                schema::version(connection, &names).await
            })
        });
        let found = found.await?;
        Ok((found >= HAS_EXPIRY).then(|| SqlStore::new(Arc::new(connections), options.pool_size, 0, None)))
    }

    /// Reads all events of the endpoint.
    pub async fn event_counts(options: &Options, endpoint: &EndpointName) -> Result<Vec<EventCount>, OpenError> {
        let endpoint = endpoint.to_string();
        let connections = Connections::new(options)?;
        let counts = connections.open(move |connection| {
            Box::pin(async move {
                let rows = connection.rows(Script::of(EVENT_COUNTS, vec![endpoint.as_str().into()])).await?;
                Ok(rows.iter().map(|row| event_count(row)).collect::<Result<Vec<_>, _>>()?)
            })
        });
        counts.await
    }

    /// Describes the visible connections with this store's application name, including the caller's other ones.
    pub async fn connected_hosts(options: &Options) -> Result<Vec<String>, OpenError> {
        let application = Address::read(options)?.application;
        let connections = Connections::new(options)?;
        let hosts = connections.open(move |connection| {
            Box::pin(async move {
                let mut hosts = Vec::new();
                for row in connection.rows(Script::of(HOSTS, vec![application.as_str().into()])).await? {
                    hosts.push(format!("login {}", text(&row, 0)?));
                }
                hosts.dedup();
                Ok(hosts)
            })
        });
        hosts.await
    }

    /// Migrates the schema if `auto_create_table` allows it, and checks it. Older releases then refuse the database.
    pub async fn migrate_schema(options: Options) -> Result<(), OpenError> {
        let auto_create = options.auto_create_table;
        Connections::new(&options)?.open(move |connection| Box::pin(schema::prepare(connection, auto_create))).await
    }

    /// Lets hosts open the database.
    pub async fn complete_upgrade(options: &Options) -> Result<(), OpenError> {
        Connections::new(options)?.open(|connection| Box::pin(schema::mark_complete(connection))).await
    }
}

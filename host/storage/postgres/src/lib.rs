//! The PostgreSQL store and engine. [`PostgresStore`] opens a [`SqlStore`] with this dialect, and [`PostgresEngine`]
//! keeps queues and topics in the same database.

mod abandoned;
mod actions;
mod address;
mod batch;
mod check;
mod connections;
mod dialect;
mod driver;
mod engine;
mod failover;
mod fault;
mod fences;
mod leases;
mod listings;
mod locks;
mod login;
mod migrations;
mod options;
mod outbox;
mod pooler;
mod purge;
mod schema;
pub mod scratch;
mod search_path;
mod sql;
mod state;
mod tls;

use std::sync::Arc;

use connections::Connections;
pub use engine::PostgresEngine;
pub use options::{OpenError, Options, Url};
pub use pooler::check_pooler;
pub use schema::{VERSION as SCHEMA_VERSION, schema_sql};
use sprag_sql::{SchemaSteps, SqlStore};
pub(crate) use sql::Snapshots;

/// Opens and administers stores on this kind of server.
pub enum PostgresStore {}

impl PostgresStore {
    /// Connects, and makes sure of the tables.
    pub async fn open(options: Options) -> Result<SqlStore, OpenError> {
        let idle_limit = options.idle_limit.unwrap_or(options.statement_timeout.max(engine::IDLE_LIMIT));
        let options = Options { idle_limit: Some(idle_limit), ..options };
        Self::open_on(Connections::new(&options)?, options).await
    }

    /// Like [`Self::open`], but advances no sequence and ends no abandoned transaction.
    pub async fn inspect(options: Options) -> Result<SqlStore, OpenError> {
        Self::prepare(Connections::new(&options)?, options, false).await
    }

    async fn open_on(connections: Connections, options: Options) -> Result<SqlStore, OpenError> {
        Self::prepare(connections, options, true).await
    }

    async fn prepare(connections: Connections, options: Options, will_write: bool) -> Result<SqlStore, OpenError> {
        let auto_create = options.auto_create_table;
        let role = options.sql_role.clone();
        connections
            .open(move |connection| {
                Box::pin(async move {
                    schema::prepare(connection, auto_create).await?;
                    if will_write {
                        schema::advance_sequences(connection).await?;
                    }
                    match &role {
                        Some(role) => sql::check_role(connection, role).await,
                        None => Ok(()),
                    }
                })
            })
            .await?;
        if will_write {
            connections.watch_for_abandoned_transactions();
        }
        let snapshots = Snapshots::new(connections.clone(), &options);
        let (timeout, idle_limit) = (options.statement_timeout, options.idle_limit);
        let role = options
            .sql_role
            .map(|role| Arc::new(sql::Role { connections: connections.clone(), role, timeout, idle_limit }) as _);
        Ok(SqlStore::new(Arc::new(connections), options.pool_size, role).with_snapshots(snapshots))
    }

    /// What is missing of the tables, for an administrator. Nothing is made.
    pub async fn schema_steps(options: &Options) -> Result<SchemaSteps, OpenError> {
        Connections::new(options)?.open(|connection| Box::pin(schema::steps(connection))).await
    }

    pub async fn create_schema(options: &Options, schema: &str) -> Result<(), OpenError> {
        Self::execute(options, format!("CREATE SCHEMA {}", sql::quoted(schema))).await
    }

    /// Drops a schema with everything in it, if it exists.
    pub async fn drop_schema(options: &Options, schema: &str) -> Result<(), OpenError> {
        Self::execute(options, format!("DROP SCHEMA IF EXISTS {} CASCADE", sql::quoted(schema))).await
    }

    async fn execute(options: &Options, sql: String) -> Result<(), OpenError> {
        check_pooler(options).await?;
        Connections::new(options)?.open(|connection| Box::pin(async move { Ok(connection.batch(&sql).await?) })).await
    }
}

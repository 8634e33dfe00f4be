//! The SQL Server dialect of [`SqlStore`]: connections, schema and statements. The inbox can be shared with NimBus.

mod actions;
mod address;
mod batch;
mod check;
mod connections;
mod dialect;
mod driver;
mod fault;
mod fences;
mod leases;
mod listings;
mod login;
mod migrations;
mod nulls;
mod options;
mod outbox;
mod purge;
mod schema;
mod script;
mod sql;
mod state;
mod tls;
mod wire;

use std::sync::Arc;

use connections::Connections;
pub use options::{OpenError, Options, Url};
pub use schema::{VERSION as SCHEMA_VERSION, drop_sql, removal_sql, schema_sql};
use sprag_sql::{SchemaSteps, SqlStore};

/// Opens and administers stores on this kind of server.
pub enum SqlServerStore {}

impl SqlServerStore {
    /// Connects, and makes sure of the tables.
    pub async fn open(options: Options) -> Result<SqlStore, OpenError> {
        let connections = Connections::new(&options)?;
        let (auto_create, role, as_store) = (options.auto_create_table, options.sql_role, options.sql_as_store);
        if role.is_some() && as_store {
            return Err(OpenError::Options(
                "sql_role and sql_as_store cannot be combined; prefer sql_role if the server supports it".to_owned(),
            ));
        }
        let guard = connections
            .open(move |connection| {
                Box::pin(async move {
                    schema::prepare(connection, auto_create).await?;
                    sql::guard_of(connection, role, as_store).await
                })
            })
            .await?;
        let role = guard.map(|guard| Arc::new(sql::Role { connections: connections.clone(), guard }) as _);
        Ok(SqlStore::new(Arc::new(connections), options.pool_size, role))
    }

    /// What is missing of the tables, for an administrator. Nothing is made.
    pub async fn schema_steps(options: &Options) -> Result<SchemaSteps, OpenError> {
        Connections::new(options)?.open(|connection| Box::pin(schema::steps(connection))).await
    }

    /// Describes settings of the connection and the database that are unsafe in production.
    pub async fn warnings(options: &Options) -> Result<Vec<String>, OpenError> {
        const LOCKING_READS: &str =
            "SELECT 1 FROM sys.databases WHERE name = DB_NAME() AND is_read_committed_snapshot_on = 0";
        let mut warnings = Vec::new();
        if !address::Address::read(options)?.encrypt.is_required() {
            warnings.push(
                "the connection may be unencrypted, which exposes messages and the password; set Encrypt=True"
                    .to_owned(),
            );
        }
        let connections = Connections::new(options)?;
        let query = connections.open(|connection| Box::pin(async { Ok(connection.batch_row(LOCKING_READS).await) }));
        warnings.extend(match query.await? {
            Ok(row) => row.map(|_| {
                "READ_COMMITTED_SNAPSHOT is off, so reads wait for writers and can see part of a commit; run \
                 ALTER DATABASE CURRENT SET READ_COMMITTED_SNAPSHOT ON"
                    .to_owned()
            }),
            // The store itself does not need access to sys.databases.
            Err(fault) => Some(format!("cannot check that READ_COMMITTED_SNAPSHOT is on: {}", fault.into_error())),
        });
        Ok(warnings)
    }

    /// Executes batches without opening a store.
    pub async fn prepare(options: &Options, batches: Vec<String>) -> Result<(), OpenError> {
        let connections = Connections::new(options)?;
        connections
            .open(move |connection| {
                Box::pin(async move {
                    for batch in batches {
                        connection.batch(&batch).await?;
                    }
                    Ok(())
                })
            })
            .await
    }
}

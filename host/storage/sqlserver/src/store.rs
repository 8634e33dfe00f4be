//! Opens a store, and administers its schema.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use sprag_sql::{SchemaSteps, SqlStore};

use crate::{
    address,
    options::{OpenError, Options},
    pool::Connections,
    schema, sql,
};

/// Opens and administers stores on this kind of server.
pub enum SqlServerStore {}

impl SqlServerStore {
    /// Connects, and creates or checks the tables.
    /// The future is boxed so that it is compiled in this crate.
    #[inline(never)]
    pub fn open(options: Options) -> BoxFuture<'static, Result<SqlStore, OpenError>> {
        Box::pin(Self::connect(options))
    }

    async fn connect(options: Options) -> Result<SqlStore, OpenError> {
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
                    if let Some(found) = schema::outdated_version(connection).await? {
                        return Err(OpenError::Older { found }.into());
                    }
                    schema::prepare(connection, auto_create).await?;
                    sql::guard_of(connection, role, as_store).await
                })
            })
            .await?;
        let role = guard.map(|guard| Arc::new(sql::Role { connections: connections.clone(), guard }) as _);
        Ok(SqlStore::new(Arc::new(connections), options.pool_size, options.sql_endpoints, role))
    }

    /// The SQL that an administrator has to run. Changes nothing.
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

//! Opens a store, and administers its schema.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use sprag_sql::{SchemaSteps, SqlStore};

use crate::{
    address::Address,
    components::ComponentTable,
    counts,
    driver::quoted,
    failures,
    options::{IDLE_LIMIT, OpenError, Options},
    pool::Connections,
    schema::{self, Purpose},
    sql::{executor::RoleContext, isolation::Knowledge, role, row_security, snapshot::Snapshots, transaction::Role},
    time_zone::UnnamedTimeZone,
    workflows::index::PostgresWorkflows,
};

/// The lowest of the server's, the user's and the database's limit. `reserved_connections` is new in PostgreSQL 16.
const CONNECTION_LIMIT: &str = "SELECT least(current_setting('max_connections')::int \
     - current_setting('superuser_reserved_connections')::int \
     - coalesce(current_setting('reserved_connections', true)::int, 0), \
     (SELECT nullif(rolconnlimit, -1) FROM pg_roles WHERE rolname = session_user), \
     (SELECT nullif(datconnlimit, -1) FROM pg_database WHERE datname = current_database()))";

/// Opens and administers stores on this kind of server.
pub enum PostgresStore {}

impl PostgresStore {
    /// Connects, and creates or checks the tables.
    pub async fn open(options: Options) -> Result<SqlStore, OpenError> {
        let idle_limit = options.idle_limit.unwrap_or(options.statement_timeout.max(IDLE_LIMIT));
        let options = Options { idle_limit: Some(idle_limit), ..options };
        Self::prepare(Connections::new(&options)?, options, Purpose::Host).await
    }

    /// Like [`Self::open`], but advances no sequence and ends no abandoned transaction.
    pub async fn inspect(options: Options) -> Result<SqlStore, OpenError> {
        Self::prepare(Connections::new(&options)?, options, Purpose::Inspection).await
    }

    /// The future is boxed so that it is compiled in this crate.
    #[inline(never)]
    pub(crate) fn prepare(
        connections: Connections,
        options: Options,
        purpose: Purpose,
    ) -> BoxFuture<'static, Result<SqlStore, OpenError>> {
        Box::pin(Self::set_up(connections, options, purpose))
    }

    async fn set_up(connections: Connections, options: Options, purpose: Purpose) -> Result<SqlStore, OpenError> {
        let auto_create = options.auto_create_table;
        let role = options.sql_role.clone();
        let pool = connections.clone();
        connections
            .open(move |connection| {
                Box::pin(async move {
                    // This comes first, so that a check reports the role also while the tables are missing or outdated.
                    if let Some(role) = &role {
                        role::check(connection, role).await?;
                    }
                    schema::prepare(&pool, connection, auto_create, purpose).await?;
                    if purpose != Purpose::Inspection {
                        schema::advance_sequences(connection).await?;
                    }
                    match &role {
                        Some(role) => role::check_isolation(connection, role).await,
                        None => Ok(()),
                    }
                })
            })
            .await?;
        if purpose == Purpose::Host {
            connections.watch_for_abandoned_transactions();
            let idle_limit = options.idle_limit.unwrap_or(IDLE_LIMIT);
            tokio::spawn(counts::keep_folding(connections.downgrade(), idle_limit / 2));
            schema::background_indexes::ensure(&connections, auto_create).await?;
        }
        let components = ComponentTable(Arc::new(connections.clone()));
        let workflows = PostgresWorkflows { connections: connections.clone() };
        let context = options.sql_role.as_deref().map(|role| RoleContext::for_store(role, &options.endpoints));
        let snapshots = Snapshots::new(connections.clone(), context.clone(), &options);
        let knowledge = Knowledge::for_store(options.schema.as_deref());
        let Options { statement_timeout: timeout, idle_limit, .. } = options;
        let role = context.map(|context| {
            Arc::new(Role { connections: connections.clone(), context, knowledge, timeout, idle_limit }) as _
        });
        Ok(SqlStore::new(Arc::new(connections), options.pool_size, options.sql_endpoints, role)
            .with_components(components)
            .with_snapshots(snapshots)
            .with_workflows(workflows))
    }

    /// Names the other roles that have access to Sprag's tables, and the privileges that the store's user lacks. Works
    /// with any version of the schema, and changes nothing.
    pub async fn access_warnings(options: &Options) -> Result<Vec<String>, OpenError> {
        Ok(Self::survey(options).await?.0)
    }

    /// The [access warnings](Self::access_warnings), and how many connections the server allows the store's user.
    pub async fn survey(options: &Options) -> Result<(Vec<String>, Option<usize>), OpenError> {
        let connections = Connections::new(options)?;
        let warnings = connections.open(|connection| {
            Box::pin(async move {
                let objects = schema::objects();
                let mut warnings = Vec::from_iter(objects.check_own_access(connection).await?);
                warnings.extend(objects.exposure(connection).await?);
                let limit = connection.row(CONNECTION_LIMIT, &[]).await?;
                Ok((warnings, limit.and_then(|row| usize::try_from(row.get::<_, i32>(0)).ok())))
            })
        });
        warnings.await
    }

    /// Fails if row-level security hides rows from the handlers' role, unless a policy names that role. Opening a store
    /// does not check this, so that a migration can still add the policy.
    pub async fn check_row_security(options: &Options) -> Result<(), OpenError> {
        let Some(role) = options.sql_role.clone() else { return Ok(()) };
        let connections = Connections::new(options)?;
        connections.open(|connection| Box::pin(async move { row_security::check(connection, &role).await })).await
    }

    /// Finds out whether the URL has yet to name the time zone of handlers' SQL. Works with any version of the schema.
    pub async fn unnamed_time_zone(options: &Options) -> Result<Option<UnnamedTimeZone>, OpenError> {
        let address = Address::read(options)?;
        if !options.has_handler_sql() || address.time_zone.is_some() {
            return Ok(None);
        }
        // Only connections that serve no handlers keep the server's zone.
        let connections = Connections::new(&Options { sql_role: None, ..options.clone() })?;
        let found = connections
            .open(|connection| Box::pin(async move { Ok(UnnamedTimeZone::find(connection, &address).await?) }));
        found.await
    }

    /// Fails if the URL has yet to [name a time zone](Self::unnamed_time_zone).
    pub async fn check_time_zone(options: &Options) -> Result<(), OpenError> {
        Self::unnamed_time_zone(options).await?.map_or(Ok(()), |found| Err(OpenError::Options(found.to_string())))
    }

    /// The SQL that an administrator has to run. Changes nothing.
    pub async fn schema_steps(options: &Options) -> Result<SchemaSteps, OpenError> {
        Connections::new(options)?.open(|connection| Box::pin(schema::steps(connection))).await
    }

    /// Folds one batch of changes into the failure counts, as an open store does in the background. Returns whether
    /// another batch should follow.
    pub async fn fold_failures(options: &Options) -> Result<bool, OpenError> {
        let connections = Connections::new(options)?;
        connections.open(|connection| Box::pin(async move { Ok(failures::fold::fold_batch(connection).await?) })).await
    }

    pub async fn create_schema(options: &Options, schema: &str) -> Result<(), OpenError> {
        Self::execute(options, schema::privileges::create_private_schema(schema)).await
    }

    /// Drops a schema with everything in it, if it exists.
    pub async fn drop_schema(options: &Options, schema: &str) -> Result<(), OpenError> {
        Self::execute(options, format!("DROP SCHEMA IF EXISTS {} CASCADE", quoted(schema))).await
    }

    async fn execute(options: &Options, sql: String) -> Result<(), OpenError> {
        Connections::new(options)?.open(|connection| Box::pin(async move { Ok(connection.batch(&sql).await?) })).await
    }
}

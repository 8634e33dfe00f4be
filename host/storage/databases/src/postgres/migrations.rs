//! Applies migrations of handlers' tables as the store's user, and grants the handlers' role access to new tables.

use sprag_store::migrations::{Migration, MigrationError, pending};
use tokio_postgres::error::{DbError, ErrorPosition, SqlState};

use super::{
    OpenError, Options, PostgresStore,
    connections::{Connection, Connections, DEFAULT_PLANNER, OpenFault},
    fault::Fault,
    sql,
};

/// "sprag" in the space of advisory locks. The lock for Sprag's own schema ends in 1.
const LOCK: i64 = 0x73_70_72_61_67_00_00_02;

const HISTORY: &str = "CREATE TABLE IF NOT EXISTS sprag_migration \
    (name text PRIMARY KEY, checksum text NOT NULL, applied_at timestamptz NOT NULL DEFAULT now())";

/// `EXECUTE` rejects transaction commands, so a file cannot commit part of itself.
const EXECUTE: &str = "DO $$ BEGIN EXECUTE current_setting('sprag.migration'); END $$";

/// The lock distinguishes this transaction's new relations from those that other sessions created meanwhile.
const GRANTS: &str = "SELECT format('GRANT %s %s TO %I;', \
        CASE relkind WHEN 'S' THEN 'USAGE, SELECT ON SEQUENCE' ELSE 'SELECT, INSERT, UPDATE, DELETE ON' END, \
        oid::regclass, $2::text) \
    || CASE WHEN has_schema_privilege($2::text, relnamespace, 'USAGE') THEN '' \
        ELSE format('GRANT USAGE ON SCHEMA %s TO %I;', relnamespace::regnamespace, $2::text) END \
    FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'm', 'S') AND relpersistence <> 't' AND oid <> ALL($1) \
    AND oid IN (SELECT relation FROM pg_locks WHERE pid = pg_backend_pid()) \
    AND oid NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e')";

impl PostgresStore {
    /// Applies the first pending migration and returns those that were pending. Each call has its own connection,
    /// so a file's settings do not reach the next one.
    pub async fn migrate_next(
        options: &Options,
        migrations: &[Migration],
        dry_run: bool,
    ) -> Result<Result<Vec<usize>, MigrationError>, OpenError> {
        let (migrations, role) = (migrations.to_vec(), options.sql_role.clone());
        let connections = Connections::new(options)?;
        let migrated = connections.open(move |connection| {
            Box::pin(async move {
                let connection = connection.with_patience(crate::MIGRATION_TIMEOUT);
                let result = migrate(connection, &migrations, role.as_deref(), dry_run).await?;
                if dry_run || !result.as_ref().is_ok_and(|pending| !pending.is_empty()) {
                    connection.batch("ROLLBACK").await?;
                }
                Ok(result)
            })
        });
        migrated.await
    }
}

async fn migrate(
    connection: Connection<'_>,
    migrations: &[Migration],
    role: Option<&str>,
    dry_run: bool,
) -> Result<Result<Vec<usize>, MigrationError>, OpenFault> {
    if let Some(role) = role {
        sql::check_role(connection, role).await?;
    }
    let timeout = crate::MIGRATION_TIMEOUT.as_millis();
    connection.batch(&format!("BEGIN; {DEFAULT_PLANNER}; SET LOCAL statement_timeout = {timeout}")).await?;
    connection.execute("SELECT pg_advisory_xact_lock($1)", &[&LOCK]).await?;
    connection.batch(HISTORY).await?;
    let history = connection.rows("SELECT name, checksum FROM sprag_migration", &[]).await?;
    let pending = match pending(migrations, &history.iter().map(|row| (row.get(0), row.get(1))).collect()) {
        Ok(pending) if !dry_run && !pending.is_empty() => pending,
        other => return Ok(other),
    };
    let migration = &migrations[pending[0]];
    match apply(connection, migration, role).await {
        Ok(()) => Ok(Ok(pending)),
        Err(OpenFault::Open(error)) => Ok(Err(migration.failed(None, error))),
        Err(OpenFault::Fault(Fault::Postgres(error))) => match error.as_db_error() {
            Some(error) => Ok(Err(describe(migration, error))),
            None => Err(Fault::Postgres(error).into()),
        },
        Err(other) => Err(other),
    }
}

async fn apply(connection: Connection<'_>, migration: &Migration, role: Option<&str>) -> Result<(), OpenFault> {
    let before = "SELECT array_agg(oid), current_setting('search_path') FROM pg_class";
    let before = connection.row(before, &[]).await?.ok_or(Fault::NoAnswer)?;
    let (existing, search_path): (Vec<u32>, String) = (before.get(0), before.get(1));
    // `EXECUTE` rejects SELECT INTO as the last statement.
    let script = format!("{}\n;SELECT", migration.sql);
    connection.execute("SELECT set_config('sprag.migration', $1, true) IS NULL", &[&script]).await?;
    connection.batch(EXECUTE).await?;
    // The output of pg_dump, for example, clears the search path.
    connection.execute("SELECT set_config('search_path', $1, true)", &[&search_path]).await?;
    connection.batch("RESET ROLE").await?;
    if let Some(role) = role {
        let grants = connection.rows(GRANTS, &[&existing, &role]).await?;
        let grants: String = grants.iter().map(|row| row.get::<_, &str>(0)).collect();
        connection.batch(&format!("{grants} REVOKE ALL ON sprag_migration FROM PUBLIC, {}", sql::quoted(role))).await?;
        // After a GRANT ON ALL TABLES, no host would start.
        sql::check_role(connection, role).await?;
    }
    let record = "INSERT INTO sprag_migration (name, checksum) VALUES ($1, $2)";
    connection.execute(record, &[&migration.name, &migration.checksum()]).await?;
    Ok(connection.batch("COMMIT").await?)
}

fn describe(migration: &Migration, error: &DbError) -> MigrationError {
    let line = match error.position() {
        Some(ErrorPosition::Internal { position, query }) if query.starts_with(&migration.sql) => {
            Some(1 + migration.sql.trim_end().chars().take(*position as usize).filter(|c| *c == '\n').count())
        }
        _ => None,
    };
    let needs_own_transaction = *error.code() == SqlState::ACTIVE_SQL_TRANSACTION
        || *error.code() == SqlState::FEATURE_NOT_SUPPORTED && error.routine() == Some("exec_stmt_dynexecute");
    let advice = if needs_own_transaction { " (each file already runs in a transaction)" } else { "" };
    migration.failed(line, format!("{}{advice}", error.message()))
}

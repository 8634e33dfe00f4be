//! Applies migrations of handlers' tables as the store's user.

use std::time::Duration;

use sprag_migrations::{History, LOCK_TIMEOUT, Migration, MigrationError, Step, StepKind, pending};

use crate::{
    connections::Connection,
    fault::{Fault, NO_NUMBER, SqlServerFault as _},
    options::{OpenError, Options},
    pool::Connections,
    schema,
    script::{Script, now, number, optional_number, optional_text, text},
    store::SqlServerStore,
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A row lock also works on TDS servers without `sp_getapplock`. Running hosts do not read this row.
const LOCK: &str = "UPDATE #schema_version SET version = version WHERE one = 2";
const HISTORY: &str = "CREATE TABLE #sprag_migration \
    (name nvarchar(400) NOT NULL PRIMARY KEY, digest nvarchar(64) NOT NULL, applied_at bigint NOT NULL)";
const INSERT: &str = concat!("INSERT INTO #sprag_migration (digest, name, applied_at) VALUES (?, ?, ", now!(), ")");
const UPDATE: &str = concat!("UPDATE #sprag_migration SET digest = ?, applied_at = ", now!(), " WHERE name = ?");
/// Other sessions are visible only with `VIEW SERVER STATE`, or `VIEW DATABASE STATE` on Azure.
const BLOCKER: &str = "SELECT CAST(r.blocking_session_id AS bigint), s.login_name, s.program_name \
    FROM sys.dm_exec_requests AS r LEFT JOIN sys.dm_exec_sessions AS s ON s.session_id = r.blocking_session_id \
    WHERE r.session_id = ? AND r.blocking_session_id > 0";
/// An unqualified name is looked up in the user's default schema, then in `dbo`. These are the tables that handlers
/// find in their own schema and migrations in another one: name, the migration's schema, the handlers' schema.
const AMBIGUOUS_NAMES: &str = "SELECT t.name, s.name, hs.name FROM sys.tables AS t \
    INNER JOIN sys.schemas AS s ON s.schema_id = t.schema_id \
    INNER JOIN sys.tables AS h ON h.name = t.name AND h.schema_id <> t.schema_id \
    INNER JOIN sys.schemas AS hs ON hs.schema_id = h.schema_id \
    INNER JOIN sys.database_principals AS p ON p.default_schema_name = hs.name \
    WHERE p.name = ? AND s.name IN (SCHEMA_NAME(), 'dbo') AND hs.name <> SCHEMA_NAME()";

const TABLES: &str = "SELECT s.name, t.name FROM sys.tables AS t \
    INNER JOIN sys.schemas AS s ON s.schema_id = t.schema_id WHERE t.is_ms_shipped = 0 ORDER BY s.name, t.name";

impl SqlServerStore {
    /// Returns the names of the database's tables that are not Sprag's own. Changes nothing.
    pub async fn foreign_tables(options: &Options) -> Result<Vec<String>, OpenError> {
        Connections::new(options)?.open(|connection| Box::pin(async { Ok(foreign_tables(connection).await?) })).await
    }

    /// Records files as applied, all or none, without running them.
    pub async fn record_baseline(options: &Options, rows: &History) -> Result<Result<(), MigrationError>, OpenError> {
        let connections = prepare(options).await?;
        let result = async {
            let mut guard = connections.lend().await.map_err(Fault::from)?;
            lock(guard.connection()).await?;
            let mut lease = connections.lend().await.map_err(Fault::from)?;
            let connection = lease.connection();
            let mut history = create_history(connection).await?;
            connection.begin().await?;
            for (name, checksum) in rows {
                record(connection, &mut history, name, checksum.clone()).await?;
            }
            Ok(connection.end(Ok(())).await?)
        };
        Ok(result.await)
    }

    /// Returns the applied migrations. Changes nothing.
    pub async fn migration_history(options: &Options) -> Result<History, OpenError> {
        let connections = Connections::new(options)?;
        let history = connections.open(|connection| Box::pin(async { Ok(history(connection).await?) })).await?;
        Ok(history.unwrap_or_default())
    }

    /// Applies the first pending migration and returns those that were pending. Each call has its own connections,
    /// so a file's settings do not reach the next one.
    pub async fn migrate_next(
        options: &Options,
        migrations: &[Migration],
    ) -> Result<Result<Vec<usize>, MigrationError>, OpenError> {
        let connections = prepare(options).await?;
        let result = async {
            let mut guard = connections.lend().await.map_err(Fault::from)?;
            lock(guard.connection()).await?;
            migrate(&connections, options.sql_role.as_deref(), migrations).await
        };
        Ok(result.await)
    }
}

/// A pool with room for the lock, the file and the search for blockers.
async fn prepare(options: &Options) -> Result<Connections, OpenError> {
    let connections = Connections::new(&Options { pool_size: 3, ..options.clone() })?;
    let auto_create = options.auto_create_table;
    connections.open(move |connection| Box::pin(schema::prepare(connection, auto_create))).await?;
    Ok(connections)
}

/// Closing the connection releases the lock.
async fn lock(connection: &mut Connection) -> Result<(), Fault> {
    connection.set_lock_timeout(Some(sprag_sql::MIGRATION_TIMEOUT)).await?;
    connection.begin().await?;
    connection.long_batch(&connection.names().fill(LOCK)).await.map(drop)
}

async fn foreign_tables(connection: &mut Connection) -> Result<Vec<String>, Fault> {
    let names = connection.names();
    let own = Vec::from_iter(schema::tables(&names).chain([names.fill("#sprag_migration")]));
    let mut tables = Vec::new();
    for row in connection.rows(Script::of(TABLES, vec![])).await? {
        let table = format!("[{}].[{}]", text(&row, 0)?, text(&row, 1)?);
        if !own.iter().any(|own| own.eq_ignore_ascii_case(&table)) {
            tables.push(table);
        }
    }
    Ok(tables)
}

/// Returns the history, whose table exists from then on.
async fn create_history(connection: &mut Connection) -> Result<History, Fault> {
    let history = history(connection).await?;
    if history.is_none() {
        connection.batch(&connection.names().fill(HISTORY)).await?;
    }
    Ok(history.unwrap_or_default())
}

async fn history(connection: &mut Connection) -> Result<Option<History>, Fault> {
    let names = connection.names();
    if !schema::has_table(connection, &names.schema, "sprag_migration").await? {
        return Ok(None);
    }
    let rows = connection.rows(Script::of("SELECT name, digest FROM #sprag_migration", vec![])).await?;
    rows.iter().map(|row| Ok((text(row, 0)?, text(row, 1)?))).collect::<Result<_, Fault>>().map(Some)
}

/// After an error, closing the connection rolls an open transaction back.
async fn migrate(
    connections: &Connections,
    role: Option<&str>,
    migrations: &[Migration],
) -> Result<Vec<usize>, MigrationError> {
    let mut lease = connections.lend().await.map_err(Fault::from)?;
    let connection = lease.connection();
    let mut history = create_history(connection).await?;
    let pending = pending(migrations, &history)?;
    let Some(migration) = pending.first().map(|index| &migrations[*index]) else { return Ok(pending) };
    let (script, completed) = (migration.script()?, migration.completed_steps(&history)?);
    let session = connection.batch_row("SELECT CAST(@@SPID AS bigint)").await?;
    let session = number(&session.ok_or(Fault::NoAnswer)?, 0)?;
    reject_ambiguous_names(connection, role, migration).await?;
    connection.set_lock_timeout(Some(LOCK_TIMEOUT)).await?;
    if script.in_transaction {
        connection.begin().await?;
    }
    for (index, step) in script.steps.iter().enumerate() {
        if index < completed && step.kind != StepKind::Setting {
            continue;
        }
        let mut blocker = None;
        let result = tokio::select! {
            result = connection.long_batch(&step.sql) => result,
            never = watch_blockers(connections, session, &mut blocker) => match never {},
        };
        result.map_err(|fault| describe(migration, script.in_transaction, step, fault, blocker))?;
        if !script.in_transaction && step.kind != StepKind::Setting {
            record(connection, &mut history, &migration.name, migration.checksum_after(index + 1)?).await?;
        }
    }
    if script.in_transaction {
        reject_ambiguous_names(connection, role, migration).await?;
    } else if connection.batch_row("SELECT @@TRANCOUNT").await?.is_some_and(|row| number(&row, 0).is_ok_and(|n| n > 0))
    {
        return Err(migration.incomplete(None, "the file leaves a transaction open; add COMMIT", ""));
    }
    record(connection, &mut history, &migration.name, migration.checksum()).await?;
    if script.in_transaction {
        connection.end(Ok(())).await?;
    }
    Ok(pending)
}

async fn record(connection: &mut Connection, history: &mut History, name: &str, checksum: String) -> Result<(), Fault> {
    let sql = if history.insert(name.to_owned(), checksum.clone()).is_some() { UPDATE } else { INSERT };
    let values = vec![checksum.as_str().into(), name.into()];
    connection.execute(Script::of(sql, values)).await.map(drop)
}

async fn reject_ambiguous_names(
    connection: &mut Connection,
    role: Option<&str>,
    migration: &Migration,
) -> Result<(), MigrationError> {
    let Some(role) = role else { return Ok(()) };
    for row in connection.rows(Script::of(AMBIGUOUS_NAMES, vec![role.into()])).await? {
        let name = text(&row, 0)?;
        if migration.script()?.mentions(&name) {
            return Err(migration.ambiguous(&name, &text(&row, 1)?, &text(&row, 2)?));
        }
    }
    Ok(())
}

/// Keeps the last session that blocked `session` in `blocker`. Stops looking if the server cannot tell.
async fn watch_blockers(
    connections: &Connections,
    session: i64,
    blocker: &mut Option<String>,
) -> std::convert::Infallible {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        match find_blocker(connections, session).await {
            Ok(found) => *blocker = found.or(blocker.take()),
            Err(fault) => {
                tracing::debug!(%fault, "cannot look for blockers");
                return std::future::pending().await;
            }
        }
    }
}

async fn find_blocker(connections: &Connections, session: i64) -> Result<Option<String>, Fault> {
    let mut lease = connections.lend().await?;
    let row = lease.connection().row(Script::of(BLOCKER, vec![session.into()])).await?;
    lease.set_clean(true);
    let Some(row) = row else { return Ok(None) };
    let (login, program) = (optional_text(&row, 1)?.unwrap_or_default(), optional_text(&row, 2)?.unwrap_or_default());
    Ok(optional_number(&row, 0)?.map(|id| format!("session {id} (login {login:?}, program {program:?})")))
}

fn describe(
    migration: &Migration,
    in_transaction: bool,
    step: &Step,
    fault: Fault,
    blocker: Option<String>,
) -> MigrationError {
    let Some(error) = fault.server_error() else { return fault.into() };
    let line = Some(step.line + (error.line() as usize).saturating_sub(1));
    // Babelfish has no error number for a lock timeout.
    let is_blocked = fault.is_in_the_way() || error.code() == NO_NUMBER && error.message().contains("lock timeout");
    match (in_transaction, blocker.filter(|_| is_blocked)) {
        (true, blocker) if is_blocked => migration.blocked(line, blocker),
        (true, _) => migration.failed(line, error.message()),
        (false, blocker) => {
            let blocker = blocker.map(|blocker| format!("; the lock is held by {blocker}")).unwrap_or_default();
            let leftovers = format!("{blocker}; other statements of the batch at line {} may have run", step.line);
            migration.incomplete(line, error.message(), &leftovers)
        }
    }
}

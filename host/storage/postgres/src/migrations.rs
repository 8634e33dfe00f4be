//! Applies migrations of handlers' tables as the store's user, and grants the handlers' role access to new tables.

mod history;

use std::time::Duration;

use history::HistoryTable;
use sprag_clock::Instant;
use sprag_migrations::{History, LOCK_TIMEOUT, Migration, MigrationError, Script, Step, StepKind, pending};
use sprag_sql::{MIGRATION_TIMEOUT, pool::Lender as _};
use tokio_postgres::error::{DbError, ErrorPosition, SqlState};

use crate::{
    blockers::{self, is_lock_conflict},
    connections::{Connection, OpenFault},
    driver::quoted,
    fault::{Fault, PostgresFault as _},
    locks::AdvisoryLock,
    options::{OpenError, Options},
    pool::Connections,
    search_path,
    sql::role,
    store::PostgresStore,
};

const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// `EXECUTE` rejects transaction commands, so a file cannot commit part of itself.
pub(super) const EXECUTE: &str = "DO $$ BEGIN EXECUTE current_setting('sprag.migration'); END $$";

/// Locks distinguish this transaction's new relations from those that other sessions created meanwhile. After a
/// statement outside a transaction (`$3`), only the owner can.
const GRANTS: &str = "SELECT format('GRANT %s %s TO %I;', \
        CASE relkind WHEN 'S' THEN 'USAGE, SELECT ON SEQUENCE' ELSE 'SELECT, INSERT, UPDATE, DELETE ON' END, \
        oid::regclass, $2::text) \
    || CASE WHEN has_schema_privilege($2::text, relnamespace, 'USAGE') THEN '' \
        ELSE format('GRANT USAGE ON SCHEMA %s TO %I;', relnamespace::regnamespace, $2::text) END \
    FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'm', 'S') AND relpersistence <> 't' AND oid <> ALL($1) \
    AND (oid IN (SELECT relation FROM pg_locks WHERE pid = pg_backend_pid()) \
        OR $3 AND pg_get_userbyid(relowner) = current_user AND NOT starts_with(relname, 'sprag_')) \
    AND oid NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e')";

/// An index of a partitioned table is invalid on purpose until all partitions are attached, so it is left out.
const INVALID_INDEXES: &str = "SELECT c.oid, relname::text, format('%s.%I', relnamespace::regnamespace, relname) \
    FROM pg_index JOIN pg_class AS c ON c.oid = indexrelid WHERE NOT indisvalid AND relkind = 'i' \
    AND c.oid NOT IN (SELECT index_relid FROM pg_stat_progress_create_index WHERE index_relid IS NOT NULL)";

/// Leaves out the tables of extensions, and schemas off the search path that have another store's history.
const FOREIGN_TABLES: &str = "SELECT c.oid::regclass::text FROM pg_class AS c \
    JOIN pg_namespace AS n ON n.oid = relnamespace \
    WHERE relkind IN ('r', 'p', 'f') AND NOT starts_with(relname, 'sprag_') \
    AND NOT starts_with(nspname, 'pg_') AND nspname <> 'information_schema' \
    AND c.oid NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e') \
    AND (nspname = ANY (current_schemas(false)) \
        OR n.oid NOT IN (SELECT relnamespace FROM pg_class WHERE relname = 'sprag_migration')) ORDER BY 1";

impl PostgresStore {
    /// Returns the names of the database's tables that are not Sprag's own. Changes nothing.
    pub async fn foreign_tables(options: &Options) -> Result<Result<Vec<String>, MigrationError>, OpenError> {
        let connections = connect(options).await?;
        let result = async {
            let lease = connections.lend().await.map_err(Fault::from)?;
            Ok(lease.connection().rows(FOREIGN_TABLES, &[]).await?.iter().map(|row| row.get(0)).collect())
        };
        Ok(result.await)
    }

    /// Records files as applied, all or none, without running them.
    pub async fn record_baseline(
        options: &Options,
        migrations: &[Migration],
        rows: &History,
        on_wait: &(dyn Fn(&str) + Sync),
    ) -> Result<Result<(), MigrationError>, OpenError> {
        let connections = connect(options).await?;
        let result = async {
            let guard = connections.lend().await.map_err(Fault::from)?;
            lock(guard.connection(), on_wait).await?;
            let lease = connections.lend().await.map_err(Fault::from)?;
            let connection = lease.connection();
            let mut history = HistoryTable::find(connection, options, migrations).await?;
            connection.begin().await?;
            history.create(connection).await?;
            for (name, checksum) in rows {
                history.record(connection, options.sql_role.as_deref(), name, checksum.clone()).await?;
            }
            connection.batch("COMMIT").await?;
            Ok(guard.connection().batch("ROLLBACK").await?)
        };
        Ok(result.await)
    }

    /// Returns the applied migrations. Changes nothing, and does not wait for a running migration. Fails if one of
    /// `migrations` is recorded only in another history table.
    pub async fn migration_history(
        options: &Options,
        migrations: &[Migration],
    ) -> Result<Result<History, MigrationError>, OpenError> {
        let connections = connect(options).await?;
        let result = async {
            let lease = connections.lend().await.map_err(Fault::from)?;
            HistoryTable::find(lease.connection(), options, migrations).await.map(|table| table.rows)
        };
        Ok(result.await)
    }

    /// Applies the first pending migration and returns those that were pending. Each call has its own connections,
    /// so a file's settings do not reach the next one. `on_wait` is called for waits that have no short limit.
    pub async fn migrate_next(
        options: &Options,
        migrations: &[Migration],
        on_wait: &(dyn Fn(&str) + Sync),
    ) -> Result<Result<Vec<usize>, MigrationError>, OpenError> {
        let connections = connect(options).await?;
        let result = async {
            let guard = connections.lend().await.map_err(Fault::from)?;
            lock(guard.connection(), on_wait).await?;
            let result = migrate(&connections, options, migrations, on_wait).await;
            // Closing the connection releases the lock too, but possibly after the next call has asked for it.
            if let Err(fault) = guard.connection().batch("ROLLBACK").await {
                tracing::debug!(%fault, "the migration lock's connection was lost");
            }
            result
        };
        Ok(result.await)
    }
}

/// A pool with room for the lock, the file and the search for blockers.
async fn connect(options: &Options) -> Result<Connections, OpenError> {
    let connections = Connections::new(&Options { pool_size: 3, ..options.clone() })?;
    let role = options.sql_role.clone();
    let checked = connections.open(move |connection| {
        Box::pin(async move {
            match role {
                Some(role) => role::check(connection, &role).await,
                None => Ok(()),
            }
        })
    });
    checked.await?;
    Ok(connections)
}

/// Holds the lock in an idle transaction. It polls because a waiting statement has a snapshot, for which
/// the other process's `CREATE INDEX CONCURRENTLY` would wait in turn.
async fn lock(connection: Connection<'_>, on_wait: &(dyn Fn(&str) + Sync)) -> Result<(), MigrationError> {
    let (started, mut has_reported) = (Instant::now(), false);
    while started.elapsed() < MIGRATION_TIMEOUT {
        connection.batch("BEGIN ISOLATION LEVEL READ COMMITTED").await?;
        let row = connection.row("SELECT pg_try_advisory_xact_lock($1)", &[&AdvisoryLock::Migration.key()]).await?;
        if row.is_some_and(|row| row.get(0)) {
            return Ok(connection.batch("SET LOCAL idle_in_transaction_session_timeout = 0").await?);
        }
        connection.batch("ROLLBACK").await?;
        if !std::mem::replace(&mut has_reported, true) {
            on_wait("another process is migrating this database");
        }
        tokio::time::sleep(LOCK_POLL_INTERVAL).await;
    }
    Err(MigrationError::Unavailable("another process has been migrating this database for an hour".to_owned()))
}

async fn migrate(
    connections: &Connections,
    options: &Options,
    migrations: &[Migration],
    on_wait: &(dyn Fn(&str) + Sync),
) -> Result<Vec<usize>, MigrationError> {
    let lease = connections.lend().await.map_err(Fault::from)?;
    let connection = lease.connection().with_patience(MIGRATION_TIMEOUT);
    let history = HistoryTable::find(connection, options, migrations).await?;
    let pending = pending(migrations, &history.rows)?;
    let Some(migration) = pending.first().map(|index| &migrations[*index]) else { return Ok(pending) };
    let (script, role) = (migration.script()?, options.sql_role.as_deref());
    let mut run =
        Run { connections, connection, migration, script, role, history, on_wait, pid: 0, search_path: String::new() };
    match script.in_transaction {
        true => run.apply_in_transaction().await?,
        false => run.apply_steps().await?,
    }
    Ok(pending)
}

/// One attempt at one file. After an error, closing the connection rolls an open transaction back.
struct Run<'a> {
    connections: &'a Connections,
    connection: Connection<'a>,
    migration: &'a Migration,
    script: &'a Script,
    role: Option<&'a str>,
    history: HistoryTable,
    on_wait: &'a (dyn Fn(&str) + Sync),
    pid: i32,
    /// As it was before the file ran.
    search_path: String,
}

impl Run<'_> {
    async fn apply_in_transaction(&mut self) -> Result<(), MigrationError> {
        self.connection.begin().await?;
        self.prepare().await?;
        let existing = self.relations().await?;
        // `EXECUTE` rejects SELECT INTO as the last statement.
        let sql = format!("{}\n;SELECT", self.script.sql);
        self.connection.execute("SELECT set_config('sprag.migration', $1, true) IS NULL", &[&sql]).await?;
        let (connections, pid, mut blocker) = (self.connections, self.pid, None);
        let work = async {
            self.connection.batch(EXECUTE).await?;
            // Deferred constraints fail here, as the file's own error.
            self.connection.batch("SET CONSTRAINTS ALL IMMEDIATE").await
        };
        if let Err(fault) = blockers::watch(connections, pid, work, |found| blocker = Some(found)).await {
            let Some(error) = rejection(&fault) else { return Err(fault.into()) };
            let line = line_of(error, &self.script.sql);
            return Err(match is_lock_conflict(error) {
                true => self.migration.blocked(line, blocker),
                false => self.migration.failed(line, describe(error)),
            });
        }
        self.commit(&existing, self.migration.checksum()).await
    }

    /// Records each step, so that a later attempt does not repeat it.
    async fn apply_steps(&mut self) -> Result<(), MigrationError> {
        let completed = self.migration.completed_steps(&self.history.rows)?;
        self.prepare().await?;
        let initial = self.relations().await?;
        for (index, step) in self.script.steps.iter().enumerate() {
            if index < completed && step.kind != StepKind::Setting {
                continue;
            }
            let existing = self.relations().await?;
            self.execute(step, &initial).await?;
            if step.kind != StepKind::Setting && !is_cleanup(step) {
                self.connection.begin().await?;
                self.commit(&existing, self.migration.checksum_after(index + 1)?).await?;
            }
        }
        let existing = self.relations().await?;
        self.connection.begin().await?;
        self.commit(&existing, self.migration.checksum()).await
    }

    async fn execute(&self, step: &Step, initial: &[u32]) -> Result<(), MigrationError> {
        // Interrupting a concurrent build would leave an invalid index, and nobody queues behind it.
        let is_concurrent = step.kind == StepKind::Concurrent;
        let setting = self.connection.row("SELECT current_setting('lock_timeout')", &[]).await?;
        let lock_timeout: String = setting.ok_or(Fault::NoAnswer)?.get(0);
        if is_concurrent {
            self.connection.batch("SET lock_timeout = 0").await?;
        }
        let mut blocker = None;
        let on_blocked = |found: String| {
            if is_concurrent && blocker.is_none() {
                (self.on_wait)(&self.migration.blocked(Some(step.line), Some(found.clone())).to_string());
            }
            blocker = Some(found);
        };
        let result = blockers::watch(self.connections, self.pid, self.connection.batch(&step.sql), on_blocked).await;
        if let Err(fault) = result {
            let Some(error) = rejection(&fault) else { return Err(fault.into()) };
            let line = Some(step.line + line_of(error, &step.sql).map_or(0, |line| line - 1));
            if is_lock_conflict(error) && step.kind == StepKind::Atomic {
                return Err(self.migration.blocked(line, blocker));
            }
            // The step may have had its own BEGIN.
            self.connection.batch("ROLLBACK").await?;
            let leftovers = self.invalid_indexes(|oid, name| !initial.contains(&oid) || names(step, name)).await?;
            return Err(self.migration.incomplete(line, error.message(), &leftovers));
        }
        if is_concurrent {
            self.connection.execute("SELECT set_config('lock_timeout', $1, false)", &[&lock_timeout]).await?;
            // IF NOT EXISTS accepts the invalid index of an earlier attempt.
            let leftovers = self.invalid_indexes(|_, name| names(step, name)).await?;
            if !leftovers.is_empty() {
                return Err(self.migration.incomplete(Some(step.line), "the index was not built", &leftovers));
            }
        }
        Ok(())
    }

    /// Advice for each invalid index that `is_ours` selects by OID and name.
    async fn invalid_indexes(&self, is_ours: impl Fn(u32, &str) -> bool) -> Result<String, Fault> {
        let rows = self.connection.rows(INVALID_INDEXES, &[]).await?;
        let indexes = rows.iter().filter(|row| is_ours(row.get(0), row.get(1))).map(|row| row.get::<_, &str>(2));
        Ok(indexes
            .map(|index| format!("; an invalid index remains: first run DROP INDEX CONCURRENTLY {index}"))
            .collect())
    }

    /// Sets the session up for the file, and creates the history.
    async fn prepare(&mut self) -> Result<(), MigrationError> {
        let (is_local, time, lock_time) =
            (self.script.in_transaction, MIGRATION_TIMEOUT.as_millis(), LOCK_TIMEOUT.as_millis());
        let set = if is_local { "SET LOCAL" } else { "SET" };
        let settings = format!(
            "{set} enable_seqscan TO DEFAULT; {set} jit TO DEFAULT; {set} statement_timeout = {time}; \
             {set} lock_timeout = {lock_time}"
        );
        self.connection.batch(&settings).await?;
        self.history.create(self.connection).await?;
        if let Some(role) = self.role {
            self.connection.execute(&search_path::append("$1::text", is_local), &[&role]).await?;
        }
        let row = self.connection.row("SELECT pg_backend_pid(), current_setting('search_path')", &[]).await?;
        let row = row.ok_or(Fault::NoAnswer)?;
        (self.pid, self.search_path) = (row.get(0), row.get(1));
        self.reject_ambiguous_names().await
    }

    async fn relations(&self) -> Result<Vec<u32>, Fault> {
        Ok(self.connection.row("SELECT array_agg(oid) FROM pg_class", &[]).await?.ok_or(Fault::NoAnswer)?.get(0))
    }

    async fn reject_ambiguous_names(&self) -> Result<(), MigrationError> {
        // A file that sets the path has chosen its schemas.
        let Some(role) = self.role.filter(|_| !self.script.mentions("search_path")) else { return Ok(()) };
        let rows = self.connection.rows(search_path::AMBIGUOUS_NAMES, &[&role]).await?;
        match rows.iter().find(|row| self.script.mentions(row.get(0))) {
            Some(row) => Err(self.migration.ambiguous(row.get(0), row.get(1), row.get(2))),
            None => Ok(()),
        }
    }

    /// Hosts that no longer find Sprag's tables would create empty ones, and leave the waiting messages behind.
    async fn reject_lost_tables(&self) -> Result<(), MigrationError> {
        if self.history.has_own_path || !self.script.mentions("search_path") {
            return Ok(());
        }
        let Some(schema) = search_path::lost_schema(self.connection).await? else { return Ok(()) };
        let cause = format!("hosts would not find Sprag's tables with this default search path; add {schema} to it");
        Err(self.migration.failed(None, cause))
    }

    /// Grants the relations that are not among `existing`, records the checksum and commits.
    async fn commit(&mut self, existing: &[u32], checksum: String) -> Result<(), MigrationError> {
        let (connection, in_transaction) = (self.connection, self.script.in_transaction);
        // The output of pg_dump, for example, clears the search path and may change the user.
        connection.batch("SET LOCAL SESSION AUTHORIZATION DEFAULT; SET LOCAL role TO DEFAULT").await?;
        connection.execute("SELECT set_config('search_path', $1, true)", &[&self.search_path]).await?;
        if in_transaction {
            self.reject_ambiguous_names().await?;
            self.reject_lost_tables().await?;
        }
        self.history.record(connection, self.role, &self.migration.name, checksum).await?;
        if let Some(role) = self.role {
            let grants = connection.rows(GRANTS, &[&existing, &role, &!in_transaction]).await?;
            connection.batch(&grants.iter().map(|row| row.get::<_, &str>(0)).collect::<String>()).await?;
            // After a GRANT ON ALL TABLES, no host would start.
            match role::check_isolation(connection, role).await {
                Err(OpenFault::Open(error)) if in_transaction => return Err(self.migration.failed(None, error)),
                Err(OpenFault::Open(error)) => return Err(self.migration.incomplete(None, error, "")),
                Err(OpenFault::Fault(fault)) => return Err(fault.into()),
                Ok(()) => {}
            }
        }
        Ok(connection.batch("COMMIT").await?)
    }
}

/// The server's error, unless it ends the connection.
fn rejection(fault: &Fault) -> Option<&DbError> {
    fault.rejection().and(fault.db_error())
}

/// Files put this before `CREATE INDEX` to remove the invalid index of an earlier attempt, so it must run again.
fn is_cleanup(step: &Step) -> bool {
    let words = step.sql.split_whitespace().take(5).map(str::to_ascii_lowercase);
    words.eq(["drop", "index", "concurrently", "if", "exists"])
}

/// Whether the step has this name as a word.
fn names(step: &Step, name: &str) -> bool {
    let quoted = quoted(name);
    step.sql.contains(&quoted) || step.sql.split([' ', '\n', '\t', '.']).any(|word| word.eq_ignore_ascii_case(name))
}

/// The line of `sql` to which the error points.
pub(super) fn line_of(error: &DbError, sql: &str) -> Option<usize> {
    let position = match error.position()? {
        ErrorPosition::Original(position) => position,
        ErrorPosition::Internal { position, query } if query.starts_with(sql) => position,
        ErrorPosition::Internal { .. } => return None,
    };
    Some(1 + sql.trim_end().chars().take(*position as usize).filter(|c| *c == '\n').count())
}

pub(super) fn describe(error: &DbError) -> String {
    let needs_own_transaction = *error.code() == SqlState::ACTIVE_SQL_TRANSACTION
        || *error.code() == SqlState::FEATURE_NOT_SUPPORTED && error.routine() == Some("exec_stmt_dynexecute");
    let advice = " (each file runs in a transaction, unless it has the line `-- no-transaction`)";
    format!("{}{}", error.message(), if needs_own_transaction { advice } else { "" })
}

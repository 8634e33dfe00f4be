//! Applies migrations of handlers' tables to the engine's file.

use std::{fmt::Display, path::Path, sync::Arc};

use parking_lot::Mutex;
use rusqlite::{
    Batch, Connection, Error, OpenFlags, OptionalExtension as _, Statement, TransactionBehavior,
    fallible_iterator::FallibleIterator as _,
    hooks::{AuthAction, AuthContext, Authorization},
};
use sprag_migrations::{History, Migration, MigrationError, pending};
use sprag_store::Sql;

use super::{
    guard::{of_host, why_not},
    migration_hint::migration_hint,
    program::{self, RootPages},
    typed::{self, Draws, migration::Division},
};
use crate::{
    Engine, FILE, schema,
    serials::{self, SerialColumn},
    shared::Shared,
};

const HISTORY: &str = "CREATE TABLE IF NOT EXISTS sprag_migration \
    (name TEXT PRIMARY KEY, checksum TEXT NOT NULL, applied_at INTEGER NOT NULL)";
const RECORD: &str = "INSERT OR REPLACE INTO sprag_migration VALUES (?1, ?2, ?3)";
const FOREIGN_KEY_PRAGMAS: [&str; 3] = ["foreign_keys", "defer_foreign_keys", "foreign_key_check"];

/// Applies the restrictions of handlers' SQL to the statement that is running.
#[derive(Default)]
struct Authorizer {
    is_active: bool,
    alters_table: bool,
    may_rename: bool,
    refusal: Option<String>,
}

impl Authorizer {
    fn check(&mut self, action: &AuthAction<'_>) -> Authorization {
        // Prisma puts these around a table rebuild. Every migration already runs as they ask.
        if let AuthAction::Pragma { pragma_name, .. } = action
            && self.is_active
            && FOREIGN_KEY_PRAGMAS.iter().any(|pragma| pragma_name.eq_ignore_ascii_case(pragma))
        {
            return Authorization::Ignore;
        }
        self.alters_table |= matches!(action, AuthAction::AlterTable { .. } | AuthAction::DropTable { .. });
        self.may_rename |= matches!(action, AuthAction::AlterTable { .. });
        // SQLite implements ALTER TABLE and DROP TABLE with these.
        let is_internal = matches!(
            action,
            AuthAction::Pragma { pragma_name: "quick_check", .. }
                | AuthAction::Update { table_name: "sqlite_sequence", .. }
                | AuthAction::Delete { table_name: "sqlite_sequence" }
        );
        if self.is_active
            && !(self.alters_table && is_internal)
            && let Some(refusal) = why_not(action)
        {
            self.refusal = Some(refusal);
            return Authorization::Deny;
        }
        Authorization::Allow
    }
}

impl Engine {
    /// Returns the applied migrations of the engine in `directory`, whether or not a host has it open.
    pub fn migration_history(directory: &Path) -> Result<History, MigrationError> {
        read(directory, history)
    }

    /// Returns the names of the tables that are not the engine's own, in the same way.
    pub fn foreign_tables(directory: &Path) -> Result<Vec<String>, MigrationError> {
        read(directory, schema::handler_tables)
    }

    /// Records files as applied, all or none, without running them.
    pub async fn record_baseline(&self, rows: &History) -> Result<(), MigrationError> {
        let (engine, rows) = (self.clone(), rows.clone());
        let task = tokio::task::spawn_blocking(move || {
            let mut connection = connect(&engine.shared, Arc::default())?;
            let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
            transaction.execute_batch(HISTORY)?;
            for (name, checksum) in rows {
                transaction.execute(RECORD, (name, checksum, sprag_clock::now().0))?;
            }
            transaction.commit()
        });
        task.await.map_err(unavailable)?.map_err(unavailable)
    }

    /// Applies the first pending migration and returns those that were pending.
    pub async fn migrate_next(&self, migrations: &[Migration]) -> Result<Vec<usize>, MigrationError> {
        // Holding the only handler transaction keeps a run from reading before the migration and writing after it.
        let turn = Sql::begin(self, &"migrations".into()).await.map_err(unavailable)?;
        let (engine, migrations) = (self.clone(), migrations.to_vec());
        let task = tokio::task::spawn_blocking(move || {
            let result = apply(&engine.shared, &migrations);
            Sql::roll_back(&engine, turn);
            result
        });
        task.await.map_err(unavailable)?
    }
}

/// An engine that does not exist yet is empty.
fn read<T: Default>(directory: &Path, query: fn(&Connection) -> rusqlite::Result<T>) -> Result<T, MigrationError> {
    let file = directory.join(FILE);
    if !file.try_exists().map_err(unavailable)? {
        return Ok(T::default());
    }
    // A read-only connection could not remove the log files that it creates.
    let has_log = directory.join(format!("{FILE}-wal")).exists();
    let flags = if has_log { OpenFlags::SQLITE_OPEN_READ_ONLY } else { OpenFlags::SQLITE_OPEN_READ_WRITE };
    query(&Connection::open_with_flags(file, flags).map_err(unavailable)?).map_err(unavailable)
}

fn unavailable(error: impl Display) -> MigrationError {
    MigrationError::Unavailable(error.to_string())
}

fn apply(shared: &Shared, migrations: &[Migration]) -> Result<Vec<usize>, MigrationError> {
    let authorizer = Arc::<Mutex<Authorizer>>::default();
    let mut connection = connect(shared, Arc::clone(&authorizer)).map_err(unavailable)?;
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate).map_err(unavailable)?;
    let pending = pending(migrations, &history(&transaction).map_err(unavailable)?)?;
    let Some(migration) = pending.first().map(|index| &migrations[*index]) else {
        return Ok(pending);
    };

    transaction.execute_batch(HISTORY).map_err(unavailable)?;
    let sql = &migration.script()?.sql;
    let times = shared.sql_clock.start_statement(None);
    let executed = times.during(|| execute(&transaction, migration, sql, &authorizer));
    if let Some(refusal) = std::mem::take(&mut *authorizer.lock()).refusal {
        return Err(restricted(migration, &refusal));
    }
    executed?;
    let orphan = transaction.query_row("PRAGMA foreign_key_check", [], |row| row.get::<_, String>(0)).optional();
    if let Some(table) = orphan.map_err(|error| migration.failed(None, error))? {
        return Err(migration.failed(None, format!("a row of {table} violates a foreign key")));
    }
    serials::catch_up(&transaction).map_err(unavailable)?;
    let row = (&migration.name, migration.checksum(), sprag_clock::now().0);
    transaction.execute(RECORD, row).map_err(unavailable)?;
    transaction.commit().map_err(unavailable)?;
    Ok(pending)
}

fn restricted(migration: &Migration, refusal: &str) -> MigrationError {
    migration.failed(None, format!("migrations have the same restrictions as handlers: {refusal}"))
}

/// SQLite changes a column by rebuilding its table, and dropping the old one must not cascade. Foreign keys are
/// therefore checked at the end, which needs a connection other than the writer's.
fn connect(shared: &Shared, authorizer: Arc<Mutex<Authorizer>>) -> rusqlite::Result<Connection> {
    let mut connection = Connection::open(&shared.file)?;
    connection.busy_timeout(shared.options.busy_timeout)?;
    connection.pragma_update(None, "foreign_keys", false)?;
    shared.options.set_durability(&connection)?;
    typed::register(&connection)?;
    program::register(&connection)?;
    connection.authorizer(Some(move |context: AuthContext<'_>| authorizer.lock().check(&context.action)))?;
    Ok(connection)
}

pub(crate) fn history(connection: &Connection) -> rusqlite::Result<History> {
    if !connection.prepare("SELECT 1 FROM sqlite_schema WHERE name = 'sprag_migration'")?.exists([])? {
        return Ok(History::new());
    }
    let mut statement = connection.prepare("SELECT name, checksum FROM sprag_migration")?;
    statement.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?.collect()
}

fn execute(
    connection: &Connection,
    migration: &Migration,
    script: &str,
    authorizer: &Mutex<Authorizer>,
) -> Result<(), MigrationError> {
    let failed = |error| describe(migration, script, error);
    let (mut statements, mut end) = (Batch::new(connection, script), 0);
    loop {
        *authorizer.lock() = Authorizer { is_active: true, ..Authorizer::default() };
        let Some(mut statement) = statements.next().map_err(failed)? else { return Ok(()) };
        let text = statement.expanded_sql().ok_or_else(|| migration.failed(None, "a statement is too long"))?;
        let start = script[end..].find(&text).map(|offset| end + offset);
        end = start.map_or(end, |start| start + text.len());
        let refused = |error| migration.failed(start.map(|start| first_line(script, start)), error);

        let pages = RootPages::load(connection).map_err(failed)?;
        let tables = pages.tables_read(connection, &statement, &text).map_err(failed)?;
        if let Some(refusal) = tables.into_iter().find_map(of_host) {
            return Err(restricted(migration, &refusal));
        }

        let division = Division::find(connection, &text).map_err(refused)?;
        if let Some(division) = &division {
            let as_host_batch = |sql| as_host(authorizer, || connection.execute_batch(sql)).map_err(failed);
            let last_value = |column: &SerialColumn| as_host(authorizer, || column.last_value(connection));
            as_host_batch("SAVEPOINT translation")?;
            if division.execute_translated(&Draws::new(&last_value)).map_err(refused)? {
                as_host_batch("RELEASE translation")?;
                continue;
            }
            as_host_batch("ROLLBACK TO translation; RELEASE translation")?;
        }
        let executed = execute_as_written(connection, &mut statement, authorizer);
        // A dropped fraction can be the reason why a constraint has failed, so it is reported first.
        if let Some(division) = division {
            division.refuse_truncation(&schema::handler_tables(connection).map_err(failed)?).map_err(refused)?;
        }
        executed.map_err(failed)?;
    }
}

fn execute_as_written(
    connection: &Connection,
    statement: &mut Statement<'_>,
    authorizer: &Mutex<Authorizer>,
) -> rusqlite::Result<()> {
    let may_rename = authorizer.lock().may_rename;
    let before = may_rename.then(|| as_host(authorizer, || serials::columns(connection))).transpose()?;
    let mut rows = statement.query([])?;
    while rows.next()?.is_some() {}
    if let Some(before) = before {
        as_host(authorizer, || serials::follow_rename(connection, &before))?;
    }
    Ok(())
}

/// The line of a statement whose text starts at an offset, with any blank lines and comments before it.
fn first_line(script: &str, start: usize) -> usize {
    let (before, text) = script.split_at(start);
    let skipped = text.lines().map(str::trim).take_while(|line| line.is_empty() || line.starts_with("--")).count();
    before.split('\n').count() + skipped
}

fn as_host<T>(authorizer: &Mutex<Authorizer>, work: impl FnOnce() -> T) -> T {
    authorizer.lock().is_active = false;
    let result = work();
    authorizer.lock().is_active = true;
    result
}

fn describe(migration: &Migration, script: &str, error: Error) -> MigrationError {
    match error {
        // `sql` is the rest of the file from the failed statement on.
        Error::SqlInputError { msg, sql, offset, .. } => {
            let end = script.len().saturating_sub(sql.len()) + usize::try_from(offset).unwrap_or(0);
            let Some((before, after)) = script.split_at_checked(end) else { return migration.failed(None, msg) };
            let is_syntax = msg.ends_with("syntax error") || msg.starts_with("unrecognized token");
            let cause = if is_syntax { format!("{msg}; {}", migration_hint(before, after)) } else { msg };
            migration.failed(Some(before.split('\n').count()), cause)
        }
        error => migration.failed(None, error),
    }
}

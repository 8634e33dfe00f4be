//! Applies migrations of handlers' tables to the engine's file.

use std::{collections::BTreeMap, fmt::Display, sync::Arc};

use parking_lot::Mutex;
use rusqlite::{
    Batch, Connection, Error, OptionalExtension as _, TransactionBehavior,
    fallible_iterator::FallibleIterator as _,
    hooks::{AuthAction, AuthContext, Authorization},
};
use sprag_store::{
    Sql,
    migrations::{Migration, MigrationError, pending},
};

use crate::{Engine, shared::Shared, sql::why_not};

/// Applies the restrictions of handlers' SQL to the statement that is running.
#[derive(Default)]
struct Authorizer {
    is_active: bool,
    alters_table: bool,
    refusal: Option<String>,
}

impl Authorizer {
    fn check(&mut self, action: &AuthAction<'_>) -> Authorization {
        self.alters_table |= matches!(action, AuthAction::AlterTable { .. } | AuthAction::DropTable { .. });
        // SQLite implements those two statements with these.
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
    /// Applies the first pending migration and returns those that were pending.
    pub async fn migrate_next(&self, migrations: &[Migration], dry_run: bool) -> Result<Vec<usize>, MigrationError> {
        // Holding the only handler transaction keeps a run from reading before the migration and writing after it.
        let turn = Sql::begin(self, &"migrations".into()).await.map_err(unavailable)?;
        let (engine, migrations) = (self.clone(), migrations.to_vec());
        let task = tokio::task::spawn_blocking(move || {
            let result = apply(&engine.shared, &migrations, dry_run);
            Sql::roll_back(&engine, turn);
            result
        });
        task.await.map_err(unavailable)?
    }
}

fn unavailable(error: impl Display) -> MigrationError {
    MigrationError::Unavailable(error.to_string())
}

fn apply(shared: &Shared, migrations: &[Migration], dry_run: bool) -> Result<Vec<usize>, MigrationError> {
    let authorizer = Arc::<Mutex<Authorizer>>::default();
    let mut connection = connect(shared, Arc::clone(&authorizer)).map_err(unavailable)?;
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate).map_err(unavailable)?;
    let pending = pending(migrations, &history(&transaction).map_err(unavailable)?)?;
    let Some(migration) = pending.first().filter(|_| !dry_run).map(|index| &migrations[*index]) else {
        return Ok(pending);
    };

    let executed = execute(&transaction, &migration.sql, &authorizer);
    if let Some(refusal) = std::mem::take(&mut *authorizer.lock()).refusal {
        return Err(migration.failed(None, format!("migrations have the same restrictions as handlers: {refusal}")));
    }
    executed.map_err(|error| describe(migration, error))?;
    let orphan = transaction.query_row("PRAGMA foreign_key_check", [], |row| row.get::<_, String>(0)).optional();
    if let Some(table) = orphan.map_err(|error| migration.failed(None, error))? {
        return Err(migration.failed(None, format!("a row of {table} violates a foreign key")));
    }
    let row = (&migration.name, migration.checksum(), shared.now().0);
    transaction.execute("INSERT INTO sprag_migration VALUES (?1, ?2, ?3)", row).map_err(unavailable)?;
    transaction.commit().map_err(unavailable)?;
    Ok(pending)
}

/// SQLite changes a column by rebuilding its table, and dropping the old one must not cascade. Foreign keys are
/// therefore checked at the end, which needs a connection other than the writer's.
fn connect(shared: &Shared, authorizer: Arc<Mutex<Authorizer>>) -> rusqlite::Result<Connection> {
    let mut connection = Connection::open(&shared.file)?;
    connection.busy_timeout(shared.options.busy_timeout)?;
    connection.pragma_update(None, "foreign_keys", false)?;
    connection.pragma_update(None, "synchronous", if shared.options.simulated { "OFF" } else { "FULL" })?;
    connection.authorizer(Some(move |context: AuthContext<'_>| authorizer.lock().check(&context.action)))?;
    Ok(connection)
}

fn history(connection: &Connection) -> rusqlite::Result<BTreeMap<String, String>> {
    connection.execute_batch(
        "CREATE TABLE IF NOT EXISTS sprag_migration \
         (name TEXT PRIMARY KEY, checksum TEXT NOT NULL, applied_at INTEGER NOT NULL)",
    )?;
    let mut statement = connection.prepare("SELECT name, checksum FROM sprag_migration")?;
    statement.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?.collect()
}

fn execute(connection: &Connection, sql: &str, authorizer: &Mutex<Authorizer>) -> rusqlite::Result<()> {
    let mut statements = Batch::new(connection, sql);
    loop {
        *authorizer.lock() = Authorizer { is_active: true, ..Authorizer::default() };
        let Some(mut statement) = statements.next()? else { return Ok(()) };
        let mut rows = statement.query([])?;
        while rows.next()?.is_some() {}
    }
}

fn describe(migration: &Migration, error: Error) -> MigrationError {
    match error {
        // `sql` is the rest of the file from the failed statement on.
        Error::SqlInputError { msg, sql, offset, .. } => {
            let end = migration.sql.len().saturating_sub(sql.len()) + usize::try_from(offset).unwrap_or(0);
            migration.failed(migration.sql.get(..end).map(|before| before.split('\n').count()), msg)
        }
        error => migration.failed(None, error),
    }
}

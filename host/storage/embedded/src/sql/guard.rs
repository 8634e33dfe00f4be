//! What of the file a handler's statement may touch (P37): tables that handlers made, and nothing of the host's, no pragma, no other file.
//!
//! SQLite's authorizer reports a statement's actions while it is prepared. [`program`] finds the reads that it omits.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Instant,
};

use parking_lot::Mutex;
use rusqlite::{
    Connection, Statement,
    hooks::{AuthAction, AuthContext, Authorization},
};
use sprag_core::sql::StatementError;

use super::{
    access,
    program::{self, RootPages},
    results::{REFUSED, failed},
    typed::Plans,
};
use crate::schema;

/// Virtual machine instructions between two looks at the clock: well under a millisecond.
const STEPS: std::ffi::c_int = 10_000;

/// Watches one connection. The writer's works for the host most of the time, and is watched only [`during`](Guard::during) a handler's statement.
#[derive(Clone, Default)]
pub(crate) struct Guard {
    watches: Arc<AtomicBool>,
    until: Arc<Mutex<Option<Instant>>>,
    /// The typed statements that it has let pass.
    plans: Arc<Plans>,
}

impl Guard {
    pub(crate) fn watch(&self, connection: &mut Connection) -> rusqlite::Result<()> {
        super::typed::register(connection)?;
        program::register(connection)?;
        let guard = self.clone();
        connection.authorizer(Some(move |context: AuthContext<'_>| {
            if !guard.watches.load(Relaxed) {
                return Authorization::Allow;
            }
            access::note(&context.action);
            match why_not(&context.action) {
                None => Authorization::Allow,
                Some(why) => {
                    REFUSED.with(|refused| *refused.lock() = Some(why));
                    Authorization::Deny
                }
            }
        }))?;
        let guard = self.clone();
        let is_over = move || {
            guard.watches.load(Relaxed) && guard.until.lock().is_some_and(|until| sprag_clock::real::instant() >= until)
        };
        connection.progress_handler(STEPS, Some(is_over))
    }

    /// What is prepared and run in here is a handler's, and is stopped when its time is over. The connection belongs to this thread.
    pub(crate) fn during<T>(&self, until: Instant, work: impl FnOnce() -> T) -> T {
        *self.until.lock() = Some(until);
        access::begin();
        self.watches.store(true, Relaxed);
        let result = work();
        self.watches.store(false, Relaxed);
        result
    }

    /// Refuses an untyped statement whose program reads a table of the host. Call it before the statement is executed.
    pub(super) fn check_program(
        &self,
        connection: &Connection,
        prepared: &Statement<'_>,
        text: &str,
    ) -> Result<(), StatementError> {
        let pages = self.as_host(|| RootPages::load(connection)).map_err(failed)?;
        for table in pages.tables_read(connection, prepared, text).map_err(failed)? {
            if let Some(refusal) = of_host(table) {
                return Err(StatementError::Refused(refusal));
            }
            access::note_read(table);
        }
        Ok(())
    }

    /// The plans, without those for an earlier schema.
    pub(super) fn current_plans(&self, connection: &Connection) -> Result<&Plans, StatementError> {
        self.as_host(|| self.plans.follow_schema(connection)).map_err(failed)?;
        Ok(&self.plans)
    }

    /// Lets the host read its own tables in the middle of a handler's statement.
    pub(crate) fn as_host<T>(&self, work: impl FnOnce() -> T) -> T {
        let was_watching = self.watches.swap(false, Relaxed);
        let result = work();
        self.watches.store(was_watching, Relaxed);
        result
    }
}

pub(super) fn of_host(table: &str) -> Option<String> {
    let name = table.to_ascii_lowercase();
    (schema::TABLES.contains(&name.as_str()) || name.starts_with("sprag_"))
        .then(|| format!("{table:?} is a table name reserved for the host"))
}

/// SQLite's own tables may be read, and are written by statements that make tables.
fn changes(table: &str) -> Option<String> {
    match table.to_ascii_lowercase().as_str() {
        "sqlite_sequence" => Some("\"sqlite_sequence\" is reserved for the host".to_owned()),
        _ => of_host(table),
    }
}

pub(crate) fn why_not(action: &AuthAction<'_>) -> Option<String> {
    use AuthAction as A;
    match action {
        // An index that is made is filled that way.
        A::Select | A::Recursive | A::Reindex { .. } => None,
        A::Read { table_name, .. } => of_host(table_name),
        A::Insert { table_name } | A::Delete { table_name } | A::Update { table_name, .. } => changes(table_name),
        A::CreateTable { table_name }
        | A::DropTable { table_name }
        | A::AlterTable { table_name, .. }
        | A::CreateIndex { table_name, .. }
        | A::DropIndex { table_name, .. } => of_host(table_name),
        A::CreateView { view_name } | A::DropView { view_name } => of_host(view_name),
        A::Function { function_name } => function_name
            .eq_ignore_ascii_case("load_extension")
            .then(|| "load_extension is not allowed in handlers".to_owned()),
        A::Transaction { .. } => Some("the host ends the transaction; do not use BEGIN, COMMIT or ROLLBACK".to_owned()),
        // The host executes a handler's savepoint statements itself, under other names.
        A::Savepoint { .. } => Some("a savepoint needs its own statement in a handler, and a valid name".to_owned()),
        A::Pragma { pragma_name, .. } => Some(format!("PRAGMA {pragma_name} is not allowed in handlers")),
        A::Attach { .. } | A::Detach { .. } => Some("other files are not allowed in handlers".to_owned()),
        _ => Some("the statement is not allowed in handlers, which can select, insert, update, delete, and create tables, indexes and views".to_owned()),
    }
}

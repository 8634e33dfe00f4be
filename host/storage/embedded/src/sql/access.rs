//! Finds the tables of a handler's statement, and whether it only draws a value, from the reports of SQLite's authorizer.
//!
//! The authorizer reports only while a statement is prepared, so a cached plan keeps the reports for its statement.

use std::cell::RefCell;

use rusqlite::{Connection, hooks::AuthAction};
use sprag_core::sql::{Rows, StatementError};

use super::results::failed;

/// SQLite's functions that can return a random value or the time.
const DRAWING_FUNCTIONS: [&str; 12] = [
    "random",
    "randomblob",
    "current_timestamp",
    "current_date",
    "current_time",
    "date",
    "time",
    "datetime",
    "julianday",
    "unixepoch",
    "strftime",
    "timediff",
];
/// SQLite's functions whose results depend on the connection's earlier writes.
const STATE_FUNCTIONS: [&str; 3] = ["last_insert_rowid", "changes", "total_changes"];

#[derive(Clone, Default)]
pub(super) struct Access {
    /// The names are in lower case, because SQLite ignores their case. They include views, CTEs and table functions.
    read: Vec<String>,
    written: Vec<String>,
    draws: bool,
    uses_transaction: bool,
}

thread_local! {
    /// The access of the statement that this thread is executing.
    static RUNNING: RefCell<Access> = RefCell::default();
}

pub(super) fn note(action: &AuthAction<'_>) {
    RUNNING.with_borrow_mut(|access| match action {
        AuthAction::Read { table_name, .. } => add(&mut access.read, table_name),
        AuthAction::Insert { table_name }
        | AuthAction::Delete { table_name }
        | AuthAction::Update { table_name, .. } => add(&mut access.written, table_name),
        AuthAction::Function { function_name } => {
            access.draws |= DRAWING_FUNCTIONS.contains(function_name);
            access.uses_transaction |= STATE_FUNCTIONS.contains(function_name);
        }
        _ => {}
    });
}

/// For a table that an untyped statement's program opens, which the authorizer may have omitted.
pub(super) fn note_read(table: &str) {
    RUNNING.with_borrow_mut(|access| add(&mut access.read, table));
}

/// For a typed statement's time, which SQLite receives as a parameter.
pub(super) fn note_time() {
    RUNNING.with_borrow_mut(|access| access.draws = true);
}

/// For a typed statement's advisory lock, which SQLite does not see.
pub(super) fn note_lock() {
    RUNNING.with_borrow_mut(|access| access.uses_transaction = true);
}

fn add(names: &mut Vec<String>, name: &str) {
    if !names.iter().any(|known| known.eq_ignore_ascii_case(name)) {
        names.push(name.to_ascii_lowercase());
    }
}

/// Forgets the reports of this thread's earlier statements.
pub(super) fn begin() {
    RUNNING.take();
}

/// The reports so far for the statement that this thread is executing.
pub(super) fn save() -> Access {
    RUNNING.with_borrow(Access::clone)
}

/// For a statement that is executed again without being prepared.
pub(super) fn restore(access: &Access) {
    RUNNING.set(access.clone());
}

/// Sets [`Rows::tables`] and [`Rows::is_drawn`] for the statement that this thread has just executed.
pub(super) fn describe(connection: &Connection, mut rows: Rows) -> Result<Rows, StatementError> {
    let Access { read, written, draws, uses_transaction } = RUNNING.take();
    let mut tables = Vec::new();
    for name in if rows.is_write { written } else { read } {
        if connection.table_exists(None, name.as_str()).map_err(failed)? {
            tables.push(name);
        }
    }
    rows.is_drawn = draws && !uses_transaction && !rows.is_write && tables.is_empty();
    // The translation reads SQLite's schema table, and DDL writes it.
    tables.retain(|name| !name.starts_with("sqlite_"));
    *(if rows.is_write { &mut rows.tables.written } else { &mut rows.tables.read }) = tables;
    Ok(rows)
}

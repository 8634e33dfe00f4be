//! Finds the tables of a handler's statement, and whether it only draws a value, from the reports of SQLite's authorizer.
//!
//! The authorizer reports only while a statement is prepared, so handlers' statements must not come from a cache.

use std::cell::RefCell;

use rusqlite::{Connection, hooks::AuthAction};
use sprag_core::sql::{Mode, Rows, Statement, StatementError};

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

#[derive(Default)]
struct Access {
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

/// Sets [`Rows::tables`] and [`Rows::is_drawn`] for the statement that this thread has just executed.
pub(super) fn describe(connection: &Connection, statement: &Statement, mut rows: Rows) -> Result<Rows, StatementError> {
    let Access { read, written, draws, uses_transaction } = RUNNING.take();
    let mut tables = Vec::new();
    for name in if rows.is_write { written } else { read } {
        if connection.table_exists(None, name.as_str()).map_err(failed)? {
            tables.push(name);
        }
    }
    let is_drawn = |tables: &[String]| draws && !uses_transaction && !rows.is_write && tables.is_empty();
    // The authorizer omits a table if only a `USING` or `NATURAL` join reads its columns. A typed statement has
    // reported each table during its translation. The words only decide whether the program is worth examining.
    if statement.mode == Mode::Untyped && !rows.is_write && (is_drawn(&tables) || may_join_by_name(&statement.text)) {
        opened_tables(connection, &statement.text)?.iter().for_each(|name| add(&mut tables, name));
    }
    rows.is_drawn = is_drawn(&tables);
    // The translation reads SQLite's schema table, and DDL writes it.
    tables.retain(|name| !name.starts_with("sqlite_"));
    *(if rows.is_write { &mut rows.tables.written } else { &mut rows.tables.read }) = tables;
    Ok(rows)
}

fn may_join_by_name(text: &str) -> bool {
    let mut words = text.split(|it: char| !it.is_alphanumeric());
    words.any(|word| word.eq_ignore_ascii_case("using") || word.eq_ignore_ascii_case("natural"))
}

/// The tables that a query's program opens, by themselves or through an index.
fn opened_tables(connection: &Connection, query: &str) -> Result<Vec<String>, StatementError> {
    let mut pages: Vec<i64> = Vec::new();
    let mut program = connection.prepare(query).map_err(failed)?;
    // A handler's own `EXPLAIN` opens no table, and cannot be explained.
    if program.is_explain() == 0 {
        let query = query.trim_start_matches(|it: char| it == ';' || it.is_whitespace());
        program = connection.prepare(&format!("EXPLAIN {query}")).map_err(failed)?;
        let mut instructions = program.raw_query();
        while let Some(instruction) = instructions.next().map_err(failed)? {
            if matches!(instruction.get::<_, String>("opcode").map_err(failed)?.as_str(), "OpenRead" | "ReopenIdx") {
                pages.push(instruction.get("p2").map_err(failed)?);
            }
        }
    }
    let find =
        |page| connection.query_row("SELECT tbl_name FROM sqlite_schema WHERE rootpage = ?1", [page], |row| row.get(0));
    // The schema table is on the first page, and does not list itself.
    pages
        .into_iter()
        .map(|page| if page == 1 { Ok("sqlite_master".to_owned()) } else { find(page).map_err(failed) })
        .collect()
}

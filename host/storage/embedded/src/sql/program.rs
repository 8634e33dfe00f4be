//! Finds the tables that a statement reads from its compiled program.
//!
//! SQLite's authorizer omits a table if only a `USING` or `NATURAL` join reads its columns. Untyped statements and
//! migrations therefore need this check too. A typed statement reports each table during its translation.

use std::{cell::Cell, collections::HashMap};

use rusqlite::{Connection, Statement, functions::FunctionFlags};

thread_local! {
    /// The connection's count of changed rows before this thread last examined a program.
    static CHANGES: Cell<i64> = const { Cell::new(0) };
}

/// Replaces `changes()`, because explaining a write resets SQLite's count before the write itself can read it.
pub(super) fn register(connection: &Connection) -> rusqlite::Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
    connection.create_scalar_function("changes", 0, flags, |_| Ok(CHANGES.get()))
}

/// The table that each root page belongs to. The root page of an index belongs to the indexed table.
pub(super) struct RootPages(HashMap<i64, String>);

impl RootPages {
    /// Call it before each statement, inside the transaction. It also makes SQLite reload a schema that another
    /// connection has changed. `EXPLAIN` does not, and would describe a program other than the one that runs.
    pub(super) fn load(connection: &Connection) -> rusqlite::Result<Self> {
        // The schema table is on the first page, and does not list itself.
        let sql = "SELECT rootpage, tbl_name FROM sqlite_schema WHERE rootpage > 0 UNION ALL SELECT 1, 'sqlite_master'";
        let mut pages = connection.prepare_cached(sql)?;
        pages.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?.collect::<Result<_, _>>().map(Self)
    }

    /// Returns the tables that `prepared`, whose SQL is `text`, opens for reading. It does not execute the statement.
    pub(super) fn tables_read(
        &self,
        connection: &Connection,
        prepared: &Statement<'_>,
        text: &str,
    ) -> rusqlite::Result<Vec<&str>> {
        CHANGES.set(i64::try_from(connection.changes()).unwrap_or(i64::MAX));
        let mut tables = Vec::new();
        // A handler's own `EXPLAIN` opens no table, and cannot be explained.
        if prepared.is_explain() != 0 {
            return Ok(tables);
        }
        let mut program = connection.prepare(&format!("EXPLAIN {}", skip_empty_statements(text)))?;
        let (opcode, page) = (program.column_index("opcode")?, program.column_index("p2")?);
        let mut instructions = program.raw_query();
        while let Some(instruction) = instructions.next()? {
            if matches!(instruction.get_ref(opcode)?.as_str(), Ok("OpenRead" | "ReopenIdx")) {
                let table = self.0.get(&instruction.get::<_, i64>(page)?);
                tables.push(table.ok_or(rusqlite::Error::QueryReturnedNoRows)?.as_str());
            }
        }
        Ok(tables)
    }
}

/// SQLite accepts semicolons and comments before a statement, but no semicolon after `EXPLAIN`.
fn skip_empty_statements(mut text: &str) -> &str {
    loop {
        text = text.trim_start_matches(|it: char| matches!(it, ';' | '\u{feff}') || it.is_whitespace());
        let line_comment = text.strip_prefix("--").and_then(|rest| rest.split_once('\n'));
        match line_comment.or_else(|| text.strip_prefix("/*")?.split_once("*/")) {
            Some((_, rest)) => text = rest,
            None => return text,
        }
    }
}

//! The counters of handlers' `SERIAL` and `INTEGER PRIMARY KEY` columns.
//!
//! As in PostgreSQL, neither a deletion nor a rollback returns a number. So the writer collects the numbers that
//! statements draw, and saves them with its next commit, outside the run's savepoint. Unlike a sequence, a counter also
//! continues after the column's highest id, which may have been inserted explicitly.

use std::collections::BTreeMap;

use rusqlite::{Connection, Result};

use crate::schema;

const RAISE: &str = "INSERT INTO sprag_serial (table_name, column_name, value) VALUES (?1, ?2, ?3) \
    ON CONFLICT DO UPDATE SET value = max(value, excluded.value)";

/// A primary key without an index is the row id.
const COLUMNS: &str = "SELECT lower(t.name), lower(c.name) FROM sqlite_schema t CROSS JOIN pragma_table_info(t.name) c \
    WHERE t.type = 'table' AND lower(t.name) NOT GLOB 'sqlite_*' AND lower(t.name) NOT GLOB 'sprag_*' \
    AND (c.type LIKE '%serial%' \
    OR c.pk > 0 AND NOT EXISTS (SELECT 1 FROM pragma_index_list(t.name) WHERE origin = 'pk')) \
    ORDER BY 1, c.cid";

/// The names are in lower case, because SQLite ignores their case.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SerialColumn {
    table: String,
    column: String,
}

impl SerialColumn {
    pub(crate) fn new(table: &str, column: &str) -> Self {
        Self { table: table.to_ascii_lowercase(), column: column.to_ascii_lowercase() }
    }

    /// The highest of the saved counter, the column's numbers, and SQLite's own counter for `AUTOINCREMENT`.
    pub(crate) fn last_value(&self, connection: &Connection) -> Result<i64> {
        let [table, column] = [&self.table, &self.column].map(|name| format!("\"{}\"", name.replace('"', "\"\"")));
        // The condition leaves out text, which sorts after all numbers.
        let sql = format!(
            "SELECT max(0, coalesce((SELECT value FROM sprag_serial WHERE table_name = ?1 AND column_name = ?2), 0), \
             coalesce((SELECT CAST(max({column}) AS INTEGER) FROM main.{table} WHERE {column} <= {}), 0), \
             coalesce((SELECT seq FROM sqlite_sequence WHERE lower(name) = ?1 \
             AND EXISTS (SELECT 1 FROM pragma_table_info(?1) c WHERE c.pk = 1 AND lower(c.name) = ?2)), 0))",
            i64::MAX
        );
        connection.prepare_cached(&sql)?.query_row((&self.table, &self.column), |row| row.get(0))
    }

    fn raise(&self, connection: &Connection, value: i64) -> Result<()> {
        connection.prepare_cached(RAISE)?.execute((&self.table, &self.column, value)).map(drop)
    }
}

/// The highest number that each of some columns has given out.
#[derive(Debug, Clone, Default)]
pub struct SerialCounters(BTreeMap<SerialColumn, i64>);

impl SerialCounters {
    pub(crate) fn load(connection: &Connection) -> Result<Self> {
        let mut statement = connection.prepare("SELECT table_name, column_name, value FROM sprag_serial")?;
        let rows = statement
            .query_map([], |row| Ok((SerialColumn { table: row.get(0)?, column: row.get(1)? }, row.get(2)?)))?;
        rows.collect::<Result<_>>().map(Self)
    }

    pub(crate) fn get(&self, column: &SerialColumn) -> i64 {
        self.0.get(column).copied().unwrap_or(0)
    }

    pub(crate) fn raise(&mut self, column: SerialColumn, value: i64) {
        let known = self.0.entry(column).or_default();
        *known = value.max(*known);
    }

    /// Lowers no saved counter.
    pub(crate) fn save(&self, connection: &Connection) -> Result<()> {
        self.0.iter().try_for_each(|(column, value)| column.raise(connection, *value))
    }

    /// Makes these the only saved counters.
    pub(crate) fn replace_saved(&self, connection: &Connection) -> Result<()> {
        connection.execute("DELETE FROM sprag_serial", [])?;
        self.save(connection)
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}

/// The numbered columns of handlers' tables, by table and position.
pub(crate) fn columns(connection: &Connection) -> Result<Vec<SerialColumn>> {
    let mut statement = connection.prepare(COLUMNS)?;
    let rows = statement.query_map([], |row| Ok(SerialColumn { table: row.get(0)?, column: row.get(1)? }))?;
    let mut columns = rows.collect::<Result<Vec<_>>>()?;
    columns.retain(|column| !schema::TABLES.contains(&column.table.as_str()));
    Ok(columns)
}

/// Starts each counter at its column's highest id, and drops those of columns that no longer exist.
pub(crate) fn catch_up(connection: &Connection) -> Result<()> {
    let mut counters = SerialCounters::default();
    for column in columns(connection)? {
        let value = column.last_value(connection)?;
        counters.raise(column, value);
    }
    counters.replace_saved(connection)
}

/// Follows one `ALTER TABLE`, before which the [`columns`] were `before`. The old name keeps its counter until
/// [`catch_up`], because a migration rebuilds a table by replacing it with another of the same name.
pub(crate) fn follow_rename(connection: &Connection, before: &[SerialColumn]) -> Result<()> {
    let after = columns(connection)?;
    let saved = SerialCounters::load(connection)?;
    let old_names = before.iter().filter(|column| !after.contains(column));
    let new_names = after.iter().filter(|column| !before.contains(column));
    old_names.zip(new_names).try_for_each(|(old, new)| new.raise(connection, saved.get(old)))
}

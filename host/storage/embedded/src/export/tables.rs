//! Finds handlers' tables, and identifies their rows.

use rusqlite::{Connection, Result};
use sprag_core::outcome::clip;
use sprag_entities::transfer::Table;

use crate::{schema, serials::SerialColumn};

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn names(connection: &Connection, sql: &str, parameters: impl rusqlite::Params) -> Result<Vec<String>> {
    connection.prepare(sql)?.query_map(parameters, |row| row.get(0))?.collect()
}

pub(super) fn list(connection: &Connection) -> Result<Vec<Table>> {
    let mut tables = Vec::new();
    for name in schema::handler_tables(connection)? {
        let columns = names(connection, "SELECT name FROM pragma_table_xinfo(?1) ORDER BY cid", [&name])?;
        let count = format!("SELECT count(*) FROM {}", quoted(&name));
        let rows = connection.query_row(&count, [], |row| row.get::<_, i64>(0))?.unsigned_abs();
        tables.push(Table { name, columns, rows });
    }
    Ok(tables)
}

pub(super) fn select_all(table: &Table) -> String {
    format!("SELECT * FROM {} NOT INDEXED", quoted(&table.name))
}

pub(super) fn describe_row(connection: &Connection, table: &Table, number: u64) -> Result<String> {
    let key = names(connection, "SELECT name FROM pragma_table_info(?1) WHERE pk > 0 ORDER BY pk", [&table.name])?;
    let row = format!("{} LIMIT 1 OFFSET {}", select_all(table), number.saturating_sub(1));
    let mut conditions = Vec::new();
    for column in &key {
        let sql = format!("SELECT quote({}) FROM ({row})", quoted(column));
        conditions.extend(names(connection, &sql, [])?.iter().map(|value| format!("{column} = {}", clip(value))));
    }
    Ok(if key.is_empty() { format!("row {number}") } else { format!("row {number} ({})", conditions.join(", ")) })
}

/// The number after which the target's sequence continues, so that the ids of deleted rows are not used again.
pub(super) fn highest(connection: &Connection, table: &Table, column: &str) -> Result<i64> {
    let sql = format!("SELECT coalesce(max(CAST({} AS INTEGER)), 0) FROM {}", quoted(column), quoted(&table.name));
    let highest: i64 = connection.query_row(&sql, [], |row| row.get(0))?;
    Ok(highest.max(SerialColumn::new(&table.name, column).last_value(connection)?))
}

//! Reads a stopped engine for `sprag move`. Only the final mark changes its directory.

mod definitions;
mod queries;
mod tables;

use std::{
    collections::BTreeSet,
    fs::{File, TryLockError},
    io,
    path::{Path, PathBuf},
};

use rusqlite::{Connection, OptionalExtension as _, blob::Blob, config::DbConfig, types::ValueRef};
use sha2::{Digest as _, Sha256};
use sprag_core::ids::{Digest, EntityName};
use sprag_entities::{
    DEFAULT_RULE, EntityKind, EntitySpec, FilterSpec, RuleSpec, Topology,
    transfer::{
        Column, ColumnDefinition, Constraint, Counters, Error, LargeValue, OnLiterals, OnRow, Part, Result, Source,
        Table, Value, ValueChange, ValueChanges,
    },
};
use sprag_migrations::History;

use self::queries::Queries;
use crate::{FILE, OpenError, admin::entities, engine::lock, messages, move_mark::MoveMark, read_only, schema, sql};

/// Keeps hosts out of the directory until it is dropped.
pub struct StoppedEngine {
    connection: Connection,
    queries: Queries,
    topology: Topology,
    file: PathBuf,
    fingerprint: String,
    moved_to: Option<String>,
    _lock: File,
}

fn unreadable(error: impl std::fmt::Display) -> Error {
    Error(format!("cannot read {FILE}: {error}"))
}

impl StoppedEngine {
    /// Leaves out the state and records of `skipped_endpoints`.
    pub fn open(directory: &Path, skipped_endpoints: &[String]) -> std::result::Result<Self, OpenError> {
        let file = directory.join(FILE);
        let bad_file = |problem: String| OpenError::File { file: file.clone(), problem };
        let failed = |error: rusqlite::Error| bad_file(error.to_string());
        let lock = lock_directory(directory)?;
        let fingerprint = fingerprint(&file).map_err(|error| bad_file(error.to_string()))?;
        let connection = connect(&file).map_err(failed)?;
        if schema::check(&connection, &file)? == 0 {
            return Err(bad_file("it has no tables".to_owned()));
        }
        let (fingerprint, moved_to) = match MoveMark::read(&connection).map_err(failed)? {
            Some(mark) => (mark.fingerprint, Some(mark.store)),
            None => (fingerprint, None),
        };
        let topology = entities::load(&connection).map_err(|error| bad_file(error.to_string()))?;
        let mut skipped = Vec::new();
        for name in skipped_endpoints {
            let id = connection.query_row("SELECT id FROM endpoint WHERE name = ?1", [name], |row| row.get(0));
            let id = id.optional().map_err(failed)?;
            skipped.push(id.ok_or_else(|| bad_file(format!("it has no records of an endpoint {name:?} to skip")))?);
        }
        Ok(Self { connection, queries: Queries::new(&skipped), topology, file, fingerprint, moved_to, _lock: lock })
    }

    /// The store to which an earlier move has copied the file.
    pub fn moved_to(&self) -> Option<&str> {
        self.moved_to.as_deref()
    }

    /// Keeps engines from opening the file, once `store` has its data.
    pub fn mark_as_moved(self, store: &str) -> std::result::Result<(), OpenError> {
        if self.moved_to.as_deref() == Some(store) {
            return Ok(());
        }
        drop(self.connection);
        let mark = MoveMark { store: store.to_owned(), fingerprint: self.fingerprint };
        mark.write(&self.file).map_err(|error| OpenError::bad_file(&self.file, &error))
    }

    pub fn migration_history(&self) -> Result<History> {
        sql::migration_history(&self.connection).map_err(unreadable)
    }

    /// The entities of the configuration whose settings or rules were changed through the administration API.
    pub fn administered_entities(&self) -> Vec<EntityName> {
        let changed = self.topology.entities.iter().zip(self.entities()).filter(|(entity, current)| {
            entity.declared.as_ref().is_some_and(|declared| with_rules(declared, declared_rules(declared)) != *current)
        });
        changed.map(|(_, spec)| spec.name).collect()
    }

    /// The number of messages that Service Bus clients have deferred. They are among [`Part::DeadLetters`].
    pub fn count_deferred(&self) -> Result<u64> {
        self.count_rows(&self.queries.messages(&messages::DEFERRED.to_string()))
    }

    fn count_rows(&self, query: &str) -> Result<u64> {
        self.number(&format!("SELECT count(*) FROM ({query})")).map(i64::unsigned_abs)
    }

    /// 0 if the query returns no row or null.
    fn number(&self, query: &str) -> Result<i64> {
        let found = self.connection.query_row(query, [], |row| row.get::<_, Option<i64>>(0)).optional();
        Ok(found.map_err(unreadable)?.flatten().unwrap_or(0))
    }

    /// Passes on each row's number, and the result of `convert` for each column.
    fn convert_rows<T>(
        &self,
        table: &Table,
        columns: &[Column],
        convert: impl Fn(&sql::Converter, ValueRef<'_>) -> std::result::Result<T, sql::ConvertError>,
        mut on_row: impl FnMut(u64, Vec<T>) -> Result<()>,
    ) -> Result<()> {
        let mut statement = self.connection.prepare(&tables::select_all(table)).map_err(unreadable)?;
        let converters: Vec<_> = columns.iter().map(|column| sql::Converter::new(&column.target_type)).collect();
        let mut rows = statement.query([]).map_err(unreadable)?;
        let mut number = 0;
        while let Some(row) = rows.next().map_err(unreadable)? {
            number += 1;
            let mut results = Vec::with_capacity(columns.len());
            for (Column { index, target_type }, converter) in columns.iter().zip(&converters) {
                match convert(converter, row.get_ref(*index).map_err(unreadable)?) {
                    Ok(result) => results.push(result),
                    Err(problem) => {
                        let row = self.describe_row(table, number)?;
                        let place = format!("table {:?}, {row}, column {:?}", table.name, table.columns[*index]);
                        return Err(Error(format!("{place}: cannot convert the value to {target_type}: {problem}")));
                    }
                }
            }
            on_row(number, results)?;
        }
        Ok(())
    }

    fn compare(
        &self,
        converter: &sql::Converter,
        stored: ValueRef<'_>,
    ) -> std::result::Result<Comparison, sql::ConvertError> {
        let Some(after) = converter.changed(stored)? else {
            return Ok(if stored == ValueRef::Null { Comparison::Null } else { Comparison::Kept });
        };
        // SQLite's conversion from text can be off in the last bit, which must not count as a digit that is lost.
        if let ValueRef::Real(number) = stored {
            let sql = "SELECT CAST(?1 AS REAL) = ?2";
            let is_same = self.connection.query_row(sql, (&after, number), |row| row.get(0));
            if is_same? {
                return Ok(Comparison::Kept);
            }
        }
        Ok(Comparison::Changed { before: sql::stored_text(stored).into_owned(), after })
    }

    fn value<'a>(&'a self, part: Part, column: &str, stored: ValueRef<'a>) -> Result<Value<'a>> {
        Ok(match stored {
            ValueRef::Null => Value::Null,
            ValueRef::Integer(number) => match queries::large_column(part, column) {
                Some((table, column)) => {
                    let blob = self.connection.blob_open("main", table, column, number, true);
                    Value::Large(Box::new(LargeBlob(blob.map_err(unreadable)?)))
                }
                None => Value::Integer(number),
            },
            ValueRef::Text(text) => Value::Text(str::from_utf8(text).map_err(unreadable)?),
            ValueRef::Blob(bytes) => Value::Bytes(bytes),
            ValueRef::Real(_) => return Err(unreadable(format_args!("{column} of {} is a float", part.label()))),
        })
    }
}

impl Source for StoppedEngine {
    fn fingerprint(&self) -> &str {
        &self.fingerprint
    }

    fn entities(&self) -> Vec<EntitySpec> {
        let entities = self.topology.entities.iter();
        entities.map(|it| with_rules(&it.spec, it.rules.iter().map(|rule| rule.spec.clone()).collect())).collect()
    }

    fn counters(&self) -> Result<Counters> {
        let counter = |name| self.number(&format!("SELECT value FROM counter WHERE name = '{name}'"));
        let last_id = |table| self.number(&format!("SELECT seq FROM sqlite_sequence WHERE name = '{table}'"));
        Ok(Counters {
            sequence: counter("sequence")?,
            state_version: counter("state_version")?,
            action: last_id("action")?,
            audit: last_id("audit")?,
        })
    }

    fn count(&self, part: Part) -> Result<u64> {
        self.count_rows(&self.queries.of(part))
    }

    fn read(&self, part: Part, columns: &[&str], on_row: OnRow<'_>) -> Result<()> {
        let mut statement = self.connection.prepare(&self.queries.of(part)).map_err(unreadable)?;
        let indexes = columns.iter().map(|name| statement.column_index(name).map_err(unreadable));
        let indexes = indexes.collect::<Result<Vec<_>>>()?;
        let mut rows = statement.query([]).map_err(unreadable)?;
        while let Some(row) = rows.next().map_err(unreadable)? {
            let mut values = Vec::with_capacity(columns.len());
            for (column, index) in columns.iter().zip(&indexes) {
                values.push(self.value(part, column, row.get_ref(*index).map_err(unreadable)?)?);
            }
            on_row(&values)?;
        }
        Ok(())
    }

    fn tables(&self) -> Result<Vec<Table>> {
        tables::list(&self.connection).map_err(unreadable)
    }

    fn read_table(&self, table: &Table, columns: &[Column], on_row: OnLiterals<'_>) -> Result<()> {
        self.convert_rows(table, columns, sql::Converter::literal, |_, literals| on_row(literals))
    }

    fn define_column(&self, table: &Table, column: &Column) -> Result<ColumnDefinition> {
        definitions::column(&self.connection, table, column).map_err(unreadable)
    }

    fn constraints(&self, table: &Table) -> Result<BTreeSet<Constraint>> {
        definitions::constraints(&self.connection, table).map_err(unreadable)
    }

    fn find_changes(&self, table: &Table, columns: &[Column], on_row: &mut dyn FnMut()) -> Result<Vec<ValueChanges>> {
        let mut found = vec![ValueChanges::default(); columns.len()];
        let count = |row, comparisons: Vec<Comparison>| {
            for (changes, comparison) in found.iter_mut().zip(comparisons) {
                match comparison {
                    Comparison::Null => changes.nulls += 1,
                    Comparison::Kept => {}
                    Comparison::Changed { before, after } => changes.add(ValueChange { row, before, after }),
                }
            }
            on_row();
            Ok(())
        };
        self.convert_rows(table, columns, |converter, stored| self.compare(converter, stored), count)?;
        Ok(found)
    }

    fn describe_row(&self, table: &Table, number: u64) -> Result<String> {
        tables::describe_row(&self.connection, table, number).map_err(unreadable)
    }

    fn highest(&self, table: &Table, column: usize) -> Result<i64> {
        tables::highest(&self.connection, table, &table.columns[column]).map_err(unreadable)
    }
}

enum Comparison {
    Null,
    Kept,
    Changed { before: String, after: String },
}

struct LargeBlob<'a>(Blob<'a>);

impl LargeValue for LargeBlob<'_> {
    fn size(&self) -> usize {
        self.0.len()
    }

    fn read(&self, buffer: &mut [u8], offset: usize) -> Result<()> {
        self.0.read_at_exact(buffer, offset).map_err(unreadable)
    }
}

/// A spec without rules stands for the rule `$Default` with its filter, so that filter must match nothing.
fn with_rules(spec: &EntitySpec, mut rules: Vec<RuleSpec>) -> EntitySpec {
    rules.sort_by(|a, b| a.name.cmp(&b.name));
    let kind = match &spec.kind {
        EntityKind::Subscription(_) => EntityKind::Subscription(FilterSpec::Nothing),
        other => other.clone(),
    };
    EntitySpec { kind, rules, ..spec.clone() }
}

fn declared_rules(spec: &EntitySpec) -> Vec<RuleSpec> {
    match &spec.kind {
        EntityKind::Subscription(filter) if spec.rules.is_empty() => vec![RuleSpec::new(DEFAULT_RULE, filter.clone())],
        _ => spec.rules.clone(),
    }
}

/// Takes the hosts' lock, but does not write the holder's name into its file.
fn lock_directory(directory: &Path) -> std::result::Result<File, OpenError> {
    let failed = |source| OpenError::Folder { dir: directory.to_owned(), source };
    let path = directory.join(lock::FILE);
    let file = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            File::options().read(true).append(true).create(true).open(&path)
        }
        opened => opened,
    };
    let file = file.map_err(failed)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::Error(source)) => Err(failed(source)),
        Err(TryLockError::WouldBlock) => {
            let holder = "a running host or another `sprag move`".to_owned();
            Err(OpenError::Held { dir: directory.to_owned(), holder })
        }
    }
}

fn fingerprint(file: &Path) -> io::Result<String> {
    let (mut hash, wal) = (Sha256::new(), file.with_extension("db-wal"));
    for path in std::iter::once(file).chain(wal.try_exists()?.then_some(wal.as_path())) {
        let (mut file, mut buffer) = (File::open(path)?, vec![0; 1 << 20]);
        while let length @ 1.. = io::Read::read(&mut file, &mut buffer)? {
            hash.update(&buffer[..length]);
        }
    }
    Ok(Digest(hash.finalize().into()).to_string())
}

/// An ordinary reader creates a WAL if there is none, and rebuilds the `-shm` file of one that a killed host left. In
/// exclusive mode SQLite keeps that index in memory instead. A read-only file cannot be locked exclusively, hence the
/// VFS without locks; the directory's lock keeps writers out.
fn connect(file: &Path) -> rusqlite::Result<Connection> {
    let connection =
        read_only::connect(file, if read_only::has_log(file) { "?vfs=unix-none" } else { "?immutable=1" })?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    connection.execute_batch("PRAGMA locking_mode = EXCLUSIVE; PRAGMA cache_size = -16384")?;
    Ok(connection)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_export_covers_the_current_schema() {
        // The indexes and counts stay behind, because the target derives them from the copied rows.
        assert_eq!(
            schema::VERSION,
            12,
            "add the new tables and columns to `queries`, or a reason to leave them behind"
        );
    }
}

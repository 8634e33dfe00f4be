//! Copies handlers' tables into those that the migrations have created.
//!
//! Foreign keys are dropped and added again, and triggers are disabled meanwhile. A table's owner may do both, whereas
//! `session_replication_role` needs a superuser and would leave the keys unchecked.

use sprag_entities::transfer::{Column, Error, Result, Source, Table};

use super::{
    copy::CopyWriter,
    progress::ImportProgress,
    session::{Session, failed, verify_count},
};
use crate::search_path;

/// SQLite ignores the case of names, and PostgreSQL folds unquoted ones to lower case.
const FIND: &str = "SELECT oid, oid::regclass::text, relname::text FROM pg_class WHERE relkind IN ('r', 'p') \
     AND oid = coalesce(to_regclass(quote_ident($1)), to_regclass(quote_ident(lower($1))))";

/// Name, quoted name, type (the base type of a domain), whether it is generated, and its sequence.
const COLUMNS: &str = "SELECT attname::text, quote_ident(attname), \
     CASE typtype WHEN 'd' THEN format_type(typbasetype, typtypmod) ELSE format_type(atttypid, atttypmod) END, \
     attgenerated <> '', CASE WHEN typcategory = 'N' THEN coalesce( \
     pg_get_serial_sequence(attrelid::regclass::text, attname), \
     (SELECT s.seqrelid::regclass::text FROM pg_attrdef a JOIN pg_depend d ON d.classid = 'pg_attrdef'::regclass \
     AND d.objid = a.oid JOIN pg_sequence s ON d.refclassid = 'pg_class'::regclass AND s.seqrelid = d.refobjid \
     WHERE a.adrelid = attrelid AND a.adnum = attnum LIMIT 1)) END \
     FROM pg_attribute JOIN pg_type t ON t.oid = atttypid WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped";

/// Pairs of statements that suspend and restore the foreign keys from and to the tables `$1`, and their triggers.
const SUSPEND: &str = "WITH tables AS (SELECT unnest($1::oid[]) AS id \
     UNION SELECT relid::oid FROM unnest($1::oid[]) AS t(id), pg_partition_tree(t.id::regclass)) \
     SELECT format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname), \
     format('ALTER TABLE %1$s ADD CONSTRAINT %2$I %3$s; COMMENT ON CONSTRAINT %2$I ON %1$s IS %4$L', \
     conrelid::regclass, conname, pg_get_constraintdef(oid), obj_description(oid, 'pg_constraint')) \
     FROM pg_constraint WHERE contype = 'f' AND conparentid = 0 \
     AND (conrelid IN (TABLE tables) OR confrelid IN (TABLE tables)) \
     UNION ALL SELECT format('ALTER TABLE ONLY %s DISABLE TRIGGER %I', tgrelid::regclass, tgname), \
     format('ALTER TABLE ONLY %s ENABLE %s TRIGGER %I', tgrelid::regclass, \
     CASE tgenabled WHEN 'A' THEN 'ALWAYS' WHEN 'R' THEN 'REPLICA' ELSE '' END, tgname) \
     FROM pg_trigger WHERE tgrelid IN (TABLE tables) AND tgenabled <> 'D' AND (NOT tgisinternal OR tgconstraint = 0)";

/// A source table and its counterpart.
struct Target {
    source: Table,
    oid: u32,
    /// As written in a statement.
    name: String,
    /// As written in the server's errors.
    bare_name: String,
    columns: Vec<TargetColumn>,
}

struct TargetColumn {
    source: Column,
    name: String,
    sequence: Option<String>,
}

/// Returns the number of rows.
pub(super) fn copy(
    session: &Session,
    source: &dyn Source,
    role: Option<&str>,
    skipped: &[String],
    progress: &mut dyn ImportProgress,
) -> Result<u64> {
    let mut tables = source.tables()?;
    if let Some(name) = skipped.iter().find(|name| !tables.iter().any(|it| it.name.eq_ignore_ascii_case(name))) {
        return Err(Error(format!("the embedded engine has no table {name:?} to skip")));
    }
    tables.retain(|table| !skipped.iter().any(|name| table.name.eq_ignore_ascii_case(name)));
    if let Some(role) = role {
        session.rows(&search_path::append("$1::text", true), &[&role])?;
    }
    // A table with pending checks cannot be altered.
    session.batch("SET CONSTRAINTS ALL IMMEDIATE")?;
    let targets = tables.into_iter().map(|table| Target::find(session, table)).collect::<Result<Vec<_>>>()?;
    let oids: Vec<u32> = targets.iter().map(|target| target.oid).collect();
    let suspended = session.rows(SUSPEND, &[&oids])?;
    suspended.iter().try_for_each(|row| session.batch(row.get(0)))?;
    for target in &targets {
        let step = format!("table {}", target.source.name);
        progress.begin(&step, target.source.rows);
        target.fill(session, source, progress)?;
        verify_count(&step, target.source.rows, session.count(&target.name)?)?;
        progress.verified(&step, target.source.rows);
    }
    progress.begin("checking foreign keys", 0);
    suspended.iter().try_for_each(|row| session.batch(row.get(1)))?;
    Ok(targets.iter().map(|target| target.source.rows).sum())
}

impl Target {
    fn find(session: &Session, source: Table) -> Result<Self> {
        let table = &source.name;
        let Some(row) = session.rows(FIND, &[table])?.pop() else {
            return Err(Error(format!(
                "the database has no table {table:?}; create it in a migration, or leave it behind with --skip-table"
            )));
        };
        let (oid, name, bare_name): (u32, String, String) = (row.get(0), row.get(1), row.get(2));
        session.batch(&format!("LOCK {name}"))?;
        if session.value(&has_own_rows(session, &name)?, &[])? {
            return Err(Error(format!(
                "table {name} in the database has rows that no migration inserted; delete them, or keep them and \
                 leave the embedded engine's behind with --skip-table"
            )));
        }
        let (found, mut columns) = (session.rows(COLUMNS, &[&oid])?, Vec::new());
        for (index, column) in source.columns.iter().enumerate() {
            let named = |wanted: &str| found.iter().find(|row| row.get::<_, &str>(0) == wanted);
            let row = named(column).or_else(|| named(&column.to_ascii_lowercase())).ok_or_else(|| {
                Error(format!("table {name} in the database has no column {column:?}; add it in a migration"))
            })?;
            if !row.get::<_, bool>(3) {
                let source = Column { index, target_type: row.get(2) };
                columns.push(TargetColumn { source, name: row.get(1), sequence: row.get(4) });
            }
        }
        Ok(Self { source, oid, name, bare_name, columns })
    }

    fn fill(&self, session: &Session, source: &dyn Source, progress: &mut dyn ImportProgress) -> Result<()> {
        // The source has its own copies of the migrations' rows, which handlers may have changed or deleted since.
        session.batch(&format!("DELETE FROM {}", self.name))?;
        let mut counters = Vec::new();
        for (position, column) in self.columns.iter().enumerate() {
            if let Some(sequence) = &column.sequence {
                counters.push((position, sequence, source.highest(&self.source, column.source.index)?));
            }
        }
        let names: Vec<&str> = self.columns.iter().map(|column| column.name.as_str()).collect();
        let columns: Vec<Column> = self.columns.iter().map(|column| column.source.clone()).collect();
        let mut writer = CopyWriter::start(session, &format!("COPY {} ({}) FROM STDIN", self.name, names.join(", ")))?;
        let mut numbered = 0;
        source.read_table(&self.source, &columns, &mut |mut row| {
            // On the embedded engine, a serial column stays null if a migration or an untyped statement omits it.
            for (position, _, highest) in &mut counters {
                if row[*position].is_none() {
                    (*highest, numbered) = (highest.saturating_add(1), numbered + 1);
                    row[*position] = Some(highest.to_string());
                }
            }
            progress.advance(1);
            writer.write_literals(&row)
        })?;
        if let Err(error) = writer.finish() {
            let context = error.as_db_error().and_then(|error| error.where_());
            let row = context.and_then(|context| line_number(context, &self.bare_name));
            let row = row.map(|number| source.describe_row(&self.source, number)).transpose()?;
            let row = row.map(|row| format!(", {row}")).unwrap_or_default();
            return Err(Error(format!("table {:?}{row}: {}", self.source.name, failed(error))));
        }
        if numbered > 0 {
            progress.warn(&format!("table {}: {numbered} null values of serial columns got new numbers", self.name));
        }
        counters.iter().try_for_each(|(_, sequence, highest)| session.advance_sequence(sequence, *highest))?;
        session.batch(&format!("ANALYZE {}", self.name))
    }
}

/// A query for whether the table has rows that no migration wrote. A migration's rows have the transaction id of its
/// row in the history.
fn has_own_rows(session: &Session, table: &str) -> Result<String> {
    let has_history: bool = session.value("SELECT to_regclass('sprag_migration') IS NOT NULL", &[])?;
    let condition =
        if has_history { "t.xmin::text NOT IN (SELECT m.xmin::text FROM sprag_migration m)" } else { "true" };
    Ok(format!("SELECT EXISTS (SELECT FROM {table} t WHERE {condition})"))
}

/// Reads 5 from `COPY orders, line 5, column total`, whatever the server's language.
fn line_number(context: &str, table: &str) -> Option<u64> {
    let (_, rest) = context.lines().find(|line| line.contains("COPY"))?.split_once(table)?;
    rest.split(|character: char| !character.is_ascii_digit()).find(|digits| !digits.is_empty())?.parse().ok()
}

//! Gives a constraint violation PostgreSQL's message and error fields, from which ORMs build their own errors.
//!
//! SQLite reports no values, and does not say which foreign key failed. After it has undone the statement, queries on
//! the rows that the statement tried to write find them.

use rusqlite::{Connection, types::Value as Stored};
use sprag_core::sql::{StatementError, Value};
use sqlparser::tokenizer::Token;

use super::{
    constraints::{self, Constraint, Rule},
    convert,
    error::{Result, from_sqlite},
    tokens::tokenize,
    translator::{join, quote},
    write::{Attempt, Change},
};

/// PostgreSQL truncates each value of a failing row.
const MAX_VALUE_BYTES: usize = 64;

struct Violation {
    text: String,
    table: String,
    column: Option<String>,
    constraint: Option<String>,
    detail: Option<String>,
}

pub(super) struct Diagnosis<'a> {
    pub(super) connection: &'a Connection,
    pub(super) attempt: &'a Attempt,
    pub(super) bound: &'a [Stored],
}

/// A condition that the row `other` has the key of the row `new`.
fn has_key(other: &[String], new: &[String]) -> String {
    let pairs = other.iter().zip(new).map(|(other, new)| format!("other.{} = new.{}", quote(other), quote(new)));
    pairs.collect::<Vec<_>>().join(" AND ")
}

fn is_complete(key: &[String]) -> String {
    key.iter().map(|column| format!("new.{} IS NOT NULL", quote(column))).collect::<Vec<_>>().join(" AND ")
}

/// PostgreSQL quotes the columns of a unique key where SQL needs it.
fn spell(column: &str) -> String {
    let is_plain = column.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
    if is_plain || column.contains('(') { column.to_owned() } else { quote(column) }
}

impl Diagnosis<'_> {
    /// Returns the error unchanged if it is no violation, or if its cause is not found.
    pub(super) fn explain(&self, error: StatementError) -> StatementError {
        let StatementError::Failed { code, constraint, text, .. } = &error else { return error };
        let subject = constraint.as_deref().unwrap_or_default();
        let found = match code.as_str() {
            "23502" => self.not_null(subject, text),
            "23503" => self.foreign_key(),
            "23505" => self.unique(subject),
            "23514" => self.check(subject),
            _ => return error,
        };
        let Violation { text, table, column, constraint, detail } = match found {
            Ok(Some(violation)) => violation,
            Err(outage @ StatementError::Unavailable(_)) => return outage,
            Ok(None) | Err(_) => return error,
        };
        let schema = Some("public".to_owned());
        let fields = [("detail", detail), ("schema", schema), ("table", Some(table)), ("column", column)];
        let fields = fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect();
        StatementError::Failed { code: code.clone(), constraint, text, fields }
    }

    fn violation(&self, constraint: Constraint, text: &str, detail: Option<String>) -> Violation {
        let text = format!("{text} constraint \"{}\"", constraint.name);
        Violation { text, table: self.attempt.table.clone(), column: None, constraint: Some(constraint.name), detail }
    }

    fn strings(&self, sql: &str, parameter: &str) -> Result<Vec<String>> {
        let mut prepared = self.connection.prepare(sql).map_err(from_sqlite)?;
        let rows = prepared.query_map([parameter], |row| row.get::<_, String>(0)).map_err(from_sqlite)?;
        rows.map(|row| row.map_err(from_sqlite)).collect()
    }

    fn constraints(&self, table: &str) -> Result<Vec<Constraint>> {
        let sql = "SELECT sql FROM sqlite_schema WHERE tbl_name = ?1 COLLATE NOCASE AND sql IS NOT NULL";
        let mut found = Vec::new();
        // SQLite normalises the first words of a definition.
        for definition in self.strings(sql, table)? {
            if definition.starts_with("CREATE TABLE") {
                found.extend(constraints::of_table(table, &definition)?);
            } else if definition.starts_with("CREATE UNIQUE") {
                found.push(constraints::of_index(&definition)?);
            }
        }
        Ok(found)
    }

    /// These columns of the first attempted row that meets a condition. The row is `new`, and all are `attempted`.
    fn find(&self, columns: &[String], condition: &str) -> Result<Option<Vec<String>>> {
        match self.query(columns, condition) {
            // For example, a later row has an invalid value, or the statement's time is over.
            Err(StatementError::Failed { .. } | StatementError::Refused(_)) => Ok(None),
            result => result,
        }
    }

    fn query(&self, columns: &[String], condition: &str) -> Result<Option<Vec<String>>> {
        let Attempt { relation, rows, .. } = self.attempt;
        let Some(columns) = columns.iter().map(|name| relation.column(name)).collect::<Option<Vec<_>>>() else {
            return Ok(None);
        };
        let all = join(relation.columns.iter().map(|column| quote(&column.name)));
        let wanted = join(columns.iter().map(|column| quote(&column.name)));
        let sql = format!(
            "WITH attempted({all}, \"row id\", \"row number\") AS MATERIALIZED \
             (SELECT *, row_number() OVER () FROM ({rows})) SELECT {wanted} FROM attempted AS new WHERE {condition}"
        );
        let mut prepared = self.connection.prepare(&sql).map_err(from_sqlite)?;
        for (index, value) in self.bound.iter().enumerate().take(prepared.parameter_count()) {
            prepared.raw_bind_parameter(index + 1, value).map_err(from_sqlite)?;
        }
        let mut found = prepared.raw_query();
        let Some(row) = found.next().map_err(from_sqlite)? else { return Ok(None) };
        let mut texts = Vec::new();
        for (index, column) in columns.iter().enumerate() {
            texts.push(match convert::load(row.get_ref(index).map_err(from_sqlite)?, column.ty)? {
                Value::Null => "null".to_owned(),
                value => convert::to_output(&value, column.ty)?,
            });
        }
        Ok(Some(texts))
    }

    fn failing_row(&self, condition: &str) -> Result<Option<String>> {
        if !matches!(self.attempt.change, Change::Insert | Change::Update) {
            return Ok(None);
        }
        let columns: Vec<_> = self.attempt.relation.columns.iter().map(|column| column.name.clone()).collect();
        let shorten = |value: String| match value.len() {
            ..=MAX_VALUE_BYTES => value,
            _ => format!("{}...", &value[..value.floor_char_boundary(MAX_VALUE_BYTES)]),
        };
        let row = self.find(&columns, condition)?;
        Ok(row.map(|values| format!("Failing row contains ({}).", join(values.into_iter().map(shorten)))))
    }

    /// SQLite's subject is `table.column`. The translation's own check of a primary key has only a text.
    fn not_null(&self, subject: &str, text: &str) -> Result<Option<Violation>> {
        let table = self.attempt.table.clone();
        let column = self.attempt.relation.columns.iter().map(|column| &column.name).find(|name| {
            subject.eq_ignore_ascii_case(&format!("{table}.{name}")) || text.contains(&format!("column {name:?} "))
        });
        let Some(column) = column else { return Ok(None) };
        let text = format!("null value in column \"{column}\" of relation \"{table}\" violates not-null constraint");
        let detail = self.failing_row(&format!("new.{} IS NULL", quote(column)))?;
        Ok(Some(Violation { text, table, column: Some(column.clone()), constraint: None, detail }))
    }

    /// SQLite's subject is the constraint's name, or its condition, or the quoted name with which that starts.
    fn check(&self, subject: &str) -> Result<Option<Violation>> {
        let table = &self.attempt.table;
        let tokens = tokenize(subject)?;
        let is_subject =
            |token: &Token| matches!(token, Token::Word(word) if word.quote_style.is_some() && word.value == subject);
        let mut candidates = self.constraints(table)?;
        candidates.retain(|constraint| {
            let Rule::Check(condition) = &constraint.rule else { return false };
            let is_named = constraint.name.eq_ignore_ascii_case(subject);
            is_named || *condition == tokens || condition.first().is_some_and(is_subject)
        });
        let Ok([constraint]) = <[_; 1]>::try_from(candidates) else { return Ok(None) };
        // Outside its table, the condition would compare values without the columns' affinities.
        let detail = self.failing_row("(SELECT count(*) FROM attempted) = 1")?;
        Ok(Some(self.violation(constraint, &format!("new row for relation \"{table}\" violates check"), detail)))
    }

    /// SQLite's subject is `table.a, table.b`, or `index 'name'` for an index on expressions.
    fn unique(&self, subject: &str) -> Result<Option<Violation>> {
        let table = &self.attempt.table;
        let constraint = self.constraints(table)?.into_iter().filter(Constraint::is_unique).find(|constraint| {
            let columns = join(constraint.columns.iter().map(|column| format!("{table}.{column}")));
            [columns, format!("index '{}'", constraint.name)].iter().any(|it| it.eq_ignore_ascii_case(subject))
        });
        let Some(constraint) = constraint else { return Ok(None) };
        let key = &constraint.columns;
        let mut detail = format!("Key ({})", join(key.iter().map(|column| spell(column))));
        if constraint.rule != Rule::PartialUnique && self.attempt.change != Change::Upsert {
            let matches = has_key(key, key);
            let is_taken = format!(
                "EXISTS (SELECT 1 FROM main.{} AS other WHERE {matches} AND other._rowid_ IS NOT new.\"row id\") OR \
                 EXISTS (SELECT 1 FROM attempted AS other WHERE {matches} \
                 AND other.\"row number\" < new.\"row number\")",
                quote(table)
            );
            detail.extend(self.find(key, &is_taken)?.map(|values| format!("=({})", join(values))));
        }
        Ok(Some(self.violation(constraint, "duplicate key value violates unique", Some(detail + " already exists."))))
    }

    fn referenced_key(&self, table: &str, columns: &[String]) -> Result<Vec<String>> {
        if !columns.is_empty() {
            return Ok(columns.to_vec());
        }
        let key = self.constraints(table)?.into_iter().find(|constraint| constraint.rule == Rule::PrimaryKey);
        Ok(key.map(|key| key.columns).unwrap_or_default())
    }

    fn foreign_key(&self) -> Result<Option<Violation>> {
        if self.attempt.change == Change::Delete {
            return self.still_referenced();
        }
        for constraint in self.constraints(&self.attempt.table)? {
            let Rule::References { table, columns, .. } = &constraint.rule else { continue };
            let key = &constraint.columns;
            let matches = has_key(&self.referenced_key(table, columns)?, key);
            let lacks_key = |rows: &str| format!(" AND NOT EXISTS (SELECT 1 FROM {rows} AS other WHERE {matches})");
            let mut is_orphan = is_complete(key) + &lacks_key(&format!("main.{}", quote(table)));
            if *table == self.attempt.table {
                is_orphan += &lacks_key("attempted");
            }
            let Some(values) = self.find(key, &is_orphan)? else { continue };
            let detail = format!("Key ({})=({}) is not present in table \"{table}\".", key.join(", "), join(values));
            let text = format!("insert or update on table \"{}\" violates foreign key", self.attempt.table);
            return Ok(Some(self.violation(constraint, &text, Some(detail))));
        }
        Ok(None)
    }

    fn still_referenced(&self) -> Result<Option<Violation>> {
        let parent = &self.attempt.table;
        let children = "SELECT iif(instr(sql, '\"' || name || '\"'), name, lower(name)) FROM sqlite_schema \
            WHERE type = 'table' AND sql LIKE '%REFERENCES%' || ?1 || '%'";
        for child in self.strings(children, parent)? {
            for constraint in self.constraints(&child)? {
                let Rule::References { table, columns, prevents_delete: true } = &constraint.rule else { continue };
                if table != parent {
                    continue;
                }
                let key = self.referenced_key(table, columns)?;
                let matches = has_key(&constraint.columns, &key);
                let has_child = format!("EXISTS (SELECT 1 FROM main.{} AS other WHERE {matches})", quote(&child));
                let Some(values) = self.find(&key, &has_child)? else { continue };
                let detail =
                    format!("Key ({})=({}) is still referenced from table \"{child}\".", join(key), join(values));
                let text = format!("update or delete on table \"{parent}\" violates foreign key");
                let violation = self.violation(constraint, &text, Some(detail));
                let text = format!("{} on table \"{child}\"", violation.text);
                return Ok(Some(Violation { text, table: child, ..violation }));
            }
        }
        Ok(None)
    }
}

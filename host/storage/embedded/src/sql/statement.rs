//! One statement of a handler's on one connection.

use bytes::Bytes;
use rusqlite::{
    Connection, Error,
    types::{ToSqlOutput, ValueRef},
};
use sprag_core::sql::{Mode, Rows, Statement, StatementError, Value};

use super::{
    guard::Guard,
    results::{collect, failed},
    typed::{self, Draws},
};
use crate::{serials::SerialColumn, writer::Tx};

type Answer = Result<Rows, StatementError>;

/// Carries out a statement that only reads. None: it writes, and was not carried out.
pub(super) fn read(connection: &Connection, guard: &Guard, statement: &Statement) -> Option<Answer> {
    // This also makes a kept connection read a changed schema, before an untyped statement is prepared for the old one.
    let plans = match guard.current_plans(connection) {
        Ok(plans) => plans,
        Err(error) => return Some(Err(error)),
    };
    if statement.mode != Mode::Untyped {
        return typed::read(connection, plans, statement).transpose();
    }
    match connection.prepare(&statement.text) {
        Ok(prepared) if prepared.readonly() => Some(run(connection, guard, prepared, statement)),
        Ok(_) => None,
        Err(error) => Some(Err(failed(error))),
    }
}

/// Carries out any statement, on the writer's connection.
pub(super) fn write(tx: &mut Tx<'_>, guard: &Guard, statement: &Statement) -> Answer {
    if let Some(max) = tx.shared.options.max_size
        && tx.shared.used_bytes() >= max
    {
        let text = format!("the store is full ([host] max_size, {max} bytes)");
        return Err(StatementError::Unavailable(text));
    }
    if statement.mode != Mode::Untyped {
        return write_typed(tx, guard, statement);
    }
    let before = tx.connection.total_changes();
    let prepared = tx.connection.prepare(&statement.text).map_err(failed)?;
    let reads = prepared.readonly();
    let rows = run(tx.connection, guard, prepared, statement)?;
    let affected = if reads { rows.affected } else { tx.connection.total_changes() - before };
    Ok(Rows { affected, is_write: !reads, ..rows })
}

fn write_typed(tx: &mut Tx<'_>, guard: &Guard, statement: &Statement) -> Answer {
    let (connection, unsaved) = (tx.connection, &tx.local.serials);
    let last_value = |column: &SerialColumn| {
        guard.as_host(|| column.last_value(connection)).map(|saved| saved.max(unsaved.get(column)))
    };
    let draws = Draws::new(&last_value);
    let result = typed::write(connection, guard.current_plans(connection)?, statement, &draws);
    for (column, highest) in draws.finish() {
        tx.local.serials.raise(column, highest);
    }
    result
}

fn run(connection: &Connection, guard: &Guard, mut prepared: rusqlite::Statement<'_>, statement: &Statement) -> Answer {
    guard.check_program(connection, &prepared, &statement.text)?;
    bind(&mut prepared, &statement.parameters)?;
    let columns: Vec<String> = prepared.column_names().map(str::to_owned).collect();
    collect(&mut prepared, statement, columns, |_, stored| Ok(value(stored)), failed)
}

/// `$1` and `?1` are the first parameter, `?` the next one.
fn bind(prepared: &mut rusqlite::Statement<'_>, parameters: &[Value]) -> Result<(), StatementError> {
    let wrong = |text: String| StatementError::failed("SQLITE_RANGE", text);
    let mut most = 0;
    for place in 1..=prepared.parameter_count() {
        let number = match prepared.parameter_name(place) {
            None => place,
            Some(name) => {
                name[1..].parse().map_err(|_| wrong(format!("parameters are written $1, $2 and so on, not {name}")))?
            }
        };
        most = most.max(number);
        let Some(value) = number.checked_sub(1).and_then(|i: usize| parameters.get(i)) else { continue };
        prepared.raw_bind_parameter(place, Parameter(value)).map_err(failed)?;
    }
    match most == parameters.len() {
        true => Ok(()),
        false => Err(wrong(format!("the statement has {most} parameters, {} were given", parameters.len()))),
    }
}

struct Parameter<'a>(&'a Value);

impl rusqlite::ToSql for Parameter<'_> {
    fn to_sql(&self) -> rusqlite::Result<ToSqlOutput<'_>> {
        Ok(match self.0 {
            Value::Null => ToSqlOutput::Owned(rusqlite::types::Value::Null),
            Value::Boolean(it) => (*it).into(),
            Value::Integer(it) => (*it).into(),
            Value::Float(it) => (*it).into(),
            Value::Text(text) | Value::Decimal(text) | Value::Uuid(text) | Value::Json(text) | Value::Date(text) => {
                ToSqlOutput::Borrowed(ValueRef::Text(text.as_bytes()))
            }
            Value::Array(_) => return Err(Error::ToSqlConversionFailure("only typed statements take arrays".into())),
            Value::Bytes(bytes) => ToSqlOutput::Borrowed(ValueRef::Blob(bytes)),
            Value::Timestamp(it) => ToSqlOutput::Owned(rusqlite::types::Value::Text(Value::time_text(*it))),
        })
    }
}

fn value(found: ValueRef<'_>) -> Value {
    match found {
        ValueRef::Null => Value::Null,
        ValueRef::Integer(it) => Value::Integer(it),
        ValueRef::Real(it) => Value::Float(it),
        ValueRef::Text(text) => Value::Text(String::from_utf8_lossy(text).into_owned()),
        ValueRef::Blob(bytes) => Value::Bytes(Bytes::copy_from_slice(bytes)),
    }
}

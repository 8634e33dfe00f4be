//! The values that a translation passes to SQLite. Its text depends on none of them, so it can be executed again.

use rusqlite::types::Value as Stored;
use sprag_core::sql::{Statement, StatementError, Value};

use super::{
    binary, convert,
    draws::Draws,
    error::{Result, failure, from_sqlite},
    time,
    types::{Kind, Type},
};
use crate::serials::SerialColumn;

/// Where the value of one of `?1`, `?2` and so on comes from.
pub(super) enum Binding {
    Constant(Stored),
    /// By its index. One parameter can be used with several types.
    Parameter(usize, Type),
    Time(fn() -> i64, Kind),
    /// The number after which the column continues.
    LastSerial(SerialColumn),
}

impl Binding {
    /// The value for another execution. Call it in the order of the bindings, which is that of the serials' slots.
    pub(super) fn evaluate(&self, statement: &Statement, draws: Option<&Draws<'_>>) -> Result<Stored> {
        Ok(convert::dump(match self {
            Self::Constant(value) => return Ok(value.clone()),
            Self::Parameter(index, ty) => read_as(statement.parameters[*index].clone(), *ty, statement.mode.is_text())?,
            Self::Time(read, kind) => time::to_value(read(), *kind)?,
            Self::LastSerial(column) => {
                let draws = draws.expect("only a write numbers rows");
                Value::Integer(draws.begin(column.clone()).map_err(from_sqlite)?.1)
            }
        }))
    }
}

/// Gives a type to a parameter or a literal. PostgreSQL receives parameters as text, so they are read as text here.
/// With `is_binary`, bytes are in the type's binary format.
pub(super) fn read_as(value: Value, ty: Type, is_binary: bool) -> Result<Value> {
    let value = match value {
        Value::Bytes(bytes) if is_binary => binary::decode(bytes, ty)?,
        value => value,
    };
    let mismatch = match value {
        Value::Array(_) if !ty.is_array => {
            Some(format!("an array is given where the statement needs {ty}; use = ANY($1) for a list, or pass JSON"))
        }
        Value::Bytes(_) if ty != Kind::Bytes.into() => Some(format!("bytes are given where the statement needs {ty}")),
        _ => None,
    };
    if let Some(text) = mismatch {
        return Err(StatementError::Refused(text));
    }
    Ok(match &value {
        Value::Bytes(_) => value,
        _ => match value.to_literal() {
            Some(text) if text.contains('\0') => return Err(failure("22021", "text cannot contain a zero byte")),
            Some(text) => convert::constrain(convert::parse(&text, ty)?, ty, false)?,
            None => Value::Null,
        },
    })
}

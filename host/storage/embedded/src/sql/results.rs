//! Converts SQLite's rows and errors for handlers.

use parking_lot::Mutex;
use rusqlite::{Error, ffi::ErrorCode, types::ValueRef};
use sprag_core::sql::{Rows, Statement, StatementError, Value};

thread_local! {
    /// Why the guard refused the last statement that this thread prepared. SQLite reports only that it was refused.
    pub(super) static REFUSED: Mutex<Option<String>> = const { Mutex::new(None) };
}

fn refusal() -> String {
    let text = REFUSED.with(|refused| refused.lock().take());
    text.unwrap_or_else(|| "the statement is not allowed in handlers".to_owned())
}

/// Executes a statement whose parameters are bound, and converts its rows within the limits.
pub(super) fn collect(
    prepared: &mut rusqlite::Statement<'_>,
    statement: &Statement,
    columns: Vec<String>,
    convert: impl Fn(usize, ValueRef<'_>) -> Result<Value, StatementError>,
    failed: fn(Error) -> StatementError,
) -> Result<Rows, StatementError> {
    let mut found = prepared.raw_query();
    let (mut rows, mut bytes) = (Vec::new(), 0);
    while let Some(row) = found.next().map_err(failed)? {
        if rows.len() == statement.max_rows {
            let text = format!("the result has more than {} rows (limits.sql_rows)", statement.max_rows);
            return Err(StatementError::TooMuch(text));
        }
        let values = (0..columns.len()).map(|i| convert(i, row.get_ref(i).map_err(failed)?));
        let values = values.collect::<Result<Vec<_>, _>>()?;
        bytes += values.iter().map(Value::bytes).sum::<usize>();
        if bytes > statement.max_bytes {
            let text = format!("the result has more than {} bytes (limits.sql_bytes)", statement.max_bytes);
            return Err(StatementError::TooMuch(text));
        }
        rows.push(values);
    }
    Ok(Rows { affected: rows.len() as u64, columns, rows, ..Rows::default() })
}

/// Classifies a statement's error by SQLite's extended result code.
pub(super) fn failed(error: Error) -> StatementError {
    let (code, text) = match &error {
        Error::SqliteFailure(code, text) => (*code, text.clone()),
        Error::SqlInputError { error, msg, .. } => (*error, Some(msg.clone())),
        Error::MultipleStatement => {
            return StatementError::Refused("one statement at a time".to_owned());
        }
        _ => return StatementError::failed("SQLITE_MISUSE", error.to_string()),
    };
    let text = text.unwrap_or_else(|| error.to_string());
    match code.code {
        ErrorCode::AuthorizationForStatementDenied => StatementError::Refused(refusal()),
        ErrorCode::DiskFull
        | ErrorCode::SystemIoFailure
        | ErrorCode::DatabaseCorrupt
        | ErrorCode::NotADatabase
        | ErrorCode::CannotOpen
        | ErrorCode::OutOfMemory => StatementError::Unavailable(text),
        ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked => StatementError::Conflict,
        ErrorCode::OperationInterrupted => {
            StatementError::failed("SQLITE_INTERRUPT", "the statement timed out (limits.sql_time)")
        }
        _ => {
            let constraint = text.split_once("constraint failed: ").map(|(_, name)| name.to_owned());
            StatementError::Failed { code: name(code.extended_code), constraint, text, fields: Vec::new() }
        }
    }
}

/// Names the codes that handlers commonly match on, and numbers the others.
fn name(extended: i32) -> String {
    match extended {
        1 => "SQLITE_ERROR".to_owned(),
        275 => "SQLITE_CONSTRAINT_CHECK".to_owned(),
        787 => "SQLITE_CONSTRAINT_FOREIGNKEY".to_owned(),
        1_299 => "SQLITE_CONSTRAINT_NOTNULL".to_owned(),
        1_555 => "SQLITE_CONSTRAINT_PRIMARYKEY".to_owned(),
        2_067 => "SQLITE_CONSTRAINT_UNIQUE".to_owned(),
        3_091 => "SQLITE_CONSTRAINT_DATATYPE".to_owned(),
        other => format!("SQLITE_{other}"),
    }
}

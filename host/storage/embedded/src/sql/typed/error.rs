//! Errors of typed statements, with PostgreSQL's SQLSTATE codes.

use std::fmt::Display;

use sprag_core::{outcome::clip, sql::StatementError};

use crate::sql::results;

pub(super) type Result<T> = std::result::Result<T, StatementError>;

/// Starts the message of an error that passes through SQLite, which keeps only its text.
const MARKER: &str = "sprag error ";
const REFUSED: &str = "refused";

pub(super) fn failure(code: &str, text: impl Display) -> StatementError {
    StatementError::failed(code, clip(&text.to_string()).to_string())
}

/// PostgreSQL may accept the statement, but the embedded engine cannot give the same result.
pub(super) fn refusal(problem: impl Display, alternative: &str) -> StatementError {
    StatementError::Refused(format!("the embedded engine {}; {alternative}", clip(&problem.to_string())))
}

pub(super) fn unsupported(feature: impl Display) -> StatementError {
    refusal(
        format_args!("has no PostgreSQL-compatible form of {feature}"),
        "compute it in the handler, develop on PostgreSQL, or pass SQLite's own SQL to the untyped query function",
    )
}

pub(super) fn to_sqlite(error: StatementError) -> rusqlite::Error {
    let code = if let StatementError::Failed { code, .. } = &error { code } else { REFUSED };
    rusqlite::Error::UserFunctionError(format!("{MARKER}{code}:{error}").into())
}

pub(super) fn from_sqlite(error: rusqlite::Error) -> StatementError {
    let error = results::failed(error);
    let StatementError::Failed { code, constraint, text, fields } = error else { return error };
    match text.strip_prefix(MARKER).and_then(|rest| rest.split_once(':')) {
        Some((REFUSED, text)) => return StatementError::Refused(text.to_owned()),
        Some((code, text)) => return failure(code, text),
        None => {}
    }
    let code = match code.as_str() {
        "SQLITE_CONSTRAINT_NOTNULL" => "23502",
        "SQLITE_CONSTRAINT_FOREIGNKEY" => "23503",
        // SQLite implements ON DELETE RESTRICT as a trigger.
        _ if text == "FOREIGN KEY constraint failed" => "23503",
        "SQLITE_CONSTRAINT_PRIMARYKEY" | "SQLITE_CONSTRAINT_UNIQUE" => "23505",
        "SQLITE_CONSTRAINT_CHECK" => "23514",
        "SQLITE_INTERRUPT" => "57014",
        other => other,
    };
    StatementError::Failed { code: code.to_owned(), constraint, text, fields }
}

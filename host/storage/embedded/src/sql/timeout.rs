//! The timeout that a driver gives one statement. It applies only to reads, because SQLite rolls the whole transaction
//! back to interrupt a write.

use std::time::Duration;

use rusqlite::Connection;
use sprag_clock::real;
use sprag_core::sql::{Rows, Statement, StatementError};

use super::{access, guard::Guard, statement};

const QUERY_CANCELED: &str = "57014";

/// The value of the directive `--sprag:timeout`.
pub(super) fn of(statement: &Statement) -> Option<Duration> {
    let (_, milliseconds) = statement.text.rsplit_once("\n--sprag:timeout=").filter(|_| statement.mode.is_text())?;
    milliseconds.parse::<u32>().ok().filter(|it| *it > 0).map(|it| Duration::from_millis(it.into()))
}

/// Like [`statement::read`], within the host's `limit` and the statement's own timeout.
pub(super) fn read(
    guard: &Guard,
    connection: &Connection,
    statement: &Statement,
    limit: Duration,
) -> Option<Result<Rows, StatementError>> {
    let timeout = of(statement).filter(|timeout| *timeout < limit);
    let deadline = real::instant() + timeout.unwrap_or(limit);
    match guard.during(deadline, || statement::read(connection, guard, statement))? {
        // The usual text names `limits.sql_time`, which would fail the run.
        Err(StatementError::Failed { code, .. }) if code == QUERY_CANCELED && timeout.is_some() => {
            Some(Err(StatementError::failed(QUERY_CANCELED, "canceling statement due to statement timeout")))
        }
        result => Some(result.and_then(|rows| access::describe(connection, rows))),
    }
}

//! The current time as handlers' SQL sees it. As on PostgreSQL, `now()` is the start of the transaction, and only
//! `statement_timestamp()` and `clock_timestamp()` advance.
//!
//! A statement never reads the host's clock itself, so a query that is executed again gets the same times.

use std::{cell::RefCell, sync::Arc};

use parking_lot::Mutex;
use rusqlite::{Connection, functions::FunctionFlags};
use sprag_core::sql::Value;

thread_local! {
    /// The times of the statement that this thread is executing, and the number of its calls of `clock_timestamp()`.
    static RUNNING: RefCell<Option<(Times, i64)>> = const { RefCell::new(None) };
}

/// The engine's clock for SQL. It keeps the advancing functions in order even in virtual time, which stands still
/// during a run.
#[derive(Clone, Default)]
pub(crate) struct Clock(Arc<Mutex<Readings>>);

/// Microseconds since 1970.
#[derive(Default)]
struct Readings {
    host: i64,
    /// The latest result of an advancing function.
    issued: i64,
}

/// The times of one statement, in microseconds since 1970.
#[derive(Clone)]
pub(crate) struct Times {
    pub(crate) transaction: i64,
    statement: i64,
    clock: Clock,
}

impl Clock {
    /// Returns the times of a statement that starts now. Without `transaction_start`, it begins a transaction.
    pub(crate) fn start_statement(&self, transaction_start: Option<i64>) -> Times {
        let mut readings = self.0.lock();
        let host = i64::try_from(sprag_clock::since_epoch().as_micros()).unwrap_or(i64::MAX);
        // A clock that was set back is followed, as on PostgreSQL.
        let issued = if host < readings.host { 0 } else { readings.issued };
        *readings = Readings { host, issued };
        let statement = host.max(issued.saturating_add(1));
        Times { transaction: transaction_start.unwrap_or(statement), statement, clock: self.clone() }
    }
}

impl Times {
    /// Gives these times to the statements that `execute` runs.
    pub(crate) fn during<T>(&self, execute: impl FnOnce() -> T) -> T {
        RUNNING.set(Some((self.clone(), 0)));
        let result = execute();
        RUNNING.set(None);
        result
    }

    fn issue(&self, offset: i64) -> i64 {
        let (time, mut readings) = (self.statement.saturating_add(offset), self.clock.0.lock());
        readings.issued = readings.issued.max(time);
        time
    }
}

/// The host's own statements, such as those that examine a default, each count as a transaction.
fn with_running(read: impl FnOnce(&Times, &mut i64) -> i64) -> i64 {
    RUNNING.with_borrow_mut(|running| match running {
        Some((times, calls)) => read(times, calls),
        None => read(&Clock::default().start_statement(None), &mut 0),
    })
}

pub(crate) fn transaction_start() -> i64 {
    with_running(|times, _| times.transaction)
}

pub(crate) fn statement_start() -> i64 {
    with_running(|times, _| times.issue(0))
}

/// `sprag_clock()` is `clock_timestamp()`: each call is a microsecond later. SQLite's `CURRENT_TIMESTAMP`,
/// `CURRENT_DATE` and `CURRENT_TIME` are replaced, because they are the start of the statement.
pub(crate) fn register(connection: &Connection) -> rusqlite::Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8;
    connection.create_scalar_function("sprag_clock", 0, flags | FunctionFlags::SQLITE_DIRECTONLY, |_| {
        Ok(Value::time_text(with_running(|times, calls| {
            *calls += 1;
            times.issue(*calls)
        })))
    })?;
    for (name, part) in [("current_timestamp", 0..26), ("current_date", 0..10), ("current_time", 11..26)] {
        connection.create_scalar_function(name, 0, flags | FunctionFlags::SQLITE_INNOCUOUS, move |_| {
            // With a space, the text sorts among the results of SQLite's `datetime`.
            Ok(Value::time_text(transaction_start()).replace('T', " ").get(part.clone()).map(str::to_owned))
        })?;
    }
    Ok(())
}

//! Numbers the rows of an `INSERT`, and records the highest number that the statement has used.
//!
//! The translation computes the numbers from a parameter, so the query that explains a violation gets the same ones.

use std::cell::RefCell;

use rusqlite::{Connection, functions::FunctionFlags};

use crate::serials::SerialColumn;

type Drawn = Vec<(SerialColumn, i64)>;

thread_local! {
    /// The draws of the statement that this thread is executing.
    static RUNNING: RefCell<Drawn> = const { RefCell::new(Vec::new()) };
}

/// `sprag_serial(slot, number)` records the number and returns it.
pub(super) fn register(connection: &Connection) -> rusqlite::Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DIRECTONLY;
    connection.create_scalar_function("sprag_serial", 2, flags, |context| {
        let (slot, number): (u32, i64) = (context.get(0)?, context.get(1)?);
        RUNNING.with_borrow_mut(|drawn| {
            if let Some((_, highest)) = drawn.get_mut(slot as usize) {
                *highest = number.max(*highest);
            }
        });
        Ok(number)
    })
}

/// The numbers that one statement draws.
pub(in crate::sql) struct Draws<'a> {
    last_value: &'a dyn Fn(&SerialColumn) -> rusqlite::Result<i64>,
    drawn: RefCell<Drawn>,
}

impl<'a> Draws<'a> {
    pub(in crate::sql) fn new(last_value: &'a dyn Fn(&SerialColumn) -> rusqlite::Result<i64>) -> Self {
        Self { last_value, drawn: RefCell::default() }
    }

    /// Returns the slot for `sprag_serial`, and the number after which the statement continues.
    pub(super) fn begin(&self, column: SerialColumn) -> rusqlite::Result<(usize, i64)> {
        let last = (self.last_value)(&column)?;
        let mut drawn = self.drawn.borrow_mut();
        drawn.push((column, last));
        Ok((drawn.len() - 1, last))
    }

    /// `execute` runs the translated statement.
    pub(super) fn record<T>(&self, execute: impl FnOnce() -> T) -> T {
        RUNNING.set(self.drawn.take());
        let result = execute();
        self.drawn.replace(RUNNING.take());
        result
    }

    /// Each column with its highest number, also if the statement has failed.
    pub(in crate::sql) fn finish(self) -> Drawn {
        self.drawn.into_inner()
    }
}

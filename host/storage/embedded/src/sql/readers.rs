//! The read-only connections for handlers' SQL. They are kept, and with them their parsed schema and their plans.

use std::{ops::Deref, sync::Arc};

use parking_lot::Mutex;
use rusqlite::Connection;
use sprag_core::sql::{Rows, Statement, StatementError};

use super::{guard::Guard, timeout, typed::SHORT_QUERY};
use crate::{
    error::ReadFailure,
    shared::{Shared, end_read},
    sql_clock::Times,
};

pub(crate) struct Readers {
    pub(super) shared: Arc<Shared>,
    idle: Mutex<Vec<(Connection, Guard)>>,
}

/// One read transaction. Dropping it ends the transaction, and returns the connection.
pub(super) struct Reader {
    readers: Arc<Readers>,
    /// `None` only while it is dropped.
    connection: Option<Connection>,
    guard: Guard,
}

impl Readers {
    pub(super) fn new(shared: Arc<Shared>) -> Arc<Self> {
        Arc::new(Self { shared, idle: Mutex::default() })
    }

    pub(super) fn begin(self: &Arc<Self>) -> Result<Reader, ReadFailure> {
        let idle = self.idle.lock().pop();
        let (connection, guard) = idle.map_or_else(|| self.open(), Ok)?;
        connection.prepare_cached("BEGIN")?.execute([])?;
        Ok(Reader { readers: Arc::clone(self), connection: Some(connection), guard })
    }

    fn open(&self) -> Result<(Connection, Guard), ReadFailure> {
        let (mut connection, guard) = (self.shared.open_reader()?, Guard::default());
        guard.watch(&mut connection)?;
        Ok((connection, guard))
    }

    pub(super) fn close_idle(&self) {
        self.idle.lock().clear();
    }
}

impl Reader {
    /// `None`: the statement writes, and was not executed.
    pub(super) fn read(&self, statement: &Statement, times: &Times) -> Option<Result<Rows, StatementError>> {
        times.during(|| timeout::read(&self.guard, self, statement, statement.time))
    }

    /// Executes a query that was short the last time, for an async task. Handing it to another thread would cost more
    /// than the query. `None`: it has to go to [`Self::read`], which is safe because a query has no effects.
    pub(super) fn read_if_short(&self, statement: &Statement, times: &Times) -> Option<Rows> {
        if !self.guard.current_plans(self).is_ok_and(|plans| plans.is_short_query(statement)) {
            return None;
        }
        times.during(|| timeout::read(&self.guard, self, statement, statement.time.min(SHORT_QUERY)))?.ok()
    }
}

impl Deref for Reader {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        self.connection.as_ref().expect("the reader has not been dropped")
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let Readers { shared, idle } = &*self.readers;
        if let Some(connection) = self.connection.take().filter(end_read)
            && let mut idle = idle.lock()
            && idle.len() < shared.options.readers
            && shared.closed().is_none()
        {
            idle.push((connection, self.guard.clone()));
        }
    }
}

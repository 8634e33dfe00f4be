//! A query's snapshot: one read transaction on a read-only connection. It never involves the writer, and bypasses the
//! state cache, whose entries may be newer than the transaction.

use std::{sync::Arc, time::Instant};

use parking_lot::Mutex;
use rusqlite::Connection;
use sprag_core::{
    ids::EndpointName,
    sql::{Mode, Rows, Statement, StatementError},
    sql_savepoints::{Command, Savepoints},
    time::Timestamp,
};
use sprag_macros::async_trait;
use sprag_store::{Error, Versioned, snapshot::Snapshot};
use tokio::sync::OwnedSemaphorePermit;

use super::readers::{Reader, Readers};
use crate::{error::ReadFailure, shared::Shared, state, tracking};

pub(crate) struct ReadSnapshot(Arc<Mutex<ReadTransaction>>);

struct ReadTransaction {
    shared: Arc<Shared>,
    reader: Reader,
    /// `None`: nothing has been written for the endpoint.
    endpoint: Option<i64>,
    now: Timestamp,
    /// The value of `now()`.
    start: i64,
    /// Only their names matter, because there are no writes to undo.
    savepoints: Savepoints,
    _permit: OwnedSemaphorePermit,
}

impl ReadSnapshot {
    pub(crate) async fn open(
        readers: &Arc<Readers>,
        endpoint: &EndpointName,
        deadline: Instant,
    ) -> Result<Option<Box<dyn Snapshot>>, Error> {
        let permit = Arc::clone(&readers.shared.snapshots).acquire_owned();
        let Ok(Ok(permit)) = tokio::time::timeout_at(deadline.into(), permit).await else { return Ok(None) };
        Ok(Some(Box::new(Self(Arc::new(Mutex::new(ReadTransaction::begin(readers, endpoint, permit)?))))))
    }
}

impl ReadTransaction {
    fn begin(readers: &Arc<Readers>, name: &EndpointName, permit: OwnedSemaphorePermit) -> Result<Self, ReadFailure> {
        let (shared, reader) = (&readers.shared, readers.begin()?);
        // This first read fixes the snapshot.
        let endpoint = tracking::endpoint_id(&reader, name)?;
        let start = shared.sql_clock.start_statement(None).transaction;
        let (shared, now) = (Arc::clone(shared), sprag_clock::now());
        Ok(Self { shared, reader, endpoint, now, start, savepoints: Savepoints::default(), _permit: permit })
    }

    fn read_state<T: Default>(
        &self,
        read: impl FnOnce(&Connection, i64, Timestamp) -> rusqlite::Result<T>,
    ) -> Result<T, Error> {
        let Some(endpoint) = self.endpoint else { return Ok(T::default()) };
        Ok(read(&self.reader, endpoint, self.now).map_err(ReadFailure::from)?)
    }

    fn execute(&mut self, statement: &Statement) -> Result<Option<Rows>, StatementError> {
        if let Some(command) = Command::of(statement) {
            return self.savepoints.apply(command).map(|_| Some(Rows::default()));
        }
        let times = self.shared.sql_clock.start_statement(Some(self.start));
        self.reader.read(statement, &times).transpose()
    }
}

#[async_trait]
impl Snapshot for ReadSnapshot {
    async fn state_get(&self, key: &str) -> Result<Option<Versioned>, Error> {
        self.0.lock().read_state(|connection, endpoint, now| state::get(connection, endpoint, key, now))
    }

    async fn state_scan(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<Vec<(String, Versioned)>, Error> {
        let transaction = self.0.lock();
        transaction.read_state(|connection, endpoint, now| state::scan(connection, endpoint, prefix, after, limit, now))
    }

    async fn statement(&self, statement: Statement) -> Result<Option<Rows>, StatementError> {
        if statement.mode == Mode::Settings {
            return Ok(Some(Rows::default_settings()));
        }
        let transaction = Arc::clone(&self.0);
        let task = tokio::task::spawn_blocking(move || transaction.lock().execute(&statement));
        task.await.map_err(|error| StatementError::Unavailable(format!("the statement was aborted: {error}")))?
    }
}

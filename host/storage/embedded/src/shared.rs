//! How callers reach the engine's state: commands for the writer, connections for reading, and the index.

use std::{collections::HashMap, ops::Deref, path::PathBuf, sync::Arc};

use parking_lot::{Mutex, RwLock};
use rusqlite::{Connection, OpenFlags, config::DbConfig};
use sprag_clock::Instant;
use sprag_core::ids::EndpointName;
use tokio::sync::{Notify, Semaphore, oneshot};

use crate::{
    error::{ReadFailure, Stop},
    index::{Index, Pin},
    memory::Memory,
    messages,
    sql_clock::Clock,
    stats::Counters,
    wal::Wal,
    writer::{Queue, Queued, Tx},
};

/// Each query's snapshot can occupy a connection and a blocking thread, also after the query has been cancelled.
const MAX_SNAPSHOTS: usize = 64;
/// Further reads on blocking threads wait, because opening a connection costs far more than a usual read.
const MAX_LONG_READS: usize = 8;

/// [`Memory`], and what a command must not use because it already runs in the writer.
pub(crate) struct Shared {
    memory: Memory,
    pub(crate) file: PathBuf,
    pub(crate) wal: Wal,
    pub(crate) queue: Queue,
    pub(crate) stats: Counters,
    /// The row ids of endpoints, for readers.
    pub(crate) endpoints: RwLock<HashMap<EndpointName, i64>>,
    pub(crate) snapshots: Arc<Semaphore>,
    pub(crate) sql_clock: Clock,
    readers: Mutex<Vec<Connection>>,
    long_reads: Arc<Semaphore>,
    next_tick: Mutex<Option<Instant>>,
    next_tick_changed: Notify,
}

impl Deref for Shared {
    type Target = Memory;

    fn deref(&self) -> &Memory {
        &self.memory
    }
}

impl Shared {
    pub(crate) fn new(memory: Memory, file: PathBuf, wal: Wal) -> Self {
        let (queue, snapshots) = (Queue::new(memory.options.queue.max(1)), Arc::new(Semaphore::new(MAX_SNAPSHOTS)));
        let (stats, endpoints, sql_clock, readers, next_tick, next_tick_changed) = Default::default();
        let long_reads = Arc::new(Semaphore::new(MAX_LONG_READS));
        Self {
            memory,
            file,
            wal,
            queue,
            stats,
            endpoints,
            snapshots,
            sql_clock,
            readers,
            long_reads,
            next_tick,
            next_tick_changed,
        }
    }

    /// Gives the index the current time and runs `work`. Then plans the next tick and queues the index's maintenance.
    pub(crate) fn with_index<T>(&self, work: impl FnOnce(&mut Index) -> T) -> T {
        let (now, wall) = (Instant::now(), sprag_clock::now());
        let mut index = self.index.lock();
        // A thread that read the clock later may have taken the lock first.
        (index.now, index.wall) = (now.max(index.now), wall.0);
        let result = work(&mut index);
        let (maintenance, next_tick) = (std::mem::take(&mut index.maintenance), index.next_tick());
        drop(index);
        if let Some(at) = next_tick
            && let mut planned = self.next_tick.lock()
            && planned.is_none_or(|planned| at < planned)
        {
            *planned = Some(at);
            self.next_tick_changed.notify_one();
        }
        for work in maintenance {
            // If the writer has ended, the file is unchanged and the next start finds the same work.
            self.queue.push_now(messages::maintenance_command(self, work));
        }
        result
    }

    /// The one timer for all locks, pauses, schedules and times to live.
    pub(crate) async fn run_timer(self: Arc<Self>) {
        loop {
            let (next_tick, changed) = (*self.next_tick.lock(), self.next_tick_changed.notified());
            let Some(at) = next_tick else {
                changed.await;
                continue;
            };
            if tokio::time::timeout_at(at, changed).await.is_err() {
                *self.next_tick.lock() = None;
                self.tick().await;
            }
        }
    }

    /// Fires all timers that are due. The writer gets a backlog one batch at a time, so that it does not delay sends.
    pub(crate) async fn tick(&self) {
        while self.with_index(Index::tick) {
            if let Err(error) = self.flush().await {
                tracing::debug!(%error, "a batch of due messages was not written; it will be repeated");
            }
            tokio::task::yield_now().await;
        }
    }

    /// Runs a command, after waiting for room in the queue.
    pub(crate) async fn write<T: Send + 'static>(
        &self,
        bytes: usize,
        apply: impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send + 'static,
    ) -> Result<T, Stop> {
        self.submit(Queued::new(bytes, apply)).await
    }

    /// Like [`Self::write`], but the commit need not be [synced](Wal). The command may take one number per counter.
    pub(crate) async fn write_provisional<T: Send + 'static>(
        &self,
        bytes: usize,
        apply: impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send + 'static,
    ) -> Result<T, Stop> {
        let (mut queued, reply) = Queued::new(bytes, apply);
        queued.is_provisional = true;
        self.submit((queued, reply)).await
    }

    async fn submit<T>(&self, (queued, reply): (Queued, oneshot::Receiver<Result<T, Stop>>)) -> Result<T, Stop> {
        self.refuse_when_closed()?;
        self.queue.push(queued).await;
        self.result(reply).await
    }

    /// Runs a command that relies on pinned locks. It is queued before the first poll, so that concurrent settlements
    /// share a transaction.
    pub(crate) fn write_pinned<T: Send + 'static>(
        &self,
        pins: Vec<Pin>,
        bytes: usize,
        apply: impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send + 'static,
    ) -> impl Future<Output = Result<T, Stop>> {
        let (queued, reply) = Queued::new(bytes, apply);
        self.queue.push_now(queued.with_pins(pins));
        self.result(reply)
    }

    /// Waits for a command's result. A writer that has ended drops its commands.
    pub(crate) async fn result<T>(&self, reply: oneshot::Receiver<Result<T, Stop>>) -> Result<T, Stop> {
        reply.await.unwrap_or_else(|_| Err(Stop::Closed(self.closed().unwrap_or("the engine has been closed").into())))
    }

    /// Waits until the writer has finished the commands that are queued now.
    pub(crate) async fn flush(&self) -> Result<(), Stop> {
        self.write_pinned(Vec::new(), 0, |_| Ok(())).await
    }

    /// Runs a short lookup on the calling thread.
    pub(crate) fn read<T>(&self, work: impl FnOnce(&Connection) -> Result<T, ReadFailure>) -> Result<T, ReadFailure> {
        let connection = self.take_reader()?;
        let result = work(&connection);
        self.return_reader(connection);
        result
    }

    /// Runs a read that can take long on a blocking thread.
    pub(crate) async fn read_long<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Connection) -> Result<T, ReadFailure> + Send + 'static,
    ) -> Result<T, ReadFailure> {
        if self.options.inline {
            // A thread would make the order of tasks depend on the machine.
            tokio::task::yield_now().await;
            return self.read(work);
        }
        let permit = Arc::clone(&self.long_reads).acquire_owned().await.expect("the semaphore is never closed");
        let shared = Arc::clone(self);
        // The read continues if its caller is cancelled, and so keeps the permit.
        let read = move || {
            let _permit = permit;
            shared.read(work)
        };
        tokio::task::spawn_blocking(read)
            .await
            .unwrap_or_else(|error| Err(ReadFailure::Broken(format!("a read has panicked: {error}"))))
    }

    pub(crate) fn snapshot(&self) -> Snapshot<'_> {
        Snapshot { shared: self, connection: None }
    }

    fn take_reader(&self) -> Result<Connection, ReadFailure> {
        let pooled = self.readers.lock().pop();
        if let Some(connection) = pooled {
            return Ok(connection);
        }
        let connection = self.open_reader()?;
        // SQLite would prepare most statements again for each value, in case that value matches a partial index. The
        // host's statements repeat the conditions of the indexes that they need.
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
        Ok(connection)
    }

    /// Ends the connection's read transaction, if it has one, and keeps it if the pool has room.
    fn return_reader(&self, connection: Connection) {
        if end_read(&connection)
            && let mut readers = self.readers.lock()
            && readers.len() < self.options.readers + MAX_LONG_READS
        {
            readers.push(connection);
        }
    }

    pub(crate) fn open_reader(&self) -> Result<Connection, ReadFailure> {
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let connection = Connection::open_with_flags(&self.file, flags)?;
        connection.set_prepared_statement_cache_capacity(128);
        connection.busy_timeout(self.options.busy_timeout)?;
        connection.execute_batch("PRAGMA cache_size = -2048; PRAGMA mmap_size = 0; PRAGMA query_only = true")?;
        Ok(connection)
    }

    pub(crate) fn drop_readers(&self) {
        self.readers.lock().clear();
    }
}

/// Ends the connection's read transaction, if it has one. If that fails, closing the connection ends it.
pub(crate) fn end_read(connection: &Connection) -> bool {
    connection.is_autocommit() || connection.prepare_cached("COMMIT").and_then(|mut it| it.execute([])).is_ok()
}

/// One read transaction for a batch of lookups, begun at the first that needs the file. Each transaction takes a file
/// lock and, after any commit, starts with an empty page cache.
pub(crate) struct Snapshot<'a> {
    shared: &'a Shared,
    connection: Option<Connection>,
}

impl Snapshot<'_> {
    pub(crate) fn connection(&mut self) -> Result<&Connection, ReadFailure> {
        let connection = self.connection.take().map_or_else(|| self.shared.take_reader(), Ok)?;
        if connection.is_autocommit() {
            connection.prepare_cached("BEGIN")?.execute([])?;
        }
        Ok(self.connection.insert(connection))
    }
}

impl Drop for Snapshot<'_> {
    fn drop(&mut self) {
        if let Some(connection) = self.connection.take() {
            self.shared.return_reader(connection);
        }
    }
}

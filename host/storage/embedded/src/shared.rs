//! What all parts of the engine hold together: the index, the queue to the writer, connections for reading.

use std::{
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::{Mutex, RwLock};
use rusqlite::{Connection, OpenFlags};
use sprag_clock::Instant;

use crate::{
    cache::Cache,
    capacity::Refusals,
    entity::{EntityIndex, Topology},
    error::{ReadFailure, Stop},
    index::{Index, Pin, Post},
    ingress::FeedLease,
    known::Known,
    meter::Meter,
    options::Options,
    posts, sql,
    state::StateCache,
    stats::{Counters, Stats},
    writer::{Queue, Queued, Tx},
};

pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) meter: Meter,
    pub(crate) file: PathBuf,
    pub(crate) topology: RwLock<Arc<Topology>>,
    index: Mutex<Index>,
    pub(crate) cache: Mutex<Cache>,
    pub(crate) state: Mutex<StateCache>,
    pub(crate) queue: Queue,
    pub(crate) known: Known,
    readers: Mutex<Vec<Connection>>,
    pub(crate) endpoints: RwLock<std::collections::HashMap<sprag_core::ids::EndpointName, i64>>,
    /// Endpoints that use this engine as both source and store.
    pub(crate) served: RwLock<std::collections::HashSet<sprag_core::ids::EndpointName>>,
    /// Destinations on other brokers.
    pub(crate) external: RwLock<std::collections::BTreeSet<sprag_core::ids::EntityName>>,
    pub(crate) feeds: Mutex<std::collections::HashMap<EntityIndex, Arc<FeedLease>>>,
    pub(crate) declaring: tokio::sync::Mutex<()>,
    closed: OnceLock<String>,
    used_bytes: AtomicU64,
    pub(crate) refusals: Refusals,
    pub(crate) unmatched: sprag_entities::UnmatchedLog,
    pub(crate) callers: sprag_transport::Callers,
    page_size: u64,
    timer: Timer,
    pub(crate) stats: Counters,
    pub(crate) transactions: sql::Transactions,
    /// Of the writer's connection.
    pub(crate) guard: sql::Guard,
}

/// When the timer task wakes.
#[derive(Default)]
struct Timer {
    wake_at: Mutex<Option<Instant>>,
    changed: tokio::sync::Notify,
}

impl Shared {
    pub(crate) fn new(options: Options, file: PathBuf, index: Index, topology: Topology, page_size: u64) -> Self {
        Self {
            cache: Mutex::new(Cache::new(options.message_cache)),
            state: Mutex::default(),
            queue: Queue::new(options.queue.max(1)),
            known: Known::default(),
            meter: Meter::new(options.credits_per_second.or_else(|| options.emulate?.credits_per_second())),
            options,
            file,
            topology: RwLock::new(Arc::new(topology)),
            index: Mutex::new(index),
            readers: Mutex::default(),
            endpoints: RwLock::default(),
            served: RwLock::default(),
            external: RwLock::default(),
            feeds: Mutex::default(),
            declaring: tokio::sync::Mutex::default(),
            closed: OnceLock::new(),
            used_bytes: AtomicU64::new(0),
            refusals: Refusals::default(),
            unmatched: sprag_entities::UnmatchedLog::default(),
            callers: sprag_transport::Callers::default(),
            page_size,
            timer: Timer::default(),
            stats: Counters::default(),
            transactions: sql::Transactions::default(),
            guard: sql::Guard::default(),
        }
    }

    pub(crate) fn topology(&self) -> Arc<Topology> {
        Arc::clone(&self.topology.read())
    }

    /// Why nothing is written any more.
    pub(crate) fn closed(&self) -> Option<&str> {
        self.closed.get().map(String::as_str)
    }

    /// The first reason stays.
    pub(crate) fn close(&self, reason: String) {
        let _ = self.closed.set(reason);
    }

    pub(crate) fn refuse_when_closed(&self) -> Result<(), Stop> {
        match self.closed() {
            Some(reason) => Err(Stop::Closed(format!("writes are disabled until the host restarts: {reason}"))),
            None => Ok(()),
        }
    }

    pub(crate) fn set_used_pages(&self, pages: u64) {
        self.used_bytes.store(pages * self.page_size, Relaxed);
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Relaxed)
    }

    pub(crate) fn stats(&self) -> Stats {
        let size = |path: &std::path::Path| std::fs::metadata(path).map_or(0, |metadata| metadata.len());
        let mut log = self.file.clone().into_os_string();
        log.push("-wal");
        Stats {
            file_bytes: size(&self.file),
            log_bytes: size(log.as_ref()),
            used_bytes: self.options.max_size.map(|_| self.used_bytes()),
            queued: self.queue.len(),
            closed: self.closed().map(str::to_owned),
            ..self.stats.look()
        }
    }

    /// Works on the index; what it then wants from the writer is handed over. True in the second place: something goes to the dead letters
    /// or away, and the writer has not done it yet.
    pub(crate) fn with_index_posting<T>(&self, work: impl FnOnce(&mut Index) -> T) -> (T, bool) {
        let (result, posts, wake_at) = {
            let mut index = self.index.lock();
            let result = work(&mut index);
            (result, std::mem::take(&mut index.posts), index.next_tick(Instant::now(), sprag_clock::now().0))
        };
        self.wake_by(wake_at);
        let buries = posts.iter().any(|post| matches!(post, Post::Bury { .. }));
        posts::forward(self, posts);
        (result, buries)
    }

    pub(crate) fn with_index<T>(&self, work: impl FnOnce(&mut Index) -> T) -> T {
        self.with_index_posting(work).0
    }

    /// As [`Shared::with_index`], and waits until the dead letters that `work` causes are stored.
    pub(crate) async fn with_index_flushed(
        &self,
        work: impl FnOnce(&mut Index) -> Result<(), sprag_transport::Error>,
    ) -> Result<(), sprag_transport::Error> {
        let (result, buries) = self.with_index_posting(work);
        if buries {
            self.flush().await?;
        }
        result
    }

    fn wake_by(&self, at: Option<Instant>) {
        let Some(at) = at else { return };
        let mut wake_at = self.timer.wake_at.lock();
        if wake_at.is_none_or(|planned| at < planned) {
            *wake_at = Some(at);
            self.timer.changed.notify_one();
        }
    }

    /// The one timer for all locks, pauses, schedules and times to live.
    pub(crate) async fn run_timer(self: Arc<Self>) {
        loop {
            let wake_at = *self.timer.wake_at.lock();
            let changed = self.timer.changed.notified();
            let Some(at) = wake_at else {
                changed.await;
                continue;
            };
            if tokio::time::timeout_at(at, changed).await.is_err() {
                *self.timer.wake_at.lock() = None;
                // `with_index` plans the next wake.
                self.with_index(|index| index.tick(Instant::now(), sprag_clock::now().0));
            }
        }
    }

    /// Runs a command. It waits for room in the queue first.
    pub(crate) async fn write<T: Send + 'static>(
        &self,
        bytes: usize,
        apply: impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send + 'static,
    ) -> Result<T, Stop> {
        self.refuse_when_closed()?;
        let (queued, answer) = Queued::new(bytes, apply);
        let pushed = self.queue.push(queued).await;
        self.hear(pushed, answer).await
    }

    /// Runs a command that uses locks, which the pins keep from expiring. It is queued before the first poll, so that
    /// concurrent settlements share a transaction.
    pub(crate) fn write_pinned<T: Send + 'static>(
        &self,
        pins: Vec<Pin>,
        bytes: usize,
        apply: impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send + 'static,
    ) -> impl Future<Output = Result<T, Stop>> {
        let (queued, answer) = Queued::new(bytes, apply);
        let pushed = self.queue.push_now(queued.with_pins(pins));
        self.hear(pushed, answer)
    }

    /// Runs a command of a caller that has taken something out of the index for it: it goes in at once.
    pub(crate) async fn write_detached<T: Send + 'static>(
        &self,
        bytes: usize,
        undo: Vec<crate::index::Change>,
        apply: impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send + 'static,
    ) -> Result<T, Stop> {
        let (queued, answer) = Queued::new(bytes, apply);
        let pushed = self.queue.push_now(queued.with_undo(undo));
        self.hear(pushed, answer).await
    }

    async fn hear<T>(&self, pushed: bool, answer: tokio::sync::oneshot::Receiver<Result<T, Stop>>) -> Result<T, Stop> {
        let ended = || Stop::Closed(self.closed().unwrap_or("the engine has been closed").to_owned());
        if !pushed {
            return Err(ended());
        }
        answer.await.unwrap_or_else(|_| Err(ended()))
    }

    /// Until the writer has done what was queued before.
    pub(crate) async fn flush(&self) -> Result<(), Stop> {
        let (queued, answer) = Queued::new(0, |_| Ok(()));
        let pushed = self.queue.push_now(queued);
        self.hear(pushed, answer).await
    }

    /// The same, for a thread of the engine's own.
    pub(crate) fn flush_blocking(&self) -> Result<(), Stop> {
        let ended = || Stop::Closed("the engine has been closed".to_owned());
        let (queued, answer) = Queued::new(0, |_| Ok(()));
        if !self.queue.push_now(queued) {
            return Err(ended());
        }
        answer.blocking_recv().unwrap_or_else(|_| Err(ended()))
    }

    /// Reads with a connection of the pool. Short look-ups run where they are called; what can be long belongs to [`Shared::read_long`].
    pub(crate) fn read<T>(&self, work: impl FnOnce(&Connection) -> Result<T, ReadFailure>) -> Result<T, ReadFailure> {
        let connection = self.take_reader()?;
        let result = work(&connection);
        self.return_reader(connection);
        result
    }

    pub(crate) fn snapshot(&self) -> Snapshot<'_> {
        Snapshot { shared: self, connection: None }
    }

    pub(crate) fn take_reader(&self) -> Result<Connection, ReadFailure> {
        let pooled = self.readers.lock().pop();
        pooled.map_or_else(|| self.open_reader(), Ok)
    }

    pub(crate) fn return_reader(&self, connection: Connection) {
        let mut readers = self.readers.lock();
        if readers.len() < self.options.readers.max(1) {
            readers.push(connection);
        }
    }

    pub(crate) async fn read_long<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Connection) -> Result<T, ReadFailure> + Send + 'static,
    ) -> Result<T, ReadFailure> {
        if self.options.inline {
            // A thread would make the order of tasks depend on the machine.
            tokio::task::yield_now().await;
            return self.read(work);
        }
        let shared = Arc::clone(self);
        tokio::task::spawn_blocking(move || shared.read(work))
            .await
            .unwrap_or_else(|error| Err(ReadFailure::Broken(format!("a read has panicked: {error}"))))
    }

    pub(crate) fn open_reader(&self) -> Result<Connection, ReadFailure> {
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let connection = Connection::open_with_flags(&self.file, flags)?;
        connection.set_prepared_statement_cache_capacity(64);
        connection.busy_timeout(self.options.busy_timeout)?;
        connection.pragma_update(None, "cache_size", -2_048)?;
        connection.pragma_update(None, "mmap_size", 0)?;
        connection.pragma_update(None, "query_only", true)?;
        Ok(connection)
    }

    pub(crate) fn drop_readers(&self) {
        self.readers.lock().clear();
    }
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
        let Some(connection) = self.connection.take() else { return };
        // If this fails, closing the connection ends the transaction.
        let has_ended = connection.prepare_cached("COMMIT").and_then(|mut end| end.execute([])).is_ok();
        if has_ended {
            self.shared.return_reader(connection);
        }
    }
}

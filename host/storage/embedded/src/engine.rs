//! The engine as a whole: opened, declared, closed.

use std::{
    collections::HashMap,
    future::poll_fn,
    io,
    path::Path,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, Waker},
    thread::JoinHandle,
};

use bytes::Bytes;
use parking_lot::Mutex;
use rusqlite::{Connection, OpenFlags};
use sprag_clock::{Instant, VirtualClock};
use sprag_core::{ids::SessionId, time::Timestamp};
use tokio::{
    runtime::{Builder, Handle},
    task::{AbortHandle, unconstrained},
};

use crate::{
    Meter, Tier, admin, backup,
    counters::Local,
    entity::{EntityIndex, Topology},
    index::{Change, Index, NEVER, Place, Slot},
    known, leases,
    lock::{self, FolderLock},
    messages,
    options::{OpenError, Options},
    schema,
    shared::Shared,
    stats::Stats,
    writer::Writer,
};

/// The name of the file in the data folder.
pub const FILE: &str = "engine.db";

/// The embedded engine: broker, inbox, outbox, handler state and tracking in one file. Cheap to clone; the last clone closes it.
#[derive(Clone)]
pub struct Engine {
    pub(crate) shared: Arc<Shared>,
    _running: Arc<Running>,
}

/// The engine's tasks and threads, and the directory lock, which is released after they have ended.
struct Running {
    shared: Arc<Shared>,
    timer: Option<AbortHandle>,
    /// The inline writer. Its task polls it here, so that closing can finish it without the runtime.
    inline_writer: Arc<Mutex<Option<Pin<Box<dyn Future<Output = ()> + Send>>>>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    lock: Mutex<Option<FolderLock>>,
}

impl Running {
    fn start(shared: &Arc<Shared>, connection: Connection, local: Local, lock: FolderLock) -> io::Result<Self> {
        let mut running = Self {
            shared: Arc::clone(shared),
            timer: None,
            inline_writer: Arc::default(),
            threads: Mutex::default(),
            lock: Mutex::new(Some(lock)),
        };
        let writer = |runtime: &Handle| {
            Writer::new(connection, Arc::clone(shared), local, runtime.clone()).map_err(io::Error::other)
        };
        let runtime = if shared.options.inline {
            let runtime = Handle::try_current().map_err(io::Error::other)?;
            *running.inline_writer.lock() = Some(Box::pin(unconstrained(writer(&runtime)?.run())));
            let slot = Arc::clone(&running.inline_writer);
            runtime.spawn(poll_fn(move |context| poll_writer(&mut slot.lock(), context)));
            runtime
        } else {
            // The writer's own runtime only times handlers' transactions, which must end even if the caller's is busy.
            let own = Builder::new_current_thread().enable_time().build()?;
            let runtime = Handle::try_current().unwrap_or_else(|_| own.handle().clone());
            let (writer, clock) = (writer(&runtime), VirtualClock::current());
            let writer = match writer {
                Ok(writer) => writer,
                Err(error) => {
                    own.shutdown_background();
                    return Err(error);
                }
            };
            running.spawn("sprag-writer", move |shared| {
                let _clock = clock.map(VirtualClock::inject);
                shared.stats.name_writer();
                own.block_on(writer.run());
            })?;
            running.spawn("sprag-known", known::run)?;
            runtime
        };
        if !shared.options.simulated {
            running.timer = Some(runtime.spawn(Arc::clone(shared).run_timer()).abort_handle());
        }
        Ok(running)
    }

    fn spawn(&self, name: &str, work: impl FnOnce(&Arc<Shared>) + Send + 'static) -> io::Result<()> {
        let shared = Arc::clone(&self.shared);
        self.threads.lock().push(std::thread::Builder::new().name(name.to_owned()).spawn(move || work(&shared))?);
        Ok(())
    }

    fn end(&self) {
        self.timer.iter().for_each(AbortHandle::abort);
        self.shared.known.end();
        // Abandoned runs will not commit, and their reads would block the last checkpoint.
        self.shared.transactions.end();
        self.shared.queue.end();
        // With the queue ended, the writer waits for nothing.
        let _ = poll_writer(&mut self.inline_writer.lock(), &mut Context::from_waker(Waker::noop()));
        for thread in self.threads.lock().drain(..) {
            if thread.join().is_err() {
                tracing::error!("a thread of the engine has panicked");
            }
        }
        self.shared.drop_readers();
        self.lock.lock().take();
    }
}

/// Takes the writer out while it runs, so that it is dropped when it ends or panics.
fn poll_writer(slot: &mut Option<Pin<Box<dyn Future<Output = ()> + Send>>>, context: &mut Context<'_>) -> Poll<()> {
    let Some(mut writer) = slot.take() else { return Poll::Ready(()) };
    let poll = writer.as_mut().poll(context);
    *slot = poll.is_pending().then_some(writer);
    poll
}

impl Drop for Running {
    fn drop(&mut self) {
        self.end();
    }
}

impl Engine {
    /// Opens the engine of a folder, or makes it. Blocks for as long as reading the waiting messages takes.
    ///
    /// The timer runs on the current Tokio runtime, which must outlive the engine. Without one it shares the writer's thread.
    pub fn open(options: Options) -> Result<Self, OpenError> {
        let dir = &options.dir;
        std::fs::create_dir_all(dir).map_err(|source| OpenError::Folder { dir: dir.clone(), source })?;
        let lock = FolderLock::take(dir, sprag_clock::now()).map_err(|error| match error {
            lock::Error::Held { holder } => OpenError::Held { dir: dir.clone(), holder },
            lock::Error::Io { source, .. } => OpenError::Folder { dir: dir.clone(), source },
        })?;
        backup::tidy(dir).map_err(|source| OpenError::Folder { dir: dir.clone(), source })?;
        let file = dir.join(FILE);
        let problem = |error: rusqlite::Error| OpenError::File { file: file.clone(), problem: error.to_string() };
        if options.inline && !file.exists() {
            copy_template(&file, &options).map_err(|source| OpenError::Folder { dir: dir.clone(), source })?;
        }
        let mut connection = open_writer(&file, &options).map_err(problem)?;
        schema::migrate(&mut connection).map_err(|error| match error {
            schema::Error::Newer { found } => OpenError::Newer { file: file.clone(), found, known: schema::VERSION },
            schema::Error::Sql(error) => problem(error),
        })?;
        leases::void(&connection).map_err(problem)?;
        let local = Local::load(&connection).map_err(problem)?;
        let (topology, index) =
            load(&connection, &options).map_err(|failure| OpenError::File { file: file.clone(), problem: failure })?;
        let page_size =
            connection.pragma_query_value(None, "page_size", |row| row.get::<_, i64>(0)).map_err(problem)?;
        let page_size = u64::try_from(page_size).unwrap_or(4_096);
        let max_size = options.max_size;
        let shared = Arc::new(Shared::new(options, file.clone(), index, topology, page_size));
        if max_size.is_some() {
            let number = |sql: &str| connection.query_row(sql, [], |row| row.get::<_, i64>(0)).map_err(problem);
            let used = number("PRAGMA page_count")? - number("PRAGMA freelist_count")?;
            shared.set_used_pages(u64::try_from(used).unwrap_or(0));
        }
        // An inline engine does without the filter, which takes a thread and half a megabyte.
        if !shared.options.inline {
            if known::is_empty(&connection).map_err(problem)? {
                shared.known.start_empty();
            } else {
                shared.known.fill_soon();
            }
        }
        let running = Running::start(&shared, connection, local, lock)
            .map_err(|source| OpenError::Folder { dir: shared.options.dir.clone(), source })?;
        // What came due or expired while nobody was here.
        shared.with_index(|index| index.tick(Instant::now(), sprag_clock::now().0));
        Ok(Self { shared, _running: Arc::new(running) })
    }

    /// Fires the timers that are due and waits for their effects. Returns when the next message is due or expires.
    pub async fn tick(&self) -> Result<Option<Timestamp>, sprag_transport::Error> {
        self.shared.flush().await?;
        self.shared.with_index(|index| index.tick(Instant::now(), sprag_clock::now().0));
        self.shared.flush().await?;
        Ok(self.shared.with_index(|index| index.next_due()).map(Timestamp))
    }

    /// The emulated Azure Service Bus tier.
    pub fn tier(&self) -> Option<Tier> {
        self.shared.options.emulate
    }

    pub fn meter(&self) -> &Meter {
        &self.shared.meter
    }

    pub fn stats(&self) -> Stats {
        self.shared.stats()
    }

    /// Ends: what is queued is written, the log is moved into the file, the folder is free. What other clones try afterwards is refused.
    pub async fn close(&self) {
        if self.shared.options.inline {
            return self._running.end();
        }
        let running = Arc::clone(&self._running);
        if let Err(error) = tokio::task::spawn_blocking(move || running.end()).await {
            tracing::error!(%error, "closing the engine failed");
        }
    }

    /// For tests: stops as if the process had been killed. Queued commands are not written, every clone fails from now
    /// on, and the directory can be opened again at once.
    pub fn crash(&self) {
        self.shared.close("the engine has crashed".to_owned());
        self._running.end();
    }
}

/// Creates `file` as a copy of the first empty database that this process migrated, which is faster than migrating.
fn copy_template(file: &Path, options: &Options) -> io::Result<()> {
    static TEMPLATE: OnceLock<Vec<u8>> = OnceLock::new();
    if let Some(template) = TEMPLATE.get() {
        return std::fs::write(file, template);
    }
    schema::migrate(&mut open_writer(file, options).map_err(io::Error::other)?).map_err(io::Error::other)?;
    let template = std::fs::read(file)?;
    TEMPLATE.get_or_init(|| template);
    Ok(())
}

fn open_writer(file: &Path, options: &Options) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_CREATE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(file, flags)?;
    connection.set_prepared_statement_cache_capacity(128);
    connection.busy_timeout(options.busy_timeout)?;
    connection.pragma_update(None, "journal_mode", "WAL")?;
    connection.pragma_update(None, "synchronous", options.synchronous())?;
    connection.pragma_update(None, "wal_autocheckpoint", 0)?;
    connection.pragma_update(None, "cache_size", -i64::try_from(options.page_cache / 1_024).unwrap_or(i64::MAX))?;
    connection.pragma_update(None, "mmap_size", 0)?;
    connection.pragma_update(None, "temp_store", "MEMORY")?;
    // Reads the file, so that one that is none is told here.
    connection.pragma_query_value(None, "schema_version", |row| row.get::<_, i64>(0))?;
    Ok(connection)
}

/// The index, from the file.
fn load(connection: &Connection, options: &Options) -> Result<(Topology, Index), String> {
    let text = |error: rusqlite::Error| error.to_string();
    let topology = admin::load(connection)?;
    let now = Instant::now();
    let mut index = Index::new(u64::try_from(sprag_clock::now().0).unwrap_or(0) << 20);
    index.expires_sessions = options.emulate.is_some();
    index.declare(&topology);
    let by_id: HashMap<i64, EntityIndex> =
        topology.entities.iter().enumerate().map(|(n, entity)| (entity.id, n)).collect();

    let mut statement = connection.prepare("SELECT entity, session, state, updated_at FROM session").map_err(text)?;
    let mut rows = statement.query([]).map_err(text)?;
    while let Some(row) = rows.next().map_err(text)? {
        let read = || -> rusqlite::Result<_> {
            Ok((row.get::<_, i64>(0)?, row.get::<_, String>(1)?, row.get::<_, Vec<u8>>(2)?, row.get::<_, i64>(3)?))
        };
        let (entity, session, state, at) = read().map_err(text)?;
        if let Some(&entity) = by_id.get(&entity) {
            let state = Some(Bytes::from(state));
            index.apply(Change::State { entity, session: session.into(), state, at }, now);
        }
    }

    let mut statement = connection
        .prepare("SELECT seq, entity, state, session, expires_at, due, deliveries, parked_as, size FROM message WHERE seq NOT IN settled ORDER BY seq")
        .map_err(text)?;
    let mut rows = statement.query([]).map_err(text)?;
    let mut sessions: HashMap<String, SessionId> = HashMap::new();
    while let Some(row) = rows.next().map_err(text)? {
        let mut insert = || -> rusqlite::Result<()> {
            let Some(&entity) = by_id.get(&row.get::<_, i64>(1)?) else { return Ok(()) };
            let session = match row.get_ref(3)?.as_str_or_null()? {
                Some(session) if !sessions.contains_key(session) => {
                    Some(sessions.entry(session.to_owned()).or_insert(session.into()).clone())
                }
                Some(session) => sessions.get(session).cloned(),
                None => None,
            };
            let slot = Slot {
                seq: row.get(0)?,
                expires_at: row.get::<_, Option<i64>>(4)?.unwrap_or(NEVER),
                deliveries: row.get(6)?,
                size: row.get(8)?,
            };
            let place = match row.get::<_, i64>(2)? {
                messages::SCHEDULED => Place::Scheduled(row.get(5)?),
                messages::PARKED => Place::Parked(row.get::<_, Option<u32>>(7)?.unwrap_or(0)),
                messages::DEAD => Place::Dead,
                messages::DEFERRED => Place::Deferred,
                messages::DEAD_DEFERRED => Place::DeadDeferred,
                messages::TRANSFER => Place::Transfer,
                messages::TRANSFER_DEFERRED => Place::TransferDeferred,
                _ => Place::Active,
            };
            index.apply(Change::Insert { entity, session, slot, place }, now);
            Ok(())
        };
        insert().map_err(text)?;
    }
    drop(rows);
    drop(statement);
    Ok((topology, index))
}

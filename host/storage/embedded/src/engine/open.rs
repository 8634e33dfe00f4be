//! Opens the file and builds the index from it.

use std::{
    collections::HashMap,
    fmt::Display,
    io,
    path::Path,
    sync::{Arc, OnceLock},
};

use rusqlite::{Connection, OpenFlags};
use sprag_clock::Instant;
use sprag_core::ids::SessionId;
use sprag_entities::Topology;

use super::{
    Engine, FILE, Inner,
    group_commit::Writer,
    lock::{self, FolderLock},
    tasks::Tasks,
};
use crate::{
    admin::{backup, entities},
    index::{Change, Index, NEVER, Slot},
    leases,
    memory::Memory,
    messages,
    meter::Meter,
    move_mark::MoveMark,
    options::{OpenError, Options},
    read_only, schema,
    shared::Shared,
    sql::transaction::Transactions,
    wal::Wal,
};

/// The bytes of pages that are cached while the index is loaded.
const SCAN_CACHE: usize = 2 << 20;

impl Engine {
    /// Opens or creates the engine in a directory. Blocks while it indexes the waiting messages.
    ///
    /// The timer runs on the current Tokio runtime, which must outlive the engine, or else on a thread of its own.
    pub fn open(options: Options) -> Result<Self, OpenError> {
        let file = options.dir.join(FILE);
        let lock = lock_directory(&options.dir)?;
        if file.exists() {
            // A writer would move the log into a file that is then refused.
            let reader = read_only::open(&file).map_err(|error| OpenError::bad_file(&file, &error))?;
            schema::check(&reader, &file)?;
            refuse_moved(&reader, &file)?;
        } else if options.inline {
            copy_template(&file, &options).map_err(|source| OpenError::Folder { dir: options.dir.clone(), source })?;
        }
        let connection = connect(&file, &options).and_then(|it| schema::migrate(&it).map(|()| it));
        Self::start(options, lock, connection.map_err(|error| OpenError::bad_file(&file, &error))?)
    }

    /// Fails if `sprag move` has copied the engine in `dir`. Changes nothing, and works beside a running host.
    pub fn check_not_moved(dir: &Path) -> Result<(), OpenError> {
        let file = dir.join(FILE);
        if !file.exists() {
            return Ok(());
        }
        refuse_moved(&read_only::open(&file).map_err(|error| OpenError::bad_file(&file, &error))?, &file)
    }

    /// Lets the engine in `dir` open again after `sprag move`.
    pub fn undo_move(dir: &Path) -> Result<(), OpenError> {
        let Err(OpenError::Moved { file, .. }) = Self::check_not_moved(dir) else { return Ok(()) };
        let _lock = lock_directory(dir)?;
        MoveMark::remove(&file).map_err(|error| OpenError::bad_file(&file, &error))
    }

    /// `connection` is the writer's, to a file with the current schema.
    pub(crate) fn start(options: Options, lock: FolderLock, mut connection: Connection) -> Result<Self, OpenError> {
        let (dir, file) = (options.dir.clone(), options.dir.join(FILE));
        let bad_folder = |source| OpenError::Folder { dir: dir.clone(), source };
        let bad_file = |error: &dyn Display| OpenError::bad_file(&file, error);
        let failed = |error: rusqlite::Error| bad_file(&error);

        leases::void(&connection).map_err(failed)?;
        let topology = Arc::new(entities::load(&connection).map_err(|error| bad_file(&error))?);
        // The scan reads each message's page once, and would fill the cache with timers that are not due for days.
        set_page_cache(&connection, options.page_cache.min(SCAN_CACHE)).map_err(failed)?;
        let mut index = load_index(&connection, &topology).map_err(failed)?;
        set_page_cache(&connection, options.page_cache).map_err(failed)?;
        index.expires_sessions = options.emulate.is_some();
        let meter = Meter::new(options.credits_per_second.or_else(|| options.emulate?.credits_per_second()));
        let wal = Wal::open(&connection, options.is_durable()).map_err(|error| bad_file(&error))?;
        let shared = Arc::new(Shared::new(Memory::new(options, topology, index), file.clone(), wal));
        // An inline engine does without the filter, which takes a thread and half a megabyte.
        if !shared.options.inline {
            shared.known.start(&connection).map_err(failed)?;
        }
        let transactions = Arc::new(Transactions::new(Arc::clone(&shared), &mut connection).map_err(failed)?);
        let writer = Writer::new(connection, Arc::clone(&shared)).map_err(failed)?;
        // Messages may have come due or expired while the engine was closed. A running timer could reorder the batches.
        while shared.with_index(Index::tick) {}
        let tasks = Tasks::start(&shared, Arc::clone(&transactions), writer, lock).map_err(bad_folder)?;
        let (callers, feeds, declaring) = Default::default();
        let steps = sprag_transport::LocalSteps::new(sprag_transport::Callers::clone(&callers));
        Ok(Self { shared, inner: Arc::new(Inner { transactions, callers, steps, feeds, declaring, meter, tasks }) })
    }
}

fn refuse_moved(reader: &Connection, file: &Path) -> Result<(), OpenError> {
    match MoveMark::read(reader).map_err(|error| OpenError::bad_file(file, &error))? {
        Some(mark) => Err(OpenError::Moved { file: file.to_owned(), store: mark.store }),
        None => Ok(()),
    }
}

/// Creates the data directory if it is missing, and keeps other processes out of it.
pub(crate) fn lock_directory(dir: &Path) -> Result<FolderLock, OpenError> {
    let bad_folder = |source| OpenError::Folder { dir: dir.to_owned(), source };
    std::fs::create_dir_all(dir).map_err(bad_folder)?;
    let lock = FolderLock::take(dir, sprag_clock::now()).map_err(|error| match error {
        lock::Error::Held { holder } => OpenError::Held { dir: dir.to_owned(), holder },
        lock::Error::Io { source, .. } => bad_folder(source),
    })?;
    backup::tidy(dir).map_err(bad_folder)?;
    Ok(lock)
}

/// Opens the writer's connection.
pub(crate) fn connect(file: &Path, options: &Options) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_CREATE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(file, flags)?;
    connection.set_prepared_statement_cache_capacity(256);
    connection.busy_timeout(options.busy_timeout)?;
    connection.pragma_update(None, "journal_mode", "WAL")?;
    options.set_durability(&connection)?;
    connection.pragma_update(None, "wal_autocheckpoint", 0)?;
    set_page_cache(&connection, options.page_cache)?;
    connection.pragma_update(None, "mmap_size", 0)?;
    connection.pragma_update(None, "temp_store", "MEMORY")?;
    // This reads the file, and so fails if it is not a database.
    connection.pragma_query_value(None, "schema_version", |row| row.get::<_, i64>(0))?;
    Ok(connection)
}

fn set_page_cache(connection: &Connection, bytes: usize) -> rusqlite::Result<()> {
    connection.pragma_update(None, "cache_size", -i64::try_from(bytes / 1_024).unwrap_or(i64::MAX))
}

/// Creates `file` as a copy of the first empty database that this process migrated, which is faster than migrating.
fn copy_template(file: &Path, options: &Options) -> io::Result<()> {
    static TEMPLATE: OnceLock<Vec<u8>> = OnceLock::new();
    if let Some(template) = TEMPLATE.get() {
        return std::fs::write(file, template);
    }
    schema::migrate(&connect(file, options).map_err(io::Error::other)?).map_err(io::Error::other)?;
    let template = std::fs::read(file)?;
    TEMPLATE.get_or_init(|| template);
    Ok(())
}

fn load_index(connection: &Connection, topology: &Arc<Topology>) -> rusqlite::Result<Index> {
    let mut index = Index::new(Instant::now(), sprag_clock::now().0);
    index.apply(Change::Declared { topology: Arc::clone(topology) });
    let by_id: HashMap<i64, _> = topology.entities.iter().enumerate().map(|(at, entity)| (entity.id, at)).collect();

    let mut statement = connection.prepare("SELECT entity, session, state, updated_at FROM session")?;
    let mut rows = statement.query([])?;
    while let Some(row) = rows.next()? {
        let Some(&entity) = by_id.get(&row.get(0)?) else { continue };
        let (session, state) = (row.get::<_, String>(1)?.into(), Some(row.get::<_, Vec<u8>>(2)?.into()));
        index.apply(Change::State { entity, session, state, at: row.get(3)? });
    }

    let mut statement = connection.prepare(
        "SELECT seq, entity, state, session, expires_at, due, deliveries, parked_as, size FROM message \
         WHERE seq NOT IN settled ORDER BY seq",
    )?;
    let mut rows = statement.query([])?;
    // Interned, so that a session's messages share one string.
    let mut sessions: HashMap<String, SessionId> = HashMap::new();
    while let Some(row) = rows.next()? {
        let Some(&entity) = by_id.get(&row.get(1)?) else { continue };
        let session = row.get_ref(3)?.as_str_or_null()?.map(|id| {
            sessions.get(id).cloned().unwrap_or_else(|| sessions.entry(id.to_owned()).or_insert(id.into()).clone())
        });
        let expires_at = row.get::<_, Option<i64>>(4)?.unwrap_or(NEVER);
        let slot = Slot { seq: row.get(0)?, expires_at, deliveries: row.get(6)?, size: row.get(8)? };
        let place = messages::place_of(row.get(2)?, row.get(5)?, row.get(7)?);
        index.apply(Change::Insert { entity, session, slot, place });
    }
    Ok(index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commits_ask_macos_to_flush_the_drive() {
        let directory = tempfile::tempdir().unwrap();
        let connection = connect(&directory.path().join(FILE), &Options::new(directory.path())).unwrap();
        let read = |name| connection.pragma_query_value(None, name, |row| row.get::<_, i64>(0)).unwrap();
        assert_eq!(["fullfsync", "synchronous"].map(read), [1, 2]);
    }
}

//! Tracks provisional commits: those that are in the write-ahead log, but not yet synced.
//!
//! They survive a crash of the process but not a power failure. The next ordinary commit syncs them along with itself.

use std::{
    ffi::OsStr,
    fs::File,
    io,
    os::unix::ffi::OsStrExt as _,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

use rusqlite::Connection;
use tokio::sync::Mutex;

pub(crate) struct Wal {
    /// Open from the start, because a descriptor does not see the write errors from before it was opened. SQLite has no
    /// locks on this file, so closing it releases none. The system reports an error only once, so it replaces the file.
    file: Arc<Mutex<Result<File, Arc<io::Error>>>>,
    /// How many provisional commits have begun, have been written, and have been synced.
    begun: AtomicU64,
    written: AtomicU64,
    synced: AtomicU64,
}

impl Wal {
    /// The connection must have read from the database, which creates the log.
    pub(crate) fn open(connection: &Connection, is_durable: bool) -> io::Result<Self> {
        // SQLite has resolved symbolic links in this path, which need not be UTF-8.
        let sql = "SELECT CAST(file || '-wal' AS BLOB) FROM pragma_database_list WHERE name = 'main'";
        let path: Vec<u8> = connection.query_row(sql, [], |row| row.get(0)).map_err(io::Error::other)?;
        let file = File::open(OsStr::from_bytes(&path))?;
        if is_durable {
            // A process that was killed may have left provisional commits.
            file.sync_data()?;
        }
        let (begun, written, synced) = Default::default();
        Ok(Self { file: Arc::new(Mutex::new(Ok(file))), begun, written, synced })
    }

    pub(crate) fn has_unsynced(&self) -> bool {
        self.synced.load(SeqCst) < self.begun.load(SeqCst)
    }

    /// Commits the writer's transaction. The connection must be set to sync it, unless it is provisional.
    pub(crate) fn commit(&self, connection: &Connection, is_provisional: bool) -> rusqlite::Result<()> {
        if is_provisional {
            // First, because readers can see the commit before it returns.
            self.begun.fetch_add(1, SeqCst);
        } else if self.has_unsynced() {
            // SQLite syncs only a commit that writes, but one that does not can rely on a provisional commit: a send
            // that is dropped as its duplicate does.
            let sql = "INSERT INTO counter VALUES ('syncs', 1) ON CONFLICT DO UPDATE SET value = value + 1";
            connection.prepare_cached(sql)?.execute([])?;
        }
        connection.prepare_cached("COMMIT")?.execute([])?;
        let progress = if is_provisional { &self.written } else { &self.synced };
        progress.fetch_max(self.begun.load(SeqCst), SeqCst);
        Ok(())
    }

    /// Makes all visible commits durable, without waiting for the writer, which a handler's SQL can occupy. Concurrent
    /// callers share an `fsync`.
    pub(crate) async fn sync(&self) -> Result<(), Arc<io::Error>> {
        let needed = self.begun.load(SeqCst);
        let mut file = Arc::clone(&self.file).lock_owned().await;
        if self.synced.load(SeqCst) >= needed {
            return Ok(());
        }
        let covered = self.written.load(SeqCst);
        let syncing = tokio::task::spawn_blocking(move || {
            if let Some(error) = file.as_ref().ok().and_then(|file| file.sync_data().err()) {
                *file = Err(Arc::new(error));
            }
            file
        });
        let file = syncing.await.map_err(io::Error::other)?;
        file.as_ref().map_err(Arc::clone)?;
        self.synced.fetch_max(covered, SeqCst);
        Ok(())
    }
}

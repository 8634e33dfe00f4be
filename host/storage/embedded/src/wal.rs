//! Tracks provisional commits: those that are in the write-ahead log, but not yet synced.
//!
//! They survive a crash of the process but not a power failure. The next ordinary commit syncs them along with itself.

use std::{
    ffi::OsStr,
    fs::File,
    io,
    os::unix::ffi::OsStrExt as _,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
};

use parking_lot::Mutex;
use rusqlite::Connection;

pub(crate) struct Wal {
    /// Open from the start, because a descriptor does not see the write errors from before it was opened. SQLite has no
    /// locks on this file, so closing it releases none.
    file: Mutex<File>,
    has_unsynced: AtomicBool,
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
        Ok(Self { file: file.into(), has_unsynced: AtomicBool::new(false) })
    }

    pub(crate) fn has_unsynced(&self) -> bool {
        self.has_unsynced.load(SeqCst)
    }

    /// The writer sets this before a provisional commit, and clears it after a synced one.
    pub(crate) fn set_unsynced(&self, has_unsynced: bool) {
        self.has_unsynced.store(has_unsynced, SeqCst);
    }

    /// Makes all finished commits durable. It does not wait for the writer, which a handler's SQL can occupy.
    ///
    /// The system reports a failure only once, so `on_failure` runs before another call can return.
    pub(crate) fn sync(&self, on_failure: impl FnOnce(io::Error)) {
        let file = self.file.lock();
        file.sync_data().unwrap_or_else(on_failure);
    }
}

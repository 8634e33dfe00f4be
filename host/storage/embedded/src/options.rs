//! How an engine is opened, and why it may not be.

use std::{
    fmt::Display,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::Tier;

/// How an engine is opened.
#[derive(Clone)]
pub struct Options {
    /// The data folder; made when it is not there.
    pub dir: PathBuf,
    /// Bytes of fresh messages kept in memory, so that one that is delivered soon is not read back. Default 32 MiB.
    pub message_cache: usize,
    /// SQLite's page cache of the writing connection (`cache_size`). Default 32 MiB, reached only when that much of the file is in use:
    /// it holds the right edges of the tables and the hash index of the inbox (about 16 bytes a row).
    /// Readers have 2 MiB each. `mmap_size` is 0: mapped pages would count as resident memory, and the system caches the file anyway.
    pub page_cache: usize,
    /// Refuse sends (never settlements) when so many bytes of the file are in use. Default: no limit.
    pub max_size: Option<u64>,
    /// The most commands in one transaction. Default 512.
    pub group_count: usize,
    /// The most bytes of messages in one transaction. Default 8 MiB.
    pub group_bytes: usize,
    /// The most commands that wait for the writer; more wait before the queue. Default 8,192.
    pub queue: usize,
    /// Pages in the write-ahead log after which the writer moves them into the file. Default 8,192 (32 MiB).
    pub checkpoint_pages: u32,
    /// Connections that are kept for short reads, and as many for handlers' SQL. Default 4.
    pub readers: usize,
    /// How long a connection waits for a lock on the file that somebody else holds (a backup, a person with a shell). Default 5 s.
    pub busy_timeout: Duration,
    /// Enforce this Azure Service Bus tier's limits and behaviour. Default: none.
    pub emulate: Option<Tier>,
    /// Overrides the tier's throttling budget for network clients.
    pub credits_per_second: Option<u32>,
    /// For a temporary engine on virtual time: commits are not synced, and only [`crate::Engine::tick`] fires timers.
    pub simulated: bool,
    /// For [`sprag_clock::simulate`]: the writer is a task of the caller's runtime, the engine starts no thread, and
    /// commits are not synced.
    pub inline: bool,
}

impl Options {
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            message_cache: 32 << 20,
            page_cache: 32 << 20,
            max_size: None,
            group_count: 512,
            group_bytes: 8 << 20,
            queue: 8_192,
            checkpoint_pages: 8_192,
            readers: 4,
            busy_timeout: Duration::from_secs(5),
            emulate: None,
            credits_per_second: None,
            simulated: false,
            inline: false,
        }
    }

    /// Whether commits are synced.
    pub(crate) fn is_durable(&self) -> bool {
        !self.simulated && !self.inline
    }

    /// Sets how a connection syncs its commits and checkpoints.
    pub(crate) fn set_durability(&self, connection: &rusqlite::Connection) -> rusqlite::Result<()> {
        // On macOS, `fsync` leaves the data in the drive's cache. Other systems ignore this setting.
        connection.pragma_update(None, "fullfsync", true)?;
        connection.pragma_update(None, "synchronous", self.synchronous())
    }

    /// The value of SQLite's `synchronous` pragma.
    fn synchronous(&self) -> &'static str {
        if self.is_durable() { "FULL" } else { "OFF" }
    }
}

/// Why an engine could not be opened. Each names the folder and, where there is one, the way out.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Exit code 73.
    #[error("{dir} is in use by {holder}", dir = dir.display())]
    Held { dir: PathBuf, holder: String },
    #[error("{dir} cannot be used as the data directory: {source}", dir = dir.display())]
    Folder { dir: PathBuf, source: std::io::Error },
    #[error("{file} cannot be opened: {problem}", file = file.display())]
    File { file: PathBuf, problem: String },
    #[error("{file} cannot be opened: its schema has version {found}; this binary supports versions up to {known}: use a newer sprag", file = file.display())]
    Newer { file: PathBuf, found: i64, known: i64 },
    #[error("`sprag move` has copied {file} to [store.{store}], so its messages would run twice", file = file.display())]
    Moved { file: PathBuf, store: String },
    /// If `found` is the current version, an upgrade has migrated the schema but has not finished.
    #[error("{file} has not been upgraded to this release", file = file.display())]
    Older { file: PathBuf, found: i64 },
}

impl OpenError {
    pub(crate) fn bad_file(file: &Path, problem: &dyn Display) -> Self {
        Self::File { file: file.to_owned(), problem: problem.to_string() }
    }
}

//! Rewrites the database, so that its files keep nothing of deleted rows.
//!
//! SQLite leaves deleted content in free pages, in the unused parts of live pages and in the write-ahead log.
//! `secure_delete` is not enough: it misses the copies of a row that stay behind when SQLite rebalances its pages.

use std::{path::Path, time::Duration};

use rusqlite::Connection;
use sprag_clock::Instant;
use sprag_store::Error;
use tokio::sync::oneshot;

use crate::{Engine, error::Stop, messages, temp_files::with_temp_files, writer::BetweenGroups};

/// How long the first checkpoint waits for readers. Writes wait with it, so it starts short and doubles.
const FIRST_WAIT: Duration = Duration::from_millis(50);

impl Engine {
    /// The free disk space that [`Self::compact`] needs: a temporary copy of the pages in use, the same again in the
    /// log, and a margin for the log's own overhead and for what is written meanwhile.
    pub fn room_to_compact(&self) -> Result<u64, Error> {
        let sql = "SELECT (page_count - freelist_count) * page_size \
                   FROM pragma_page_count, pragma_freelist_count, pragma_page_size";
        let used = self.shared.read(|db| Ok(db.query_row(sql, [], |row| row.get::<_, i64>(0))?))?;
        Ok(used.unsigned_abs() / 10 * 22 + (16 << 20))
    }

    /// Writes wait while the file is rewritten; reads and lock renewals continue. A reader that began earlier still
    /// needs the old pages, so this fails if one is open for longer than `patience`.
    pub async fn compact(&self, patience: Duration) -> Result<(), Error> {
        let directory = self.directory().to_owned();
        let rewritten = self.between_groups(move |connection| vacuum(connection, &directory)).await;
        // Also after a failure, which can leave a large log.
        let truncated = self.truncate_log(if rewritten.is_ok() { patience } else { Duration::ZERO }).await;
        rewritten.map_err(|error| Error::Unavailable(format!("cannot rewrite the database file: {error}")))?;
        if !truncated? {
            return Err(Error::Unavailable(format!(
                "a backup, a query or another process has been reading the database for over {patience:?}, so its \
                 files still hold the old pages"
            )));
        }
        // SQLite does not sync the truncation. A commit does.
        let sync = "INSERT INTO counter VALUES ('syncs', 1) ON CONFLICT DO UPDATE SET value = value + 1";
        Ok(self.shared.write(0, move |tx| tx.execute(sync, []).map(drop)).await?)
    }

    /// Returns false if readers have prevented it.
    async fn truncate_log(&self, patience: Duration) -> Result<bool, Stop> {
        let (began, usual) = (Instant::now(), self.shared.options.busy_timeout);
        let mut wait = FIRST_WAIT;
        loop {
            let is_done = self.between_groups(move |connection| checkpoint(connection, wait, usual)).await?;
            if is_done || began.elapsed() >= patience {
                return Ok(is_done);
            }
            // A handler that has read may need the writer before it ends its transaction.
            tokio::time::sleep(wait).await;
            wait = usual.min(wait * 2).max(FIRST_WAIT);
        }
    }

    async fn between_groups<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, Stop> {
        let (sender, result) = oneshot::channel();
        let mut work = Some(BetweenGroups(Box::new(move |connection| {
            // The caller may have been cancelled.
            let _ = sender.send(work(connection).map_err(Stop::from));
        })));
        let requested = self.shared.write(0, move |tx| {
            // The rows of completed messages can still be waiting for their deletion.
            messages::sweep(tx.connection, tx.local, false)?;
            tx.local.between_groups.extend(work.take());
            Ok(())
        });
        requested.await?;
        self.shared.result(result).await
    }
}

/// The temporary copy goes to an unnamed file in `directory`, whose free space the caller knows. By default it would
/// be held in memory.
fn vacuum(connection: &Connection, directory: &Path) -> rusqlite::Result<()> {
    with_temp_files(connection, directory, || connection.execute_batch("VACUUM"))
}

/// Moves the log into the file and truncates both. Returns false if a reader has prevented that for `wait`.
fn checkpoint(connection: &Connection, wait: Duration, usual: Duration) -> rusqlite::Result<bool> {
    connection.busy_timeout(wait)?;
    let is_busy = connection.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get::<_, bool>(0));
    connection.busy_timeout(usual)?;
    Ok(!is_busy?)
}

//! Temporary files for statements that copy or sort whole tables. The writer otherwise keeps such data in memory.

use std::path::Path;

use rusqlite::Connection;

/// Runs `work` with its temporary data in unnamed files in `directory`. No transaction may be open.
pub(crate) fn with_temp_files(
    connection: &Connection,
    directory: &Path,
    work: impl FnOnce() -> rusqlite::Result<()>,
) -> rusqlite::Result<()> {
    connection.pragma_update(None, "temp_store_directory", directory.to_string_lossy().as_ref())?;
    connection.pragma_update(None, "temp_store", "FILE")?;
    let result = work();
    connection.pragma_update(None, "temp_store", "MEMORY")?;
    result
}

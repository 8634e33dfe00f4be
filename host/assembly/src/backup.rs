//! What a backup holds beside the engine, and where that stands in a data folder.

use std::{
    fs,
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use sprag_api::{Error, Result};
use sprag_embedded::{Beside, Engine};
use sprag_macros::async_trait;
use sprag_operations::Backup;

pub const KEY_FILE: &str = "control.key";
pub const TOKEN_FILE: &str = "tokens.json";

/// Without the key, the host's own messages that wait would be strangers' after a restore (P31); tokens are hashes.
const CARRIED: [&str; 2] = [KEY_FILE, TOKEN_FILE];

/// What a data folder has of its host beside the engine. Notes of runs (`flight`) say something of this engine's events only.
pub const BESIDE: [&str; 3] = [CARRIED[0], CARRIED[1], "flight"];

/// A data folder whose engine runs.
pub(crate) struct Folder {
    /// `None` with the PostgreSQL engine.
    pub engine: Option<Engine>,
    pub data: PathBuf,
}

impl Folder {
    fn engine(&self) -> Result<&Engine> {
        let advice = "with [host] engine, all data is in PostgreSQL; back it up with `pg_dump --format=custom`";
        self.engine.as_ref().ok_or_else(|| unwritten(advice))
    }

    fn beside(&self) -> Result<Vec<Beside>> {
        read_beside(&self.data)
    }
}

/// The files of a data folder that a backup carries.
pub(crate) fn read_beside(data: &Path) -> Result<Vec<Beside>> {
    let mut beside = Vec::new();
    for name in CARRIED {
        match fs::read(data.join(name)) {
            Ok(bytes) => beside.push((name.to_owned(), bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(Error::Unavailable(format!("{}: {error}", data.join(name).display()))),
        }
    }
    Ok(beside)
}

fn unwritten(error: impl std::fmt::Display) -> Error {
    Error::Conflict(format!("no backup was written: {error}"))
}

#[async_trait]
impl Backup for Folder {
    async fn backup(&self, to: &Path) -> Result<u64> {
        self.engine()?.backup(to, self.beside()?).await.map_err(unwritten)
    }

    /// Its room is the engine's own, which takes no message any more once the disk is full: so there has to be more than the copy needs.
    async fn take(&self) -> Result<fs::File> {
        let stats = self.engine()?.stats();
        let needed = (stats.file_bytes + stats.log_bytes) / 4 * 5;
        let disk = rustix::fs::statvfs(&self.data).map_err(unwritten)?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        if free < needed {
            let [free, needed] = [free, needed].map(|bytes| bytesize::ByteSize(bytes).display().iec());
            return Err(unwritten(format_args!(
                "{} has {free} free, but a temporary copy of the database needs {needed}",
                self.data.display()
            )));
        }
        self.engine()?.copy(self.beside()?).await.map_err(unwritten)
    }
}

/// Writes what a backup carried into a data folder. Names that are none of ours are refused: a file decides nothing about where it is written.
pub fn write_beside(data: &Path, beside: &[Beside]) -> io::Result<()> {
    for (name, bytes) in beside {
        if !CARRIED.contains(&name.as_str()) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("the backup contains the unknown file {name:?}"),
            ));
        }
        let path = data.join(name);
        let mut file = fs::OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?;
        file.write_all(bytes)?;
        file.sync_all()?;
    }
    Ok(())
}

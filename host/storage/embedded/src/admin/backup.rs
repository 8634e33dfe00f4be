//! A copy of the engine while everything goes on, and an engine made of such a copy.
//!
//! The copy is what a reader sees at one moment (`VACUUM INTO`), so it is a state between two commits: nothing in it is half done. What belongs to the
//! engine and stands in files beside it (the key that signs the host's own messages, the hashes of tokens) goes into a table of the copy, so that a
//! backup is one file. It has that table only on the way: [`restore`] takes it out again.

use std::{
    fs, io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, chown},
    path::{Path, PathBuf},
    sync::Arc,
};

use rusqlite::{Connection, OpenFlags};
use sprag_core::time::Timestamp;

use crate::{Engine, FILE, SCHEMA_VERSION, engine::lock, error::ReadFailure, read_only, schema};

/// A file beside the engine's: its name and what is in it.
pub type Beside = (String, Vec<u8>);

const CARRIED: &str = "CREATE TABLE sprag_carried (name TEXT PRIMARY KEY, bytes BLOB NOT NULL) STRICT";

/// A copy that leaves the folder, while it is written.
const LEAVING: &str = "engine.leaving";
/// A copy that has come into the folder, until it is known to be good.
const RESTORING: &str = "engine.restoring";
/// What SQLite has of an engine. A log without its file would be taken for the next one's.
const OWN: [&str; 3] = [FILE, "engine.db-wal", "engine.db-shm"];

impl Engine {
    /// Writes a copy of the engine as it is now to a file that is not there yet, readable by its owner alone, and answers its size.
    pub async fn backup(&self, to: &Path, beside: Vec<Beside>) -> Result<u64, sprag_store::Error> {
        let to = to.to_owned();
        let shared = Arc::clone(&self.shared);
        let copied = self.shared.read_long(move |_| {
            create(&to).map_err(|error| refused(&to, &error))?;
            let copy = fill(|| shared.open_reader(), &to, &beside)?;
            copy.metadata().map(|metadata| metadata.len()).map_err(|error| refused(&to, &error))
        });
        copied.await.map_err(Into::into)
    }

    /// The same copy for who takes it elsewhere. The file has no name: its room is free again when it is closed. One is written at a time.
    pub async fn copy(&self, beside: Vec<Beside>) -> Result<fs::File, sprag_store::Error> {
        let shared = Arc::clone(&self.shared);
        let copied = self.shared.read_long(move |_| {
            let name = shared.file.with_file_name(LEAVING);
            create(&name).map_err(|error| match error.kind() {
                io::ErrorKind::AlreadyExists => ReadFailure::Invalid("another backup is in progress".to_owned()),
                _ => refused(&name, &error),
            })?;
            let copy = fill(|| shared.open_reader(), &name, &beside)?;
            fs::remove_file(&name).map_err(|error| refused(&name, &error))?;
            Ok(copy)
        });
        copied.await.map_err(Into::into)
    }
}

/// Writes a backup of a locked directory's engine. `to` is in that directory, and is replaced only by a whole backup.
pub(crate) fn copy_stopped(dir: &Path, to: &Path, beside: &[Beside]) -> Result<(), ReadFailure> {
    let partial = dir.join(LEAVING);
    create(&partial).map_err(|error| refused(&partial, &error))?;
    fill(|| read_only::open(&dir.join(FILE)), &partial, beside)?;
    let publish = || -> io::Result<()> {
        hand_over(&partial, dir)?;
        fs::rename(&partial, to)?;
        fs::File::open(dir)?.sync_all()
    };
    publish().map_err(|error| refused(to, &error))
}

/// Removes what a process has left that ended while it wrote a copy.
pub(crate) fn tidy(dir: &Path) -> io::Result<()> {
    remove(&dir.join(LEAVING))
}

/// With its journal, which SQLite would write back into the next file of that name.
fn remove(path: &Path) -> io::Result<()> {
    let mut journal = path.as_os_str().to_owned();
    journal.push("-journal");
    for file in [path, journal.as_ref()] {
        match fs::remove_file(file) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

fn refused(path: &Path, error: &io::Error) -> ReadFailure {
    ReadFailure::Invalid(format!("{}: {error}", path.display()))
}

/// Writes a copy into a new file.
fn fill<E>(connect: impl Fn() -> Result<Connection, E>, to: &Path, beside: &[Beside]) -> Result<fs::File, ReadFailure>
where
    ReadFailure: From<E>,
{
    let write = || -> Result<fs::File, ReadFailure> {
        let name = to.to_str().ok_or_else(|| ReadFailure::Invalid("the path of a backup must be UTF-8".into()))?;
        // A connection of its own: one of the pool may write nowhere, and this one is used for long.
        let connection = connect()?;
        connection.pragma_update(None, "query_only", false)?;
        connection.execute("VACUUM INTO ?1", [name])?;
        carry(to, beside)?;
        let written = fs::File::open(to).and_then(|file| file.sync_all().map(|()| file));
        written.map_err(|error| refused(to, &error))
    };
    let written = write();
    if written.is_err() {
        // Half a backup would be taken for one. What the failure was is said; that this fails too adds nothing.
        let _ = fs::remove_file(to);
    }
    written
}

/// The right to read it is there before there is anything in it; SQLite takes an empty file for a new database.
fn create(path: &Path) -> io::Result<fs::File> {
    fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}

fn carry(copy: &Path, beside: &[Beside]) -> rusqlite::Result<()> {
    let mut connection = Connection::open_with_flags(copy, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    let transaction = connection.transaction()?;
    transaction.execute_batch(CARRIED)?;
    for (name, bytes) in beside {
        transaction.execute("INSERT INTO sprag_carried (name, bytes) VALUES (?1, ?2)", (name, bytes))?;
    }
    transaction.commit()
}

/// What becomes of an engine that the folder has already.
#[derive(Debug, Clone, Copy)]
pub enum Present<'n> {
    /// It stays, and nothing is restored.
    Kept,
    /// It is moved into a folder beside it, together with what belongs to it under these names.
    SetAside(&'n [&'n str]),
}

/// Why no engine was made of a backup. One that was there is as it was, or aside when only the last steps failed.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("{} is in use by {holder}", dir.display())]
    Held { dir: PathBuf, holder: String },
    #[error("{} already exists: the directory contains a database", file.display())]
    Taken { file: PathBuf },
    /// By the caller's review.
    #[error("{0}")]
    Refused(String),
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{} is not a Sprag backup: {problem}", file.display())]
    NoBackup { file: PathBuf, problem: String },
    #[error("{} has schema version {found}; this binary supports versions up to {SCHEMA_VERSION}: use a newer sprag", file.display())]
    Newer { file: PathBuf, found: i64 },
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> RestoreError {
    let path = path.to_owned();
    move |source| RestoreError::Io { path, source }
}

/// Makes an engine of a backup in a folder. `beside` writes the files that stood beside it before the engine is there, so that a folder never has the
/// one without the others. `name` is what errors call the backup. Answers where the engine is that was there before.
///
/// `review` can edit those files, or refuse them, before anything in the folder has changed.
pub fn restore(
    mut backup: impl io::Read,
    name: &Path,
    dir: &Path,
    present: Present<'_>,
    now: Timestamp,
    review: impl FnOnce(&mut [Beside]) -> Result<(), RestoreError>,
    beside: impl FnOnce(&[Beside]) -> io::Result<()>,
) -> Result<Option<PathBuf>, RestoreError> {
    fs::create_dir_all(dir).map_err(failed(dir))?;
    let _lock = lock::FolderLock::take(dir, now).map_err(|error| match error {
        lock::Error::Held { holder } => RestoreError::Held { dir: dir.to_owned(), holder },
        lock::Error::Io { path, source } => RestoreError::Io { path, source },
    })?;
    let there = OWN.map(|name| dir.join(name)).into_iter().find(|file| file.exists());
    if let (Present::Kept, Some(file)) = (present, there) {
        return Err(RestoreError::Taken { file });
    }
    let fresh = dir.join(RESTORING);
    let write = || -> Result<Option<PathBuf>, RestoreError> {
        remove(&fresh).map_err(failed(&fresh))?;
        let mut to = create(&fresh).map_err(failed(&fresh))?;
        io::copy(&mut backup, &mut to).map_err(failed(&fresh))?;
        let mut carried = take_out(&fresh, name)?;
        review(&mut carried)?;
        to.sync_all().map_err(failed(&fresh))?;
        let aside = match present {
            Present::SetAside(others) => set_aside(dir, others, now)?,
            Present::Kept => None,
        };
        beside(&carried).map_err(failed(dir))?;
        for name in carried.iter().map(|(name, _)| name.as_str()).chain([lock::FILE, RESTORING]) {
            hand_over(&dir.join(name), dir).map_err(failed(&dir.join(name)))?;
        }
        let engine = dir.join(FILE);
        fs::rename(&fresh, &engine).map_err(failed(&engine))?;
        fs::File::open(dir).and_then(|folder| folder.sync_all()).map_err(failed(dir))?;
        Ok(aside)
    };
    let outcome = write();
    if outcome.is_err() {
        // As above: the failure itself is what is told.
        let _ = fs::remove_file(&fresh);
    }
    outcome
}

/// Answers where they are now; None when there was nothing.
fn set_aside(dir: &Path, others: &[&str], now: Timestamp) -> Result<Option<PathBuf>, RestoreError> {
    let there: Vec<&str> = OWN.iter().chain(others).copied().filter(|name| dir.join(name).exists()).collect();
    if there.is_empty() {
        return Ok(None);
    }
    let aside = dir.join(format!("replaced-{now}"));
    fs::DirBuilder::new().mode(0o700).create(&aside).map_err(failed(&aside))?;
    hand_over(&aside, dir).map_err(failed(&aside))?;
    for name in there {
        fs::rename(dir.join(name), aside.join(name)).map_err(failed(&aside))?;
    }
    Ok(Some(aside))
}

/// What root makes in the folder of a service's own user is that user's, who has to open it.
pub fn hand_over(path: &Path, dir: &Path) -> io::Result<()> {
    let (made, folder) = (fs::metadata(path)?, fs::metadata(dir)?);
    if made.uid() == 0 && folder.uid() != 0 {
        chown(path, Some(folder.uid()), Some(folder.gid()))?;
    }
    Ok(())
}

/// Checks the copy and takes out what it carried.
fn take_out(copy: &Path, backup: &Path) -> Result<Vec<Beside>, RestoreError> {
    let no_backup = |problem: String| RestoreError::NoBackup { file: backup.to_owned(), problem };
    let read = || -> rusqlite::Result<(i64, String, Vec<Beside>)> {
        let connection = Connection::open_with_flags(copy, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
        let version = schema::version(&connection)?;
        let check: String = connection.query_row("PRAGMA quick_check(1)", [], |row| row.get(0))?;
        let mut statement = connection.prepare("SELECT name, bytes FROM sprag_carried ORDER BY name")?;
        let carried = statement.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?.collect::<Result<_, _>>()?;
        drop(statement);
        connection.execute_batch("DROP TABLE sprag_carried")?;
        Ok((version, check, carried))
    };
    let (version, check, carried) = read().map_err(|error| no_backup(error.to_string()))?;
    if check != "ok" {
        return Err(no_backup(check));
    }
    if version > SCHEMA_VERSION {
        return Err(RestoreError::Newer { file: backup.to_owned(), found: version });
    }
    if version < 1 {
        return Err(no_backup("it has no schema version".to_owned()));
    }
    Ok(carried)
}

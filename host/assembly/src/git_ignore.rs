//! Makes Git ignore a data directory, which holds the owner token, the signing key and the database.

use std::{
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::Path,
};

use sprag_build::git;
use sprag_config as config;

use crate::{data_directory::is_data_directory, terminal};

/// Everything that Sprag writes in a data directory. A configured directory may also hold the user's files, now or
/// later, so only `.sprag` is ignored as a whole.
const DATA_FILES: &[&str] = &[
    "/.??????.part",
    "/.host.??????",
    "/control.key",
    "/endpoints.json",
    "/engine.db",
    "/engine.db-*",
    "/engine.lock",
    "/engine.restoring*",
    "/flight",
    "/flight-[0-9a-f][0-9a-f][0-9a-f][0-9a-f]????????????",
    "/handler-files.json",
    "/handlers.json",
    "/host.json",
    "/replaced-[0-9]*Z/",
    "/tokens.json",
];
const SECRETS: &[&str] =
    &["control.key", "engine.db", "engine.db-wal", "host.json", "tokens.json", "replaced-[0-9]*Z/*"];
/// A lock file's name is a component's digest.
const COMPILED_CODE: &[&str] =
    &["/*.cwasm", "/*.cwasm.*", "/????????????????????????????????????????????????????????????????.lock"];

/// Creates a missing data directory for its owner alone, and calls [`protect_data`].
pub fn prepare_data(directory: &Path) -> io::Result<()> {
    create_private(directory)?;
    protect_data(directory);
    Ok(())
}

/// Makes Git ignore the files of a data directory. Call this before writing any of them.
///
/// A problem only causes a warning, because Git must not keep a host from starting.
pub fn protect_data(directory: &Path) {
    let shown = directory.display();
    if let Err(error) = ignore_data(directory)
        && git::is_in_repository(directory)
    {
        warn(&format!("cannot write {shown}/.gitignore: {error}; the directory has secrets, so keep it out of Git"));
    }
    match git::tracked(directory, SECRETS) {
        Ok(files) if files.is_empty() => {}
        Ok(files) => warn(&format!(
            "Git tracks secrets and data in {shown}: {}. Run `git rm --cached` on these files. If they were pushed, \
             also replace the signing key and the tokens",
            files.join(", ")
        )),
        Err(error) => tracing::debug!(%error, "cannot check whether Git tracks the data directory"),
    }
}

fn ignore_data(directory: &Path) -> io::Result<()> {
    let is_project = directory.join(config::FILE).exists() || directory.join(".git").exists();
    if directory.ends_with(".sprag") && !is_project {
        return git::ignore(directory, &["*"], true);
    }
    let has_data = is_data_directory(directory);
    let is_empty = fs::read_dir(directory)?.next().is_none();
    git::ignore(directory, DATA_FILES, !is_project && (has_data || is_empty))
}

/// Makes Git ignore compiled code, which `SPRAG_CACHE` or a missing home directory can put into a repository.
pub fn protect_cache(directory: &Path) {
    // The runtime reports a directory that cannot be created.
    if directory.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| create_private(directory)).is_ok()
        && let Err(error) = git::ignore_cache(directory, COMPILED_CODE)
    {
        warn(&format!("cannot write {}/.gitignore: {error}", directory.display()));
    }
}

fn create_private(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

/// A host has a log, which may be JSON. Other commands have none.
fn warn(text: &str) {
    if tracing::enabled!(tracing::Level::WARN) {
        tracing::warn!("{text}");
    } else {
        terminal::warn(text);
    }
}

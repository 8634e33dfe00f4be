//! Lists, hashes and copies the source files of a project. Nested handlers and the shared SDK are left out.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

use crate::discover::is_self_contained;
use crate::error::Doing;
use crate::files::read_binary;
use crate::project::is_source;
use crate::shared_sdk::SharedSdk;
use crate::{Error, Project};

impl Project {
    /// The project's files with this extension, relative to the folder, in order.
    pub(crate) fn sources(&self, extension: &str) -> Result<Vec<PathBuf>, Error> {
        let files =
            source_files(&self.folder)?.into_iter().filter(|file| file.extension().is_some_and(|it| it == extension));
        Ok(files.map(|file| below(&self.folder, &file)).collect())
    }
}

/// A digest of the names and contents of these files, and of the source files below these directories.
pub(crate) fn content_digest(paths: impl IntoIterator<Item = impl AsRef<Path>>) -> Result<String, Error> {
    let mut files = BTreeSet::new();
    for path in paths {
        let path = path.as_ref();
        if path.is_dir() {
            collect_files(path, &mut BTreeSet::new(), &mut files)?;
        } else if path.is_file() {
            files.insert(path.to_owned());
        }
    }
    let mut hash = Sha256::new();
    for path in files {
        hash.update(path.as_os_str().as_encoded_bytes());
        hash.update([0]);
        hash.update(Sha256::digest(read_binary(&path)?));
    }
    Ok(HEXLOWER.encode(&hash.finalize()))
}

/// The source files below a directory, in order.
pub(crate) fn source_files(directory: &Path) -> Result<Vec<PathBuf>, Error> {
    let mut files = BTreeSet::new();
    collect_files(directory, &mut BTreeSet::new(), &mut files)?;
    Ok(files.into_iter().collect())
}

/// Copies a project's sources into a compiler's sandbox. Links are resolved, because it cannot see their targets.
pub(crate) fn copy_sources(from: &Path, to: &Path) -> Result<(), Error> {
    for file in &source_files(from)? {
        let target = to.join(below(from, file));
        let doing = || format!("copying {}", file.display());
        fs::create_dir_all(target.parent().expect("a file has a directory")).doing(doing)?;
        fs::copy(file, target).doing(doing)?;
    }
    Ok(())
}

/// The path of a collected file in its folder.
fn below(folder: &Path, file: &Path) -> PathBuf {
    file.strip_prefix(folder).expect("files are collected below the folder").to_owned()
}

/// Follows links, because samples link to the SDK. `above` holds the enclosing folders, to detect a loop of links.
fn collect_files(folder: &Path, above: &mut BTreeSet<PathBuf>, files: &mut BTreeSet<PathBuf>) -> Result<(), Error> {
    let real = fs::canonicalize(folder).doing(|| format!("reading {}", folder.display()))?;
    if !above.insert(real.clone()) {
        return Ok(());
    }
    for entry in fs::read_dir(folder).doing(|| format!("reading {}", folder.display()))? {
        let path = entry.doing(|| format!("reading {}", folder.display()))?.path();
        if !is_source(&path) {
            continue;
        }
        if path.is_dir() {
            if !SharedSdk::is_directory(&path) && !is_self_contained(&path) {
                collect_files(&path, above, files)?;
            }
        } else if path.is_file() && path.extension().is_none_or(|extension| extension != "wasm") {
            files.insert(path);
        }
    }
    above.remove(&real);
    Ok(())
}

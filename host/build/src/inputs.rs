//! Build inputs outside a project's own sources: shared modules, installed packages, included files.
//!
//! Only the compiler knows them, so a build records them for the next one. There can be thousands and the development
//! host polls them, so they are compared by size and modification time.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use crate::project::digest;
use crate::sources::source_files;
use crate::{Error, Project, Toolbox};

/// None: the file does not exist.
pub(crate) type FileVersion = Option<(u64, SystemTime)>;

#[derive(Serialize, Deserialize)]
pub(crate) struct ExternalInputs(BTreeMap<String, FileVersion>);

impl ExternalInputs {
    pub(crate) fn record(
        files: Vec<PathBuf>,
        project: &Project,
        toolbox: &Toolbox,
        started: SystemTime,
    ) -> Result<Self, Error> {
        let real = |file: PathBuf| fs::canonicalize(&file).unwrap_or(file);
        let own: BTreeSet<PathBuf> = source_files(&project.folder)?.into_iter().map(real).collect();
        let external = files.into_iter().map(real).filter(|file| !own.contains(file) && !toolbox.contains(file));
        // A file that was saved during the build may have been read before that, so it must count as changed.
        let during_build = started..=sprag_clock::real::system_time();
        let entry = |file: PathBuf| {
            (file.to_string_lossy().into_owned(), version(&file).filter(|(_, time)| !during_build.contains(time)))
        };
        Ok(Self(external.map(entry).collect()))
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// A digest of the files that differ from the record. None if there are none.
    pub(crate) fn changes(&self) -> Option<String> {
        let current = self.0.iter().map(|(file, recorded)| (file, *recorded, version(Path::new(file))));
        let changed: Vec<_> = current.filter(|(_, recorded, now)| recorded != now).collect();
        (!changed.is_empty()).then(|| digest(format!("{changed:?}").as_bytes()))
    }
}

pub(crate) fn version(file: &Path) -> FileVersion {
    let metadata = fs::metadata(file).ok()?;
    Some((metadata.len(), metadata.modified().ok()?.max(SystemTime::UNIX_EPOCH)))
}

//! The persistent list of handlers that a host has served or retired.
//!
//! The handler folder cannot show that a file is missing from it, and it may be read-only, so the list is kept with the
//! host's data.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use sprag_core::ids::{Digest, EventType, HandlerName};

#[derive(Debug, thiserror::Error)]
#[error("cannot write {}: {source}", path.display())]
pub(super) struct SaveError {
    path: PathBuf,
    source: io::Error,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum Entry {
    Active {
        event_types: Vec<EventType>,
    },
    /// Applies to one version: a file with other content is a new deployment.
    Retired {
        digest: String,
    },
}

pub type RosterEntries = BTreeMap<HandlerName, Entry>;
/// `None` removes the entry.
pub type RosterChanges = BTreeMap<HandlerName, Option<Entry>>;

/// The default roster is empty and lives in memory.
#[derive(Clone, Default)]
pub struct Roster {
    file: Option<PathBuf>,
    pub entries: RosterEntries,
    saved: RosterEntries,
}

impl Roster {
    /// Reads the roster. A file that does not exist is an empty roster.
    pub fn open(file: &Path) -> io::Result<Self> {
        let entries: BTreeMap<_, _> = match fs::read(file) {
            Ok(bytes) => serde_json::from_slice(&bytes)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeMap::new(),
            Err(error) => return Err(error),
        };
        Ok(Self { file: Some(file.to_owned()), saved: entries.clone(), entries })
    }

    /// Keeps later changes in memory only.
    pub fn read_only(self) -> Self {
        Self { file: None, ..self }
    }

    pub(super) fn retired_digest(&self, name: &HandlerName) -> Option<&str> {
        match self.entries.get(name)? {
            Entry::Retired { digest } => Some(digest),
            Entry::Active { .. } => None,
        }
    }

    pub(super) fn is_retired(&self, name: &HandlerName, digest: Digest) -> bool {
        self.retired_digest(name) == Some(digest.to_string().as_str())
    }

    /// Replaces the file atomically if the entries have changed.
    pub(super) fn save(&mut self) -> Result<(), SaveError> {
        let Some(path) = self.file.as_ref().filter(|_| self.entries != self.saved) else { return Ok(()) };
        let write =
            || sprag_files::replace(path, &serde_json::to_vec_pretty(&self.entries)?, sprag_files::Readers::All);
        write().map_err(|source| SaveError { path: path.clone(), source })?;
        self.saved = self.entries.clone();
        Ok(())
    }
}

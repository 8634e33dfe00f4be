//! Remembers the files that this host has recorded, in `handler-files.json`.
//!
//! That tells a changed file from one that was there before a deployment, even if the record knows both.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use sprag_api::{Error, Result};
use sprag_core::ids::{Digest, HandlerName};
use sprag_runtime::Handler;

pub(crate) struct FileMemory {
    path: PathBuf,
    /// The digest of each file when it was last recorded. It is saved in `path`.
    previous: BTreeMap<HandlerName, String>,
    is_saved: bool,
    /// The files that this process has recorded.
    recorded: BTreeMap<HandlerName, Digest>,
}

impl FileMemory {
    pub(crate) fn open(data: &Path) -> Result<Self> {
        let path = data.join("handler-files.json");
        let previous = match fs::read(&path) {
            Ok(json) => serde_json::from_slice(&json).map_err(io::Error::from),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeMap::new()),
            Err(error) => Err(error),
        };
        let invalid = |error| Error::Invalid(format!("cannot read {}: {error}; fix or delete it", path.display()));
        Ok(Self { previous: previous.map_err(invalid)?, path, is_saved: true, recorded: BTreeMap::new() })
    }

    pub(crate) fn previous(&self, file: &Handler) -> Option<&str> {
        self.previous.get(file.name()).map(String::as_str)
    }

    /// Whether this process has recorded the file with its current content.
    pub(crate) fn is_recorded(&self, file: &Handler) -> bool {
        self.recorded.get(file.name()) == Some(&file.digest())
    }

    pub(crate) fn remember(&mut self, files: &[Arc<Handler>]) {
        for file in files {
            let digest = file.digest().to_string();
            self.is_saved &= self.previous(file) == Some(&digest);
            self.previous.insert(file.name().clone(), digest);
            self.recorded.insert(file.name().clone(), file.digest());
        }
    }

    pub(crate) async fn save(&mut self) -> Result<()> {
        if self.is_saved {
            return Ok(());
        }
        let path = self.path.clone();
        let previous = self.previous.clone();
        let saved = blocking(move || {
            sprag_files::replace(&path, &serde_json::to_vec_pretty(&previous)?, sprag_files::Readers::All)
        });
        saved.await.map_err(|error| Error::Unavailable(format!("cannot write {}: {error}", self.path.display())))?;
        self.is_saved = true;
        Ok(())
    }
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

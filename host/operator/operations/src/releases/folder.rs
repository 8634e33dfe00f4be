//! Records the files of the handlers folder as versions.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use sprag_api::{Error, Result, releases::Component};
use sprag_core::ids::{Digest, HandlerName};
use sprag_runtime::Handler;

use super::{
    Deployments, checks,
    record::{Record, Version},
    storage,
};
use crate::Host;

/// Tells a changed file from one that was there before a deployment, even if the history knows both.
pub(super) struct Folder {
    path: PathBuf,
    /// The digest of each file when it was last recorded. It is saved in `path`.
    previous: BTreeMap<HandlerName, String>,
    /// The files that this process has recorded.
    recorded: BTreeMap<HandlerName, Digest>,
}

impl Folder {
    pub(super) fn open(data: &Path) -> Result<Self> {
        let path = data.join("handler-files.json");
        let previous = match fs::read(&path) {
            Ok(json) => serde_json::from_slice(&json).map_err(io::Error::from),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeMap::new()),
            Err(error) => Err(error),
        };
        let invalid = |error| Error::Invalid(format!("cannot read {}: {error}; fix or delete it", path.display()));
        Ok(Self { previous: previous.map_err(invalid)?, path, recorded: BTreeMap::new() })
    }

    fn is_changed(&self, file: &Handler) -> bool {
        self.previous.get(file.name()).is_some_and(|digest| *digest != file.digest().to_string())
    }

    async fn remember(&mut self, files: &[Arc<Handler>]) -> Result<()> {
        let before = self.previous.clone();
        for file in files {
            self.recorded.insert(file.name().clone(), file.digest());
            self.previous.insert(file.name().clone(), file.digest().to_string());
        }
        if self.previous == before {
            return Ok(());
        }
        let (path, previous) = (self.path.clone(), self.previous.clone());
        let saved = blocking(move || {
            let temporary = path.with_extension("new");
            fs::write(&temporary, serde_json::to_vec_pretty(&previous)?)?;
            fs::File::open(&temporary)?.sync_all()?;
            fs::rename(temporary, &path)?;
            fs::File::open(path.with_file_name("."))?.sync_all()
        });
        saved.await.map_err(|error| Error::Unavailable(format!("cannot write {}: {error}", self.path.display())))
    }
}

/// Records the files that the host has loaded since the last call, in one commit.
pub(super) async fn record_files(host: &Host, deployments: &Deployments) -> Result<()> {
    let config = &deployments.config;
    let stopping = |_| Error::Unavailable("the host is stopping".to_owned());
    config.has_scanned.clone().wait_for(|has_scanned| *has_scanned).await.map(drop).map_err(stopping)?;
    let mut folder = deployments.folder.lock().await;
    let mut files = config.registry.files();
    files.retain(|file| folder.recorded.get(file.name()) != Some(&file.digest()));
    files.retain(|file| !deployments.endpoints_of(file.name()).is_empty());
    if files.is_empty() {
        return Ok(());
    }
    let record = storage::read(&config.state).await?;
    let (mut components, mut versions, mut replacements) = (Vec::new(), Vec::new(), Vec::new());
    for file in &files {
        let (name, digest, is_changed) = (file.name(), file.digest().to_string(), folder.is_changed(file));
        let release = record.get(name);
        if release.is_some_and(|release| !release.yields_to_file(&digest, is_changed)) {
            continue;
        }
        let Some(bytes) = content(&config.handlers_folder, file).await else { continue };
        if release.and_then(|release| release.live_version()).is_some_and(|live| live.digest != digest) {
            replacements.push(Arc::clone(file));
        }
        versions.push((name, storage::version_of(file, &bytes, host.now()), is_changed));
        components.push(Component { name: name.clone(), bytes: bytes.into() });
    }
    // The registry does not check a file while a deployment overrides it.
    config.registry.check(&replacements).map_err(|error| Error::Conflict(error.to_string()))?;
    let add = |record: &mut Record| {
        for (name, version, is_changed) in &versions {
            record.entry((*name).clone()).or_default().add_file(Version::clone(version), *is_changed);
        }
        Ok(())
    };
    deployments.update(&components, add).await?;
    if !replacements.is_empty() {
        deployments.unchecked.lock().extend(checks::type_changes(deployments, &record, &replacements));
    }
    folder.remember(&files).await
}

/// `None` if the file has changed since it was loaded.
async fn content(folder: &Path, file: &Handler) -> Option<Vec<u8>> {
    let (path, digest) = (folder.join(format!("{}.wasm", file.name())), file.digest());
    let read = blocking(move || {
        let bytes = fs::read(path)?;
        (Digest::of(&bytes) == digest).then_some(bytes).ok_or_else(|| io::Error::other("the file has changed"))
    });
    let warn = |error| tracing::warn!(handler = %file.name(), %error, "cannot add {} to the history", digest.short());
    read.await.map_err(warn).ok()
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

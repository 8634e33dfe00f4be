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

pub(super) const STEP: &str = "record the handler files";

/// Tells a changed file from one that was there before a deployment, even if the history knows both.
pub(super) struct Folder {
    path: PathBuf,
    /// The digest of each file when it was last recorded. It is saved in `path`.
    previous: BTreeMap<HandlerName, String>,
    is_saved: bool,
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
        Ok(Self { previous: previous.map_err(invalid)?, path, is_saved: true, recorded: BTreeMap::new() })
    }

    fn previous(&self, file: &Handler) -> Option<&str> {
        self.previous.get(file.name()).map(String::as_str)
    }

    fn remember(&mut self, files: &[Arc<Handler>]) {
        for file in files {
            let digest = file.digest().to_string();
            self.is_saved &= self.previous(file) == Some(&digest);
            self.previous.insert(file.name().clone(), digest);
            self.recorded.insert(file.name().clone(), file.digest());
        }
    }

    async fn save(&mut self) -> Result<()> {
        if self.is_saved {
            return Ok(());
        }
        let (path, previous) = (self.path.clone(), self.previous.clone());
        let saved = blocking(move || {
            sprag_files::replace(&path, &serde_json::to_vec_pretty(&previous)?, sprag_files::Readers::All)
        });
        saved.await.map_err(|error| Error::Unavailable(format!("cannot write {}: {error}", self.path.display())))?;
        self.is_saved = true;
        Ok(())
    }
}

/// What becomes of a changed file that claims another handler's type.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnConflict {
    /// The other handler's file may be about to change too.
    Wait,
    /// A command is about to run, which the file must not undo later.
    Supersede,
}

/// Records the files that the host has loaded since the last call.
pub(super) async fn record_files(host: &Host, deployments: &Deployments, on_conflict: OnConflict) -> Result<()> {
    let config = &deployments.config;
    let stopping = |_| Error::Unavailable("the host is stopping".to_owned());
    config.has_scanned.clone().wait_for(|has_scanned| *has_scanned).await.map(drop).map_err(stopping)?;
    let mut folder = deployments.folder.lock().await;
    let mut files = config.registry.files();
    files.retain(|file| folder.recorded.get(file.name()) != Some(&file.digest()));
    files.retain(|file| !deployments.endpoints_of(file.name()).is_empty());
    if files.is_empty() {
        return folder.save().await;
    }
    let record = storage::read(&config.state).await?;
    // These files do not serve yet, so the registry has not checked them. They go live in one commit.
    let (mut switching, others): (Vec<_>, Vec<_>) = files.into_iter().partition(|file| {
        let (release, digest) = (record.get(file.name()), file.digest().to_string());
        release.is_some_and(|it| it.overrides_folder() && it.yields_to_file(&digest, folder.previous(file)))
    });
    let conflict = config.registry.check(&switching).err();
    let has_conflict = |file: &mut Arc<Handler>| config.registry.check(std::slice::from_ref(file)).is_err();
    let mut refused = Vec::from_iter(switching.extract_if(.., |file| conflict.is_some() && has_conflict(file)));
    if config.registry.check(&switching).is_err() {
        refused.append(&mut switching);
    }
    for files in others.chunks(1).chain([switching.as_slice()]).filter(|files| !files.is_empty()) {
        add_files(host, deployments, &record, &folder, files).await?;
        folder.remember(files);
    }
    if on_conflict == OnConflict::Supersede {
        let supersede = |record: &mut Record| {
            for file in &refused {
                record.entry(file.name().clone()).or_default().note_file(&file.digest().to_string(), true);
            }
            Ok(())
        };
        deployments.update(&[], supersede).await?;
        folder.remember(&refused);
    }
    folder.save().await?;
    let conflict = conflict.filter(|_| on_conflict == OnConflict::Wait);
    conflict.map_or(Ok(()), |error| Err(Error::Conflict(error.to_string())))
}

async fn add_files(
    host: &Host,
    deployments: &Deployments,
    record: &Record,
    folder: &Folder,
    files: &[Arc<Handler>],
) -> Result<()> {
    let (mut components, mut versions, mut replacements) = (Vec::new(), Vec::new(), Vec::new());
    let mut lost = Vec::new();
    for file in files {
        let (release, digest) = (record.get(file.name()), file.digest().to_string());
        if release.is_some_and(|release| !release.yields_to_file(&digest, folder.previous(file))) {
            continue;
        }
        let Some(bytes) = content(&deployments.config.handlers_folder, file).await else {
            lost.push(file);
            continue;
        };
        if release.and_then(|release| release.live_version()).is_some_and(|live| live.digest != digest) {
            replacements.push(Arc::clone(file));
        }
        versions.push((file, storage::version_of(file, &bytes, host.now())));
        components.push(Component { name: file.name().clone(), bytes: bytes.into() });
    }
    let add = |record: &mut Record| {
        for (file, version) in &versions {
            record.entry(file.name().clone()).or_default().add_file(Version::clone(version), folder.previous(file));
        }
        // Their content cannot be stored, but they must not count as new after a later deployment.
        for file in &lost {
            record.entry(file.name().clone()).or_default().note_file(&file.digest().to_string(), false);
        }
        Ok(())
    };
    deployments.update(&components, add).await?;
    deployments.unchecked.lock().extend(checks::type_changes(deployments, record, &replacements));
    Ok(())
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

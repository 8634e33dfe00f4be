//! Records the files of the handlers folder as versions.

use std::{io, path::PathBuf, sync::Arc};

use sprag_api::{Error, Result, releases::Component};
use sprag_core::ids::Digest;
use sprag_endpoints::EngineClock;
use sprag_runtime::{Handler, Registry};
use tokio::sync::{Mutex, watch};

use super::memory::{FileMemory, blocking};
use crate::{
    claims::{UncheckedChanges, endpoints_of, type_changes},
    record::{FilePolicy, ReleaseRecord, StoredVersion},
    serving::{FolderEntry, decide},
    store::{ReleaseStore, version_of},
};

pub(crate) const RECORD_STEP: &str = "record the handler files";

/// What becomes of a changed file that claims another handler's type.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnConflict {
    /// The other handler's file may be about to change too.
    Wait,
    /// A command is about to run, which the file must not undo later.
    Supersede,
}

pub(crate) struct FileRecorder {
    pub(crate) registry: Arc<Registry>,
    pub(crate) store: ReleaseStore,
    /// Locked for a whole recording.
    pub(crate) memory: Mutex<FileMemory>,
    pub(crate) folder: PathBuf,
    pub(crate) policy: FilePolicy,
    pub(crate) has_scanned: watch::Receiver<bool>,
    pub(crate) unchecked: UncheckedChanges,
    pub(crate) clock: EngineClock,
}

impl FileRecorder {
    /// Records the files that the host has loaded since the last call.
    pub(crate) async fn record(&self, on_conflict: OnConflict) -> Result<()> {
        let stopping = |_| Error::Unavailable("the host is stopping".to_owned());
        self.has_scanned.clone().wait_for(|has_scanned| *has_scanned).await.map(drop).map_err(stopping)?;
        let mut memory = self.memory.lock().await;
        let mut files = self.registry.files();
        files.retain(|file| !memory.is_recorded(file) && !endpoints_of(&self.registry, file.name()).is_empty());
        if files.is_empty() {
            return memory.save().await;
        }
        let record = self.store.read().await?;
        // These files do not serve yet, so the registry has not checked them. They go live in one commit.
        let (mut switching, others): (Vec<_>, Vec<_>) =
            files.into_iter().partition(|file| replaces_stored_version(&record, &memory, file, self.policy));
        let conflict = self.registry.check(&switching).err();
        let mut refused = Vec::new();
        if conflict.is_some() {
            refused.extend(switching.extract_if(.., |file| self.registry.check(std::slice::from_ref(file)).is_err()));
        }
        if self.registry.check(&switching).is_err() {
            refused.append(&mut switching);
        }
        for files in others.chunks(1).chain([switching.as_slice()]).filter(|files| !files.is_empty()) {
            self.add_files(&record, &memory, files).await?;
            memory.remember(files);
        }
        if on_conflict == OnConflict::Supersede {
            let supersede = |record: &mut ReleaseRecord| {
                for file in &refused {
                    record.entry(file.name().clone()).or_default().note_file(&file.digest().to_string(), true);
                }
                Ok(())
            };
            self.store.update(&[], supersede).await?;
            memory.remember(&refused);
        }
        memory.save().await?;
        match conflict {
            Some(error) if on_conflict == OnConflict::Wait => Err(Error::Conflict(error.to_string())),
            _ => Ok(()),
        }
    }

    async fn add_files(&self, record: &ReleaseRecord, memory: &FileMemory, files: &[Arc<Handler>]) -> Result<()> {
        let mut components = Vec::new();
        let mut versions = Vec::new();
        let mut replacements = Vec::new();
        let mut lost = Vec::new();
        let mut unserved = Vec::new();
        for file in files {
            let release = record.get(file.name());
            let digest = file.digest().to_string();
            if release.is_some_and(|release| !release.yields_to_file(&digest, memory.previous(file), self.policy)) {
                unserved.push(file);
                continue;
            }
            let Some(bytes) = self.content(file).await else {
                lost.push(file);
                continue;
            };
            if release.and_then(|release| release.live_version()).is_some_and(|live| live.digest != digest) {
                replacements.push(Arc::clone(file));
            }
            versions.push((file, version_of(file, &bytes, self.clock.now())));
            components.push(Component { name: file.name().clone(), bytes: bytes.into() });
        }
        let add = |record: &mut ReleaseRecord| {
            for (file, version) in &versions {
                let release = record.entry(file.name().clone()).or_default();
                release.add_file(StoredVersion::clone(version), memory.previous(file), self.policy);
            }
            for file in &unserved {
                let release = record.entry(file.name().clone()).or_default();
                release.add_unserved_file(&file.digest().to_string(), memory.previous(file));
            }
            // Their content cannot be stored, but they must not count as new after a later deployment.
            for file in &lost {
                record.entry(file.name().clone()).or_default().note_file(&file.digest().to_string(), false);
            }
            Ok(())
        };
        self.store.update(&components, add).await?;
        self.unchecked.add(type_changes(&self.registry, record, &replacements));
        Ok(())
    }

    /// `None` if the file has changed since it was loaded.
    async fn content(&self, file: &Handler) -> Option<Vec<u8>> {
        let path = self.folder.join(format!("{}.wasm", file.name()));
        let digest = file.digest();
        let read = blocking(move || {
            let bytes = sprag_runtime::read_component(&path)?;
            (Digest::of(&bytes) == digest).then_some(bytes).ok_or_else(|| io::Error::other("the file has changed"))
        });
        match read.await {
            Ok(bytes) => Some(bytes),
            Err(error) => {
                tracing::warn!(handler = %file.name(), %error, "cannot add {} to the history", digest.short());
                None
            }
        }
    }
}

/// Whether the record decides what serves, and recording this file would make it the live version.
fn replaces_stored_version(record: &ReleaseRecord, memory: &FileMemory, file: &Handler, policy: FilePolicy) -> bool {
    let Some(release) = record.get(file.name()) else { return false };
    let folder = FolderEntry { loaded: Some(file.digest()), is_retired: false };
    decide(folder, Some(release)).is_from_record()
        && release.yields_to_file(&file.digest().to_string(), memory.previous(file), policy)
}

//! Keeps the state of each handler file, from the watcher's events.

use std::{collections::BTreeMap, io::ErrorKind, path::PathBuf, sync::OnceLock};

use parking_lot::Mutex;
use sprag_api::view::HealthCheck;
use sprag_core::{ids::HandlerName, time::Timestamp};
use sprag_runtime::{
    LoadError,
    watch::{HandlerEvent, log_event},
};
use sprag_worker::signal::Signals;
use tokio::sync::watch;

#[derive(Debug, Clone, Default)]
pub(crate) struct FileState {
    /// `None` if the file's content is loaded.
    pub(crate) phase: Option<FilePhase>,
    /// The last refusal. It stays while the next content compiles.
    pub(crate) error: Option<LoadError>,
    pub(crate) loaded_at: Option<Timestamp>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FilePhase {
    Compiling,
    Refused,
    Retired,
}

pub struct FileStates {
    folder: PathBuf,
    files: Mutex<BTreeMap<HandlerName, FileState>>,
    has_scanned: watch::Sender<bool>,
    signals: OnceLock<Signals>,
}

impl FileStates {
    pub fn new(folder: PathBuf) -> Self {
        Self { folder, files: Mutex::default(), has_scanned: watch::Sender::new(false), signals: OnceLock::new() }
    }

    /// Signals each later reload. Only the first call has an effect.
    pub fn signal_reloads(&self, signals: &Signals) {
        self.signals.get_or_init(|| signals.clone());
    }

    pub fn observe(&self, event: &HandlerEvent) {
        self.signal(event);
        let mut files = self.files.lock();
        match event {
            HandlerEvent::Compiling { name, .. } => {
                files.entry(name.clone()).or_default().phase = Some(FilePhase::Compiling);
            }
            HandlerEvent::Loaded { name, .. } | HandlerEvent::Replaced { name, .. } => {
                files.insert(name.clone(), FileState { loaded_at: Some(sprag_clock::now()), ..FileState::default() });
            }
            HandlerEvent::Refused { name, error, .. } => {
                let file = files.entry(name.clone()).or_default();
                file.phase = Some(FilePhase::Refused);
                file.error = Some(error.clone());
            }
            HandlerEvent::Removed { name } => {
                files.remove(name);
            }
            HandlerEvent::Retired { name } => {
                files.insert(name.clone(), FileState { phase: Some(FilePhase::Retired), ..FileState::default() });
            }
            // The file has the loaded content again, which ends an earlier refusal.
            HandlerEvent::Unchanged { name } => {
                if let Some(file) = files.get_mut(name) {
                    file.phase = None;
                    file.error = None;
                }
            }
            HandlerEvent::FirstPass { .. } => {
                self.has_scanned.send_replace(true);
            }
            HandlerEvent::PollingOnly { .. } | HandlerEvent::FolderUnreadable { .. } => {}
        }
    }

    /// Logs an event that has been observed.
    pub fn log(&self, event: &HandlerEvent) {
        if matches!(event, HandlerEvent::FolderUnreadable { .. }) && self.starts_without_folder() {
            tracing::info!("{} does not exist, so handlers must come from `sprag deploy`", self.folder.display());
        } else {
            log_event(event);
        }
    }

    /// Becomes true when the files that were in the folder at the start are loaded or refused.
    pub fn has_scanned(&self) -> watch::Receiver<bool> {
        self.has_scanned.subscribe()
    }

    /// Waits until [`Self::has_scanned`] is true.
    pub async fn wait_for_scan(&self) {
        self.has_scanned().wait_for(|has_scanned| *has_scanned).await.expect("this value owns the sender");
    }

    /// One for each file. A refusal does not affect readiness, because the previous version may still serve.
    pub fn checks(&self) -> Vec<HealthCheck> {
        let check = |(name, file): (&HandlerName, &FileState)| {
            let reason = file.error.as_ref().map(|error| format!("its file was refused: {error}"));
            HealthCheck { name: format!("handler {name}"), ok: reason.is_none(), needed: false, reason }
        };
        self.files.lock().iter().map(check).collect()
    }

    pub fn refusals(&self) -> Vec<(HandlerName, LoadError)> {
        self.files.lock().iter().filter_map(|(name, file)| Some((name.clone(), file.error.clone()?))).collect()
    }

    pub(crate) fn all(&self) -> BTreeMap<HandlerName, FileState> {
        self.files.lock().clone()
    }

    pub(crate) fn path_of(&self, name: &HandlerName) -> PathBuf {
        self.folder.join(format!("{name}.wasm"))
    }

    /// A host that only takes deployments needs no directory. A dangling link, or a directory that disappears, is an
    /// error.
    fn starts_without_folder(&self) -> bool {
        let is_absent = self.folder.symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound);
        is_absent && !*self.has_scanned.borrow()
    }

    /// A file that serves from the start is not a reload.
    fn signal(&self, event: &HandlerEvent) {
        let Some(signals) = self.signals.get() else { return };
        match event {
            HandlerEvent::Replaced { name, before, digest, .. } => {
                signals.handler_reloaded(name, *digest, Some(*before));
            }
            HandlerEvent::Loaded { name, digest, .. } if *self.has_scanned.borrow() => {
                signals.handler_reloaded(name, *digest, None);
            }
            _ => {}
        }
    }
}

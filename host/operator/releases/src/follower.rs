//! The loop that keeps a host in step with its handlers folder and the record.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use sprag_api::Error;
use sprag_runtime::Registry;
use tokio::{sync::Notify, time::Instant};

use crate::{
    claims::UncheckedChanges,
    folder::{
        notices::FileNotices,
        recorder::{FileRecorder, OnConflict, RECORD_STEP},
    },
    loader::VersionLoader,
    orphans::OrphanSearch,
    steps::{POLL_INTERVAL, StepErrors},
    workflows::split::split_workflows,
};

/// The delay after the store has failed to record a file, because each attempt may send it large components.
const RECORDING_DELAY: Duration = Duration::from_secs(10);
/// The age at which an unfinished upload counts as abandoned, and the interval between searches for such uploads.
const UPLOAD_LIFETIME: Duration = Duration::from_secs(3_600);

pub(crate) struct RecordFollower {
    pub(crate) registry: Arc<Registry>,
    pub(crate) recorder: Arc<FileRecorder>,
    pub(crate) loader: VersionLoader,
    pub(crate) notices: Arc<FileNotices>,
    pub(crate) unchecked: UncheckedChanges,
    pub(crate) orphans: OrphanSearch,
    pub(crate) errors: Arc<StepErrors>,
    /// Notified when this host has changed the record or its secrets.
    pub(crate) wake: Arc<Notify>,
}

impl RecordFollower {
    pub(crate) async fn run(mut self) {
        let mut changes = self.registry.changes();
        let mut next_recording = Instant::now();
        let mut next_cleanup = Instant::now();
        let mut offered_files = BTreeMap::new();
        let mut logged_warnings = Vec::new();
        loop {
            changes.mark_unchanged();
            if next_recording <= Instant::now() {
                offered_files = self.registry.files().iter().map(|file| (file.name().clone(), file.digest())).collect();
                let result = self.recorder.record(OnConflict::Wait).await;
                if matches!(result, Err(Error::Unavailable(_) | Error::Full(_))) {
                    next_recording = Instant::now() + RECORDING_DELAY;
                }
                self.errors.note(RECORD_STEP, result);
            }
            self.errors.note("read the deployed versions", self.loader.apply().await);
            if self.loader.has_switched {
                offered_files.retain(|name, digest| self.registry.file(name).is_some_and(|it| it.digest() == *digest));
                self.notices.update(&self.loader.status.record(), &offered_files);
                let warnings = split_workflows(&self.registry);
                for warning in warnings.iter().filter(|warning| !logged_warnings.contains(*warning)) {
                    tracing::warn!("{warning}");
                }
                logged_warnings = warnings;
            }
            if next_cleanup <= Instant::now() {
                let cutoff = self.recorder.clock.now().before(UPLOAD_LIFETIME);
                let result = self.recorder.store.delete_abandoned_uploads(cutoff).await;
                next_cleanup = Instant::now() + if result.is_ok() { UPLOAD_LIFETIME } else { RECORDING_DELAY };
                self.errors.note("delete partly stored components", result);
            }
            let unchecked = self.unchecked.take();
            if !unchecked.is_empty() {
                tokio::spawn(self.orphans.clone().warn(unchecked));
            }
            tokio::select! {
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                () = self.wake.notified() => {}
                Ok(()) = changes.changed() => {}
            }
        }
    }
}

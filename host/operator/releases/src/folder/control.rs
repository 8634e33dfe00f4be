//! Retires and restores handler files, on all hosts that share the roster.

use std::sync::Arc;

use sprag_api::{Error, Result, shared::SharedState};
use sprag_core::ids::HandlerName;
use sprag_runtime::{
    ControlError,
    watch::{Control, RosterEntries},
};

use super::roster::RosterSync;

type WatcherCommand = fn(&Control, HandlerName) -> std::result::Result<bool, ControlError>;

pub struct FolderControl {
    watcher: Control,
    roster: Option<Arc<RosterSync>>,
}

impl FolderControl {
    /// With a shared state, synchronises the roster until it is dropped. `entries` are the watcher's initial ones.
    pub fn start(watcher: Control, state: Option<SharedState>, entries: RosterEntries) -> Self {
        let roster = state.map(|state| RosterSync::start(state, watcher.clone(), entries));
        Self { watcher, roster }
    }

    /// Returns false if the handler has no file, and none is expected.
    pub(crate) async fn retire(&self, name: &HandlerName) -> Result<bool> {
        self.execute(Control::retire, name).await
    }

    /// Returns false if the handler has no retired file.
    pub(crate) async fn restore(&self, name: &HandlerName) -> Result<bool> {
        self.execute(Control::restore, name).await
    }

    async fn execute(&self, command: WatcherCommand, name: &HandlerName) -> Result<bool> {
        self.synchronize().await?;
        let watcher = self.watcher.clone();
        let name = name.clone();
        let result = tokio::task::spawn_blocking(move || command(&watcher, name)).await;
        let result = result.map_err(|error| Error::Unavailable(error.to_string()))?;
        let is_applied = result.map_err(|error| match error {
            ControlError::Conflict(text) => Error::Conflict(text),
            ControlError::Unavailable(text) => Error::Unavailable(text),
        })?;
        if is_applied && let Err(error) = self.synchronize().await {
            return Err(Error::Unavailable(format!("applied on this host, but not yet saved for the others: {error}")));
        }
        Ok(is_applied)
    }

    async fn synchronize(&self) -> Result<()> {
        match &self.roster {
            Some(roster) => roster.exchange().await,
            None => Ok(()),
        }
    }
}

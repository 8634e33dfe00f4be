//! Operator commands for a running watcher. They execute on its thread, between two scans of the folder.

use std::{io, sync::mpsc};

use sprag_core::ids::{Digest, HandlerName};

use super::{Configs, Folder, HandlerEvent, RosterChanges, RosterEntries, Signal, roster::Entry};
use crate::component_file::read_component;

/// Why a command was not applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ControlError {
    #[error("{0}")]
    Conflict(String),
    #[error("{0}")]
    Unavailable(String),
}

/// A handle to a watcher. Every method blocks until the command has taken effect.
#[derive(Clone)]
pub struct Control(pub(super) mpsc::Sender<Signal>);

impl Control {
    /// Stops serving a handler and waiting for it. Runs in progress finish. Returns false if it has no file, and none
    /// is expected.
    pub fn retire(&self, name: HandlerName) -> Result<bool, ControlError> {
        self.execute(move |folder| folder.retire(name))?
    }

    /// Loads a retired handler again. Its endpoints wait until it is loaded. Returns false if it has no retired file.
    pub fn restore(&self, name: HandlerName) -> Result<bool, ControlError> {
        self.execute(move |folder| folder.restore(&name))?
    }

    /// Applies the roster changes of other hosts. Returns the entries before and after.
    pub fn adopt(&self, changes: RosterChanges) -> Result<(RosterEntries, RosterEntries), ControlError> {
        self.execute(move |folder| {
            let before = folder.config.roster.entries.clone();
            changes.into_iter().for_each(|(name, entry)| folder.adopt(name, entry));
            (before, folder.config.roster.entries.clone())
        })
    }

    /// Applies new values and re-reads CA files. Returns one error for each handler that keeps its old ones.
    pub fn reconfigure(&self, configs: Configs) -> Vec<String> {
        self.execute(move |folder| folder.reconfigure(configs)).unwrap_or_else(|error| vec![error.to_string()])
    }

    fn execute<T: Send + 'static>(
        &self,
        command: impl FnOnce(&mut Folder) -> T + Send + 'static,
    ) -> Result<T, ControlError> {
        let (reply, result) = mpsc::channel();
        // A stopped watcher drops the command, and `reply` with it.
        _ = self.0.send(Signal::Command(Box::new(move |folder| _ = reply.send(command(folder)))));
        result.recv().map_err(|_| ControlError::Unavailable("the host is stopping".to_owned()))
    }
}

impl Folder {
    fn retire(&mut self, name: HandlerName) -> Result<bool, ControlError> {
        if self.registry.is_service(&name) {
            return Err(ControlError::Conflict(format!(
                "{name} is a service handler; remove [handler.{name}] from the configuration and restart the host"
            )));
        }
        if let Some(endpoint) = self.registry.listed_by(&name) {
            return Err(ControlError::Conflict(format!(
                "endpoint {endpoint} lists {name} in `handlers`; remove it from that list and restart the host"
            )));
        }
        // This check also keeps a caller's text out of the path below.
        if !self.files.contains_key(&name) && !self.config.roster.entries.contains_key(&name) {
            return Ok(false);
        }
        let path = self.config.folder.join(format!("{name}.wasm"));
        let digest = match read_component(&path) {
            Ok(bytes) => Some(Digest::of(&bytes).to_string()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                let path = path.display();
                return Err(ControlError::Conflict(format!(
                    "cannot read {path}: {error}; make it readable or delete it"
                )));
            }
        };
        self.commit_entry(&name, digest.clone().map(|digest| Entry::Retired { digest }))?;
        self.hold_for_conflicts();
        if digest.is_some() {
            self.mark_retired(name);
        } else {
            self.files.remove(&name);
            self.registry.remove(&name);
            self.tell(HandlerEvent::Removed { name });
        }
        self.settle_claims();
        self.update_expected();
        Ok(true)
    }

    fn restore(&mut self, name: &HandlerName) -> Result<bool, ControlError> {
        if self.config.roster.retired_digest(name).is_none() || !self.files.contains_key(name) {
            return Ok(false);
        }
        self.commit_entry(name, Some(Entry::Active { event_types: Vec::new() }))?;
        if let Some(file) = self.files.get_mut(name) {
            file.dealt_with = None;
        }
        self.update_expected();
        Ok(true)
    }

    fn adopt(&mut self, name: HandlerName, entry: Option<Entry>) {
        let roster = &mut self.config.roster;
        match entry {
            Some(entry) => roster.entries.insert(name.clone(), entry),
            None if self.files.contains_key(&name) => return,
            None => roster.entries.remove(&name),
        };
        match (self.registry.file(&name), self.files.get_mut(&name)) {
            (Some(handler), _) if roster.is_retired(&name, handler.digest()) => {
                self.hold_for_conflicts();
                self.mark_retired(name);
            }
            (None, Some(file)) => file.dealt_with = None,
            _ => {}
        }
        self.update_expected();
    }

    /// Changes the roster only if the change can be saved.
    fn commit_entry(&mut self, name: &HandlerName, entry: Option<Entry>) -> Result<(), ControlError> {
        let mut roster = self.config.roster.clone();
        match entry {
            Some(entry) => roster.entries.insert(name.clone(), entry),
            None => roster.entries.remove(name),
        };
        roster.save().map_err(|error| ControlError::Unavailable(error.to_string()))?;
        self.config.roster = roster;
        Ok(())
    }

    fn reconfigure(&mut self, configs: Configs) -> Vec<String> {
        self.config.configs = configs;
        // A bad secret or CA file may have been the reason for a refusal.
        for file in self.files.values_mut() {
            if let Some(refusal) = &mut file.refused {
                refusal.digest = None;
                file.dealt_with = None;
            }
        }
        let mut errors = Vec::new();
        for handler in self.registry.files() {
            let updated = handler.reconfigure((self.config.configs)(handler.name()));
            if let Err(error) = updated.and_then(|handler| self.registry.insert(handler)) {
                errors.push(format!("[handler.{}]: {error}", handler.name()));
            }
        }
        errors
    }
}

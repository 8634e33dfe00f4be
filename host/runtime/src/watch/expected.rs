//! Decides which handlers an endpoint without a `handlers` list must wait for.

use super::{Folder, roster::Entry};
use crate::{
    component::LoadError,
    registry::{Expected, NotReady},
};

impl Folder {
    /// Publishes the expected handlers: those that have served here, and those whose file was refused.
    pub(super) fn update_expected(&mut self) {
        let mut expected = Expected::new();
        for (name, entry) in &self.config.roster.entries {
            if let Entry::Active { event_types } = entry {
                expected.insert(name.clone(), event_types.clone());
            }
        }
        for (name, file) in &self.files {
            if let Some(refusal) = &file.refused
                && self.registry.get(name).is_none()
            {
                expected.insert(name.clone(), refusal.event_types.clone());
            }
        }
        self.registry.set_expected(expected);

        let unavailable = self.registry.unavailable();
        // `sprag dev` without a configuration file has no endpoints until the first scan is complete.
        if self.all_loaded && !self.registry.endpoints().is_empty() {
            // Forget a deleted handler that nothing waits for, such as the old name after a rename.
            self.config.roster.entries.retain(|name, entry| {
                matches!(entry, Entry::Retired { .. }) || self.files.contains_key(name) || unavailable.contains(name)
            });
            for name in unavailable.difference(&self.reported_unavailable) {
                tracing::warn!(handler = %name, "messages wait: {}", NotReady::Unavailable(vec![name.clone()]));
            }
            self.reported_unavailable = unavailable;
        }

        let error = self.config.roster.save().err().map(|error| error.to_string());
        if let Some(text) = error.as_ref().filter(|_| error != self.save_error) {
            tracing::error!("{text}; until this succeeds, a handler that is missing after a restart may go unnoticed");
        }
        self.save_error = error;
    }

    /// Holds messages until files that were refused for a conflicting claim have been tried again. Otherwise a type
    /// that moves from one handler to another would be unclaimed in between.
    pub(super) fn hold_for_conflicts(&mut self) {
        let mut refusals = self.files.values().filter_map(|file| file.refused.as_ref());
        if refusals.any(|refusal| matches!(refusal.error, LoadError::Claimed { .. })) {
            self.all_loaded = false;
            self.registry.set_loading(true);
        }
    }
}

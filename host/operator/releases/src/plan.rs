//! Applies [`decide`] to a whole record, and translates the result for the registry.

use std::{collections::BTreeMap, sync::Arc};

use sprag_core::ids::HandlerName;
use sprag_runtime::{
    Handler, Registry,
    registry::{Deployment, UnloadedFile},
};

use crate::{
    record::ReleaseRecord,
    serving::{FolderEntry, ServingChoice, decide},
};

/// What should serve for each handler of a record.
pub(crate) struct ServingPlan(BTreeMap<HandlerName, ServingChoice>);

impl ServingPlan {
    pub(crate) fn new(registry: &Registry, record: &ReleaseRecord) -> Self {
        let unloaded = registry.unloaded_files();
        let mut decisions = BTreeMap::new();
        for (name, release) in record {
            let folder = FolderEntry {
                loaded: registry.file(name).map(|file| file.digest()),
                is_retired: unloaded.get(name) == Some(&UnloadedFile::Retired),
            };
            decisions.insert(name.clone(), decide(folder, Some(release)));
        }
        Self(decisions)
    }

    pub(crate) fn get(&self, name: &HandlerName) -> Option<ServingChoice> {
        self.0.get(name).copied()
    }

    /// What the registry serves in place of the files. It serves each other file as soon as the watcher has loaded it.
    pub(crate) fn overrides(
        &self,
        loaded: impl Fn(&HandlerName) -> Option<Arc<Handler>>,
    ) -> BTreeMap<HandlerName, Deployment> {
        let mut overrides = BTreeMap::new();
        for (name, serving) in &self.0 {
            let deployment = match serving {
                ServingChoice::Stored(_) => loaded(name).map_or(Deployment::NotLoaded, Deployment::Serving),
                ServingChoice::RetiredRelease => Deployment::Retired,
                ServingChoice::Nothing | ServingChoice::File(_) | ServingChoice::RetiredFile => continue,
            };
            overrides.insert(name.clone(), deployment);
        }
        overrides
    }
}

//! Tells the registry which files differ from the loaded ones, so that the host can report them.

use std::collections::BTreeMap;

use sprag_core::ids::{Digest, HandlerName};

use super::{Folder, Listed};
use crate::{component_file::read_component, registry::UnloadedFile};

impl Folder {
    /// `on_disk` includes the changes that a host without reloading ignores.
    pub(super) fn publish_unloaded(&mut self, on_disk: &BTreeMap<HandlerName, Listed>) {
        let mut unloaded = BTreeMap::new();
        for (name, file) in &self.files {
            let is_loaded = self.registry.file(name).is_some();
            let is_settled = !file.loading && file.dealt_with == Some(file.stamp);
            let state = if !on_disk.contains_key(name) {
                // A host that reloads is about to remove the handler, unless it cannot read the folder.
                let stays = !self.config.hot_reload || self.unreadable.is_some();
                (is_loaded && stays).then_some(UnloadedFile::Missing)
            } else if file.refused.is_some() {
                Some(UnloadedFile::Refused)
            } else {
                let is_retired = self.config.roster.retired_digest(name).is_some();
                (is_retired && is_settled && !is_loaded).then_some(UnloadedFile::Retired)
            };
            unloaded.extend(state.map(|state| (name.clone(), state)));
        }
        if !self.config.hot_reload {
            unloaded.extend(self.ignored_files(on_disk));
        }
        self.registry.set_unloaded_files(unloaded);
    }

    fn ignored_files(&mut self, on_disk: &BTreeMap<HandlerName, Listed>) -> Vec<(HandlerName, UnloadedFile)> {
        self.ignored.retain(|name, (stamp, _)| on_disk.get(name).is_some_and(|(_, current, _)| current == stamp));
        let mut files = Vec::new();
        for (name, (path, stamp, _)) in on_disk {
            if self.files.get(name).is_some_and(|file| file.stamp == *stamp) {
                continue;
            }
            let read = || (*stamp, read_component(path).ok().map(|bytes| Digest::of(&bytes)));
            let (_, digest) = *self.ignored.entry(name.clone()).or_insert_with(read);
            if digest.is_none() || digest != self.registry.file(name).map(|loaded| loaded.digest()) {
                files.push((name.clone(), UnloadedFile::Ignored(digest)));
            }
        }
        files
    }
}

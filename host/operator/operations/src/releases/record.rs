//! The stored versions of each handler, and the rules for changing them. No I/O.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sprag_api::releases::{Percent, VersionState};
use sprag_core::{
    ids::{EventType, HandlerName},
    time::Timestamp,
};

/// Older versions are purged, unless they are live, on trial, or the target of a rollback.
const KEPT_VERSIONS: usize = 10;
/// A file that is older than this many others counts as new again.
const KNOWN_FILES: usize = 100;

/// One value for all handlers, so that several can be deployed in one commit.
pub(super) type Record = BTreeMap<HandlerName, Release>;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Release {
    /// Rises with each change. Hosts report the revision that they have applied.
    pub(super) revision: u64,
    /// By number. The newest is never purged, so no number is reused.
    pub(super) versions: BTreeMap<u32, Version>,
    pub(super) live: Option<u32>,
    pub(super) source: Source,
    pub(super) is_retired: bool,
    pub(super) trial: Option<Trial>,
    /// The files that hosts have loaded from their folders, oldest first.
    files: Vec<KnownFile>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct KnownFile {
    digest: String,
    /// A command has chosen the live version since this file last did.
    is_superseded: bool,
}

/// What made the live version live.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Source {
    /// Each host serves its own file.
    #[default]
    Folder,
    /// All hosts serve the live version, whatever their files are.
    Command,
    /// Likewise, but a file has replaced the command's version. Other hosts may still have superseded files, or none.
    ChangedFile,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Version {
    pub(super) digest: String,
    pub(super) size: usize,
    pub(super) event_types: Vec<EventType>,
    pub(super) label: Option<String>,
    /// The migrations that its deployment named, which a promotion checks again.
    pub(super) migrations: Option<String>,
    /// `None` for a file from a folder.
    pub(super) by: Option<String>,
    pub(super) at: Timestamp,
    /// Where a rollback from this version leads.
    pub(super) replaced: Option<u32>,
    /// The start of its first canary since it was last live. Later failures on it are resubmitted after a withdrawal.
    pub(super) canary_since: Option<Timestamp>,
    pub(super) withdrawal: Option<Withdrawal>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Withdrawal {
    pub(super) at: Timestamp,
    pub(super) reason: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct Trial {
    pub(super) version: u32,
    /// Identifies the trial, and selects a canary's sessions.
    pub(super) started_at: Timestamp,
    pub(super) is_shadow: bool,
    pub(super) percent: Percent,
    /// When a canary gets `percent`. It is set once all hosts are ready, and lies ahead so that they switch together.
    pub(super) active_from: Option<Timestamp>,
    /// A canary's share until then.
    pub(super) earlier_percent: Option<Percent>,
}

impl Trial {
    pub(super) fn state(&self) -> VersionState {
        if self.is_shadow { VersionState::Shadow } else { VersionState::Canary }
    }

    pub(super) fn is_active(&self, now: Timestamp) -> bool {
        self.is_shadow || self.active_from.is_some_and(|from| from <= now)
    }

    /// Whether a canary has a share of the sessions, which may be an earlier one.
    pub(super) fn has_sessions_at(&self, time: Timestamp) -> bool {
        self.earlier_percent.is_some() || self.is_active(time)
    }
}

impl Release {
    /// Whether the record decides what hosts serve, instead of their files.
    pub(super) fn overrides_folder(&self) -> bool {
        self.source != Source::Folder
    }

    pub(super) fn live_version(&self) -> Option<&Version> {
        self.versions.get(&self.live?)
    }

    /// The candidate of a trial, then the live version.
    pub(super) fn compared_versions(&self) -> impl Iterator<Item = &Version> {
        self.trial.and_then(|trial| self.versions.get(&trial.version)).into_iter().chain(self.live_version())
    }

    pub(super) fn number_of(&self, digest: &str) -> Option<u32> {
        self.versions.iter().find(|(_, version)| version.digest == digest).map(|(number, _)| *number)
    }

    pub(super) fn state_of(&self, number: u32) -> VersionState {
        match self.trial {
            Some(trial) if trial.version == number => trial.state(),
            _ if self.live == Some(number) && !self.is_retired => VersionState::Live,
            _ if self.versions.get(&number).is_some_and(|it| it.withdrawal.is_some()) => VersionState::Withdrawn,
            _ => VersionState::Inactive,
        }
    }

    /// Returns the version's number. A known digest keeps its number, and its label unless there is a new one.
    pub(super) fn add(&mut self, version: Version) -> u32 {
        let next = self.versions.last_key_value().map_or(1, |(number, _)| number + 1);
        let number = self.number_of(&version.digest).unwrap_or(next);
        let is_live = self.live == Some(number);
        let stored = self.versions.entry(number).or_insert_with(|| version.clone());
        if version.by.is_some() && !is_live {
            (stored.by, stored.at, stored.migrations) = (version.by, version.at, version.migrations);
        }
        stored.label = version.label.or(stored.label.take());
        number
    }

    /// Whether loading this file is a release. `previous` is the file that the host had before, if it remembers one.
    pub(super) fn yields_to_file(&self, digest: &str, previous: Option<&str>) -> bool {
        match (self.files.iter().find(|known| known.digest == digest), previous) {
            (Some(_), Some(previous)) if self.overrides_folder() => previous != digest,
            (Some(known), None) => !known.is_superseded,
            _ => true,
        }
    }

    /// Records a file that a host has loaded.
    pub(super) fn add_file(&mut self, file: Version, previous: Option<&str>) {
        if !self.yields_to_file(&file.digest, previous) {
            return;
        }
        let now = file.at;
        self.note_file(&file.digest, false);
        let number = self.add(file);
        if self.live != Some(number) || self.is_retired {
            let source = if self.overrides_folder() { Source::ChangedFile } else { Source::Folder };
            self.make_live(number, source, now);
        }
    }

    pub(super) fn note_file(&mut self, digest: &str, is_superseded: bool) {
        self.files.retain(|known| known.digest != digest);
        self.files.push(KnownFile { digest: digest.to_owned(), is_superseded });
        self.files.drain(..self.files.len().saturating_sub(KNOWN_FILES));
    }

    pub(super) fn set_source(&mut self, source: Source) {
        self.source = source;
        self.files.iter_mut().for_each(|known| known.is_superseded |= source == Source::Command);
    }

    /// Switches forwards: a rollback then returns to the version that is live now.
    pub(super) fn make_live(&mut self, number: u32, source: Source, now: Timestamp) {
        if let Some(version) = self.versions.get_mut(&number).filter(|_| self.live != Some(number)) {
            version.replaced = self.live;
        }
        self.switch(number, source, now);
    }

    pub(super) fn switch(&mut self, number: u32, source: Source, now: Timestamp) {
        self.end_trial(format!("version {number} was made live"), now);
        if let Some(version) = self.versions.get_mut(&number) {
            (version.withdrawal, version.canary_since) = (None, None);
        }
        (self.live, self.is_retired) = (Some(number), false);
        self.set_source(source);
    }

    /// Repeating a canary with another share continues it, so that its sessions stay with it.
    pub(super) fn start_trial(&mut self, number: u32, is_shadow: bool, percent: Percent, now: Timestamp) {
        let mut trial =
            Trial { version: number, started_at: now, is_shadow, percent, active_from: None, earlier_percent: None };
        match self.trial.filter(|old| (old.version, old.is_shadow) == (number, is_shadow)) {
            Some(old) if old.percent == percent => return,
            Some(old) if !is_shadow => {
                trial.started_at = old.started_at;
                trial.earlier_percent = if old.is_active(now) { Some(old.percent) } else { old.earlier_percent };
            }
            _ => self.end_trial(format!("a new trial of version {number} began"), now),
        }
        if let Some(version) = self.versions.get_mut(&number).filter(|_| !is_shadow) {
            version.canary_since.get_or_insert(now);
            version.withdrawal = None;
        }
        self.trial = Some(trial);
        self.set_source(Source::Command);
    }

    pub(super) fn end_trial(&mut self, reason: String, now: Timestamp) {
        if let Some(version) = self.trial.take().and_then(|trial| self.versions.get_mut(&trial.version)) {
            version.withdrawal = Some(Withdrawal { at: now, reason });
        }
    }

    pub(super) fn purge(&mut self) {
        let needed = [self.live, self.live_version().and_then(|it| it.replaced), self.trial.map(|it| it.version)];
        if let Some(&oldest_kept) = self.versions.keys().nth_back(KEPT_VERSIONS - 1) {
            self.versions.retain(|&number, _| number >= oldest_kept || needed.contains(&Some(number)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_without_a_memory_of_its_files_follows_only_those_since_the_last_command() {
        let mut release = Release::default();
        let start = |release: &mut Release, digest: &str, previous| {
            release.add_file(Version { digest: digest.to_owned(), ..Version::default() }, previous);
            release.live_version().unwrap().digest.clone()
        };
        assert_eq!(["a", "b", "a", "b"].map(|file| start(&mut release, file, None)), ["a", "b", "a", "b"]);
        release.switch(1, Source::Command, Timestamp(0));
        assert_eq!(["b", "c", "d", "b", "c"].map(|file| start(&mut release, file, None)), ["a", "c", "d", "d", "c"]);
        assert_eq!(start(&mut release, "d", Some("d")), "c");
        assert_eq!(start(&mut release, "b", Some("d")), "b");
    }
}

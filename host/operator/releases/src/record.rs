//! The stored versions of each handler, and the rules for changing them. No I/O.

mod merge;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sprag_api::releases::{Percent, VersionState};
use sprag_core::{
    ids::{EndpointName, EventType, HandlerName},
    time::Timestamp,
    workflow::Definition,
};

/// Older versions are purged, unless they are live, on trial, the target of a rollback, or needed by a workflow.
const KEPT_VERSIONS: usize = 10;
/// A file that is older than this many others counts as new again.
const KNOWN_FILES: usize = 100;

/// One value for all handlers, so that several can be deployed in one commit.
pub(crate) type ReleaseRecord = BTreeMap<HandlerName, Release>;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Release {
    /// Rises with each change. Hosts report the revision that they have applied.
    pub(crate) revision: u64,
    /// By number. The newest is never purged, so no number is reused.
    pub(crate) versions: BTreeMap<u32, StoredVersion>,
    pub(crate) live: Option<u32>,
    pub(crate) source: LiveSource,
    pub(crate) is_retired: bool,
    pub(crate) trial: Option<StoredTrial>,
    /// The version that was last deployed, as the live one or on trial. A record of release 0.6.0 lacks it.
    latest: Option<u32>,
    /// The files that hosts have loaded from their folders, oldest first.
    files: Vec<KnownFile>,
    /// The endpoints, of any host, that have had one of its versions with workflows.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) workflow_endpoints: BTreeSet<EndpointName>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct KnownFile {
    digest: String,
    /// A command has chosen the live version since this file last did.
    is_superseded: bool,
    /// It has arrived since the last command, whose version it may not replace.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_declined: bool,
}

/// What a new file in the handlers folder does to a version that a command has made live.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FilePolicy {
    /// Nothing. A rebuilt image must not undo a deployment or a rollback.
    Decline,
    /// It replaces that version, as in `sprag dev` and `sprag upgrade --apply`.
    Replace,
}

/// What made the live version live.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum LiveSource {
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
pub(crate) struct StoredVersion {
    pub(crate) digest: String,
    pub(crate) size: usize,
    pub(crate) event_types: Vec<EventType>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) workflows: Vec<Definition>,
    pub(crate) label: Option<String>,
    /// The migrations that its deployment named, which a promotion checks again.
    pub(crate) migrations: Option<String>,
    /// `None` for a file from a folder.
    pub(crate) by: Option<String>,
    pub(crate) at: Timestamp,
    /// Where a rollback from this version leads.
    pub(crate) replaced: Option<u32>,
    /// The start of its first canary since it was last live. Later failures on it are resubmitted after a withdrawal.
    pub(crate) canary_since: Option<Timestamp>,
    pub(crate) withdrawal: Option<Withdrawal>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Withdrawal {
    pub(crate) at: Timestamp,
    pub(crate) reason: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct StoredTrial {
    pub(crate) version: u32,
    /// Identifies the trial, and selects a canary's sessions.
    pub(crate) started_at: Timestamp,
    pub(crate) is_shadow: bool,
    pub(crate) percent: Percent,
    /// When a canary gets `percent`. It is set once all hosts are ready, and lies ahead so that they switch together.
    pub(crate) active_from: Option<Timestamp>,
    /// A canary's share until then.
    pub(crate) earlier_percent: Option<Percent>,
}

impl StoredTrial {
    pub(crate) fn state(&self) -> VersionState {
        if self.is_shadow { VersionState::Shadow } else { VersionState::Canary }
    }

    pub(crate) fn is_active(&self, now: Timestamp) -> bool {
        self.is_shadow || self.active_from.is_some_and(|from| from <= now)
    }

    /// Whether a canary has a share of the sessions, which may be an earlier one.
    pub(crate) fn has_sessions_at(&self, time: Timestamp) -> bool {
        self.earlier_percent.is_some() || self.is_active(time)
    }
}

impl Release {
    /// Whether a command has ever chosen the live version. [`decide`](crate::serving::decide) says what follows.
    pub(crate) fn overrides_folder(&self) -> bool {
        self.source != LiveSource::Folder
    }

    pub(crate) fn live_version(&self) -> Option<&StoredVersion> {
        self.versions.get(&self.live?)
    }

    pub(crate) fn is_live_or_candidate(&self, number: u32) -> bool {
        self.live == Some(number) || self.trial.is_some_and(|trial| trial.version == number)
    }

    pub(crate) fn canary(&self) -> Option<StoredTrial> {
        self.trial.filter(|trial| !trial.is_shadow)
    }

    /// The candidate of a trial, then the live version.
    pub(crate) fn compared_versions(&self) -> impl Iterator<Item = &StoredVersion> {
        self.trial.and_then(|trial| self.versions.get(&trial.version)).into_iter().chain(self.live_version())
    }

    pub(crate) fn number_of(&self, digest: &str) -> Option<u32> {
        self.versions.iter().find(|(_, version)| version.digest == digest).map(|(number, _)| *number)
    }

    pub(crate) fn state_of(&self, number: u32) -> VersionState {
        match self.trial {
            Some(trial) if trial.version == number => trial.state(),
            _ if self.live == Some(number) && !self.is_retired => VersionState::Live,
            _ if self.versions.get(&number).is_some_and(|it| it.withdrawal.is_some()) => VersionState::Withdrawn,
            _ => VersionState::Inactive,
        }
    }

    /// Returns the version's number. A known digest keeps its number, and its label unless there is a new one.
    pub(crate) fn add(&mut self, version: StoredVersion) -> u32 {
        let next = self.versions.last_key_value().map_or(1, |(number, _)| number + 1);
        let number = self.number_of(&version.digest).unwrap_or(next);
        let is_live = self.live == Some(number);
        let stored = self.versions.entry(number).or_insert_with(|| version.clone());
        if version.by.is_some() && !is_live {
            stored.by = version.by;
            stored.at = version.at;
            stored.migrations = version.migrations;
        }
        // An old record can lack this field.
        stored.workflows = version.workflows;
        stored.label = version.label.or(stored.label.take());
        number
    }

    /// The canary that was the latest deployment, if it has ended without a promotion.
    pub(crate) fn ended_canary(&self) -> Option<u32> {
        let number = self.latest.or_else(|| self.versions.keys().next_back().copied())?;
        let latest = self.versions.get(&number)?;
        (latest.canary_since.is_some() && latest.withdrawal.is_some()).then_some(number)
    }

    /// Whether the file is meant as a release. `previous` is the file that the host had before, if it remembers one.
    pub(crate) fn is_new_file(&self, digest: &str, previous: Option<&str>) -> bool {
        match (self.known_file(digest), previous) {
            _ if self.has_declined(digest) => true,
            (Some(_), Some(previous)) if self.overrides_folder() => previous != digest,
            (Some(known), None) => !known.is_superseded,
            _ => true,
        }
    }

    /// Whether loading this file makes it the live version.
    pub(crate) fn yields_to_file(&self, digest: &str, previous: Option<&str>, policy: FilePolicy) -> bool {
        self.is_new_file(digest, previous) && (policy == FilePolicy::Replace || self.source != LiveSource::Command)
    }

    /// Whether the file is meant as a release that only a command can make. Putting an earlier file back in place of a
    /// declined one is no release.
    pub(crate) fn declines_file(&self, digest: &str, previous: Option<&str>) -> bool {
        let is_chosen = self.number_of(digest).is_some_and(|number| self.is_live_or_candidate(number));
        let is_put_back = self.known_file(digest).is_some_and(|known| !known.is_declined)
            && previous.is_some_and(|previous| self.has_declined(previous));
        self.source == LiveSource::Command && self.is_new_file(digest, previous) && !is_chosen && !is_put_back
    }

    /// Whether a host has declined this file since the last command.
    pub(crate) fn has_declined(&self, digest: &str) -> bool {
        self.source == LiveSource::Command && self.known_file(digest).is_some_and(|known| known.is_declined)
    }

    fn known_file(&self, digest: &str) -> Option<&KnownFile> {
        self.files.iter().find(|known| known.digest == digest)
    }

    /// Records a file that a host has loaded.
    pub(crate) fn add_file(&mut self, file: StoredVersion, previous: Option<&str>, policy: FilePolicy) {
        if self.yields_to_file(&file.digest, previous, policy) {
            self.serve_file(file);
        } else {
            self.add_unserved_file(&file.digest, previous);
        }
    }

    /// Records a file that a host has loaded, and that does not become the live version.
    pub(crate) fn add_unserved_file(&mut self, digest: &str, previous: Option<&str>) {
        if self.is_new_file(digest, previous) && !self.has_declined(digest) {
            let is_declined = self.declines_file(digest, previous);
            self.push_file(KnownFile { digest: digest.to_owned(), is_superseded: true, is_declined });
        }
    }

    /// Makes a file the live version, even if a command has superseded it.
    pub(crate) fn serve_file(&mut self, file: StoredVersion) {
        let now = file.at;
        self.note_file(&file.digest, false);
        let number = self.add(file);
        if self.live != Some(number) || self.is_retired {
            let source = if self.overrides_folder() { LiveSource::ChangedFile } else { LiveSource::Folder };
            self.make_live(number, source, now);
        }
    }

    pub(crate) fn note_file(&mut self, digest: &str, is_superseded: bool) {
        self.push_file(KnownFile { digest: digest.to_owned(), is_superseded, is_declined: false });
    }

    fn push_file(&mut self, file: KnownFile) {
        self.files.retain(|known| known.digest != file.digest);
        self.files.push(file);
        self.files.drain(..self.files.len().saturating_sub(KNOWN_FILES));
    }

    fn set_source(&mut self, source: LiveSource) {
        self.source = source;
        if source == LiveSource::Command {
            for known in &mut self.files {
                known.is_superseded = true;
                known.is_declined = false;
            }
        }
    }

    /// Switches forwards: a rollback then returns to the version that is live now.
    pub(crate) fn make_live(&mut self, number: u32, source: LiveSource, now: Timestamp) {
        if let Some(version) = self.versions.get_mut(&number).filter(|_| self.live != Some(number)) {
            version.replaced = self.live;
        }
        self.latest = Some(number);
        self.switch(number, source, now);
    }

    pub(crate) fn switch(&mut self, number: u32, source: LiveSource, now: Timestamp) {
        self.end_trial(format!("version {number} was made live"), now);
        if let Some(version) = self.versions.get_mut(&number) {
            version.withdrawal = None;
            version.canary_since = None;
        }
        self.live = Some(number);
        self.is_retired = false;
        self.set_source(source);
    }

    /// Repeating a canary with another share continues it, so that its sessions stay with it.
    pub(crate) fn start_trial(&mut self, number: u32, is_shadow: bool, percent: Percent, now: Timestamp) {
        let mut trial = StoredTrial {
            version: number,
            started_at: now,
            is_shadow,
            percent,
            active_from: None,
            earlier_percent: None,
        };
        match self.trial.filter(|old| old.version == number && old.is_shadow == is_shadow) {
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
        self.latest = Some(number);
        self.trial = Some(trial);
        self.set_source(LiveSource::Command);
    }

    pub(crate) fn end_trial(&mut self, reason: String, now: Timestamp) {
        if let Some(version) = self.trial.take().and_then(|trial| self.versions.get_mut(&trial.version)) {
            version.withdrawal = Some(Withdrawal { at: now, reason });
        }
    }

    pub(crate) fn retire(&mut self, now: Timestamp) {
        self.end_trial("the handler was retired".to_owned(), now);
        self.is_retired = true;
        self.set_source(LiveSource::Command);
    }

    /// A retired release has no trial, so its live version alone serves again.
    pub(crate) fn restore(&mut self) {
        self.is_retired = false;
        self.set_source(LiveSource::Command);
    }

    pub(crate) fn has_workflows(&self) -> bool {
        self.versions.values().any(|version| !version.workflows.is_empty())
    }

    /// A version with workflows stays until a search has found that none of them needs it.
    pub(crate) fn purge(&mut self) {
        let outdated = self.outdated();
        self.versions.retain(|number, version| !outdated.contains(number) || !version.workflows.is_empty());
    }

    /// The versions that [`Self::purge`] has spared.
    pub(crate) fn kept_for_workflows(&self) -> Vec<u32> {
        let mut numbers = self.outdated();
        numbers.retain(|number| self.versions.get(number).is_some_and(|version| !version.workflows.is_empty()));
        numbers
    }

    fn outdated(&self) -> Vec<u32> {
        let needed = [self.live, self.live_version().and_then(|it| it.replaced), self.trial.map(|it| it.version)];
        let older = self.versions.keys().rev().skip(KEPT_VERSIONS);
        older.copied().filter(|number| !needed.contains(&Some(*number))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_without_a_memory_of_its_files_follows_only_those_since_the_last_command() {
        let mut release = Release::default();
        let start = |release: &mut Release, digest: &str, previous| {
            let file = StoredVersion { digest: digest.to_owned(), ..StoredVersion::default() };
            release.add_file(file, previous, FilePolicy::Replace);
            release.live_version().unwrap().digest.clone()
        };
        assert_eq!(["a", "b", "a", "b"].map(|file| start(&mut release, file, None)), ["a", "b", "a", "b"]);
        release.switch(1, LiveSource::Command, Timestamp(0));
        assert_eq!(["b", "c", "d", "b", "c"].map(|file| start(&mut release, file, None)), ["a", "c", "d", "d", "c"]);
        assert_eq!(start(&mut release, "d", Some("d")), "c");
        assert_eq!(start(&mut release, "b", Some("d")), "b");
    }
}

//! Merges the versions that one host has stored by itself into those of its host group.

use sprag_core::time::Timestamp;

use super::{KEPT_VERSIONS, LiveSource, Release, StoredTrial, StoredVersion};

impl Release {
    /// Whether a version serves, is the target of a rollback, or may have running workflows.
    pub(crate) fn is_essential(&self, number: u32) -> bool {
        self.is_live_or_candidate(number)
            || self.live_version().is_some_and(|live| live.replaced == Some(number))
            || self.versions.get(&number).is_some_and(|version| !version.workflows.is_empty())
    }

    /// The first host's release is taken as it is. Later hosts add their versions under new numbers.
    pub(crate) fn merge(&mut self, own: &Self, now: Timestamp) {
        if self.versions.is_empty() {
            *self = Self { revision: self.revision.max(own.revision), ..own.clone() };
            return;
        }
        let deployed = own.live_version().filter(|_| own.overrides_folder() && !own.is_retired);
        let winner = deployed.filter(|deployed| self.yields_to(own, deployed));
        for (&number, version) in &own.versions {
            let has_room = own.is_essential(number) || self.versions.len() < KEPT_VERSIONS;
            if has_room && self.number_of(&version.digest).is_none() {
                self.add(StoredVersion { replaced: None, ..version.clone() });
            }
        }
        self.workflow_endpoints.extend(own.workflow_endpoints.iter().cloned());
        if let Some(number) = winner.and_then(|winner| self.number_of(&winner.digest)) {
            self.make_live(number, LiveSource::Command, now);
        } else if deployed.is_some() && !self.overrides_folder() {
            // The joining host has no file, or one that its deployment has replaced.
            self.source = LiveSource::ChangedFile;
        }
        // An unknown file would count as a new release, and undo the group's deployment.
        for file in &own.files {
            if !self.files.iter().any(|known| known.digest == file.digest) {
                self.note_file(&file.digest, self.overrides_folder());
            }
        }
    }

    /// Merges a release that has been in use instead of this one, and takes over all of its decisions.
    pub(crate) fn catch_up_with(&mut self, newer: &Self, now: Timestamp) {
        self.merge(newer, now);
        let merged = self.clone();
        let renumber = |number: u32| merged.number_of(&newer.versions.get(&number)?.digest);
        let Some(live) = newer.live.and_then(renumber) else { return };
        self.switch(live, newer.source, now);
        self.is_retired = newer.is_retired;
        self.latest = newer.latest.and_then(renumber);
        self.trial = newer.trial.and_then(|trial| Some(StoredTrial { version: renumber(trial.version)?, ..trial }));
        for (&number, decided) in &newer.versions {
            if let Some(version) = renumber(number).and_then(|number| self.versions.get_mut(&number)) {
                version.replaced = decided.replaced.and_then(renumber);
                version.withdrawal.clone_from(&decided.withdrawal);
                version.canary_since = decided.canary_since;
            }
        }
        for file in &newer.files {
            self.note_file(&file.digest, file.is_superseded);
        }
    }

    /// A host's deployment wins if it is newer than every version that this host has not seen. It never undoes a
    /// rollback, a trial or a retirement.
    fn yields_to(&self, own: &Self, deployed: &StoredVersion) -> bool {
        let is_declined = self.overrides_folder() && self.number_of(&deployed.digest).is_some();
        let mut unseen = self.versions.values().filter(|version| own.number_of(&version.digest).is_none());
        !is_declined && !self.is_retired && self.trial.is_none() && unseen.all(|version| version.at < deployed.at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::FilePolicy;

    /// Each letter is a version, and later letters are newer. An upper-case one is deployed, and the others are files.
    fn release(history: &str) -> Release {
        let mut release = Release::default();
        for letter in history.chars() {
            let digest = letter.to_ascii_lowercase();
            let at = Timestamp(u32::from(digest).into());
            let version = StoredVersion { digest: digest.to_string(), at, ..StoredVersion::default() };
            if letter.is_uppercase() {
                let number = release.add(version);
                release.make_live(number, LiveSource::Command, at);
            } else {
                release.add_file(version, None, FilePolicy::Replace);
            }
        }
        release
    }

    #[test]
    fn catching_up_takes_over_a_rollback_a_retirement_and_a_trial() {
        const NOW: Timestamp = Timestamp(1_000);
        let changes: [fn(&mut Release); 3] = [
            |it| it.switch(1, LiveSource::Command, NOW),
            |it| it.retire(NOW),
            |it| it.start_trial(1, false, "10%".parse().unwrap(), NOW),
        ];
        for earlier in changes {
            for later in changes {
                let mut outdated = release("aBC");
                earlier(&mut outdated);
                let mut newer = release("BC");
                later(&mut newer);
                outdated.catch_up_with(&newer, NOW);
                let serving = |it: &Release| Vec::from_iter(it.compared_versions().map(|it| it.digest.clone()));
                assert_eq!((serving(&outdated), outdated.is_retired), (serving(&newer), newer.is_retired));
            }
        }
    }

    #[test]
    fn the_newest_deployment_serves_unless_the_group_has_rolled_it_back() {
        for (group, own, live) in [
            ("", "aB", "b"),
            ("aB", "aC", "c"),
            ("aC", "aB", "c"),
            ("aBCB", "aBC", "b"),
            ("a", "aB", "b"),
            ("ab", "abA", "a"),
            ("c", "aB", "c"),
            ("B", "a", "b"),
        ] {
            let mut merged = release(group);
            merged.merge(&release(own), Timestamp(0));
            assert_eq!(merged.live_version().unwrap().digest, live, "{own} joins {group}");
            assert!(merged.overrides_folder() && !merged.is_new_file("a", Some("a")), "{own} joins {group}");
            assert!(release(own).versions.values().all(|version| merged.number_of(&version.digest).is_some()));
            let once = merged.clone();
            merged.merge(&release(own), Timestamp(0));
            assert_eq!(merged, once);
        }
    }
}

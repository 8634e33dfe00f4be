//! Decides which version of a handler serves, from the handlers folder and the record. No I/O.
//!
//! A host serves its own file until a command first chooses a version. From then on the record decides, and a file
//! matters only through the record: see [`Release::yields_to_file`].

use sprag_core::ids::Digest;

use crate::record::{LiveSource, Release, StoredTrial};

/// What the handlers folder has for one handler.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct FolderEntry {
    /// The content that the watcher has loaded. A refused replacement does not change it.
    pub(crate) loaded: Option<Digest>,
    /// The roster retires the content that the file has now.
    pub(crate) is_retired: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum ServingChoice {
    /// The handler has neither a loaded file nor a deployed version.
    Nothing,
    /// This host's own file.
    File(Digest),
    /// Nothing, until the file changes or is restored.
    RetiredFile,
    /// The record's versions, on all hosts.
    Stored(StoredChoice),
    /// Nothing on any host, whatever its file is.
    RetiredRelease,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct StoredChoice {
    /// The handler's endpoints wait while there is none.
    pub(crate) live: Option<u32>,
    pub(crate) trial: Option<StoredTrial>,
    /// A canary has been given sessions, which must not run on the live version. A host that cannot load the candidate
    /// therefore serves neither.
    pub(crate) needs_candidate: bool,
    /// `None` without a loaded file.
    pub(crate) file: Option<FileRole>,
}

/// How the loaded file relates to the versions that the record has chosen.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum FileRole {
    Live,
    Candidate(StoredTrial),
    Superseded(LiveSource),
}

impl ServingChoice {
    /// Whether the record has decided, and not the folder.
    pub(crate) fn is_from_record(&self) -> bool {
        matches!(self, Self::Stored(_) | Self::RetiredRelease)
    }
}

/// What serves for one handler. `release` is its entry in the record.
pub(crate) fn decide(folder: FolderEntry, release: Option<&Release>) -> ServingChoice {
    let Some(release) = release.filter(|release| release.overrides_folder()) else {
        return match folder.loaded {
            Some(digest) => ServingChoice::File(digest),
            None if folder.is_retired => ServingChoice::RetiredFile,
            None => ServingChoice::Nothing,
        };
    };
    if release.is_retired {
        return ServingChoice::RetiredRelease;
    }
    ServingChoice::Stored(StoredChoice {
        live: release.live,
        trial: release.trial,
        needs_candidate: release.trial.is_some_and(|it| it.active_from.is_some() || it.earlier_percent.is_some()),
        file: folder.loaded.map(|digest| role_of(digest, release)),
    })
}

fn role_of(file: Digest, release: &Release) -> FileRole {
    let number = release.number_of(&file.to_string());
    match release.trial {
        Some(trial) if number == Some(trial.version) => FileRole::Candidate(trial),
        _ if number.is_some() && number == release.live => FileRole::Live,
        _ => FileRole::Superseded(release.source),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn digest(content: &str) -> Digest {
        Digest::of(content.as_bytes())
    }

    fn file(content: &str) -> FolderEntry {
        FolderEntry { loaded: Some(digest(content)), is_retired: false }
    }

    /// A release in its stored form. Its versions 1 and 2 have the contents `one` and `two`.
    fn release(mut fields: Value) -> Option<Release> {
        let version = |content| json!({ "digest": digest(content).to_string() });
        fields["versions"] = json!({ "1": version("one"), "2": version("two") });
        Some(serde_json::from_value(fields).unwrap())
    }

    fn with_trial(mut trial: Value) -> Option<Release> {
        trial["version"] = json!(2);
        trial["started_at"] = json!(10);
        trial["percent"] = json!(20.0);
        release(json!({ "source": "command", "live": 1, "trial": trial }))
    }

    fn describe(serving: ServingChoice) -> String {
        let choice = match serving {
            ServingChoice::Nothing => return "nothing".to_owned(),
            ServingChoice::File(served) => {
                let content = ["one", "two", "new"].into_iter().find(|content| digest(content) == served);
                return format!("file {}", content.unwrap());
            }
            ServingChoice::RetiredFile => return "retired file".to_owned(),
            ServingChoice::RetiredRelease => return "retired release".to_owned(),
            ServingChoice::Stored(choice) => choice,
        };
        let mut text = choice.live.map_or("no version".to_owned(), |live| format!("version {live}"));
        if let Some(trial) = choice.trial {
            let word = if choice.needs_candidate { "only with" } else { "and" };
            text += &format!(" {word} {:?} {}", trial.state(), trial.version);
        }
        match choice.file {
            None => text,
            Some(FileRole::Live) => text + ", file is live",
            Some(FileRole::Candidate(_)) => text + ", file is on trial",
            Some(FileRole::Superseded(source)) => format!("{text}, file yields to {source:?}"),
        }
    }

    #[test]
    fn the_folder_decides_until_a_command_has_chosen_a_version() {
        let no_file = FolderEntry::default();
        let retired_file = FolderEntry { loaded: None, is_retired: true };
        let recorded = release(json!({ "source": "folder", "live": 1 }));
        let deployed = release(json!({ "source": "command", "live": 1 }));
        let changed = release(json!({ "source": "changed-file", "live": 2 }));
        let retired = release(json!({ "source": "command", "live": 1, "is_retired": true }));
        let shadow = with_trial(json!({ "is_shadow": true }));
        let new_canary = with_trial(json!({ "is_shadow": false }));
        let active_canary = with_trial(json!({ "is_shadow": false, "active_from": 20 }));
        let resized_canary = with_trial(json!({ "is_shadow": false, "earlier_percent": 5.0 }));
        let table = [
            (no_file, &None, "nothing"),
            (file("one"), &None, "file one"),
            (retired_file, &None, "retired file"),
            // A recorded file is only history: each host serves its own.
            (no_file, &recorded, "nothing"),
            (file("two"), &recorded, "file two"),
            (retired_file, &recorded, "retired file"),
            (file("two"), &release(json!({ "live": 1 })), "file two"),
            // After a command, no file serves by itself.
            (no_file, &deployed, "version 1"),
            (retired_file, &deployed, "version 1"),
            (file("one"), &deployed, "version 1, file is live"),
            (file("two"), &deployed, "version 1, file yields to Command"),
            (file("new"), &deployed, "version 1, file yields to Command"),
            (no_file, &changed, "version 2"),
            (file("one"), &changed, "version 2, file yields to ChangedFile"),
            (file("two"), &changed, "version 2, file is live"),
            (file("new"), &release(json!({ "source": "command" })), "no version, file yields to Command"),
            // The record's retirement holds whatever the roster says.
            (no_file, &retired, "retired release"),
            (retired_file, &retired, "retired release"),
            (file("one"), &retired, "retired release"),
            // A candidate is needed once it has been given sessions.
            (file("two"), &shadow, "version 1 and Shadow 2, file is on trial"),
            (file("one"), &new_canary, "version 1 and Canary 2, file is live"),
            (no_file, &active_canary, "version 1 only with Canary 2"),
            (file("two"), &resized_canary, "version 1 only with Canary 2, file is on trial"),
        ];
        for (folder, release, expected) in table {
            let serving = decide(folder, release.as_ref());
            assert_eq!(describe(serving), expected, "{folder:?} with {release:?}");
            assert_eq!(serving.is_from_record(), expected.contains("version") || expected == "retired release");
        }
    }
}

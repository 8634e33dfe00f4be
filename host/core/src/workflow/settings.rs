//! The values in `env` and `config` that a workflow's function has read, and which of them its names were first used with.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::{journal::chain, protocol::OperationId};
use crate::ids::Digest;

/// Every turn rewrites the names, which can come from a message. Further or longer ones count as their whole table.
const MAX_READS: usize = 100;
const MAX_NAME: usize = 200;

/// What a function can read of its handler's configuration. This is a stored format.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Setting {
    Variable(String),
    AllVariables,
    /// The variables that are not secrets. It stands for the reads of a component that does not report them.
    WrittenVariables,
    Config(String),
    AllConfig,
}

impl fmt::Display for Setting {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Variable(name) => write!(formatter, "`{name}` in `env`"),
            Self::AllVariables | Self::WrittenVariables => formatter.write_str("a value in `env`"),
            Self::Config(key) => write!(formatter, "`{key}` in `config`"),
            Self::AllConfig => formatter.write_str("a value in `config`"),
        }
    }
}

/// Digests of a handler's values, and the settings that one instance of a function has read outside steps.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    digests: Arc<BTreeMap<Setting, u64>>,
    reads: Arc<BTreeSet<Setting>>,
}

impl Settings {
    /// `secrets` are the variables whose values are not written in the configuration.
    pub fn new(
        variables: &BTreeMap<String, String>,
        secrets: &BTreeSet<String>,
        config: &BTreeMap<String, String>,
    ) -> Self {
        let mut digests = BTreeMap::new();
        let mut add = |setting: Setting, name: &str, value: &str| {
            // Only 16 bits of a value count, so that no number of records can confirm a guess of a secret.
            let fingerprint = &Digest::of(value.trim().as_bytes()).0[..2];
            let digest = digests.entry(setting).or_default();
            *digest = chain(*digest, [fingerprint, name.as_bytes()].concat());
        };
        for (name, value) in variables {
            add(Setting::Variable(name.clone()), name, value);
            add(Setting::AllVariables, name, value);
            if !secrets.contains(name) {
                add(Setting::WrittenVariables, name, value);
            }
        }
        for (key, value) in config {
            add(Setting::Config(key.clone()), key, value);
            add(Setting::AllConfig, key, value);
        }
        Self { digests: Arc::new(digests), reads: Arc::default() }
    }

    pub fn note_read(&mut self, setting: Setting) {
        if self.reads.contains(&setting) {
            return;
        }
        let has_room = |name: &str| self.reads.len() < MAX_READS && name.len() <= MAX_NAME;
        let setting = match setting {
            Setting::Variable(name) if !has_room(&name) => Setting::AllVariables,
            Setting::Config(key) if !has_room(&key) => Setting::AllConfig,
            setting => setting,
        };
        Arc::make_mut(&mut self.reads).insert(setting);
    }

    /// Zero if there is no such value.
    fn digest(&self, setting: &Setting) -> u64 {
        self.digests.get(setting).copied().unwrap_or_default()
    }
}

/// The settings that a workflow's function has read. This is a stored format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SettingsLog(Vec<WatchedSetting>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct WatchedSetting {
    setting: Setting,
    /// In the last turn.
    digest: u64,
    /// Earlier digests, each under the last operation that introduced a name with it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    earlier: BTreeMap<OperationId, u64>,
}

impl SettingsLog {
    /// `last_new_name` is the journal's last operation that has introduced a name.
    pub(super) fn update(&mut self, settings: &Settings, last_new_name: Option<OperationId>) {
        let Some(last_new_name) = last_new_name else { return self.0.clear() };
        for watched in &mut self.0 {
            let digest = settings.digest(&watched.setting);
            if watched.digest != digest {
                watched.earlier.entry(last_new_name).or_insert(watched.digest);
                watched.digest = digest;
            }
        }
    }

    pub(super) fn add_reads(&mut self, settings: &Settings) {
        for setting in settings.reads.iter() {
            if !self.0.iter().any(|watched| watched.setting == *setting) {
                let digest = settings.digest(setting);
                self.0.push(WatchedSetting { setting: setting.clone(), digest, earlier: BTreeMap::new() });
            }
        }
    }

    /// A setting whose value differs from the one with which this operation was opened.
    pub(super) fn find_change_since(&self, id: OperationId) -> Option<&Setting> {
        let has_changed = |watched: &&WatchedSetting| {
            watched.earlier.range(id..).next().is_some_and(|(_, digest)| *digest != watched.digest)
        };
        self.0.iter().find(has_changed).map(|watched| &watched.setting)
    }

    /// Identifies the current values of the settings that have changed. Without `key`, it reveals nothing about them.
    pub(super) fn digest_changes(&self, key: &str) -> u64 {
        let changed = self.0.iter().filter(|watched| watched.earlier.values().any(|digest| *digest != watched.digest));
        changed.fold(0, |digest, watched| chain(digest, format!("{key} {}", watched.digest).into()))
    }

    pub(super) fn accept_changes(&mut self) {
        self.0.iter_mut().for_each(|watched| watched.earlier.clear());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variable(name: &str) -> Setting {
        Setting::Variable(name.to_owned())
    }

    fn settings(regions: &str, key: &str) -> Settings {
        let variables = [("REGIONS".to_owned(), regions.to_owned()), ("KEY".to_owned(), key.to_owned())];
        Settings::new(&variables.into(), &["KEY".to_owned()].into(), &BTreeMap::new())
    }

    fn log_after(reads: impl IntoIterator<Item = Setting>) -> SettingsLog {
        let mut settings = settings("eu,us", "a");
        reads.into_iter().for_each(|setting| settings.note_read(setting));
        let mut log = SettingsLog::default();
        log.add_reads(&settings);
        log
    }

    #[test]
    fn a_restored_value_affects_only_the_names_that_were_introduced_meanwhile() {
        let mut log = log_after([variable("REGIONS")]);
        log.update(&settings("us,eu", "a"), Some(1));
        assert_eq!([1, 2].map(|id| log.find_change_since(id).is_some()), [true, false]);
        log.update(&settings("eu,us", "a"), Some(2));
        assert_eq!([1, 2, 3].map(|id| log.find_change_since(id).is_some()), [false, true, false]);
    }

    #[test]
    fn a_change_counts_only_for_the_reads_that_cover_it() {
        let cases = [
            (variable("KEY"), true),
            (Setting::AllVariables, true),
            (variable("REGIONS"), false),
            (Setting::WrittenVariables, false),
            (Setting::Config("KEY".to_owned()), false),
        ];
        for (read, counts) in cases {
            let mut log = log_after([read.clone()]);
            log.update(&settings("eu,us", "b"), Some(1));
            assert_eq!(log.find_change_since(1), counts.then_some(&read));
        }
    }

    #[test]
    fn too_many_names_count_as_their_table() {
        let mut log = log_after((0..2 * MAX_READS).map(|number| variable(&number.to_string())));
        assert_eq!(log.0.len(), MAX_READS + 1);
        log.update(&settings("eu,us", "b"), Some(1));
        assert_eq!(log.find_change_since(1), Some(&Setting::AllVariables));
    }

    #[test]
    fn many_wrong_guesses_have_the_digest_of_a_secret_whatever_the_other_values_are() {
        let is_alike = |guess: &String| settings("eu", guess).digests == settings("eu", "hunter2").digests;
        let guess = (0..1_000_000).map(|number: u32| number.to_string()).find(is_alike).expect("16 bits collide");
        assert_eq!(settings("us", &guess).digests, settings("us", "hunter2").digests);
    }
}

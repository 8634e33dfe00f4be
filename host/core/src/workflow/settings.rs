//! Digests of a handler's environment variables, and which of them a workflow's names were first used with.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{journal::chain, protocol::OperationId};
use crate::ids::Digest;

/// The digests of a handler's variables. Each is zero if there is no such variable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Settings {
    /// Of the values that are written in the configuration.
    pub(super) written: u64,
    /// Of the values from anywhere else, such as an `env:` or `file:` reference.
    pub(super) referenced: u64,
}

impl Settings {
    /// `references` are the names whose values are not written in the configuration.
    pub fn new(variables: &BTreeMap<String, String>, references: &BTreeSet<String>) -> Self {
        let mut settings = Self::default();
        for (name, value) in variables {
            // Only 16 bits of a value count, so that no number of records can confirm a guess of a secret.
            let fingerprint = &Digest::of(value.trim().as_bytes()).0[..2];
            let digest = if references.contains(name) { &mut settings.referenced } else { &mut settings.written };
            *digest = chain(*digest, [fingerprint, name.as_bytes()].concat());
        }
        settings
    }
}

/// The settings of a workflow's turns. This is a stored format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SettingsLog {
    /// As in the [`Settings`] of the last turn.
    written: u64,
    referenced: u64,
    /// Earlier values of `written`, each under the last operation that introduced a name with it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    earlier: BTreeMap<OperationId, u64>,
    /// The last operation that introduced a name before a reference changed, until the host has warned about that.
    #[serde(skip_serializing_if = "Option::is_none")]
    before_new_reference: Option<OperationId>,
}

impl SettingsLog {
    pub(super) fn new(settings: Settings) -> Self {
        Self { written: settings.written, referenced: settings.referenced, ..Self::default() }
    }

    /// `last_new_name` is the journal's last operation that has introduced a name.
    pub(super) fn update(&mut self, settings: Settings, last_new_name: Option<OperationId>) {
        let Some(last_new_name) = last_new_name else {
            *self = Self::new(settings);
            return;
        };
        if self.written != settings.written {
            self.earlier.entry(last_new_name).or_insert(self.written);
            self.written = settings.written;
        }
        if self.referenced != settings.referenced {
            self.before_new_reference = Some(last_new_name);
            self.referenced = settings.referenced;
        }
    }

    /// Whether the written values differ from those with which this operation was opened.
    pub(super) fn has_written_changed_since(&self, id: OperationId) -> bool {
        self.earlier.range(id..).next().is_some_and(|(_, written)| *written != self.written)
    }

    pub(super) fn has_reference_changed_since(&self, id: OperationId) -> bool {
        self.before_new_reference.is_some_and(|last| id <= last)
    }

    pub(super) fn renumber(&mut self, new_id: impl Fn(OperationId) -> OperationId) {
        self.earlier = self.earlier.iter().map(|(id, written)| (new_id(*id), *written)).collect();
        self.before_new_reference = self.before_new_reference.map(new_id);
    }

    pub(super) fn accept_written(&mut self) {
        self.earlier.clear();
    }

    pub(super) fn accept_references(&mut self) {
        self.before_new_reference = None;
    }
}

#[cfg(test)]
mod tests {
    use super::{Settings, SettingsLog};

    fn settings(regions: &str, key: &str) -> Settings {
        let variables = [("REGIONS".to_owned(), regions.to_owned()), ("KEY".to_owned(), key.to_owned())];
        Settings::new(&variables.into(), &["KEY".to_owned()].into())
    }

    #[test]
    fn a_restored_value_affects_only_the_names_that_were_introduced_meanwhile() {
        let mut log = SettingsLog::new(settings("eu,us", "a"));
        log.update(settings("us,eu", "a"), Some(1));
        assert_eq!([1, 2].map(|id| log.has_written_changed_since(id)), [true, false]);
        log.update(settings("eu,us", "a"), Some(2));
        assert_eq!([1, 2, 3].map(|id| log.has_written_changed_since(id)), [false, true, false]);
        assert!(!log.has_reference_changed_since(1));
    }

    #[test]
    fn many_wrong_guesses_have_the_digest_of_a_secret_whatever_the_other_values_are() {
        let is_alike = |guess: &String| settings("eu", guess) == settings("eu", "hunter2");
        let guess = (0..1_000_000).map(|number: u32| number.to_string()).find(is_alike).expect("16 bits collide");
        assert_eq!(settings("us", &guess), settings("us", "hunter2"));
    }
}

//! Explains each handler file that is not what this host serves.
//!
//! A stale file is normal after `sprag deploy`, and must not raise the alerts that watch the health checks. Only a new
//! file that was declined fails a check, because its author expects it to serve.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use sprag_core::ids::{Digest, HandlerName};
use sprag_runtime::{Registry, registry::UnloadedFile};

use crate::{
    claims::endpoints_of,
    record::{LiveSource, Release, ReleaseRecord},
    serving::{FileRole, FolderEntry, ServingChoice, decide},
};

pub(crate) struct FileNotices {
    registry: Arc<Registry>,
    folder: PathBuf,
    current: Mutex<BTreeMap<HandlerName, String>>,
    declined: Mutex<BTreeMap<HandlerName, String>>,
}

impl FileNotices {
    pub(crate) fn new(registry: Arc<Registry>, folder: PathBuf) -> Self {
        Self { registry, folder, current: Mutex::default(), declined: Mutex::default() }
    }

    pub(crate) fn get(&self, name: &HandlerName) -> Option<String> {
        self.current.lock().get(name).cloned()
    }

    /// The notices about files that may not replace a deployed version.
    pub(crate) fn declined(&self) -> BTreeMap<HandlerName, String> {
        self.declined.lock().clone()
    }

    /// Logs each new notice. `loaded` has the files that were offered to the record before it was last applied. Any
    /// other may yet go live.
    pub(crate) fn update(&self, record: &ReleaseRecord, loaded: &BTreeMap<HandlerName, Digest>) {
        let unloaded = self.registry.unloaded_files();
        let mut notices = BTreeMap::new();
        let mut declined = BTreeMap::new();
        for name in BTreeSet::from_iter(loaded.keys().chain(unloaded.keys())) {
            if endpoints_of(&self.registry, name).is_empty() {
                continue;
            }
            let path = self.folder.join(format!("{name}.wasm"));
            let file = HandlerFile {
                name: shell_word(name.as_str()),
                path: shell_word(&path.to_string_lossy()),
                release: record.get(name),
                serving: self.registry.get(name).map(|handler| handler.digest()),
            };
            let is_declined = |digest: &Digest| file.release.is_some_and(|it| it.has_declined(&digest.to_string()));
            let notice = match unloaded.get(name) {
                Some(state) => file.explain_unloaded(*state),
                None if loaded.get(name).is_some_and(is_declined) => {
                    declined.insert(name.clone(), explain_declined(&path));
                    Some(explain_declined(&path))
                }
                None => loaded.get(name).and_then(|digest| file.explain_loaded(*digest)),
            };
            if let Some(notice) = notice {
                notices.insert(name.clone(), notice);
            }
        }
        let mut current = self.current.lock();
        for (name, notice) in notices.iter().filter(|(name, notice)| current.get(*name) != Some(*notice)) {
            tracing::warn!(handler = %name, "{notice}");
        }
        *current = notices;
        *self.declined.lock() = declined;
    }
}

pub(crate) fn explain_declined(path: &Path) -> String {
    let path = shell_word(&path.to_string_lossy());
    format!(
        "{path} is not served, because a file never replaces the version that a deployment, promotion or rollback has \
         chosen; to serve the file, run `sprag deploy {path}`; otherwise remove it"
    )
}

/// Quotes the text if a shell would not take it as one word.
fn shell_word(text: &str) -> String {
    if text.chars().all(|character| character.is_alphanumeric() || "/._-".contains(character)) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

struct HandlerFile<'a> {
    name: String,
    path: String,
    release: Option<&'a Release>,
    /// What really serves. It differs from the decision while a version does not load.
    serving: Option<Digest>,
}

impl HandlerFile<'_> {
    fn number_of(&self, digest: Digest) -> Option<u32> {
        self.release?.number_of(&digest.to_string())
    }

    fn version(&self, digest: Digest) -> String {
        match self.number_of(digest) {
            Some(number) => format!("version {number} ({})", digest.short()),
            None => format!("digest {}", digest.short()),
        }
    }

    fn what_serves(&self) -> String {
        format!("this host serves {}", self.serving.map_or("no version".to_owned(), |digest| self.version(digest)))
    }

    /// The command that makes this content the live version.
    fn switch_to(&self, digest: Option<Digest>) -> String {
        match digest.and_then(|digest| self.number_of(digest)) {
            Some(number) => format!("`sprag rollback {} --to {number}`", self.name),
            None => format!("`sprag deploy {}`", self.path),
        }
    }

    fn retired(&self) -> String {
        let Self { name, path, .. } = self;
        format!(
            "{path} is not served, because the handler is retired; to undo that, run `sprag handlers restore {name}`"
        )
    }

    fn explain_unloaded(&self, state: UnloadedFile) -> Option<String> {
        let path = &self.path;
        let serves = self.what_serves();
        match state {
            UnloadedFile::Retired if self.serving.is_none() => Some(self.retired()),
            UnloadedFile::Retired => Some(format!(
                "{path} is not served, because it was retired; {serves}; to serve the file, run `sprag deploy {path}`"
            )),
            UnloadedFile::Refused => Some(format!(
                "{path} is not served, because it was refused; {serves}; `sprag handlers` shows the error; replace the \
                 file, or run `sprag deploy` with a working one"
            )),
            // The file no longer matters once the record decides.
            UnloadedFile::Missing if decide(FolderEntry::default(), self.release).is_from_record() => None,
            UnloadedFile::Missing => Some(format!(
                "{path} is gone, but {serves}; put the file back before a restart, or run `sprag handlers retire {}`",
                self.name
            )),
            UnloadedFile::Ignored(Some(digest)) if self.serving == Some(digest) => self.explain_loaded(digest),
            UnloadedFile::Ignored(digest) => Some(format!(
                "{path} is not served, because it was written after the start and `watch` is off; {serves}; to serve \
                 the file, {}run {}",
                if self.release.is_some_and(|it| it.source == LiveSource::Command) {
                    ""
                } else {
                    "restart the host or "
                },
                self.switch_to(digest)
            )),
        }
    }

    fn explain_loaded(&self, digest: Digest) -> Option<String> {
        let Self { name, path, .. } = self;
        let choice = match decide(FolderEntry { loaded: Some(digest), is_retired: false }, self.release) {
            ServingChoice::Stored(choice) => choice,
            ServingChoice::RetiredRelease => return Some(self.retired()),
            ServingChoice::Nothing | ServingChoice::File(_) | ServingChoice::RetiredFile => return None,
        };
        let file = format!("{path}, {},", self.version(digest));
        let serves = self.what_serves();
        let canary = choice.trial.filter(|trial| !trial.is_shadow);
        if self.serving == Some(digest) {
            return None;
        }
        let cause = match choice.file? {
            FileRole::Candidate(trial) => {
                let role = if trial.is_shadow { "a shadow".into() } else { format!("a canary for {}", trial.percent) };
                return Some(format!(
                    "{file} is only on trial, as {role}; {serves}; to serve it, run `sprag promote {name}`"
                ));
            }
            FileRole::Live => {
                return Some(format!("{file} is live, but {serves}; `sprag handlers history {name}` shows the error"));
            }
            FileRole::Superseded(LiveSource::ChangedFile) => "a host has loaded a newer file",
            FileRole::Superseded(_) => "a deployment, promotion or rollback has chosen the live version",
        };
        let canary = canary.map(|canary| format!(", and version {} as a canary", canary.version)).unwrap_or_default();
        let switch = self.switch_to(Some(digest));
        Some(format!("{file} is not served, because {cause}; {serves}{canary}; to serve the file, run {switch}"))
    }
}

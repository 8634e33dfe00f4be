//! Installs and updates a project's own copy of the SDK and of the contract.

use std::path::{Path, PathBuf};

use crate::files::{read, write};
use crate::sources::source_files;
use crate::stale_files::remove_stale_files;
use crate::{Error, Language, Project, contract, embedded};

/// The name of the directory in which a standalone project has its copy.
pub(crate) fn own_directory(language: Language) -> &'static str {
    if language == Language::Rust { "sprag-handler" } else { "sprag" }
}

pub(crate) fn own_copy(project: &Project) -> PathBuf {
    project.folder.join(own_directory(project.language))
}

pub(crate) fn install(project: &Path, language: Language) -> Result<(), Error> {
    let directory = project.join(own_directory(language));
    remove_stale_files(&directory, language)?;
    embedded::sdk_files(language).try_for_each(|(path, text)| write(&directory.join(path), text))
}

/// Overwrites the project's copy of the SDK and of the contract with the current ones.
pub(crate) fn update_sdk(project: &Project) -> Result<(), Error> {
    let directory = own_copy(project);
    if !directory.is_dir() || directory.is_symlink() {
        return Err(Error::Unsupported(format!(
            "cannot update the SDK of {}: {} is missing or a link; update the project that holds the SDK",
            project.name,
            directory.display()
        )));
    }
    install(&project.folder, project.language)?;
    update_world(project)
}

pub(crate) fn update_world(project: &Project) -> Result<(), Error> {
    let wit = project.folder.join("wit");
    if wit.is_dir() { update_wit(&wit) } else { Ok(()) }
}

/// Moves the worlds in a WIT directory, and its copy of the contract, to the current version.
pub(crate) fn update_wit(directory: &Path) -> Result<(), Error> {
    for file in source_files(directory)?.iter().filter(|file| file.extension().is_some_and(|it| it == "wit")) {
        let text = read(file)?;
        // An earlier copy of the HTTP interfaces lacks functions that `fetch` and the Python SDK call.
        if text.lines().next() == embedded::WASI_HTTP.lines().next() {
            write(file, embedded::WASI_HTTP)?;
            continue;
        }
        let is_contract = text.lines().any(|line| line.starts_with("package sprag:handler@"));
        write(file, &if is_contract { embedded::CONTRACT.to_owned() } else { contract::update(&text) })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared_sdk::SharedSdk;

    #[test]
    fn an_update_removes_stale_files_and_keeps_the_users_files() {
        let root = tempfile::tempdir().unwrap();
        let shared = SharedSdk { root: root.path().to_owned(), language: Language::JavaScript };
        let copies = [root.path().join("sprag"), shared.sources()];
        let old_sdk = [
            ("workflow.js", "import './workflow-execution.js';"),
            ("workflow-execution.js", "import './workflow-errors.js';"),
            ("workflow-errors.js", "import './workflow-execution.js';"),
            ("testing/workflow-turn.js", ""),
            ("testing/edition.js", ""),
            ("edition2026/workflow/execution.js", ""),
            ("index.js", "import 'sprag:handler/context@0.1.6';"),
        ];
        let own = [("workflow-helpers.js", "import './workflow-report.js';"), ("workflow-report.js", "// mine")];
        for copy in &copies {
            for (name, text) in old_sdk.iter().chain(&own) {
                write(&copy.join(name), text).unwrap();
            }
        }

        install(root.path(), Language::JavaScript).unwrap();
        shared.install().unwrap();

        for copy in &copies {
            assert!(!copy.join("edition2026").exists());
            assert!(!copy.join("testing/edition.js").exists());
            assert!(!copy.join("testing/workflow-turn.js").exists());
            assert!(!copy.join("workflow-execution.js").exists());
            assert!(!copy.join("workflow-errors.js").exists());
            for (name, text) in own {
                assert_eq!(read(&copy.join(name)).unwrap(), text);
            }
        }

        // Once the SDK is current, a file with the name of a removed one is the user's.
        write(&copies[0].join("pg/journal.js"), "// mine").unwrap();
        install(root.path(), Language::JavaScript).unwrap();
        assert!(copies[0].join("pg/journal.js").exists());
    }
}

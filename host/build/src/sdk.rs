//! Installs and updates a project's own copy of the SDK and of the contract.

use std::path::{Path, PathBuf};

use sprag_runtime::Edition;

use crate::embedded::{self, CONTRACTS, Contract};
use crate::files::{read, write};
use crate::moved_modules::remove_obsolete_files;
use crate::sources::source_files;
use crate::{Error, Language, Project};

/// The name of the directory in which a standalone project has its copy.
pub(crate) fn own_directory(language: Language) -> &'static str {
    if language == Language::Rust { "sprag-handler" } else { "sprag" }
}

pub(crate) fn own_copy(project: &Project) -> PathBuf {
    project.folder.join(own_directory(project.language))
}

pub(crate) fn install(project: &Path, language: Language, edition: Edition) -> Result<(), Error> {
    let directory = project.join(own_directory(language));
    remove_obsolete_files(&directory, language, edition)?;
    embedded::sdk_files(language, edition).try_for_each(|(path, text)| write(&directory.join(path), text))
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
    install(&project.folder, project.language, project.edition()?)?;
    update_world(project)
}

pub(crate) fn update_world(project: &Project) -> Result<(), Error> {
    let wit = project.folder.join("wit");
    if wit.is_dir() { update_wit(&wit, CONTRACTS[0]) } else { Ok(()) }
}

/// Moves the worlds in a WIT directory, and its copy of the contract, to this version.
pub(crate) fn update_wit(directory: &Path, (version, contract): Contract) -> Result<(), Error> {
    for file in source_files(directory)?.iter().filter(|file| file.extension().is_some_and(|it| it == "wit")) {
        let text = read(file)?;
        // An earlier copy of the HTTP interfaces lacks functions that `fetch` and the Python SDK call.
        if text.lines().next() == embedded::WASI_HTTP.lines().next() {
            write(file, embedded::WASI_HTTP)?;
            continue;
        }
        let update = |item: &str| {
            let versions = CONTRACTS.iter().filter(|_| item.contains("sprag:handler/"));
            versions.fold(item.to_owned(), |item, (other, _)| item.replace(other, version))
        };
        let is_contract = text.lines().any(|line| line.starts_with("package sprag:handler@"));
        write(file, &if is_contract { contract.to_owned() } else { text.split_inclusive(';').map(update).collect() })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared_sdk::SharedSdk;

    #[test]
    fn an_update_removes_the_moved_modules_and_keeps_the_users_files() {
        let root = tempfile::tempdir().unwrap();
        let shared = SharedSdk { root: root.path().to_owned(), language: Language::JavaScript };
        let copies = [root.path().join("sprag"), shared.sources()];
        let old_sdk = [
            ("workflow.js", "import './workflow-execution.js';"),
            ("workflow-execution.js", "import './workflow-errors.js';"),
            ("workflow-errors.js", "import './workflow-execution.js';"),
            ("testing/workflow-turn.js", ""),
        ];
        let own = [("workflow-helpers.js", "import './workflow-report.js';"), ("workflow-report.js", "// mine")];
        for copy in &copies {
            for (name, text) in old_sdk.iter().chain(&own) {
                write(&copy.join(name), text).unwrap();
            }
        }

        install(root.path(), Language::JavaScript, Edition::E2026).unwrap();
        shared.install(Edition::E2026).unwrap();

        for copy in &copies {
            assert!(copy.join("edition2026/workflow/execution.js").is_file());
            assert!(!copy.join("testing/workflow-turn.js").exists());
            assert!(!copy.join("workflow-execution.js").exists());
            assert!(!copy.join("workflow-errors.js").exists());
            for (name, text) in own {
                assert_eq!(read(&copy.join(name)).unwrap(), text);
            }
        }
    }
}

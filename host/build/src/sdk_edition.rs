//! Checks before a build that a project's SDK has the files that its edition needs.

use std::path::Path;

use sprag_runtime::Edition;

use crate::embedded::{self, CONTRACTS, EDITIONS_VERSION};
use crate::files::{has_text, write};
use crate::{Error, Progress, Project, Report, sdk, sdk_use};

/// Adds the code of edition 2026 to an unchanged copy of this release's SDK. Any other change is `--update-sdk`'s.
pub(crate) fn prepare(project: &Project, edition: Edition, report: Report<'_>) -> Result<(), Error> {
    let Some(frozen) = embedded::frozen_directory(project.language) else { return Ok(()) };
    let Some(directory) = sdk_use::sources(project) else { return Ok(()) };
    let name = &project.name;
    let frozen = directory.join(frozen);
    // Git leaves a directory behind that has ignored files, such as `__pycache__`.
    let has_frozen_code = embedded::frozen_files(project.language).any(|(path, _)| directory.join(path).is_file());
    match edition {
        Edition::E2026 if !knows_editions(project) || has_frozen_code => {}
        Edition::E2026 if is_current(&directory, project) => {
            report(Progress::Step(&format!("{name}: adding {} for edition 2026", frozen.display())));
            for (path, text) in embedded::frozen_files(project.language) {
                write(&directory.join(path), text)?;
            }
        }
        Edition::E2027 if knows_editions(project) => {
            if directory == sdk::own_copy(project) && !directory.is_symlink() && has_frozen_code {
                let unused = format!("edition 2027 does not use {}", frozen.display());
                report(Progress::Step(&format!("{name}: {unused}; `sprag build --update-sdk` removes it")));
            }
        }
        Edition::E2026 | Edition::E2027 => {
            return Err(Error::Unsupported(format!(
                "{name} has edition {edition}, which the SDK in {} lacks; run `sprag build --update-sdk`",
                directory.display()
            )));
        }
    }
    Ok(())
}

/// Earlier SDKs have only edition 2026, and no directory for it.
fn knows_editions(project: &Project) -> bool {
    let age = |version: &str| CONTRACTS.iter().position(|(known, _)| *known == version);
    age(sdk_use::contract(project).0) <= age(EDITIONS_VERSION)
}

fn is_current(directory: &Path, project: &Project) -> bool {
    // The manifest is adapted to the workspace.
    let mut files = embedded::sdk_files(project.language, Edition::E2027).filter(|(path, _)| *path != "Cargo.toml");
    files.all(|(path, text)| has_text(&directory.join(path), text))
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::Language;
    use crate::files::{read, remove};
    use crate::project::tests::folder;

    const PROJECTS: [(Language, &str, &str); 3] = [
        (Language::Rust, "Cargo.toml", "src/edition2026"),
        (Language::JavaScript, "package.json", "edition2026"),
        (Language::Python, "pyproject.toml", "_edition2026"),
    ];

    fn add(root: &Path, name: &str, language: Language) -> Project {
        Project::find(&crate::add_handler(root, name, language, false, &[]).unwrap().folder).unwrap().remove(0)
    }

    fn replace(file: PathBuf, from: &str, to: &str) {
        write(&file, &read(&file).unwrap().replace(from, to)).unwrap();
    }

    /// Returns what the build prints.
    fn prepare_build(project: &Project) -> Result<String, Error> {
        let mut output = String::new();
        prepare(project, project.edition()?, &mut |progress| output += &format!("{progress:?}"))?;
        Ok(output)
    }

    #[test]
    fn a_project_changes_its_edition_in_both_directions() {
        for (language, manifest, frozen) in PROJECTS {
            let root = folder(&[]);
            let project = add(root.path(), "orders", language);
            let frozen = sdk::own_copy(&project).join(frozen);
            assert_eq!(prepare_build(&project).unwrap(), "");
            assert!(!frozen.exists(), "{language}");

            replace(project.folder.join(manifest), "2027", "2026");
            assert!(prepare_build(&project).unwrap().contains("adding"));
            assert!(frozen.is_dir(), "{language}");
            assert_eq!(prepare_build(&project).unwrap(), "");

            replace(project.folder.join(manifest), "2026", "2027");
            assert!(prepare_build(&project).unwrap().contains("`sprag build --update-sdk` removes it"));
            crate::update_sdk(&project).unwrap();
            assert!(!frozen.exists(), "{language}");
        }
    }

    #[test]
    fn another_sdk_that_lacks_the_edition_needs_an_update() {
        for (language, manifest, frozen) in PROJECTS {
            let root = folder(&[]);
            let project = add(root.path(), "orders", language);
            let marker = sdk::own_copy(&project).join(embedded::contract_file(language));
            let assert_names_update = || {
                let error = prepare_build(&project).unwrap_err().to_string();
                assert!(error.contains("run `sprag build --update-sdk`"), "{error}");
            };
            replace(marker.clone(), embedded::VERSION, "@0.1.5");
            assert_names_update();
            replace(project.folder.join(manifest), "2027", "2026");
            assert_eq!(prepare_build(&project).unwrap(), "", "a released SDK has edition 2026");

            replace(marker, "@0.1.5", &format!("{} ", embedded::VERSION));
            assert_names_update();
            crate::update_sdk(&project).unwrap();
            assert!(sdk::own_copy(&project).join(frozen).is_dir(), "{language}");
            assert_eq!(prepare_build(&project).unwrap(), "");
        }
    }

    #[test]
    fn a_shared_sdk_has_edition_2026_while_one_of_its_handlers_does() {
        for (language, manifest, frozen) in PROJECTS {
            let root = folder(&[("sprag.toml", "")]);
            let old = add(root.path(), "old", language);
            let new = add(root.path(), "new", language);
            let frozen = sdk_use::sources(&new).unwrap().join(frozen);
            assert!(!frozen.exists(), "{language}");

            replace(old.folder.join(manifest), "2027", "2026");
            crate::update_sdk(&new).unwrap();
            assert!(frozen.is_dir(), "{language}");
            assert_eq!(prepare_build(&new).unwrap(), "");

            remove(&old.folder).unwrap();
            crate::update_sdk(&new).unwrap();
            assert!(!frozen.exists(), "{language}");
        }
    }
}

//! Decides which SDK a handler uses: its own copy, the repository's shared one, or one from elsewhere. Also
//! finds the version of its contract.

use std::fs;
use std::path::{Path, PathBuf};

use crate::embedded::{contract_file, import_line};
use crate::files::{json_file, mentions};
use crate::requirements::{Declared, Line, site_packages};
use crate::shared_sdk::{PACKAGE, SharedSdk, declares_shared_c, rewrite_imports};
use crate::{Error, Import, Language, Project, cargo, contract, sdk};

/// The shared SDK, if the handler uses it.
pub(crate) fn shared(project: &Project) -> Option<SharedSdk> {
    SharedSdk::find(&project.folder, project.language).filter(|_| expects_shared(project))
}

/// The directory with the files of the handler's own or shared SDK.
pub(crate) fn sources(project: &Project) -> Option<PathBuf> {
    let own = sdk::own_copy(project);
    if own.join(contract_file(project.language)).is_file() {
        return Some(own);
    }
    shared(project).map(|shared| shared.sources())
}

/// As [`contract::patch_of`], for the project's SDK. None if it has none, or one that the build cannot see.
pub(crate) fn sdk_patch(project: &Project) -> Option<u32> {
    let directory = sources(project).or_else(|| match project.language {
        Language::JavaScript => installed_npm_package(&project.folder),
        // The build reports an unreadable manifest.
        Language::Rust => cargo::sdk_path(&project.folder).ok()?.map(|path| project.folder.join(path)),
        Language::Python | Language::C => None,
    });
    contract::patch_of(&directory?, project.language)
}

/// Adds the fix to a JavaScript or Python build error about an interface that the project's world does not import.
pub(crate) fn explain_missing_import(mut error: Error) -> Error {
    let Error::Step { output, .. } = &mut error else { return error };
    let is_missing = |import: &Import| {
        let lacks = |javascript: &str, python: &str| {
            output.contains(&format!("Error loading module \"{javascript}"))
                || output.contains(&format!("cannot import name '{python}' from 'wit_world.imports'"))
        };
        lacks(&format!("sprag:handler/{import}@"), &import.to_string())
            || (*import == Import::Http && lacks("wasi:http/", "outgoing_handler"))
    };
    if let Some(import) = Import::ALL.into_iter().find(is_missing) {
        let line = import_line(import);
        output.push_str(&format!("\nTo use {import}, add `{line}` to the world in wit/world.wit."));
    }
    error
}

/// The `sprag-handler` that Node.js would load from this directory.
pub(crate) fn installed_npm_package(directory: &Path) -> Option<PathBuf> {
    directory.ancestors().find_map(|it| fs::canonicalize(it.join("node_modules").join(PACKAGE)).ok())
}

/// Whether the handler needs an SDK, has no copy, and gets none from elsewhere, such as a release package.
///
/// An unreadable manifest counts as no declaration here. The build reports it.
pub(crate) fn expects_shared(project: &Project) -> bool {
    let own = sdk::own_copy(project);
    if own.is_symlink() || own.join(contract_file(project.language)).is_file() {
        return false;
    }
    match project.language {
        Language::JavaScript => javascript_expects_shared(project),
        Language::Python => python_expects_shared(project),
        Language::Rust => cargo::expects_shared_sdk(&project.folder).unwrap_or(false),
        Language::C => c_expects_shared(project),
    }
}

fn entry_text(project: &Project) -> String {
    let entry = project.entry.as_ref().map(|entry| project.folder.join(entry));
    entry.and_then(|entry| fs::read_to_string(entry).ok()).unwrap_or_default()
}

fn javascript_expects_shared(project: &Project) -> bool {
    let package = SharedSdk::package_path(Language::JavaScript);
    if let Some(installed) = installed_npm_package(&project.folder)
        && !installed.ends_with(&package)
        // Yarn and pnpm install a copy of a `file:` dependency.
        && !mentions(&project.folder.join("package.json"), &package)
    {
        return false;
    }
    let manifest = json_file(&project.folder.join("package.json")).unwrap_or_default();
    let range = ["dependencies", "devDependencies"].iter().find_map(|field| manifest[field][PACKAGE].as_str());
    if let Some(range) = range {
        return range.contains(&package) || range.starts_with("workspace:") || !range.contains([':', '/']);
    }
    let depth = project.entry.as_ref().map_or(0, |entry| entry.iter().filter(|part| *part != ".").count() - 1);
    rewrite_imports(&entry_text(project), depth).contains(PACKAGE)
}

fn python_expects_shared(project: &Project) -> bool {
    let package = SharedSdk::package_path(Language::Python);
    for line in Declared::read(&project.folder).unwrap_or_default().lines {
        match line {
            Line::Local { directory, .. } if has_python_sdk(&directory) || has_python_sdk(&directory.join("src")) => {
                return directory.ends_with(&package);
            }
            Line::Text(text) if text.contains(&package) => return true,
            Line::Text(text) if text.replace('_', "-").contains(PACKAGE) => {
                return ![".whl", "@", "=="].iter().any(|source| text.contains(source));
            }
            Line::Local { .. } | Line::Text(_) => {}
        }
    }
    let is_installed = site_packages(&project.folder.join(".venv")).is_some_and(|it| has_python_sdk(&it));
    let entry = entry_text(project);
    let mut modules = entry.lines().filter_map(|line| line.strip_prefix("from ").or(line.strip_prefix("import ")));
    !is_installed && modules.any(|module| module.split([' ', '.', ',']).next() == Some("sprag"))
}

fn has_python_sdk(directory: &Path) -> bool {
    directory.join("sprag/__init__.py").is_file()
}

fn c_expects_shared(project: &Project) -> bool {
    let has_copy = project.sources("c").unwrap_or_default().iter().any(|file| file.ends_with("sprag.c"));
    let entry = project.folder.join("handler.c");
    !has_copy && (declares_shared_c(&project.folder) || mentions(&entry, "\"sprag/") || mentions(&entry, "<sprag/"))
}

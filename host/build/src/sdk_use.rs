//! Decides which SDK a handler uses: its own copy, the repository's shared one, or one from elsewhere.

use std::fs;
use std::path::{Path, PathBuf};

use crate::discover::mentions;
use crate::project::json_file;
use crate::python::site_packages;
use crate::requirements::{Declared, Line};
use crate::shared_sdk::{PACKAGE, SharedSdk};
use crate::{Language, Project, cargo, sdk, sdk_link};

/// The shared SDK, if the handler uses it.
pub(crate) fn shared(project: &Project) -> Option<SharedSdk> {
    SharedSdk::find(&project.folder, project.language).filter(|_| expects_shared(project))
}

/// The directory with the files of the handler's own or shared SDK.
pub(crate) fn sources(project: &Project) -> Option<PathBuf> {
    let own = sdk::own_copy(project);
    if own.join(sdk::contract_file(project.language)).is_file() {
        return Some(own);
    }
    shared(project).map(|shared| shared.sources())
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
    if own.is_symlink() || own.join(sdk::contract_file(project.language)).is_file() {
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
    sdk_link::rewrite_imports(&entry_text(project), depth).contains(PACKAGE)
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

/// C has no manifest, so the files for `make` and for editors serve as one.
pub(crate) fn declares_shared_c(directory: &Path) -> bool {
    let package = SharedSdk::package_path(Language::C);
    ["Makefile", "compile_flags.txt"].iter().any(|file| mentions(&directory.join(file), &package))
}

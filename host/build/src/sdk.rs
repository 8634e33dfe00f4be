//! The files of each SDK, which version a project has, and how a project's own copy is updated.

use std::fs;
use std::path::{Path, PathBuf};

use crate::component::write;
use crate::embedded::{self, CONTRACTS, Contract, FIRST_VERSION, import_line};
use crate::project::{read, source_files};
use crate::{Error, Import, Language, Project, sdk_use};

/// The name of the directory in which a standalone project has its copy.
pub(crate) fn own_directory(language: Language) -> &'static str {
    if language == Language::Rust { "sprag-handler" } else { "sprag" }
}

pub(crate) fn own_copy(project: &Project) -> PathBuf {
    project.folder.join(own_directory(project.language))
}

/// The file of an SDK that names the version of its contract.
pub(crate) fn contract_file(language: Language) -> &'static str {
    match language {
        Language::Rust => "wit/handler.wit",
        Language::JavaScript => "index.js",
        Language::Python => "__init__.py",
        Language::C => "bindings.c",
    }
}

macro_rules! test_host {
    ($sdk:literal, $directory:literal: $($name:literal,)*) => {
        &[$((
            concat!($directory, "/", $name),
            include_str!(concat!("../../../guests/", $sdk, "/", $directory, "/", $name)),
        )),*]
    };
}

/// The part of an SDK that only unit tests use.
fn test_host(language: Language) -> &'static [embedded::File] {
    match language {
        Language::Rust => test_host!("rust", "src/testing":
            "http.rs", "imports.rs", "mod.rs", "outgoing.rs", "run.rs", "sql.rs", "state.rs",
        ),
        Language::JavaScript => test_host!("javascript/sprag", "testing":
            "http.js", "imports.js", "index.d.ts", "index.js", "outgoing.js", "register.js", "resolve.js", "run.js",
            "sql.js", "state.js", "values.js", "content-coding.js", "bundle.js", "esbuild.js", "fetch.js", "network.js",
            "resolution.js",
        ),
        Language::Python => test_host!("python/sprag", "testing":
            "__init__.py", "_context.py", "_http.py", "_outgoing.py", "_run.py", "_sql.py", "_state.py", "_values.py",
            "_isolation.py",
            "bindings/componentize_py_async_support.py", "bindings/componentize_py_types.py", "bindings/wit_world.py",
            "_content_coding.py",
        ),
        Language::C => test_host!("c/sprag", "testing": "host.c", "testing.h",),
    }
}

pub(crate) fn files(language: Language) -> impl Iterator<Item = embedded::File> {
    let runtime = match language {
        Language::Rust => embedded::RUST,
        Language::JavaScript => embedded::JAVASCRIPT,
        Language::Python => embedded::PYTHON,
        Language::C => embedded::C,
    };
    runtime.iter().chain(test_host(language)).copied()
}

pub(crate) fn install(project: &Path, language: Language) -> Result<(), Error> {
    let directory = project.join(own_directory(language));
    files(language).try_for_each(|(path, text)| write(&directory.join(path), text))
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
    if wit.is_dir() { update_wit(&wit, CONTRACTS[0]) } else { Ok(()) }
}

/// Whether the project's SDK is newer than the first one, which expects a different build.
pub(crate) fn is_current(project: &Project) -> bool {
    contract(project).0 != FIRST_VERSION
}

/// The contract that the project's SDK was written for.
pub(crate) fn contract(project: &Project) -> Contract {
    let marker = sdk_use::sources(project).map(|sources| sources.join(contract_file(project.language)));
    // A project that keeps its SDK elsewhere says the version in its world; in Rust it need not have one.
    let text =
        marker.into_iter().chain([project.folder.join("wit/world.wit")]).find_map(|it| fs::read_to_string(it).ok());
    let [newest, .., first] = CONTRACTS;
    match text {
        Some(text) => CONTRACTS.into_iter().find(|(version, _)| text.contains(version)).unwrap_or(first),
        None if project.language == Language::Rust => newest,
        None => first,
    }
}

/// Adds the fix to a JavaScript or Python build error about an interface that the project's world does not import.
pub(crate) fn explain_missing_import(project: &Project, mut error: Error) -> Error {
    let Error::Step { output, .. } = &mut error else { return error };
    let is_missing = |import: &Import| {
        let (javascript, python) = match import {
            Import::Http => ("wasi:http/".to_owned(), "outgoing_handler".to_owned()),
            own => (format!("sprag:handler/{own}@"), own.to_string()),
        };
        output.contains(&format!("Error loading module \"{javascript}"))
            || output.contains(&format!("cannot import name '{python}' from 'wit_world.imports'"))
    };
    if let Some(import) = Import::ALL.into_iter().find(is_missing) {
        let line = import_line(import, contract(project).0);
        output.push_str(&format!("\nTo use {import}, add `{line}` to the world in wit/world.wit."));
    }
    error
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

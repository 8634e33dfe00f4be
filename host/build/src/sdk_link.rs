//! Edits a handler that has no copy of the SDK, so that its manifest, imports and tests use the shared one.
//!
//! `sprag new` and `sprag build --update-sdk` both do this. Repeating it changes nothing.

use std::fs;
use std::path::{Path, PathBuf};

use crate::discover::is_self_contained;
use crate::error::Doing;
use crate::files::{json_file, read, read_binary, remove, toml_file, toml_strings, write};
use crate::project::subdirectories;
use crate::shared_sdk::{DIRECTORY, PACKAGE, SharedSdk, rewrite_imports};
use crate::workspace::Kind;
use crate::{Error, Language, cargo, edit, embedded, npm, scaffold, sdk};

/// `workspace` is the kind of workspace that has both the handler and the SDK.
pub(crate) fn link(handler: &Path, shared: &SharedSdk, workspace: Option<Kind>) -> Result<(), Error> {
    let path = shared.package_from(handler);
    match shared.language {
        Language::JavaScript => link_javascript(handler, &path, workspace)?,
        Language::Python => link_python(handler, &path, workspace)?,
        Language::Rust => cargo::link_shared_sdk(handler, &path, workspace.is_some())?,
        Language::C => link_c(handler, &path)?,
    }
    // The build supplies the contract that the SDK needs.
    for file in [embedded::CONTRACT_FILE, embedded::WASI_HTTP_FILE] {
        remove_with_empty_parents(&handler.join("wit").join(file))?;
    }
    let own = format!("`{}/", sdk::own_directory(shared.language));
    let inner = if shared.sources() == shared.package() { "" } else { "sprag/" };
    change(&handler.join("README.md"), |text| text.replace(&format!("\n{own}"), &format!("\n`{path}/{inner}")))
}

/// Applies an edit to a file, if the file exists.
fn change(file: &Path, edit: impl FnOnce(&str) -> String) -> Result<(), Error> {
    if !file.is_file() {
        return Ok(());
    }
    // A source file in another encoding stays as it is. The compiler reports an import that no longer resolves.
    let Ok(text) = String::from_utf8(read_binary(file)?) else { return Ok(()) };
    let edited = edit(&text);
    if edited == text { Ok(()) } else { write(file, &edited) }
}

fn remove_with_empty_parents(file: &Path) -> Result<(), Error> {
    if !file.is_file() {
        return Ok(());
    }
    remove(file)?;
    for directory in file.ancestors().skip(1).take(2) {
        if fs::read_dir(directory).doing(|| format!("reading {}", directory.display()))?.next().is_none() {
            remove(directory)?;
        }
    }
    Ok(())
}

/// The handler's files with these extensions, including its tests, each with its depth below the handler.
fn files(handler: &Path, extensions: &[&str]) -> Result<Vec<(PathBuf, usize)>, Error> {
    let mut found = Vec::new();
    let mut pending = vec![(handler.to_owned(), 0)];
    while let Some((directory, depth)) = pending.pop() {
        let reading = || format!("reading {}", directory.display());
        for entry in fs::read_dir(&directory).doing(reading)? {
            let path = entry.doing(reading)?.path();
            if !path.is_symlink() && path.extension().is_some_and(|it| extensions.iter().any(|wanted| it == *wanted)) {
                found.push((path, depth));
            }
        }
        let is_own = |it: &PathBuf| !it.is_symlink() && !it.ends_with(DIRECTORY) && !is_self_contained(it);
        pending.extend(subdirectories(&directory)?.into_iter().filter(is_own).map(|it| (it, depth + 1)));
    }
    Ok(found)
}

fn add_by_hand(entry: &str, file: &Path) -> Error {
    Error::Unsupported(format!("cannot edit {}; add {entry} to its dependencies", file.display()))
}

fn link_javascript(handler: &Path, path: &str, workspace: Option<Kind>) -> Result<(), Error> {
    for (file, depth) in files(handler, &npm::SCRIPTS)? {
        change(&file, |source| rewrite_imports(source, depth))?;
    }
    let file = handler.join("package.json");
    // With a path, the tests run before the packages are installed.
    change(&file, |text| text.replace(" ./sprag/testing/", &format!(" {path}/testing/")))?;
    if !file.is_file() {
        return Ok(());
    }
    let manifest = json_file(&file)?;
    if ["dependencies", "devDependencies"].iter().any(|field| manifest[field][PACKAGE].is_string()) {
        return Ok(());
    }
    let entry = match workspace {
        Some(Kind::Pnpm) => format!(r#""{PACKAGE}": "workspace:*""#),
        Some(_) => format!(r#""{PACKAGE}": "*""#),
        None => format!(r#""{PACKAGE}": "file:{path}""#),
    };
    let text = read(&file)?;
    let edited = if manifest["dependencies"].is_null() {
        edit::json_add(&text, &[], &format!("\"dependencies\": {{\n    {entry}\n  }}"))
    } else {
        edit::json_add(&text, &["dependencies"], &entry)
    };
    write(&file, &edited.ok_or_else(|| add_by_hand(&entry, &file))?)
}

fn link_python(handler: &Path, path: &str, workspace: Option<Kind>) -> Result<(), Error> {
    let manifest = handler.join("pyproject.toml");
    let requirements = handler.join("requirements.txt");
    if !manifest.is_file() || toml_file(&manifest)?.get("project").is_none() {
        let text = if requirements.is_file() { read(&requirements)? } else { String::new() };
        // pip refuses a directory in a file that has hashes. The build finds the SDK without the line.
        if !text.contains(path) && !text.contains("--hash") {
            write(&requirements, &edit::append(&text, &format!("-e {path}\n")))?;
        }
    } else if workspace.is_some()
        && !toml_strings(&toml_file(&manifest)?, &["project", "dependencies"]).iter().any(|it| it.starts_with(PACKAGE))
    {
        let edited = edit::toml_add(&read(&manifest)?, &["project"], "dependencies", PACKAGE);
        write(&manifest, &edited.ok_or_else(|| add_by_hand(PACKAGE, &manifest))?)?;
    }
    change(&handler.join("pytest.ini"), |text| text.replace(" sprag/testing/bindings", &format!(" {path}")))?;
    scaffold::add_conftest(handler)
}

fn link_c(handler: &Path, path: &str) -> Result<(), Error> {
    for (file, depth) in files(handler, &["c", "h"])? {
        change(&file, |source| source.replace(&format!("\"{}sprag/", "../".repeat(depth)), "\"sprag/"))?;
    }
    change(&handler.join("Makefile"), |text| {
        let text = text.replace(" sprag/", " $(SDK)/sprag/").replace("\nSDK = .\n", &format!("\nSDK = {path}\n"));
        let is_defined = text.lines().any(|line| line.split([' ', '\t', '=', ':', '?']).next() == Some("SDK"));
        if is_defined || !text.contains("$(SDK)") {
            return text;
        }
        // Earlier releases wrote no `SDK` variable.
        format!("SDK = {path}\n{}", text.replace("\nCFLAGS = ", "\nCFLAGS = -I$(SDK) "))
    })?;
    // clangd reads this file.
    let flags = handler.join("compile_flags.txt");
    let text = if flags.is_file() { read(&flags)? } else { String::new() };
    if text.contains(path) { Ok(()) } else { write(&flags, &format!("-I{path}\n{text}")) }
}

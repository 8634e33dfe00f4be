//! The copy of the SDK in a project: which version it is, and how it is updated.

use std::fs;
use std::path::Path;

use crate::component::write;
use crate::embedded::{CONTRACT, FIRST_VERSION, VERSION};
use crate::project::{read, source_files};
use crate::{Error, Language, Project};

/// Whether the project has the SDK of the current contract. One with the first SDK is built as that SDK expects.
pub(crate) fn is_current(project: &Project) -> bool {
    let marker = match project.language {
        Language::Rust => "sprag-handler/wit/handler.wit",
        Language::JavaScript => "sprag/index.js",
        Language::Python => "sprag/__init__.py",
        Language::C => "sprag/bindings.c",
    };
    // A project that keeps its SDK elsewhere says the version in its world; in Rust it need not have one.
    let text = [marker, "wit/world.wit"].iter().find_map(|file| fs::read_to_string(project.folder.join(file)).ok());
    text.map_or(project.language == Language::Rust, |text| text.contains(VERSION))
}

/// Moves the worlds in a WIT directory, and its copy of the contract, to the current version.
pub(crate) fn update_wit(directory: &Path) -> Result<(), Error> {
    for file in source_files(directory)?.iter().filter(|file| file.extension().is_some_and(|it| it == "wit")) {
        let text = read(file)?;
        let update = |item: &str| {
            if item.contains("sprag:handler/") { item.replace(FIRST_VERSION, VERSION) } else { item.to_owned() }
        };
        let is_contract = text.lines().any(|line| line.starts_with("package sprag:handler@"));
        write(file, &if is_contract { CONTRACT.to_owned() } else { text.split_inclusive(';').map(update).collect() })?;
    }
    Ok(())
}

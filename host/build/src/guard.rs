//! Stops the build of a project that was written for the rules of edition 2026.
//!
//! Its code would compile under the current rules, but a cancellation would then skip its compensations. A project from
//! before contract 0.1.7 therefore needs the entry for edition 2027 in its manifest, with which its author confirms the
//! new rules. This module is needed until [`MIN_PATCH`] exceeds 6.

use std::fs;
use std::path::{Path, PathBuf};

use crate::contract::{UNAMBIGUOUS_PATCH, predates_current_rules};
use crate::discover::discover;
use crate::files::{json_file, read, toml_at, toml_file, write};
use crate::{Error, Language, Project, contract, edit, embedded, sdk, sdk_use};

/// The oldest contract whose SDKs build without an update.
const MIN_PATCH: u32 = 6;
const EDITION: &str = "2027";

pub(crate) fn check_build(project: &Project) -> Result<(), Error> {
    check_update(project)?;
    sdk_use::sdk_patch(project)
        .or_else(|| world_patch(project))
        .map_or(Ok(()), |patch| require_supported(project, patch))
}

/// A component in Rust or C has the contract of its bindings, which can come from a source that the build cannot see.
pub(crate) fn check_imports(project: &Project, imports: &[String]) -> Result<(), Error> {
    let Some(patch) = imports.iter().filter_map(|import| contract::first_patch(import)).min() else { return Ok(()) };
    if patch < UNAMBIGUOUS_PATCH {
        require_entry(project)?;
    }
    require_supported(project, patch)
}

/// Call this before the project's SDK or world is replaced, because nothing shows the project's age afterwards.
pub(crate) fn check_update(project: &Project) -> Result<(), Error> {
    if needs_entry(project) { require_entry(project) } else { Ok(()) }
}

/// Checks the handlers at and below `root` that `is_user` selects, and returns them. They share the SDK in `sdk`.
pub(crate) fn check_users(
    root: &Path,
    sdk: &Path,
    language: Language,
    is_user: impl Fn(&Project) -> bool,
) -> Result<Vec<Project>, Error> {
    if !predates_current_rules(sdk, language) {
        return Ok(Vec::new());
    }
    let discovery = discover(root)?;
    // A handler with an invalid manifest may be a user too.
    let mut users = discovery.handlers.into_iter().map(|(_, project)| project).collect::<Result<Vec<_>, _>>()?;
    users.extend(discovery.separate);
    users.retain(|project| project.language == language && is_user(project));
    let mut errors = users.iter().filter_map(|user| require_entry(user).err()).peekable();
    if errors.peek().is_none() {
        return Ok(users);
    }
    let errors: String = errors.map(|error| format!("\n\n{error}")).collect();
    Err(Error::Unsupported(format!(
        "the shared SDK in {} was not updated, because of its users:{errors}",
        sdk.display()
    )))
}

/// Gives a new handler the entry if it joins an earlier SDK, whose test host also reads the entry.
pub(crate) fn admit_new_handler(project: &Project) -> Result<(), Error> {
    if !needs_entry(project) {
        return Ok(());
    }
    let file = project.folder.join(manifest_name(project.language));
    let text = if file.is_file() { read(&file)? } else { String::new() };
    let value = format!("{EDITION:?}");
    let edited = match project.language {
        Language::Rust => edit::toml_set(&text, &["package", "metadata", "sprag"], "edition", &value),
        Language::Python => edit::toml_set(&text, &["tool", "sprag"], "edition", &value),
        Language::JavaScript => edit::json_add(&text, &[], &format!(r#""sprag": {{ "edition": {value} }}"#)),
        Language::C => Some(edit::append(&text, &format!("SPRAG_EDITION = {EDITION}\n"))),
    };
    write(&file, &edited.expect("the manifest was written from a template"))
}

fn needs_entry(project: &Project) -> bool {
    let own = sdk::own_copy(project);
    let has_own_copy = !own.is_symlink() && contract::patch_of(&own, project.language).is_some();
    // Any other SDK can have been replaced without this project, or have taken the place of its deleted copy.
    let world = world_patch(project).filter(|_| !has_own_copy);
    sdk_use::sdk_patch(project).into_iter().chain(world).any(|patch| patch < UNAMBIGUOUS_PATCH)
}

fn world_patch(project: &Project) -> Option<u32> {
    contract::first_patch(&fs::read_to_string(project.folder.join("wit/world.wit")).ok()?)
}

fn require_supported(project: &Project, patch: u32) -> Result<(), Error> {
    if patch >= MIN_PATCH {
        return Ok(());
    }
    Err(Error::Unsupported(format!(
        "{} uses sprag:handler@0.1.{patch}, and this release needs 0.1.{MIN_PATCH} or later; run \
         `sprag build --update-sdk`. If its SDK is an installed package, or it has none, upgrade the package or its \
         copy of handler.wit, and change the version in its world to {}",
        project.name,
        embedded::VERSION
    )))
}

fn require_entry(project: &Project) -> Result<(), Error> {
    let file = manifest(project);
    if file.is_file() && declared_edition(&file, project.language)?.is_some_and(|it| it.trim_matches('"') == EDITION) {
        return Ok(());
    }
    let (shield, entry) = match project.language {
        Language::Rust => (Some(".cancellable(false)"), r#"`edition = "2027"` under [package.metadata.sprag]"#),
        Language::JavaScript => (Some("{ cancellable: false }"), r#"`"sprag": { "edition": "2027" }`"#),
        Language::Python => (Some("cancellable=False"), r#"`edition = "2027"` under [tool.sprag]"#),
        Language::C => (None, "`SPRAG_EDITION = 2027`"),
    };
    let workflows = shield.map_or_else(String::new, |shield| {
        format!(
            " If it has workflows, first shield each compensation, such as a refund, with `{shield}`: after a \
             cancellation, an unshielded step no longer runs."
        )
    });
    Err(Error::Unsupported(format!(
        "{} was written for edition 2026, whose rules this release no longer has.{workflows} Check the changes that \
         docs/upgrade.md lists. Then add {entry} to {}, and run `sprag build --update-sdk`",
        project.name,
        file.display()
    )))
}

fn manifest_name(language: Language) -> &'static str {
    match language {
        Language::Rust => "Cargo.toml",
        Language::JavaScript => "package.json",
        Language::Python => "pyproject.toml",
        Language::C => "Makefile",
    }
}

/// The nearest manifest of the project's language, in its directory or above. Without one, the place for its own.
fn manifest(project: &Project) -> PathBuf {
    let name = manifest_name(project.language);
    let nearest = project.folder.ancestors().map(|directory| directory.join(name)).find(|file| file.is_file());
    nearest.unwrap_or_else(|| project.folder.join(name))
}

fn declared_edition(file: &Path, language: Language) -> Result<Option<String>, Error> {
    let in_toml = |keys: &[&str]| {
        let text = |value: &toml::Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        Ok(toml_at(&toml_file(file)?, keys).map(text))
    };
    match language {
        Language::Rust => in_toml(&["package", "metadata", "sprag", "edition"]),
        Language::JavaScript => Ok(json_file(file)?.pointer("/sprag/edition").map(ToString::to_string)),
        Language::Python => in_toml(&["tool", "sprag", "edition"]),
        Language::C => {
            let text = read(file)?;
            let value = text.lines().find_map(|line| line.strip_prefix("SPRAG_EDITION")?.split_once('='));
            Ok(value.map(|(_, year)| year.trim().to_owned()))
        }
    }
}

#[cfg(test)]
mod tests;

//! Rust handlers that are members of a Cargo workspace, or that share an SDK.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::files::{read, remove, toml_at, toml_file, write};
use crate::shared_sdk::{PACKAGE as SDK, SharedSdk, without_workspace};
use crate::workspace::{Kind, Workspace};
use crate::{Error, Language, Project, edit};

/// How the template depends on the project's own copy.
const OWN_PATH: &str = "path = \"sprag-handler\"";
const TEMPLATE: &str = include_str!("../templates/rust/Cargo.toml.in");

/// The workspace above a package that is not a workspace root itself.
pub(crate) fn enclosing_workspace(directory: &Path) -> Result<Option<Workspace>, Error> {
    if toml_file(&directory.join("Cargo.toml"))?.contains_key("workspace") {
        return Ok(None);
    }
    Ok(Workspace::above(directory, &[Kind::Cargo])?.filter(|workspace| !workspace.excludes(directory)))
}

/// The directories of the local packages that a package depends on, directly or not.
pub(crate) fn path_dependencies(directory: &Path) -> Result<BTreeSet<PathBuf>, Error> {
    let (mut found, mut pending) = (BTreeSet::new(), vec![directory.to_owned()]);
    while let Some(package) = pending.pop() {
        let manifest = toml_file(&package.join("Cargo.toml"))?;
        let targets = manifest.get("target").and_then(toml::Value::as_table).into_iter().flat_map(|it| it.values());
        let sections = targets.filter_map(toml::Value::as_table).chain([&manifest]);
        let tables = sections.flat_map(|it| ["dependencies", "build-dependencies"].map(|key| it.get(key)));
        for (name, dependency) in tables.filter_map(|table| table?.as_table()).flatten() {
            let path = match dependency.get("path").and_then(toml::Value::as_str) {
                Some(path) => Some(package.join(path)),
                None if dependency.get("workspace").is_some() => inherited_path(&package, name)?,
                None => None,
            };
            // A wrong path is Cargo's to report.
            if let Some(path) = path.and_then(|path| fs::canonicalize(path).ok())
                && path.join("Cargo.toml").is_file()
                && path != directory
                && found.insert(path.clone())
            {
                pending.push(path);
            }
        }
    }
    Ok(found)
}

/// The directory that `[workspace.dependencies]` gives for a package.
pub(crate) fn inherited_path(member: &Path, name: &str) -> Result<Option<PathBuf>, Error> {
    let root = enclosing_workspace(member)?.map_or_else(|| member.to_owned(), |workspace| workspace.root);
    let manifest = toml_file(&root.join("Cargo.toml"))?;
    let path = toml_at(&manifest, &["workspace", "dependencies", name, "path"]).and_then(toml::Value::as_str);
    Ok(path.map(|path| root.join(path)))
}

/// Cargo ignores a member's profiles, so the template's settings are passed for the keys that the workspace leaves unset.
pub(crate) fn profile_arguments(directory: &Path) -> Result<Vec<String>, Error> {
    let Some(workspace) = enclosing_workspace(directory)? else { return Ok(Vec::new()) };
    let manifest = toml_file(&workspace.manifest())?;
    let profile = TEMPLATE.lines().skip_while(|line| *line != "[profile.release]").skip(1);
    let settings = profile.map_while(|line| line.split_once(" = "));
    let unset = settings.filter(|(key, _)| toml_at(&manifest, &["profile", "release", key]).is_none());
    Ok(unset.map(|(key, value)| format!("--config=profile.release.{key}={value}")).collect())
}

/// Turns a new standalone project into a workspace member.
pub(crate) fn convert_to_member(directory: &Path) -> Result<(), Error> {
    let file = directory.join("Cargo.toml");
    let text = read(&file)?;
    write(&file, text.split("\n[profile.release]").next().unwrap_or(&text))?;
    remove(&directory.join("Cargo.lock"))
}

/// Makes a new member use the SDK that its workspace already lists.
pub(crate) fn inherit_sdk(directory: &Path) -> Result<(), Error> {
    let file = directory.join("Cargo.toml");
    write(&file, &read(&file)?.replace(OWN_PATH, "workspace = true"))?;
    remove(&directory.join(SDK))
}

/// The path in the package's dependency on the SDK, relative to the package unless it is inherited.
pub(crate) fn sdk_path(directory: &Path) -> Result<Option<PathBuf>, Error> {
    let manifest = toml_file(&directory.join("Cargo.toml"))?;
    let Some(dependency) = toml_at(&manifest, &["dependencies", SDK]) else { return Ok(None) };
    match dependency.get("path").and_then(toml::Value::as_str) {
        Some(path) => Ok(Some(PathBuf::from(path))),
        None if dependency.get("workspace").is_some() => inherited_path(directory, SDK),
        None => Ok(None),
    }
}

/// Whether the package's dependency on the SDK leads to the shared one, or to the place of an own copy.
pub(crate) fn expects_shared_sdk(directory: &Path) -> Result<bool, Error> {
    let shared = SharedSdk::package_path(Language::Rust);
    Ok(sdk_path(directory)?.is_some_and(|path| path == Path::new(SDK) || path.ends_with(shared)))
}

/// Replaces the dependency on an own copy with one on the shared SDK, which is at `path`.
pub(crate) fn link_shared_sdk(directory: &Path, path: &str, is_member: bool) -> Result<(), Error> {
    let file = directory.join("Cargo.toml");
    let manifest = toml_file(&file)?;
    let setting = |key: &str| toml_at(&manifest, &["dependencies", SDK, key]);
    if setting("path").and_then(toml::Value::as_str) != Some(SDK) {
        return Ok(());
    }
    // A member cannot turn off the default features of an inherited dependency.
    let can_inherit = is_member && setting("default-features").is_none();
    let source = if can_inherit { "workspace = true".to_owned() } else { format!("path = {path:?}") };
    let text = read(&file)?.replace(OWN_PATH, &source).replace("exclude = [\"sprag-handler\"]\n", "");
    let linked = edit::toml_remove(&text, &["dependencies", SDK], "package").filter(|text| {
        let has_own_path = |edited: &toml::Table| toml_at(edited, &["dependencies", SDK, "path"]) == Some(&SDK.into());
        text.parse().is_ok_and(|edited| !has_own_path(&edited))
    });
    let manual = || {
        format!("cannot edit {}; in its {SDK} dependency, replace `path` and `package` with `{source}`", file.display())
    };
    write(&file, &linked.ok_or_else(|| Error::Unsupported(manual()))?)
}

/// Cargo would link both crates, each with its own types and test host, and cannot substitute one for the other.
pub(crate) fn reject_second_sdk(project: &Project) -> Result<(), Error> {
    let packages = path_dependencies(&project.folder)?;
    let is_shared = |package: &&PathBuf| package.ends_with(SharedSdk::package_path(Language::Rust));
    let is_copy = |package: &&PathBuf| package.ends_with(SDK) && package.join("wit/handler.wit").is_file();
    if let Some(shared) = packages.iter().find(is_shared)
        && let Some(copy) = packages.iter().find(is_copy)
    {
        return Err(Error::Unsupported(format!(
            "{} depends on two copies of the SDK, {} and {}; delete the second, and run `sprag build --update-sdk`",
            project.name,
            shared.display(),
            copy.display()
        )));
    }
    Ok(())
}

/// A workspace cannot contain two packages with one name, so each member's copy of the SDK is named after the member.
pub(crate) fn rename_sdk(directory: &Path, handler: &str) -> Result<(), Error> {
    let file = directory.join("Cargo.toml");
    let manifest = toml_file(&file)?;
    let package = match toml_at(&manifest, &["dependencies", SDK, "package"]).and_then(toml::Value::as_str) {
        Some(package) => package.to_owned(),
        // The workspace's other members refer to this copy by its original name.
        None if toml_at(&manifest, &["dependencies", SDK, "path"]).is_none() => SDK.to_owned(),
        None => {
            let package = format!("{SDK}-{handler}");
            let edited = edit::toml_set(&read(&file)?, &["dependencies", SDK], "package", &format!("{package:?}"));
            let manual = || format!("add `package = {package:?}` to the {SDK} dependency in {}", file.display());
            write(&file, &edited.ok_or_else(|| Error::Unsupported(manual()))?)?;
            package
        }
    };
    fit_sdk(&directory.join(SDK), &package)
}

/// Makes a fresh copy of the SDK an ordinary member, whose own tests do not run with the workspace's.
pub(crate) fn fit_sdk(sdk: &Path, package: &str) -> Result<(), Error> {
    let file = sdk.join("Cargo.toml");
    let text = read(&file)?.replacen(&format!("name = {SDK:?}"), &format!("name = {package:?}"), 1);
    write(&file, &without_workspace(&text))
}

/// Adds the fix to Cargo's errors about standalone handlers that were moved into a workspace.
pub(crate) fn explain_sdk_conflict(mut error: Error) -> Error {
    let conflicts = ["multiple workspace roots", "package collision", "two packages named"];
    if let Error::Step { output, .. } = &mut error
        && conflicts.iter().any(|conflict| output.contains(conflict))
    {
        output.push_str(
            "\nTo make handlers members of a Cargo workspace, remove [workspace] from each handler's Cargo.toml, then \
             run `sprag build --update-sdk` at the root. It gives each copy of the SDK its own package name.",
        );
    }
    error
}

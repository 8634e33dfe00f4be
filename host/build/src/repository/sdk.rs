//! Puts the shared SDK into a repository and its workspaces, for a new handler or one that gives up its own copy.

use std::path::Path;

use super::edits::{Edits, package_named};
use crate::files::{toml_at, toml_file, write};
use crate::shared_sdk::{DIRECTORY, PACKAGE, SharedSdk};
use crate::sources::source_files;
use crate::workspace::{Kind, Workspace};
use crate::{Error, Language, Project, cargo, edit, guard, sdk, sdk_link, sdk_use};

/// Where the shared SDK of a handler is, or belongs. None if the workspace has the SDK from elsewhere.
pub(super) fn choose(
    handler: &Path,
    language: Language,
    repository: &Path,
    workspace: Option<&Workspace>,
) -> Result<Option<SharedSdk>, Error> {
    let shared = match workspace {
        // A workspace's members must be below its root.
        Some(workspace) => SharedSdk { root: workspace.root.clone(), language },
        None => SharedSdk::find(handler, language)
            .filter(|shared| !is_outside_checkout(&shared.root, repository))
            .unwrap_or_else(|| SharedSdk { root: repository.into(), language }),
    };
    if let Some(workspace) = workspace
        && has_other_sdk(workspace, &shared)?
    {
        return Ok(None);
    }
    let package = shared.package();
    // Git leaves ignored directories such as `__pycache__` behind when it removes the SDK. They are not sources.
    if !shared.exists() && package.exists() && !source_files(&package)?.is_empty() {
        return Err(Error::Unsupported(format!(
            "cannot put the shared SDK into {}, which holds other files; move them elsewhere",
            package.display()
        )));
    }
    Ok(Some(shared))
}

/// Whether `directory` is above the root of the repository's Git checkout, so that a clone would lack it.
fn is_outside_checkout(directory: &Path, repository: &Path) -> bool {
    let mut below = repository.ancestors().take_while(|it| *it != directory && it.starts_with(directory));
    below.any(|it| it.join(".git").exists())
}

fn has_other_sdk(workspace: &Workspace, shared: &SharedSdk) -> Result<bool, Error> {
    let path = SharedSdk::package_path(shared.language);
    let has_other_member = package_named(workspace, PACKAGE)?.is_some_and(|member| member != shared.package());
    let Some(table) = source_table(workspace.kind) else { return Ok(has_other_member) };
    let manifest = toml_file(&workspace.manifest())?;
    Ok(match toml_at(&manifest, &[table, &[PACKAGE]].concat()) {
        Some(source) if source.get("workspace").is_none() => {
            !source.get("path").and_then(toml::Value::as_str).is_some_and(|it| Path::new(it).ends_with(path))
        }
        // Cargo tells two packages of one name apart by their versions.
        _ => has_other_member && workspace.kind != Kind::Cargo,
    })
}

/// The table of the root manifest from which members inherit a dependency's source.
fn source_table(kind: Kind) -> Option<&'static [&'static str]> {
    match kind {
        Kind::Cargo => Some(&["workspace", "dependencies"]),
        Kind::Uv => Some(&["tool", "uv", "sources"]),
        Kind::Npm | Kind::Pnpm => None,
    }
}

/// Updates the shared SDK of a handler that has no copy, and makes the handler use it.
///
/// Returns false, and changes nothing, if the handler is not in a repository or has another SDK.
pub(crate) fn update_shared_sdk(project: &Project) -> Result<bool, Error> {
    let handler = &project.folder;
    let configured = handler.ancestors().skip(1).find(|it| it.join("sprag.toml").is_file());
    let existing = SharedSdk::find(handler, project.language);
    let Some(repository) = configured.or(existing.as_ref().map(|shared| shared.root.as_path())) else {
        return Ok(false);
    };
    if !sdk_use::expects_shared(project) {
        return Ok(false);
    }
    let member_of = |kinds| Ok::<_, Error>(Workspace::above(handler, kinds)?.filter(|it| it.has_member(handler)));
    let workspace = match project.language {
        Language::JavaScript => member_of(Kind::JAVASCRIPT)?,
        Language::Python => member_of(&[Kind::Uv])?,
        Language::Rust => cargo::enclosing_workspace(handler)?,
        Language::C => None,
    };
    let Some(shared) = choose(handler, project.language, repository, workspace.as_ref())? else { return Ok(false) };
    let is_user = |it: &Project| sdk_use::shared(it).is_some_and(|used| used.root == shared.root);
    let users = guard::check_users(&shared.root, &shared.sources(), shared.language, is_user)?;
    let mut edits = Edits::default();
    edits.register_sdk(&shared, workspace.as_ref())?;
    shared.install()?;
    for (file, text) in &edits.files {
        write(file, text)?;
    }
    // The directory of a single-file handler may hold anything.
    if project.path == *handler {
        sdk_link::link(handler, &shared, workspace.map(|workspace| workspace.kind))?;
    }
    users.iter().chain([project]).try_for_each(sdk::update_world)?;
    Ok(true)
}

impl Edits {
    /// Lets the members of `workspace` depend on the SDK by name, and keeps it out of other languages' workspaces.
    pub(super) fn register_sdk(&mut self, shared: &SharedSdk, workspace: Option<&Workspace>) -> Result<(), Error> {
        let directory = shared.root.join(DIRECTORY);
        let package = shared.package();
        let joins = |kind: Kind| workspace.is_some_and(|workspace| workspace.kind == kind);
        // Cargo's exclusions are prefixes. A path dependency would otherwise become a member and be linted as one.
        if let Some(cargo) = Workspace::above(&directory, &[Kind::Cargo])?
            && !cargo.excludes(&directory)
            && (joins(Kind::Cargo) || cargo.has_member(&directory) || cargo.has_member(&package))
        {
            self.exclude(&cargo, &directory)?;
        }
        if let Some(uv) = Workspace::above(&directory, &[Kind::Uv])? {
            if uv.has_member(&directory) {
                self.exclude(&uv, &directory)?;
            }
            if uv.has_member(&package) && shared.language != Language::Python {
                self.exclude(&uv, &package)?;
            }
        }
        let Some(workspace) = workspace else { return Ok(()) };
        if workspace.kind != Kind::Cargo {
            self.add_member(workspace, &package)?;
        }
        let file = workspace.manifest();
        if let Some(table) = source_table(workspace.kind)
            && toml_at(&toml_file(&file)?, &[table, &[PACKAGE]].concat()).is_none()
        {
            let source = match workspace.kind {
                Kind::Cargo => format!("{{ path = {:?} }}", SharedSdk::package_path(shared.language)),
                _ => "{ workspace = true }".to_owned(),
            };
            let add = |text: &str| edit::toml_set(text, table, PACKAGE, &source);
            self.edit(&file, &format!("the dependency {PACKAGE}"), add)?;
        }
        Ok(())
    }

    /// Adds the notes about a new handler's SDK. Call it before the SDK is installed.
    pub(super) fn explain_sdk(&mut self, shared: &SharedSdk, repository: &Path, is_member: bool) -> Result<(), Error> {
        let path = SharedSdk::package_path(shared.language);
        if shared.exists() {
            if !shared.is_up_to_date()? {
                self.notes.push(format!("{path} differs from this release's SDK; run `sprag build --update-sdk`"));
            }
        } else {
            let projects = crate::discover(repository)?.handlers.into_iter().filter_map(|(_, project)| project.ok());
            let has_copy = |it: &Project| it.language == shared.language && sdk::own_copy(it).is_dir();
            // Without its copy, the guard may no longer see that a project was written for other rules.
            for project in projects.filter(|it| has_copy(it) && guard::check_update(it).is_ok()) {
                self.notes.push(format!(
                    "{} has its own SDK; to use {path} instead, delete {} and run `sprag build --update-sdk`",
                    project.name,
                    sdk::own_copy(&project).display()
                ));
            }
        }
        let install = match shared.language {
            Language::JavaScript => "npm install",
            Language::Python => "pip install -r requirements.txt",
            Language::Rust | Language::C => return Ok(()),
        };
        if !is_member {
            self.notes.push(format!("run `{install}` in the handler's directory, so that your editor finds the SDK"));
        }
        Ok(())
    }
}

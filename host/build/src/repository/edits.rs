//! Prepares the changes to a repository's `sprag.toml`, `.gitignore` and workspace manifests, without writing them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::files::{json_file, not_readable, read, toml_at, toml_file, toml_strings};
use crate::scaffold::{SPRAG_TOML, fill};
use crate::workspace::{Kind, Workspace};
use crate::{Error, Import, discover, edit, embedded, git};

pub(super) const HOST_FILES: &str = "/handlers/*.wasm\n/.sprag\n";

#[derive(Default)]
pub(super) struct Edits {
    pub files: BTreeMap<PathBuf, String>,
    pub notes: Vec<String>,
}

impl Edits {
    pub(super) fn edit(
        &mut self,
        file: &Path,
        addition: &str,
        change: impl FnOnce(&str) -> Option<String>,
    ) -> Result<(), Error> {
        let text = self.files.remove(file).map_or_else(|| read(file), Ok)?;
        let unsupported = || {
            Error::Unsupported(format!(
                "cannot add {addition} to {}, because it writes that setting in an unusual form, such as an inline \
                 table; nothing was changed",
                file.display()
            ))
        };
        self.files.insert(file.to_owned(), change(&text).ok_or_else(unsupported)?);
        Ok(())
    }

    pub(super) fn configure(&mut self, file: &Path, name: &str, with: &[Import]) -> Result<(), Error> {
        let taken = |by: String| Error::Unsupported(format!("the name {name} is taken by {by}; choose another name"));
        let projects = discover(file.parent().expect("the file was joined to a directory"))?.handlers;
        if let Some((path, _)) = projects.iter().find(|(_, it)| it.as_ref().is_ok_and(|it| it.name == name)) {
            return Err(taken(format!("the handler in {}", path.display())));
        }
        let template = with_own_handler(&fill(SPRAG_TOML, name, with), name);
        // Declaring a first endpoint would remove the default one, which runs the existing handlers.
        let section = &template[template.find("[handler.").unwrap_or(0)..];
        if !file.exists() {
            self.files.insert(file.to_owned(), if projects.is_empty() { &template } else { section }.to_owned());
            return Ok(());
        }
        let existing: toml::Table = read(file)?.parse().map_err(|error| not_readable(file, &error))?;
        let entries = |kind: &str| existing.get(kind).and_then(toml::Value::as_array).cloned().unwrap_or_default();
        let name_of =
            |entry: &toml::Value| entry.get("name").and_then(toml::Value::as_str).unwrap_or_default().to_owned();
        let has = |kind: &&str| entries(kind).iter().any(|entry| name_of(entry).eq_ignore_ascii_case(name));
        let handler = toml_at(&existing, &["handler", name]).map(|_| "handler");
        if let Some(kind) = handler.or_else(|| ["endpoint", "queue", "topic"].into_iter().find(has)) {
            return Err(taken(format!("the {kind} {name:?} in {}", file.display())));
        }
        let sections = existing.get("handler").and_then(toml::Value::as_table).cloned().unwrap_or_default();
        for entry in entries("endpoint").iter().filter(|entry| entry.get("handlers").is_none()) {
            let endpoint = name_of(entry);
            // A generated endpoint keeps its one handler. Any other may also run prebuilt or deployed components.
            let is_standalone = matches!(&projects[..], [(_, Ok(project))] if project.name == endpoint)
                && entry.get("source").is_none()
                && sections.keys().all(|handler| *handler == endpoint);
            if is_standalone && with_own_handler(&read(file)?, &endpoint) != read(file)? {
                self.edit(file, "a `handlers` list", |text| Some(with_own_handler(text, &endpoint)))?;
                self.notes.push(format!("{endpoint:?} now runs only its own handler; add any other to its `handlers`"));
            } else {
                return Err(Error::Unsupported(format!(
                    "the endpoint {endpoint:?} in {} needs a `handlers` list before another is added; list the handlers \
                     that it runs, and try again",
                    file.display()
                )));
            }
        }
        let has_handlers = existing.contains_key("handler") || !projects.is_empty();
        let uses_default_endpoint = has_handlers && entries("endpoint").is_empty();
        let addition =
            if uses_default_endpoint { section } else { &template[template.find("[[endpoint]]").unwrap_or(0)..] };
        self.edit(file, &format!("the handler {name}"), |text| {
            Some(edit::append(text, addition)).filter(|text| text.parse::<toml::Table>().is_ok())
        })
    }

    /// The host runs at the repository's root, so its files appear there and not in the handler's directory.
    pub(super) fn ignore_host_files(&mut self, file: PathBuf) -> Result<(), Error> {
        let text = if file.exists() { read(&file)? } else { String::new() };
        if let Some(text) = git::with_patterns(&text, &Vec::from_iter(HOST_FILES.lines())) {
            self.files.insert(file, text);
        }
        Ok(())
    }

    pub(super) fn add_member(&mut self, workspace: &Workspace, directory: &Path) -> Result<(), Error> {
        let member = workspace.relative(directory).to_string_lossy();
        if !workspace.has_member(directory) {
            self.edit(&workspace.manifest(), &format!("the member {member}"), |text| match workspace.kind {
                Kind::Npm => {
                    let item = serde_json::Value::from(&*member).to_string();
                    let nested = edit::json_add(text, &["workspaces", "packages"], &item);
                    nested.or_else(|| edit::json_add(text, &["workspaces"], &item))
                }
                Kind::Pnpm => edit::yaml_add(text, "packages", &member),
                Kind::Uv | Kind::Cargo => edit::toml_add(text, workspace.kind.table(), "members", &member),
            })?;
        }
        Ok(())
    }

    pub(super) fn join(&mut self, workspace: &Workspace, directory: &Path, name: &str) -> Result<(), Error> {
        // A package manager refuses two members with one name.
        if let Some(other) = package_named(workspace, name)? {
            return Err(Error::Unsupported(format!(
                "the name {name} is taken by the package in {}; choose another name",
                other.display()
            )));
        }
        self.add_member(workspace, directory)?;
        let file = workspace.manifest();
        match workspace.kind {
            Kind::Npm => self.add_test_script(&file)?,
            Kind::Uv => self.add_to_dev_group(&file, name)?,
            Kind::Cargo if !workspace.root.join("Cargo.lock").exists() => {
                self.files.insert(workspace.root.join("Cargo.lock"), embedded::RUST_LOCK.to_owned());
            }
            Kind::Cargo | Kind::Pnpm => {}
        }
        if matches!(workspace.kind, Kind::Npm | Kind::Pnpm) {
            self.notes.push("run your package manager's `install` to add the package to the lock file".to_owned());
        }
        Ok(())
    }

    /// Cargo and uv refuse a directory that matches their member patterns but has no manifest of theirs.
    pub(super) fn exclude(&mut self, workspace: &Workspace, directory: &Path) -> Result<(), Error> {
        if matches!(workspace.kind, Kind::Npm | Kind::Pnpm) {
            return Ok(());
        }
        let path = workspace.relative(directory).to_string_lossy();
        let add = |text: &str| edit::toml_add(text, workspace.kind.table(), "exclude", &path);
        self.edit(&workspace.manifest(), &format!("the exclusion of {path}"), add)
    }

    fn add_test_script(&mut self, file: &Path) -> Result<(), Error> {
        const SCRIPT: &str = r#""test": "npm test --workspaces --if-present""#;
        const PLACEHOLDER: &str = r#""test": "echo \"Error: no test specified\" && exit 1""#;
        let manifest = json_file(file)?;
        if manifest["scripts"]["test"].is_string() && !read(file)?.contains(PLACEHOLDER) {
            return Ok(());
        }
        self.edit(file, "a test script", |text| match &manifest["scripts"] {
            serde_json::Value::Null => edit::json_add(text, &[], &format!("\"scripts\": {{ {SCRIPT} }}")),
            scripts if scripts["test"].is_null() => edit::json_add(text, &["scripts"], SCRIPT),
            _ => Some(text.replace(PLACEHOLDER, SCRIPT)),
        })
    }

    /// At a root that is a project itself, `uv run pytest` installs only that project's dependencies.
    fn add_to_dev_group(&mut self, file: &Path, name: &str) -> Result<(), Error> {
        let manifest = toml_file(file)?;
        let has_pytest =
            toml_strings(&manifest, &["dependency-groups", "dev"]).iter().any(|it| it.starts_with("pytest"));
        if !manifest.contains_key("project") {
            return Ok(());
        }
        self.edit(file, &format!("the development dependency {name}"), |text| {
            let add = |text: &str, item| edit::toml_add(text, &["dependency-groups"], "dev", item);
            let text = if has_pytest { add(text, name)? } else { add(&add(text, "pytest")?, name)? };
            edit::toml_set(&text, &["tool", "uv", "sources"], name, "{ workspace = true }")
        })
    }
}

/// Restricts the endpoint `name` to the handler of that name, if it is written as in the template.
fn with_own_handler(configuration: &str, name: &str) -> String {
    let newline = if configuration.contains("\r\n") { "\r\n" } else { "\n" };
    let endpoint = format!("[[endpoint]]{newline}name = {name:?}{newline}");
    configuration.replace(&endpoint, &format!("{endpoint}handlers = [{name:?}]{newline}"))
}

/// The directory of the workspace's package with this name.
pub(super) fn package_named(workspace: &Workspace, name: &str) -> Result<Option<PathBuf>, Error> {
    for directory in workspace.directories()? {
        let (file, table) = match workspace.kind {
            Kind::Npm | Kind::Pnpm => (directory.join("package.json"), None),
            Kind::Uv => (directory.join("pyproject.toml"), Some("project")),
            Kind::Cargo => (directory.join("Cargo.toml"), Some("package")),
        };
        let is_taken = file.is_file()
            && match table {
                None => json_file(&file)?["name"] == name,
                Some(table) => toml_at(&toml_file(&file)?, &[table, "name"]) == Some(&name.into()),
            };
        if is_taken {
            return Ok(Some(directory));
        }
    }
    Ok(None)
}

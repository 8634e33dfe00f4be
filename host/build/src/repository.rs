//! Adds a new handler to the repository around it: to its `sprag.toml`, and to its workspaces.

mod sdk;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Component, Path, PathBuf};

use crate::component::write;
use crate::project::{json_file, not_readable, read, toml_at, toml_file, toml_strings};
use crate::scaffold::{SPRAG_TOML, TSX, check_name, fill};
use crate::shared_sdk::python_range;
use crate::workspace::{Kind, Workspace};
use crate::{Doing, Error, Import, Language, cargo, discover, edit, embedded, git, new, new_typescript, sdk_link};

pub(crate) use self::sdk::update_shared_sdk;

const HOST_FILES: &str = "/handlers/*.wasm\n/.sprag\n";

/// The result of [`add_handler`].
#[derive(Debug)]
pub struct Added {
    pub folder: PathBuf,
    /// The repository's `sprag.toml`. None: the project is standalone and has its own.
    pub configuration: Option<PathBuf>,
    /// The files outside the project that were changed or created, and the shared SDK if it is new.
    pub changed: Vec<PathBuf>,
    /// What the author still has to do.
    pub notes: Vec<String>,
}

/// Creates a handler like [`new`]. Below a `sprag.toml`, or where a workspace expects members, it joins the repository.
///
/// A JavaScript `package` may have a scope, as in `@shop/orders`. All edits are prepared before anything is written.
pub fn add_handler(
    parent: &Path,
    package: &str,
    language: Language,
    is_typescript: bool,
    with: &[Import],
) -> Result<Added, Error> {
    let scoped = package.strip_prefix('@').and_then(|it| it.split_once('/')).filter(|(scope, _)| {
        let is_valid = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit() || "-_.".contains(letter);
        language == Language::JavaScript && !scope.is_empty() && scope.chars().all(is_valid)
    });
    let name = scoped.map_or(package, |(_, name)| name);
    check_name(name)?;
    let directory = resolve(parent)?.join(name);
    let configured = directory.ancestors().skip(1).find(|it| it.join("sprag.toml").is_file());
    let mut workspaces = Vec::new();
    for (kinds, of) in
        [(Kind::JAVASCRIPT, Language::JavaScript), (&[Kind::Uv], Language::Python), (&[Kind::Cargo], Language::Rust)]
    {
        // A workspace around the application may be unrelated to it, unless its patterns match the new directory.
        let workspace = Workspace::above(&directory, kinds)?.filter(|workspace| {
            let is_inside = configured.is_some_and(|root| workspace.root.starts_with(root));
            workspace.has_member(&directory) || (of == language && is_inside && !workspace.excludes(&directory))
        });
        workspaces.extend(workspace.map(|workspace| (workspace, of == language)));
    }
    let outermost = workspaces.iter().map(|(workspace, _)| workspace.root.as_path()).min();
    let configuration = configured.or(outermost).map(|root| root.join("sprag.toml"));

    let mut edits = Edits::default();
    if let Some(file) = &configuration {
        edits.configure(file, name, with)?;
        edits.ignore_host_files(file.with_file_name(".gitignore"))?;
    }
    for (workspace, is_member) in &workspaces {
        if *is_member { edits.join(workspace, &directory, name)? } else { edits.exclude(workspace, &directory)? }
    }
    let joined = workspaces.iter().find(|(_, is_member)| *is_member).map(|(workspace, _)| workspace);
    let mut shared = None;
    if let Some(root) = configuration.as_deref().and_then(Path::parent) {
        shared = sdk::choose(&directory, language, root, joined)?;
        if let Some(shared) = &shared {
            edits.register_sdk(shared, joined)?;
            edits.explain_sdk(shared, root, joined.is_some())?;
        }
    }

    let folder = if is_typescript { new_typescript(parent, name, with) } else { new(parent, name, language, with) }?;
    if scoped.is_some() {
        replace_text(
            &directory.join("package.json"),
            &format!("\"name\": {name:?}"),
            &format!("\"name\": {package:?}"),
        )?;
    }
    if configuration.is_some() {
        remove(&directory.join("sprag.toml"))?;
        remove(&directory.join("handlers"))?;
        replace_text(&directory.join(".gitignore"), HOST_FILES, "")?;
    }
    if let Some(workspace) = joined {
        convert_to_member(workspace, &directory, name)?;
    }
    let mut changed: Vec<PathBuf> = edits.files.keys().cloned().collect();
    if let Some(shared) = &shared {
        remove(&directory.join(crate::sdk::own_directory(language)))?;
        sdk_link::link(&directory, shared, joined.map(|workspace| workspace.kind))?;
        if !shared.exists() {
            shared.install()?;
            changed.push(shared.package());
        }
    } else if joined.is_some_and(|workspace| workspace.kind == Kind::Cargo) {
        cargo::inherit_sdk(&directory)?;
    }
    for (file, text) in &edits.files {
        write(file, text)?;
    }
    Ok(Added { folder, configuration, changed, notes: edits.notes })
}

/// The real path of a directory that may not exist yet.
fn resolve(directory: &Path) -> Result<PathBuf, Error> {
    let absolute =
        std::path::absolute(Path::new(".").join(directory)).doing(|| format!("reading {}", directory.display()))?;
    Ok(absolute.components().fold(PathBuf::new(), |mut path, part| {
        if part == Component::ParentDir {
            path.pop();
        } else {
            path.push(part);
        }
        fs::canonicalize(&path).unwrap_or(path)
    }))
}

pub(crate) fn remove(path: &Path) -> Result<(), Error> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    removed.doing(|| format!("removing {}", path.display()))
}

fn replace_text(file: &Path, from: &str, to: &str) -> Result<(), Error> {
    write(file, &read(file)?.replace(from, to))
}

fn convert_to_member(workspace: &Workspace, directory: &Path, name: &str) -> Result<(), Error> {
    match workspace.kind {
        Kind::Cargo => cargo::convert_to_member(directory),
        // A JavaScript handler's tests may import a shared package's TypeScript sources.
        Kind::Npm | Kind::Pnpm => replace_text(&directory.join("package.json"), "node --import", TSX),
        Kind::Uv => {
            let range = python_range(&workspace.root)?;
            let manifest = fill(include_str!("../templates/python/pyproject.toml.in"), name, &[]);
            write(&directory.join("pyproject.toml"), &manifest.replace("{{python}}", &range))
        }
    }
}

#[derive(Default)]
struct Edits {
    files: BTreeMap<PathBuf, String>,
    notes: Vec<String>,
}

impl Edits {
    fn edit(&mut self, file: &Path, addition: &str, change: impl FnOnce(&str) -> Option<String>) -> Result<(), Error> {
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

    fn configure(&mut self, file: &Path, name: &str, with: &[Import]) -> Result<(), Error> {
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
                self.notes.push(format!("the endpoint {endpoint:?} has no `handlers` list, so it also runs {name}"));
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
    fn ignore_host_files(&mut self, file: PathBuf) -> Result<(), Error> {
        let text = if file.exists() { read(&file)? } else { String::new() };
        if let Some(text) = git::with_patterns(&text, &Vec::from_iter(HOST_FILES.lines())) {
            self.files.insert(file, text);
        }
        Ok(())
    }

    fn add_member(&mut self, workspace: &Workspace, directory: &Path) -> Result<(), Error> {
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

    fn join(&mut self, workspace: &Workspace, directory: &Path, name: &str) -> Result<(), Error> {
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
    fn exclude(&mut self, workspace: &Workspace, directory: &Path) -> Result<(), Error> {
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
fn package_named(workspace: &Workspace, name: &str) -> Result<Option<PathBuf>, Error> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project::content_digest;
    use crate::project::tests::folder;

    fn add(root: &Path, path: &str, language: Language) -> Result<Added, Error> {
        let (parent, name) = path.rsplit_once('/').unwrap();
        add_handler(&root.join(parent), name, language, false, &[])
    }

    #[test]
    fn a_handler_joins_its_workspace_and_is_excluded_from_the_others() {
        let configuration = "# Ours\n[host]   # aligned\nconsole = '127.0.0.1:1'\n";
        let root = folder(&[
            ("sprag.toml", configuration),
            ("package.json", r#"{ "workspaces": ["web"] }"#),
            ("pyproject.toml", "[tool.uv.workspace]\nmembers = ['services/*']\n"),
            ("Cargo.toml", "[workspace]\nmembers = ['services/*']\n"),
        ]);
        for (path, language) in
            [("services/a", Language::JavaScript), ("services/b", Language::Python), ("services/c", Language::Rust)]
        {
            let folder = add(root.path(), path, language).unwrap().folder;
            assert!(!folder.join("sprag.toml").exists() && !folder.join("handlers").exists());
        }
        let text = |file: &str| read(&root.path().join(file)).unwrap();
        let toml = |file: &str| toml_file(&root.path().join(file)).unwrap();
        assert!(text("sprag.toml").starts_with(configuration));
        assert_eq!(toml("sprag.toml")["endpoint"].as_array().unwrap().len(), 3);
        let members = r#"{ "workspaces": ["web", "services/a", "sprag-sdk/javascript"], "scripts": { "test""#;
        assert!(text("package.json").starts_with(members));
        assert!(text("pyproject.toml").contains(r#"exclude = ["services/c", "services/a"]"#));
        assert!(text("Cargo.toml").contains(r#"exclude = ["sprag-sdk", "services/b", "services/a"]"#));
    }

    #[test]
    fn an_endpoint_that_may_run_other_components_is_not_restricted() {
        for more in ["source = { queue = 'q' }\n", "[handler.audit]\n"] {
            let root = folder(&[]);
            add(root.path(), "apps/a", Language::Python).unwrap();
            let file = root.path().join("apps/a/sprag.toml");
            let configuration = format!("[[endpoint]]\nname = \"a\"\n{more}");
            write(&file, &configuration).unwrap();
            let notes = add(root.path(), "apps/a/b", Language::Python).unwrap().notes;
            assert!(read(&file).unwrap().starts_with(&configuration), "{more}");
            assert!(notes.iter().any(|note| note.contains("has no `handlers` list")), "{notes:?}");
        }
    }

    #[test]
    fn a_second_handler_does_not_share_the_endpoint_of_a_standalone_project() {
        let root = folder(&[]);
        add(root.path(), "apps/a", Language::Python).unwrap();
        let notes = add(root.path(), "apps/a/b", Language::Python).unwrap().notes;
        assert!(notes.iter().all(|note| !note.contains("endpoint")), "{notes:?}");
        let expected = "endpoint = [{ name = 'a', handlers = ['a'] }, { name = 'b', handlers = ['b'] }]";
        let expected: toml::Table = expected.parse().unwrap();
        assert_eq!(toml_file(&root.path().join("apps/a/sprag.toml")).unwrap()["endpoint"], expected["endpoint"]);
    }

    #[test]
    fn existing_handlers_keep_the_default_endpoint() {
        let workspace = [("package.json", r#"{"workspaces": ["apps/*"]}"#), ("apps/a/handler.py", "WitWorld")];
        for configuration in [&[][..], &[("sprag.toml", "[host]")]] {
            let root = folder(&[&workspace[..], configuration].concat());
            add(root.path(), "apps/b", Language::JavaScript).unwrap();
            let written = toml_file(&root.path().join("sprag.toml")).unwrap();
            assert!(written.contains_key("handler") && !written.contains_key("endpoint"), "{written}");
        }
    }

    #[test]
    fn a_name_clash_changes_nothing() {
        let root = folder(&[
            ("sprag.toml", "[[queue]]\nname = 'a'\n[handler.b]"),
            ("package.json", r#"{"workspaces": ["apps/*"]}"#),
            ("apps/web/package.json", r#"{"name": "c"}"#),
            ("other/d/handler.py", "WitWorld"),
        ]);
        let state = || {
            (content_digest([root.path(), &root.path().join("sprag.toml")]).unwrap(), root.path().join("new").exists())
        };
        let before = state();
        for (name, by) in [("a", "the queue"), ("b", "the handler"), ("c", "the package in"), ("d", "the handler in")] {
            let error = add(root.path(), &format!("new/{name}"), Language::JavaScript).unwrap_err().to_string();
            assert!(error.contains(&format!("the name {name} is taken by {by}")), "{error}");
            assert_eq!(state(), before);
        }
    }

    #[test]
    fn without_a_configuration_only_a_matching_workspace_is_joined() {
        let root = folder(&[("pnpm-workspace.yaml", "packages: ['{apps,libs}/*']")]);
        assert_eq!(add(root.path(), "tmp/a", Language::JavaScript).unwrap().configuration, None);
        let added = add_handler(&root.path().join("apps"), "@shop/b", Language::JavaScript, true, &[]).unwrap();
        assert_eq!(added.configuration, fs::canonicalize(root.path().join("sprag.toml")).ok());
        assert_eq!(json_file(&added.folder.join("package.json")).unwrap()["name"], "@shop/b");
    }
}

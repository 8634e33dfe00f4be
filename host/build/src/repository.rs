//! Adds a new handler to the repository around it: to its `sprag.toml`, and to its workspaces.

mod edits;
mod sdk;

use std::fs;
use std::path::{Component, Path, PathBuf};

use self::edits::{Edits, HOST_FILES};
use crate::error::Doing;
use crate::files::{read, remove, write};
use crate::scaffold::{TSX, check_name, fill};
use crate::shared_sdk::python_range;
use crate::workspace::{Kind, Workspace};
use crate::{Error, Import, Language, Project, cargo, guard, new, new_typescript, sdk_link};

pub(crate) use self::sdk::update_shared_sdk;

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
    Project::find(&directory)?.iter().try_for_each(guard::admit_new_handler)?;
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::{json_file, toml_file};
    use crate::project::tests::folder;
    use crate::sources::content_digest;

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
    fn an_endpoint_that_may_run_other_components_must_list_them_first() {
        for more in ["source = { queue = 'q' }\n", "[handler.audit]\n"] {
            let root = folder(&[]);
            add(root.path(), "apps/a", Language::Python).unwrap();
            let file = root.path().join("apps/a/sprag.toml");
            let configuration = format!("[[endpoint]]\nname = \"a\"\n{more}");
            write(&file, &configuration).unwrap();
            let error = add(root.path(), "apps/a/b", Language::Python).unwrap_err().to_string();
            assert!(error.contains("needs a `handlers` list"), "{error}");
            assert_eq!(read(&file).unwrap(), configuration);
            assert!(!root.path().join("apps/a/b").exists());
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

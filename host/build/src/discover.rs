//! Finds the handlers in a repository, and tells them from its other packages.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::error::Doing;
use crate::files::{json_file, mentions, toml_at, toml_file};
use crate::project::subdirectories;
use crate::shared_sdk::{SharedSdk, declares_shared_c};
use crate::{Error, Found, Language, Project};

const JAVASCRIPT_ENTRIES: [&str; 9] = [
    "handler.js",
    "handler.mjs",
    "handler.ts",
    "index.js",
    "index.ts",
    "src/handler.js",
    "src/handler.ts",
    "src/index.js",
    "src/index.ts",
];
const PYTHON_ENTRIES: [&str; 2] = ["handler.py", "app.py"];

/// The projects at and below a path.
#[derive(Debug, Default)]
pub struct Discovery {
    /// Projects that use a Sprag SDK or the handler contract, at any depth.
    pub handlers: Vec<Found>,
    /// Other projects: the directory itself, or else those directly below it and below its `src`. They are built only
    /// on request, because `sprag dev` is also a local broker for applications whose scripts it must not run.
    pub without_sdk: Vec<Found>,
    /// Nested handlers that have their own `sprag.toml`, and that the outer one does not name.
    pub separate: Vec<Project>,
    /// The directories that were searched.
    pub directories: Vec<PathBuf>,
}

impl Discovery {
    /// The projects that `sprag build` compiles: the handlers, or the other projects if there are none.
    pub fn into_buildable(self, path: &Path) -> Result<Vec<Project>, Error> {
        let found = if self.handlers.is_empty() { self.without_sdk } else { self.handlers };
        if found.is_empty() {
            return Err(Error::NoProject(fs::canonicalize(path).unwrap_or_else(|_| path.to_owned())));
        }
        found.into_iter().map(|(_, project)| project).collect()
    }
}

impl Project {
    /// The handlers at and below this path.
    pub fn find(path: &Path) -> Result<Vec<Project>, Error> {
        discover(path)?.into_buildable(path)
    }
}

/// Searches a directory tree. An invalid project is returned with its error, so that the others can still be built.
pub fn discover(path: &Path) -> Result<Discovery, Error> {
    let root = fs::canonicalize(path).doing(|| format!("looking for a handler in {}", path.display()))?;
    let file = root.join("sprag.toml");
    let configuration = file.is_file().then(|| sprag_files::read_configuration(&file)).transpose();
    let configuration = configuration.doing(|| format!("reading {}", file.display()))?;
    let mut search = Search {
        configuration: configuration.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()),
        root: root.clone(),
        visited: BTreeSet::new(),
        found: Discovery::default(),
    };
    search.visit(&root, true, false)?;
    reject_duplicate_names(&mut search.found.handlers);
    Ok(search.found)
}

struct Search {
    root: PathBuf,
    configuration: Option<String>,
    visited: BTreeSet<PathBuf>,
    found: Discovery,
}

impl Search {
    /// `is_near`: a place for [`Discovery::without_sdk`].
    fn visit(&mut self, path: &Path, is_near: bool, in_handler: bool) -> Result<(), Error> {
        if SharedSdk::is_directory(path) {
            return Ok(());
        }
        let is_link = path.is_symlink();
        let real =
            if is_link { fs::canonicalize(path).doing(|| format!("reading {}", path.display()))? } else { path.into() };
        self.found.directories.extend(real.is_dir().then(|| real.clone()));
        let is_root = path == self.root;
        let has_configuration = !is_root && path.join("sprag.toml").is_file();
        let found = if in_handler && !is_self_contained(path) { None } else { inspect(&real) };
        let (is_project, is_handler) = (found.is_some(), found.as_ref().is_some_and(|found| found.uses_sdk));
        if is_project && !self.visited.insert(real.clone()) {
            return Ok(());
        }
        match found {
            Some(Candidate { project: Ok(project), uses_sdk: true })
                if has_configuration && !is_near && (!self.is_configured(&project.name) || self.is_copy(&project)) =>
            {
                self.found.separate.push(project);
            }
            Some(Candidate { project, uses_sdk: true }) => self.found.handlers.push((real, project)),
            Some(Candidate { project, .. }) if is_near => self.found.without_sdk.push((real, project)),
            _ => {}
        }
        // Another sprag.toml starts another application. A link may lead anywhere, so only `src` is followed.
        let is_src = path == self.root.join("src");
        if path.is_file() || has_configuration || (is_link && !is_src) {
            return Ok(());
        }
        let is_near = is_near && !is_project && (is_root || is_src);
        subdirectories(path)?.iter().try_for_each(|below| self.visit(below, is_near, in_handler || is_handler))
    }

    /// Whether the project lies inside a handler of the same name, as a backup or a Git worktree does.
    fn is_copy(&self, project: &Project) -> bool {
        let mut handlers = self.found.handlers.iter().filter_map(|(_, handler)| handler.as_ref().ok());
        handlers.any(|outer| outer.name == project.name && project.path.starts_with(&outer.path))
    }

    fn is_configured(&self, name: &str) -> bool {
        let is_separator = |letter: char| !letter.is_alphanumeric() && !"-_".contains(letter);
        self.configuration.as_ref().is_some_and(|text| text.split(is_separator).any(|word| word == name))
    }
}

/// Two handlers with one name would overwrite each other's component.
fn reject_duplicate_names(handlers: &mut [Found]) {
    let names: Vec<_> =
        handlers.iter().filter_map(|(path, it)| Some((it.as_ref().ok()?.name.clone(), path.clone()))).collect();
    for (path, found) in handlers {
        let Ok(project) = found else { continue };
        if let Some((name, other)) = names.iter().find(|(name, other)| *name == project.name && other != path) {
            *found = Err(Error::Unsupported(format!(
                "{} and {} would both build {name}.wasm; give one another name in its package.json, pyproject.toml \
                 or Cargo.toml, or rename its directory",
                path.display(),
                other.display()
            )));
        }
    }
}

pub(crate) struct Candidate {
    pub project: Result<Project, Error>,
    uses_sdk: bool,
}

/// The project at exactly this path. A directory may have manifests of several languages; the one with an SDK wins.
pub(crate) fn inspect(path: &Path) -> Option<Candidate> {
    if path.is_file() {
        let language = match path.extension()?.to_str()? {
            "js" | "mjs" | "ts" => Language::JavaScript,
            "py" => Language::Python,
            _ => return None,
        };
        let (name, folder) = (path.file_stem()?.to_string_lossy().into_owned(), path.parent()?.to_owned());
        let project =
            Project { name, language, folder, path: path.to_owned(), entry: path.file_name().map(Into::into) };
        return Some(Candidate { project: Ok(project), uses_sdk: true });
    }
    let mut candidates: Vec<_> = [rust, javascript, python, c].iter().filter_map(|language| language(path)).collect();
    if let Some(index) = candidates.iter().position(|candidate| candidate.uses_sdk) {
        return Some(candidates.swap_remove(index));
    }
    let has = |file: &str| path.join(file).is_file();
    let declares = |file: &str| ["sprag-handler", "sprag-sdk/"].iter().any(|it| mentions(&path.join(file), it));
    let is_python = has("sprag/__init__.py") || ["requirements.txt", "pyproject.toml"].into_iter().any(declares);
    let reason = if is_python {
        "there is no handler.py"
    } else {
        "package.json names no `main` that exists, and there is no handler.js or handler.ts"
    };
    if has_world(path) && (is_python || has("sprag/index.js") || declares("package.json")) {
        let error = Error::NotAHandler { handler: path.display().to_string(), reason: reason.to_owned() };
        return Some(Candidate { project: Err(error), uses_sdk: true });
    }
    candidates.into_iter().next()
}

/// Whether a directory is a handler even inside another handler, whose modules also import the SDK.
pub(crate) fn is_self_contained(directory: &Path) -> bool {
    let has = |file: &str| directory.join(file).is_file();
    let has_marker = ["wit/world.wit", "sprag/sprag.h", "Cargo.toml"].into_iter().any(has);
    (has_marker || (has("handler.c") && declares_shared_c(directory)))
        && inspect(directory).is_some_and(|candidate| candidate.uses_sdk)
}

fn has_world(directory: &Path) -> bool {
    let files = fs::read_dir(directory.join("wit")).into_iter().flatten().flatten();
    files.map(|file| file.path()).any(|file| mentions(&file, "sprag:handler"))
}

fn project(directory: &Path, name: Option<&str>, language: Language, entry: Option<PathBuf>) -> Project {
    let fallback =
        || directory.file_name().map_or_else(|| "handler".into(), |name| name.to_string_lossy().into_owned());
    let name = name.map_or_else(fallback, str::to_owned);
    Project { name, language, folder: directory.to_owned(), path: directory.to_owned(), entry }
}

fn rust(directory: &Path) -> Option<Candidate> {
    let file = Some(directory.join("Cargo.toml")).filter(|file| file.is_file())?;
    let project = match toml_file(&file) {
        Ok(manifest) => {
            Ok(project(directory, Some(toml_at(&manifest, &["package", "name"])?.as_str()?), Language::Rust, None))
        }
        Err(error) => Err(error),
    };
    // A shared library may depend on the SDK too, but it is no cdylib.
    let has_sdk = mentions(&file, "sprag-handler");
    let uses_sdk = if mentions(&file, "cdylib") {
        has_sdk || has_world(directory) || mentions(&directory.join("src/lib.rs"), "sprag::handler")
    } else {
        has_sdk && mentions(&directory.join("src/lib.rs"), "\nsprag_handler::export!")
    };
    Some(Candidate { project, uses_sdk })
}

fn is_python_handler(directory: &Path) -> bool {
    directory.join("sprag/__init__.py").is_file() || mentions(&directory.join("handler.py"), "WitWorld")
}

fn javascript(directory: &Path) -> Option<Candidate> {
    let exists = |entry: &PathBuf| directory.join(entry).is_file();
    let file = directory.join("package.json");
    let manifest = file.is_file().then(|| json_file(&file));
    let fields = manifest.as_ref().and_then(|manifest| manifest.as_ref().ok()).unwrap_or(&serde_json::Value::Null);
    let main = fields["main"].as_str().map(PathBuf::from);
    let defaults = &JAVASCRIPT_ENTRIES[..if manifest.is_some() { JAVASCRIPT_ENTRIES.len() } else { 3 }];
    let entries = main.iter().flat_map(|main| [main.clone(), main.with_extension("ts")]);
    let entry = entries.chain(defaults.iter().map(PathBuf::from)).find(exists);
    let uses_sdk = match &entry {
        Some(entry) => {
            let source = directory.join(entry);
            let has_copy = directory.join("sprag/index.js").is_file();
            let is_named_handler = entry.file_stem().is_some_and(|stem| stem == "handler");
            // An application that calls Sprag mentions it too, but does not export `describe`.
            let imports_sdk = ["sprag/index", "sprag:handler"].iter().any(|it| mentions(&source, it))
                || (mentions(&source, "sprag-handler") && exports_handler(&source));
            let exports =
                mentions(&source, "describe") && (imports_sdk || (is_named_handler && mentions(&source, "sprag")));
            (has_world(directory) && !is_python_handler(directory)) || (has_copy && is_named_handler) || exports
        }
        None => false,
    };
    // `@scope/name` builds `name.wasm`.
    let name = fields["name"].as_str().and_then(|name| name.rsplit('/').next());
    let found = entry.map(|entry| project(directory, name, Language::JavaScript, Some(entry)));
    let project = match manifest {
        Some(Err(error)) => Err(error),
        _ => Ok(found?),
    };
    Some(Candidate { project, uses_sdk })
}

/// Whether a module exports `describe` and `handle`. A shared package imports the SDK too, and may use both words in
/// its comments, strings and types. CommonJS exports do not count, because the build cannot use them.
fn exports_handler(module: &Path) -> bool {
    let source = fs::read_to_string(module).unwrap_or_default();
    let statements = source.match_indices("export").filter_map(|(index, keyword)| {
        let before = source[..index].trim_end_matches([' ', '\t']);
        let is_statement = before.is_empty() || before.ends_with(['\n', ';', '}']) || before.ends_with("*/");
        is_statement.then(|| source[index + keyword.len()..].trim_start())
    });
    let is_value =
        |rest: &&str| ["{", "const", "let", "var", "function", "async"].iter().any(|it| rest.starts_with(it));
    let declarations = statements.filter(is_value).filter_map(|rest| rest.split(['=', ';', '(', '}']).next());
    let names: Vec<&str> = declarations.flat_map(|it| it.split(|c: char| !c.is_alphanumeric() && c != '_')).collect();
    names.contains(&"describe") && names.contains(&"handle")
}

fn python(directory: &Path) -> Option<Candidate> {
    let entry = PYTHON_ENTRIES.into_iter().find(|entry| directory.join(entry).is_file())?;
    let has_copy = directory.join("sprag/__init__.py").is_file();
    let uses_sdk =
        has_world(directory) || (has_copy && entry == "handler.py") || mentions(&directory.join(entry), "WitWorld");
    let file = directory.join("pyproject.toml");
    let manifest = if file.is_file() { toml_file(&file) } else { Ok(toml::Table::new()) };
    let project = manifest.map(|manifest| {
        let name = toml_at(&manifest, &["project", "name"]).and_then(toml::Value::as_str);
        project(directory, name, Language::Python, Some(entry.into()))
    });
    Some(Candidate { project, uses_sdk })
}

fn c(directory: &Path) -> Option<Candidate> {
    let entry = Some(directory.join("handler.c")).filter(|entry| entry.is_file())?;
    let uses_sdk = directory.join("sprag/sprag.h").is_file() || mentions(&entry, "sprag");
    Some(Candidate { project: Ok(project(directory, None, Language::C, None)), uses_sdk })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project::tests::folder;

    const WORLD: &str = "world guest { include sprag:handler/handler; }";
    const RUST: &str =
        "[package]\nname = 'stock'\n[lib]\ncrate-type = ['cdylib']\n[dependencies]\nsprag-handler.workspace = true";

    fn names(path: &Path) -> Vec<String> {
        Project::find(path).unwrap().iter().map(|project| format!("{} {}", project.name, project.language)).collect()
    }

    #[test]
    fn handlers_are_found_at_any_depth_and_other_packages_are_not() {
        let root = folder(&[
            ("sprag.toml", ""),
            ("package.json", r#"{"workspaces": ["apps/*"], "main": "index.js"}"#),
            ("index.js", ""),
            ("apps/orders/package.json", r#"{"name": "@shop/orders"}"#),
            ("apps/orders/src/handler.ts", "import { handler } from '../sprag/index.js'; export const { describe }"),
            ("apps/web/package.json", "{}"),
            ("apps/web/index.js", "import { Client } from 'sprag-client';"),
            ("apps/admin/app.py", "import sprag_client"),
            ("apps/lambda/handler.py", "import sprag_client"),
            ("apps/broken/package.json", "{"),
            ("crates/stock/Cargo.toml", RUST),
            ("crates/util/Cargo.toml", "[package]\nname = 'util'\n[dependencies]\nsprag-handler.workspace = true"),
            ("examples/demo/sprag.toml", ""),
            ("examples/demo/handler.py", "WitWorld"),
            ("node_modules/x/handler.py", "WitWorld"),
            ("services/tax/handler/package.json", r#"{"scripts": {"test": "pytest"}}"#),
            ("services/tax/handler/pyproject.toml", "[project]\nname = 'tax'"),
            ("services/tax/handler/handler.py", "WitWorld"),
        ]);
        assert_eq!(names(root.path()), ["orders javascript", "stock rust", "tax python"]);
        fs::write(root.path().join("sprag.toml"), "[handler.demo]").unwrap();
        assert!(names(root.path()).contains(&"demo python".to_owned()));
    }

    #[test]
    fn a_package_that_imports_the_sdk_is_a_handler_only_if_it_exports_one() {
        for (code, is_handler) in [
            ("export const { describe, handle } = handler({});", true),
            ("/** @type {Handler} */ export const {\r\n  handle,\r\n  describe,\r\n} = handler({})", true),
            ("const a = handler({});export{ b as describe, c as handle };", true),
            ("export function describe() {}\nexport async function handle() {}", true),
            ("// Usage: export const { describe, handle } = audited({})\nexport function audited() {}", false),
            ("/**\n * export const { describe, handle } = audited({});\n */\nexport const audited = a;", false),
            ("export const HELP = 'a handler must export const { describe, handle }';", false),
            ("export interface User { handle: string }\nexport function describe(user: User) {}", false),
            ("module.exports = { describe, handle };", false),
        ] {
            let source = format!("import {{ handler }} from 'sprag-handler';\n{code}");
            let root = folder(&[("packages/a/package.json", "{}"), ("packages/a/index.ts", &source)]);
            assert_eq!(discover(root.path()).unwrap().handlers.len(), usize::from(is_handler), "{code}");
        }
    }

    #[test]
    fn copies_and_other_applications_are_left_out() {
        let root = folder(&[
            ("orders/sprag.toml", "[handler.orders]"),
            ("orders/handler.c", "sprag"),
            ("orders/backup/orders/sprag.toml", ""),
            ("orders/backup/orders/handler.c", "sprag"),
            ("orders/backup/orders/wit/world.wit", WORLD),
            ("examples/demo/sprag.toml", ""),
            ("examples/demo/handler.py", "WitWorld"),
        ]);
        for path in [root.path(), &root.path().join("orders")] {
            assert_eq!(names(path), ["orders c"]);
        }
    }

    #[test]
    fn a_nested_handler_is_not_part_of_the_outer_one() {
        let root = folder(&[
            ("outer/handler.py", "WitWorld"),
            ("outer/module/handler.py", "WitWorld"),
            ("outer/inner/handler.js", ""),
            ("outer/inner/wit/world.wit", WORLD),
        ]);
        assert_eq!(names(root.path()), ["outer python", "inner javascript"]);
        let outer = Project::find(root.path()).unwrap().remove(0);
        let before = outer.sources_digest().unwrap();
        fs::write(root.path().join("outer/inner/handler.js"), "changed").unwrap();
        assert_eq!(outer.sources_digest().unwrap(), before);
    }

    #[test]
    fn invalid_handlers_are_errors() {
        let world = ("a/wit/world.wit", WORLD);
        for (files, expected) in [
            (&[world, ("a/sprag/__init__.py", ""), ("a/main.py", "")][..], "there is no handler.py"),
            (&[world, ("a/sprag/index.js", ""), ("a/package.json", "{}")], "names no `main` that exists"),
            (&[world, ("a/handler.js", ""), ("a/package.json", "{")], "a/package.json: EOF"),
            (&[("a/Cargo.toml", RUST), ("b/Cargo.toml", RUST)], "would both build stock.wasm"),
        ] {
            let root = folder(files);
            let error = discover(root.path()).unwrap().handlers.remove(0).1.unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}

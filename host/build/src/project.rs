//! What a folder holds: which language, under which name, made from which files.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display, Formatter, Write as _};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use sha2::{Digest, Sha256};

use crate::requirements::Declared;
use crate::shared_sdk::SharedSdk;
use crate::{Doing, Error, cargo, discover, npm, sdk_use};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Language {
    Rust,
    JavaScript,
    Python,
    C,
}

impl Language {
    pub const ALL: [Language; 4] = [Language::Rust, Language::JavaScript, Language::Python, Language::C];
}

impl Display for Language {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Language::Rust => "rust",
            Language::JavaScript => "javascript",
            Language::Python => "python",
            Language::C => "c",
        })
    }
}

impl FromStr for Language {
    type Err = Error;

    fn from_str(text: &str) -> Result<Language, Error> {
        match text {
            "rust" | "rs" => Ok(Language::Rust),
            "javascript" | "js" => Ok(Language::JavaScript),
            "python" | "py" => Ok(Language::Python),
            "c" => Ok(Language::C),
            other => {
                Err(Error::Unsupported(format!("unknown language {other:?}; expected rust, javascript, python or c")))
            }
        }
    }
}

/// An import that a new handler asks for, beyond those that every handler has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Import {
    State,
    Sql,
    Config,
    Http,
}

impl Import {
    pub const ALL: [Import; 4] = [Import::State, Import::Sql, Import::Config, Import::Http];
}

impl Display for Import {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Import::State => "state",
            Import::Sql => "sql",
            Import::Config => "config",
            Import::Http => "http",
        })
    }
}

impl FromStr for Import {
    type Err = Error;

    fn from_str(text: &str) -> Result<Import, Error> {
        match text {
            "state" => Ok(Import::State),
            "sql" => Ok(Import::Sql),
            "config" => Ok(Import::Config),
            "http" => Ok(Import::Http),
            other => Err(Error::Unsupported(format!("unknown import {other:?}; expected state, sql, config or http"))),
        }
    }
}

/// A folder, and what is in it: a project, or why it cannot be built.
pub type Found = (PathBuf, Result<Project, Error>);

/// A handler's source.
#[derive(Debug, Clone)]
pub struct Project {
    /// The component's name: that of the Cargo, npm or Python project, else that of the folder or of the single file.
    pub name: String,
    pub language: Language,
    pub folder: PathBuf,
    /// The folder, or the source file of a single-file handler.
    pub path: PathBuf,
    /// The module the compiler starts at, relative to the folder. Cargo knows it by itself, and C has no such thing.
    pub(crate) entry: Option<PathBuf>,
}

/// Folders that hold nothing a component is made from.
const NOT_SOURCE: [&str; 3] = ["target", "node_modules", "__pycache__"];

impl Project {
    /// `handlers/` beside the nearest `sprag.toml`, from the project upwards; else the project's own folder.
    pub fn default_out(&self) -> PathBuf {
        self.folder
            .ancestors()
            .find(|folder| folder.join("sprag.toml").is_file())
            .map_or_else(|| self.folder.clone(), |folder| folder.join("handlers"))
    }

    /// Its files with this extension, relative to the folder, in order.
    pub(crate) fn sources(&self, extension: &str) -> Result<Vec<PathBuf>, Error> {
        let files =
            source_files(&self.folder)?.into_iter().filter(|file| file.extension().is_some_and(|it| it == extension));
        Ok(files.map(|file| below(&self.folder, &file)).collect())
    }

    /// Changes with the project's sources, its SDK, the local packages that it depends on, and its workspace's lock file.
    pub(crate) fn sources_digest(&self) -> Result<String, Error> {
        let mut paths = match self.language {
            Language::Rust => cargo::path_dependencies(&self.folder)?,
            Language::JavaScript => npm::inputs(&self.folder)?,
            Language::Python => Declared::read(&self.folder)?.inputs(),
            Language::C => BTreeSet::new(),
        };
        paths.insert(self.folder.clone());
        paths.extend(sdk_use::shared(self).map(|shared| shared.package()));
        content_digest(&paths)
    }
}

/// A digest of the names and contents of these files, and of the source files below these directories.
pub(crate) fn content_digest(paths: impl IntoIterator<Item = impl AsRef<Path>>) -> Result<String, Error> {
    let mut files = BTreeMap::new();
    for path in paths {
        let path = path.as_ref();
        if path.is_dir() {
            collect_files(path, &mut BTreeSet::new(), &mut files)?;
        } else if path.is_file() {
            let content = fs::read(path).doing(|| format!("reading {}", path.display()))?;
            files.insert(path.to_owned(), Sha256::digest(&content).to_vec());
        }
    }
    let mut hash = Sha256::new();
    for (path, file_digest) in files {
        hash.update(path.as_os_str().as_encoded_bytes());
        hash.update([0]);
        hash.update(file_digest);
    }
    Ok(hex(&hash.finalize()))
}

/// The source files below a directory, in order.
pub(crate) fn source_files(directory: &Path) -> Result<Vec<PathBuf>, Error> {
    let mut files = BTreeMap::new();
    collect_files(directory, &mut BTreeSet::new(), &mut files)?;
    Ok(files.into_keys().collect())
}

/// Copies a project's sources, links resolved: into a sandbox that a compiler sees nothing outside of.
pub(crate) fn copy_sources(from: &Path, to: &Path) -> Result<(), Error> {
    for file in &source_files(from)? {
        let target = to.join(below(from, file));
        let doing = || format!("copying {}", file.display());
        fs::create_dir_all(target.parent().expect("a file lies in a folder")).doing(doing)?;
        fs::copy(file, target).doing(doing)?;
    }
    Ok(())
}

/// The path of a collected file in its folder.
fn below(folder: &Path, file: &Path) -> PathBuf {
    file.strip_prefix(folder).expect("files are collected below the folder").to_owned()
}

/// Hexadecimal SHA-256.
pub(crate) fn digest(bytes: &[u8]) -> String {
    hex(&Sha256::digest(bytes))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("a String takes every write");
        text
    })
}

/// The directories directly below one that can hold sources, in order.
pub(crate) fn subdirectories(path: &Path) -> Result<Vec<PathBuf>, Error> {
    let reading = || format!("reading {}", path.display());
    let entries = match fs::read_dir(path) {
        // A repository may contain another user's directory, such as a database volume, or a tool's temporary one.
        Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::NotFound) => {
            return Ok(Vec::new());
        }
        entries => entries.doing(reading)?,
    };
    let mut directories = Vec::new();
    for entry in entries {
        let entry = entry.doing(reading)?;
        let path = entry.path();
        if !entry.file_type().is_ok_and(|kind| kind.is_file()) && path.is_dir() && is_source(&path) {
            directories.push(path);
        }
    }
    directories.sort();
    Ok(directories)
}

fn is_source(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    !name.starts_with('.')
        && !NOT_SOURCE.contains(&&*name)
        && !name.ends_with(".egg-info")
        && !path.join("pyvenv.cfg").exists()
        && !is_test_code(path)
        && !is_working_file(path)
}

/// Unit tests, scenarios and the SDKs' fake hosts. They are not bundled, and editing them causes no rebuild.
fn is_test_code(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_python_test = name.ends_with(".py") && name.starts_with("test_");
    path.ends_with("sprag/testing")
        || path.ends_with("sprag-sdk/javascript/testing")
        || name == "conftest.py"
        || [".test.js", ".test.mjs", ".test.ts"].iter().any(|suffix| name.ends_with(suffix))
        || (is_python_test && path.parent().is_some_and(|parent| parent.ends_with("tests")))
        || is_scenario(path)
}

/// Checks the content too, because a handler may keep its own data in a directory of this name.
fn is_scenario(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("toml"))
        && path.iter().any(|part| part == "scenarios")
        && fs::read_to_string(path).is_ok_and(|text| text.contains("[[step]]") && text.contains("send"))
}

/// Editor backups and the host's own files. As inputs, logs and data would make `sprag dev` rebuild endlessly.
fn is_working_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let outputs = [rustix::fs::fstat(std::io::stdout()), rustix::fs::fstat(std::io::stderr())];
    let identity = |file: rustix::fs::Stat| (file.st_dev, file.st_ino);
    matches!(&*name, "sprag.toml" | "nohup.out")
        || name.ends_with(['~', '#'])
        || (name.ends_with(".log") && path.with_file_name("sprag.toml").exists())
        || ["engine.db", "engine.lock"].iter().all(|file| path.join(file).exists())
        || rustix::fs::stat(path).is_ok_and(|file| outputs.iter().flatten().any(|it| identity(*it) == identity(file)))
}

/// Links are followed: samples link to the SDK. `above` holds the folders on the way here, so that a link upwards ends.
fn collect_files(
    folder: &Path,
    above: &mut BTreeSet<PathBuf>,
    files: &mut BTreeMap<PathBuf, Vec<u8>>,
) -> Result<(), Error> {
    let real = fs::canonicalize(folder).doing(|| format!("reading {}", folder.display()))?;
    if !above.insert(real.clone()) {
        return Ok(());
    }
    for entry in fs::read_dir(folder).doing(|| format!("reading {}", folder.display()))? {
        let path = entry.doing(|| format!("reading {}", folder.display()))?.path();
        if !is_source(&path) {
            continue;
        }
        if path.is_dir() {
            if !SharedSdk::is_directory(&path) && !discover::is_self_contained(&path) {
                collect_files(&path, above, files)?;
            }
        } else if path.is_file() && path.extension().is_none_or(|extension| extension != "wasm") {
            let content = fs::read(&path).doing(|| format!("reading {}", path.display()))?;
            files.insert(path, Sha256::digest(&content).to_vec());
        }
    }
    above.remove(&real);
    Ok(())
}

pub(crate) fn json_file(file: &Path) -> Result<serde_json::Value, Error> {
    serde_json::from_str(read(file)?.trim_start_matches('\u{feff}')).map_err(|error| not_readable(file, &error))
}

/// The value at a path of keys.
pub(crate) fn toml_at<'a>(table: &'a toml::Table, keys: &[&str]) -> Option<&'a toml::Value> {
    let (first, rest) = keys.split_first()?;
    rest.iter().try_fold(table.get(*first)?, |value, key| value.get(*key))
}

/// The strings in the array at a path of keys.
pub(crate) fn toml_strings(table: &toml::Table, keys: &[&str]) -> Vec<String> {
    let items = toml_at(table, keys).and_then(toml::Value::as_array).into_iter().flatten();
    items.filter_map(|item| item.as_str().map(str::to_owned)).collect()
}

pub(crate) fn toml_file(file: &Path) -> Result<toml::Table, Error> {
    read(file).and_then(|text| toml::from_str(&text).map_err(|error| not_readable(file, &error)))
}

pub(crate) fn read(file: &Path) -> Result<String, Error> {
    fs::read_to_string(file).doing(|| format!("reading {}", file.display()))
}

pub(crate) fn not_readable(file: &Path, error: &dyn std::error::Error) -> Error {
    Error::Manifest { file: file.to_owned(), reason: error.to_string() }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::discover::discover;

    pub(crate) fn folder(files: &[(&str, &str)]) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        for (path, content) in files {
            let path = folder.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        folder
    }

    #[test]
    fn a_folder_of_projects_gives_each_language_once_and_skips_what_is_none() {
        let folder = folder(&[
            ("orders/Cargo.toml", "[package]\nname = \"orders\""),
            ("payments/package.json", r#"{"name": "@shop/payments", "main": "pay.js"}"#),
            ("payments/pay.js", ""),
            ("shipping/handler.py", ""),
            ("plain/handler.js", ""),
            ("refunds/handler.c", ""),
            ("notes/readme.md", ""),
            ("target/handler.py", ""),
            ("src/tax/handler.py", ""),
            ("src/tax/src/handler.py", ""),
        ]);
        let found = |path: &Path| -> Vec<String> {
            let projects = discover(path).unwrap().without_sdk.into_iter().filter_map(|(_, project)| project.ok());
            projects.map(|project| format!("{} {}", project.name, project.language)).collect()
        };
        let all =
            ["orders rust", "payments javascript", "plain javascript", "refunds c", "shipping python", "tax python"];
        assert_eq!(found(folder.path()), all);

        fs::write(folder.path().join("payments/package.json"), "{").unwrap();
        let others: Vec<&str> = all.into_iter().filter(|name| !name.starts_with("payments")).collect();
        assert_eq!(found(folder.path()), others, "one that cannot be read keeps nobody from the others");
        assert!(Project::find(folder.path()).unwrap_err().to_string().contains("payments"));
    }

    #[test]
    fn a_single_file_is_a_project_named_after_it() {
        let folder = folder(&[("pay.js", ""), ("notes.txt", "")]);
        let found = Project::find(&folder.path().join("pay.js")).unwrap();
        assert_eq!((found[0].name.as_str(), found[0].language), ("pay", Language::JavaScript));
        let none = Project::find(&folder.path().join("notes.txt")).unwrap_err();
        assert!(none.to_string().contains("there is no handler in"), "{none}");
    }

    #[test]
    fn a_folder_without_a_handler_says_what_was_expected() {
        let folder = folder(&[]);
        let error = Project::find(folder.path()).unwrap_err().to_string();
        assert!(error.contains("expected a directory with Cargo.toml, package.json"), "{error}");
        let gone = Project::find(&folder.path().join("gone")).unwrap_err().to_string();
        assert!(gone.contains("looking for a handler in"), "{gone}");
    }

    #[test]
    fn the_digest_sees_sources_links_and_path_dependencies_and_ignores_what_is_built() {
        let folder = folder(&[
            ("h/Cargo.toml", "[package]\nname = \"h\"\n[dependencies]\nsdk = { path = \"../sdk\" }"),
            ("h/src/lib.rs", "one"),
            ("sdk/Cargo.toml", "[package]\nname = \"sdk\"\n[dependencies]\nh = { path = \"../h\" }"),
            ("sdk/src/lib.rs", "one"),
        ]);
        let project = Project::find(&folder.path().join("h")).unwrap().remove(0);
        let digest = || project.sources_digest().unwrap();
        let first = digest();
        assert_eq!(digest(), first);

        fs::write(folder.path().join("h/h.wasm"), "built").unwrap();
        fs::create_dir(folder.path().join("h/target")).unwrap();
        fs::write(folder.path().join("h/target/x"), "built").unwrap();
        assert_eq!(digest(), first, "what is built is no source");

        fs::write(folder.path().join("sdk/src/lib.rs"), "two").unwrap();
        let second = digest();
        assert_ne!(second, first, "a path dependency counts");
        std::os::unix::fs::symlink("..", folder.path().join("h/up")).unwrap();
        assert_ne!(digest(), second, "a link is followed, and one upwards ends");
    }

    #[test]
    fn scenario_files_cause_no_rebuild() {
        let folder = folder(&[("h/handler.py", ""), ("h/scenarios/refunds/rates.toml", "rate = 1")]);
        let project = Project::find(&folder.path().join("h")).unwrap().remove(0);
        let digest_after = |file: &str, text: &str| {
            fs::write(project.folder.join("scenarios").join(file), text).unwrap();
            project.sources_digest().unwrap()
        };
        let first = project.sources_digest().unwrap();
        assert_eq!(digest_after("order.toml", "[[step]]\nsend = { type = \"A\" }"), first);
        assert_eq!(digest_after("refunds/unfinished.toml", "[[step]]\nsend = {"), first);
        assert_ne!(digest_after("refunds/rates.toml", "rate = 2"), first, "the handler's data is a source");
    }

    #[test]
    fn the_default_place_is_handlers_beside_the_nearest_configuration() {
        let folder = folder(&[("sprag.toml", ""), ("src/orders/handler.py", ""), ("src/orders/x", "")]);
        let project = Project::find(&folder.path().join("src/orders")).unwrap().remove(0);
        assert_eq!(project.default_out(), fs::canonicalize(folder.path()).unwrap().join("handlers"));
    }

    #[test]
    fn what_there_is_not_is_refused_with_what_there_is() {
        for language in Language::ALL {
            assert_eq!(language.to_string().parse::<Language>().unwrap(), language);
        }
        assert!("cobol".parse::<Language>().unwrap_err().to_string().contains("rust, javascript, python or c"));
        assert!("files".parse::<Import>().unwrap_err().to_string().contains("state, sql, config or http"));
    }
}

//! What a folder holds: which language, under which name, made from which files.

use std::fmt::{self, Display, Formatter};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

use crate::Error;
use crate::error::Doing;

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
}

/// Hexadecimal SHA-256.
pub(crate) fn digest(bytes: &[u8]) -> String {
    HEXLOWER.encode(&Sha256::digest(bytes))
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

pub(crate) fn is_source(path: &Path) -> bool {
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

//! The SDK that the handlers of a repository share: `sprag-sdk/LANGUAGE`, a package in that language's format.

use std::path::{Path, PathBuf};

use crate::files::{has_text, mentions, toml_at, toml_file, write};
use crate::stale_files::remove_stale_files;
use crate::{Error, Language, embedded};

pub(crate) const DIRECTORY: &str = "sprag-sdk";
/// The SDK's name for npm, pip and Cargo.
pub(crate) const PACKAGE: &str = "sprag-handler";
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

const README: &str = include_str!("../templates/sdk/README.md");
const GITIGNORE: &str = "__pycache__\nnode_modules\ntarget\n";

#[derive(Debug)]
pub(crate) struct SharedSdk {
    /// The directory that contains `sprag-sdk`.
    pub root: PathBuf,
    pub language: Language,
}

impl SharedSdk {
    /// The closest one, in this directory or above it.
    pub(crate) fn find(directory: &Path, language: Language) -> Option<SharedSdk> {
        directory.ancestors().map(|root| SharedSdk { root: root.to_owned(), language }).find(SharedSdk::exists)
    }

    /// Whether this is a `sprag-sdk` directory, which is neither a handler nor part of one.
    pub(crate) fn is_directory(path: &Path) -> bool {
        let has_sdk = |language| SharedSdk { root: path.with_file_name(""), language }.exists();
        path.ends_with(DIRECTORY) && Language::ALL.into_iter().any(has_sdk)
    }

    /// The package's path from the root.
    pub(crate) fn package_path(language: Language) -> String {
        format!("{DIRECTORY}/{language}")
    }

    pub(crate) fn package(&self) -> PathBuf {
        self.root.join(Self::package_path(self.language))
    }

    /// The package's path from a directory at or below the root.
    pub(crate) fn package_from(&self, directory: &Path) -> String {
        let prefix = match directory.ancestors().take_while(|it| *it != self.root).count() {
            0 => "./".to_owned(),
            depth => "../".repeat(depth),
        };
        prefix + &Self::package_path(self.language)
    }

    /// The directory with the files that a standalone project has in its own copy.
    pub(crate) fn sources(&self) -> PathBuf {
        match self.language {
            Language::JavaScript | Language::Rust => self.package(),
            Language::Python | Language::C => self.package().join("sprag"),
        }
    }

    pub(crate) fn exists(&self) -> bool {
        self.sources().join(embedded::contract_file(self.language)).is_file()
    }

    pub(crate) fn is_up_to_date(&self) -> Result<bool, Error> {
        Ok(self.outdated_files()?.is_empty())
    }

    /// Writes only the files that differ, because builds compare modification times.
    pub(crate) fn install(&self) -> Result<(), Error> {
        remove_stale_files(&self.sources(), self.language)?;
        for (file, text) in self.outdated_files()? {
            write(&file, &text)?;
        }
        for (name, text) in [("README.md", README), (".gitignore", GITIGNORE)] {
            let file = self.root.join(DIRECTORY).join(name);
            if !file.exists() {
                write(&file, text)?;
            }
        }
        Ok(())
    }

    fn outdated_files(&self) -> Result<Vec<(PathBuf, String)>, Error> {
        let mut files = Vec::new();
        for (path, text) in embedded::sdk_files(self.language) {
            let text = if path == "Cargo.toml" { shared_manifest(text) } else { text.to_owned() };
            files.push((self.sources().join(path), text));
        }
        match self.language {
            Language::JavaScript => {
                let manifest = include_str!("../templates/sdk/package.json.in").replace("{{version}}", VERSION);
                files.push((self.package().join("package.json"), manifest));
            }
            Language::Python => {
                files.push((self.package().join("pyproject.toml"), self.python_manifest()?));
                files.push((self.sources().join("py.typed"), String::new()));
            }
            Language::Rust | Language::C => {}
        }
        files.retain(|(file, text)| !has_text(file, text));
        Ok(files)
    }

    fn python_manifest(&self) -> Result<String, Error> {
        let template = include_str!("../templates/sdk/pyproject.toml.in");
        Ok(template.replace("{{version}}", VERSION).replace("{{python}}", &python_range(&self.root)?))
    }
}

/// The `requires-python` for a new package below this root. uv intersects the ranges of a workspace's members, so
/// another range than the root's would change the lock file.
pub(crate) fn python_range(root: &Path) -> Result<String, Error> {
    let file = root.join("pyproject.toml");
    let manifest = if file.is_file() { toml_file(&file)? } else { toml::Table::new() };
    let range = toml_at(&manifest, &["project", "requires-python"]).and_then(toml::Value::as_str);
    Ok(range.unwrap_or(">=3.11").to_owned())
}

/// C has no manifest, so the files for `make` and for editors serve as one.
pub(crate) fn declares_shared_c(directory: &Path) -> bool {
    let package = SharedSdk::package_path(Language::C);
    ["Makefile", "compile_flags.txt"].iter().any(|file| mentions(&directory.join(file), &package))
}

/// The manifest of the shared SDK. Its version differs from that of handlers' copies, so one lock file can list both.
fn shared_manifest(manifest: &str) -> String {
    let manifest = &manifest[manifest.find("[package]").unwrap_or(0)..];
    without_workspace(manifest).replacen("version = \"0.1.0\"", &format!("version = {VERSION:?}"), 1)
}

pub(crate) fn without_workspace(manifest: &str) -> String {
    manifest.replace("\n[workspace]", "\n[lib]\ntest = false\ndoctest = false")
}

/// Replaces the imports of `./sprag/` in a module at this depth below the handler.
pub(crate) fn rewrite_imports(source: &str, depth: usize) -> String {
    let own = if depth == 0 { "./sprag/".to_owned() } else { "../".repeat(depth) + "sprag/" };
    let mut source = source.to_owned();
    for quote in ['\'', '"'] {
        source = source.replace(&format!("{quote}{own}index.js{quote}"), &format!("{quote}{PACKAGE}{quote}"));
        source = source.replace(&format!("{quote}{own}"), &format!("{quote}{PACKAGE}/"));
    }
    source
}

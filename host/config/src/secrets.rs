//! References to secrets: `env:NAME` and `file:PATH`.

use std::{
    env::{self, VarError},
    io,
    path::{Path, PathBuf},
};

use sprag_core::input::text::decode;

/// The Microsoft Entra ID credentials that can replace a key or password.
pub(crate) const CREDENTIALS: &[&str] = &["environment", "workload-identity", "managed-identity"];

/// Why the target of a reference cannot be read. It never holds a secret's value.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    #[error("the environment variable {name} is not set")]
    NotSet { name: String },
    #[error("the environment variable {name} is not UTF-8")]
    NotUtf8 { name: String },
    #[error("cannot read {}: {source}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
}

/// The target of a `file:PATH` reference. Clients read it again when they connect, so that a secret can be rotated.
#[derive(Debug, Clone)]
pub struct SecretFile {
    path: PathBuf,
}

impl SecretFile {
    /// Returns `None` unless `text` is a `file:` reference. A relative path starts from `base`.
    pub(crate) fn from_reference(text: &str, base: &Path) -> Option<Self> {
        Some(Self { path: base.join(text.strip_prefix("file:")?) })
    }

    /// The file's current content, without final line breaks.
    pub fn read(&self) -> Result<String, SecretError> {
        let content =
            read_text(&self.path).map_err(|source| SecretError::Unreadable { path: self.path.clone(), source })?;
        Ok(content.trim_end_matches(['\r', '\n']).to_owned())
    }
}

pub(crate) fn is_reference(text: &str) -> bool {
    text.starts_with("env:") || text.starts_with("file:")
}

/// Reads the target of `env:NAME` or `file:PATH`. Returns `None` if the text is neither.
pub fn read_reference(text: &str, base: &Path) -> Option<Result<String, SecretError>> {
    match text.strip_prefix("env:") {
        Some(name) => Some(read_variable(name)),
        None => SecretFile::from_reference(text, base).map(|file| file.read()),
    }
}

fn read_variable(name: &str) -> Result<String, SecretError> {
    // `VarError` is not kept as the source, because it holds the value.
    env::var(name).map_err(|error| match error {
        VarError::NotPresent => SecretError::NotSet { name: name.to_owned() },
        VarError::NotUnicode(_) => SecretError::NotUtf8 { name: name.to_owned() },
    })
}

/// Reads a UTF-8 or UTF-16 file.
pub(crate) fn read_text(path: &Path) -> io::Result<String> {
    Ok(decode(&sprag_files::read_configuration(path)?).map_err(io::Error::other)?.into_owned())
}

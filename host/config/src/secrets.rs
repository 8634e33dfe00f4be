//! References to secrets: `env:NAME` and `file:PATH`.

use std::{
    env::{self, VarError},
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use sprag_core::input::text::decode;

/// The Microsoft Entra ID credentials that can replace a key or password.
pub(crate) const CREDENTIALS: &[&str] = &["environment", "workload-identity", "managed-identity"];

/// The largest configuration file, `env_file` or target of a reference.
const MAX_FILE_MEBIBYTES: u64 = 64;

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
    Ok(decode(&read_bytes(path)?).map_err(io::Error::other)?.into_owned())
}

/// Reads a file of the configuration, unless it is too large to be one.
pub fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let limit = MAX_FILE_MEBIBYTES << 20;
    let check = |size: u64| {
        let text = || format!("it is larger than the limit of {MAX_FILE_MEBIBYTES} MiB; check the path");
        if size > limit { Err(io::Error::new(io::ErrorKind::FileTooLarge, text())) } else { Ok(()) }
    };
    let file = File::open(path)?;
    check(file.metadata()?.len())?;
    // A pipe or a device reports no size.
    let mut bytes = Vec::new();
    check(file.take(limit + 1).read_to_end(&mut bytes)? as u64)?;
    Ok(bytes)
}

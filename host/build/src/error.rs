//! Why a project cannot be created or built.

use std::io;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "there is no handler in {0}: expected a directory with Cargo.toml, package.json, handler.js, handler.py or \
         handler.c, or a .js or .py file"
    )]
    NoProject(PathBuf),
    /// `get` says how to install the tool.
    #[error("{tool} is missing, which {needed_for} need. {get}")]
    MissingTool { tool: &'static str, needed_for: &'static str, get: String },
    #[error("{step} failed\n{output}")]
    Step { step: String, output: String },
    #[error("{handler} is not a valid handler: {reason}")]
    NotAHandler { handler: String, reason: String },
    #[error("cannot read {file}: {reason}")]
    Manifest { file: PathBuf, reason: String },
    #[error("{0}")]
    Unsupported(String),
    #[error("{name:?} cannot be a handler's name: {reason}")]
    Name { name: String, reason: &'static str },
    #[error("{0} exists and is not empty")]
    NotEmpty(PathBuf),
    #[error("{doing}: {source}")]
    Io { doing: String, source: io::Error },
}

/// Names the operation that an I/O error interrupted.
pub(crate) trait Doing<T> {
    fn doing(self, what: impl FnOnce() -> String) -> Result<T, Error>;
}

impl<T> Doing<T> for io::Result<T> {
    fn doing(self, what: impl FnOnce() -> String) -> Result<T, Error> {
        self.map_err(|source| Error::Io { doing: what(), source })
    }
}

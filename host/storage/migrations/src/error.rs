//! Why migrations cannot be read or applied.

use std::{
    fmt::Display,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use sprag_core::input::text::DecodeError;

#[derive(Debug, Clone, thiserror::Error)]
pub enum MigrationError {
    #[error("{location}: {cause}")]
    Invalid { location: String, cause: String },
    /// The error is shared because a migration caches its result.
    #[error("{path}: {source}")]
    Read { path: PathBuf, source: Arc<io::Error> },
    #[error("{path}: {source}")]
    Encoding { path: PathBuf, source: DecodeError },
    #[error("{0} was changed after it was applied; restore it and put the change in a new file")]
    Changed(PathBuf),
    #[error("migration {0} was applied, but its file is missing; restore the file or its name")]
    Missing(String),
    #[error("{file} is numbered before {applied}, which is already applied; give it a higher number")]
    OutOfOrder { file: PathBuf, applied: String },
    #[error("{location}: {cause}; this migration changed nothing")]
    Failed { location: String, cause: String },
    #[error(
        "{location}: {cause}; this file runs without a transaction, so its earlier statements stay applied and the \
         next `sprag migrate` continues after them"
    )]
    Incomplete { location: String, cause: String },
    /// The attempt released its locks and can be repeated.
    #[error("{location} needs a lock that is held by {blocker}")]
    Blocked { location: String, blocker: String },
    /// It is not known which files another tool has applied.
    #[error("{0}")]
    Baseline(String),
    /// The history cannot be identified, read or written.
    #[error("{0}")]
    History(String),
    #[error("cannot migrate: {0}")]
    Unavailable(String),
}

pub(crate) fn invalid(file: &Path, cause: impl Display) -> MigrationError {
    MigrationError::Invalid { location: file.display().to_string(), cause: cause.to_string() }
}

pub(crate) fn unreadable(path: &Path, source: io::Error) -> MigrationError {
    MigrationError::Read { path: path.to_owned(), source: Arc::new(source) }
}

/// `FILE`, or `FILE:LINE`.
pub(crate) fn location(file: &Path, line: Option<usize>) -> String {
    match line {
        Some(line) => format!("{}:{line}", file.display()),
        None => file.display().to_string(),
    }
}

//! Failures of writes and reads, and their conversion to the errors of each interface.

use rusqlite::ErrorCode;
use sprag_core::ids::{EntityName, SequenceNumber};
use sprag_transport::CommitError;

/// Why a command did not happen. Nothing of it was written.
#[derive(Debug, Clone)]
pub(crate) enum Stop {
    Store(sprag_store::Error),
    Transport(sprag_transport::Error),
    Commit(CommitError),
    /// The entity's status forbids receiving.
    Disabled(EntityName),
    NotDeferred(SequenceNumber),
    /// No room.
    Full(String),
    /// SQLite failed.
    Unavailable(String),
    /// Nothing is written until the engine is opened again.
    Closed(String),
    /// Inside a group only: roll back.
    Sql(SqlFailure),
}

#[derive(Debug, Clone)]
pub(crate) struct SqlFailure {
    pub(crate) code: ErrorCode,
    pub(crate) text: String,
}

impl From<rusqlite::Error> for Stop {
    fn from(error: rusqlite::Error) -> Self {
        let code = error.sqlite_error_code().unwrap_or(ErrorCode::Unknown);
        Self::Sql(SqlFailure { code, text: error.to_string() })
    }
}

impl From<sprag_store::Error> for Stop {
    fn from(error: sprag_store::Error) -> Self {
        Self::Store(error)
    }
}

impl From<sprag_transport::Error> for Stop {
    fn from(error: sprag_transport::Error) -> Self {
        Self::Transport(error)
    }
}

impl From<CommitError> for Stop {
    fn from(error: CommitError) -> Self {
        Self::Commit(error)
    }
}

impl std::fmt::Display for Stop {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Store(error) => error.fmt(f),
            Self::Transport(error) => error.fmt(f),
            Self::Commit(error) => error.fmt(f),
            Self::Disabled(name) => {
                write!(f, "nothing can be received from {name} while its status disables receiving")
            }
            Self::NotDeferred(sequence) => write!(f, "message {sequence} is not deferred"),
            Self::Full(text) | Self::Unavailable(text) | Self::Closed(text) => f.write_str(text),
            Self::Sql(failure) => f.write_str(&failure.text),
        }
    }
}

impl From<Stop> for sprag_store::Error {
    fn from(stop: Stop) -> Self {
        match stop {
            Stop::Store(error) => error,
            Stop::Full(text) | Stop::Closed(text) => Self::Closed(text),
            other => Self::Unavailable(other.to_string()),
        }
    }
}

impl From<Stop> for sprag_transport::Error {
    fn from(stop: Stop) -> Self {
        match stop {
            Stop::Transport(error) => error,
            Stop::Disabled(_) | Stop::NotDeferred(_) => Self::Refused(stop.to_string()),
            Stop::Full(text) | Stop::Closed(text) => Self::Full(text),
            other => Self::Unavailable(other.to_string()),
        }
    }
}

impl From<Stop> for CommitError {
    fn from(stop: Stop) -> Self {
        match stop {
            Stop::Commit(error) => error,
            Stop::Store(error) => sprag_engine::commit_error(error),
            Stop::Transport(sprag_transport::Error::LockLost) => Self::LockLost,
            other => Self::Unavailable(other.to_string()),
        }
    }
}

impl Stop {
    /// SQLite has ended the transaction of the group on its own.
    pub(crate) fn lost_transaction() -> Self {
        Self::Sql(SqlFailure { code: ErrorCode::OperationAborted, text: "the transaction was rolled back".to_owned() })
    }
}

impl SqlFailure {
    /// Whether what is on the disk is in doubt.
    pub(crate) fn is_fatal(&self) -> bool {
        matches!(
            self.code,
            ErrorCode::DiskFull
                | ErrorCode::SystemIoFailure
                | ErrorCode::DatabaseCorrupt
                | ErrorCode::NotADatabase
                | ErrorCode::CannotOpen
                | ErrorCode::ReadOnly
        )
    }

    pub(crate) fn into_stop(self) -> Stop {
        match self.code {
            ErrorCode::DiskFull => Stop::Full(format!("the disk is full: {}", self.text)),
            // Only handlers' tables have foreign keys. A deferred one is checked at the commit.
            ErrorCode::ConstraintViolation if self.text.starts_with("FOREIGN KEY") => {
                sprag_store::Error::Refused(format!("the database refused the commit: {}", self.text)).into()
            }
            _ => Stop::Unavailable(self.text),
        }
    }
}

/// Why a read gave no answer.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum ReadFailure {
    #[error("{0}")]
    Broken(String),
    #[error("{0}")]
    Invalid(String),
}

impl From<rusqlite::Error> for ReadFailure {
    fn from(error: rusqlite::Error) -> Self {
        Self::Broken(error.to_string())
    }
}

impl From<sprag_store::codec::Error> for ReadFailure {
    fn from(error: sprag_store::codec::Error) -> Self {
        Self::Broken(error.to_string())
    }
}

impl From<sprag_store::Error> for ReadFailure {
    fn from(error: sprag_store::Error) -> Self {
        match error {
            sprag_store::Error::Invalid(text) => Self::Invalid(text),
            other => Self::Broken(other.to_string()),
        }
    }
}

impl From<ReadFailure> for sprag_store::Error {
    fn from(failure: ReadFailure) -> Self {
        match failure {
            ReadFailure::Broken(text) => Self::Unavailable(text),
            ReadFailure::Invalid(text) => Self::Invalid(text),
        }
    }
}

impl From<ReadFailure> for sprag_transport::Error {
    fn from(failure: ReadFailure) -> Self {
        match failure {
            ReadFailure::Broken(text) => Self::Unavailable(text),
            ReadFailure::Invalid(text) => Self::Refused(text),
        }
    }
}

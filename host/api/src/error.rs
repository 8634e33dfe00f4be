//! The errors of all operations.

use sprag_store::jobs::JobError;

/// Why an operation failed.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    NotFound(String),
    /// An id names several events, so the caller must choose an endpoint.
    #[error("{id:?} is not unique; name one of these endpoints: {}", choices.join(", "))]
    Ambiguous { id: String, choices: Vec<String> },
    /// The request conflicts with the current state, which the text describes.
    #[error("{0}")]
    Conflict(String),
    #[error("{0}")]
    Invalid(String),
    /// A retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The storage is full, or refuses writes until the engine is reopened. Nothing was accepted.
    #[error("{0}")]
    Full(String),
}

impl Error {
    /// The code that `sprag explain` has a page for.
    pub fn code(&self) -> &'static str {
        match self {
            Self::NotFound(_) => "SPR0201",
            Self::Ambiguous { .. } => "SPR0202",
            Self::Conflict(_) => "SPR0203",
            Self::Invalid(_) => "SPR0204",
            Self::Unavailable(_) => "SPR0205",
            Self::Full(_) => "SPR0206",
        }
    }
}

impl From<sprag_store::Error> for Error {
    fn from(error: sprag_store::Error) -> Self {
        use sprag_store::Error::{Closed, Invalid, Refused};
        match error {
            Invalid(text) | Refused(text) => Self::Invalid(text),
            Closed(_) => Self::Full(error.to_string()),
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<JobError> for Error {
    fn from(error: JobError) -> Self {
        match error {
            JobError::Failed(text) => Self::Conflict(text),
            JobError::Retry(_) | JobError::LeaseLost => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<Error> for JobError {
    fn from(error: Error) -> Self {
        match error {
            Error::Unavailable(text) | Error::Full(text) => Self::Retry(text),
            _ => Self::Failed(error.to_string()),
        }
    }
}

impl From<sprag_transport::Error> for Error {
    fn from(error: sprag_transport::Error) -> Self {
        use sprag_transport::Error::{Full, NoSuchEntity, NoSuchScheduled, Refused, ScanLimit, TooLarge};
        match error {
            NoSuchEntity(_) | NoSuchScheduled(..) => Self::NotFound(error.to_string()),
            Refused(text) | TooLarge(text) => Self::Invalid(text),
            Full(text) => Self::Full(text),
            ScanLimit(text) => Self::Conflict(text),
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

pub type Result<T> = std::result::Result<T, Error>;

//! The failure of a database call, and what follows from it for retries and for the connection.

use std::any::Any;

use sprag_migrations::MigrationError;
use sprag_store::{Error, codec};

/// Attempts at a statement or transaction that keeps losing to other transactions.
pub const TRIES: u32 = 5;

#[derive(Debug, thiserror::Error)]
pub enum Fault {
    #[error("{0}")]
    Driver(Box<dyn DriverError>),
    /// The statement may or may not have taken effect.
    #[error("the database request timed out")]
    NoAnswer,
    /// Detected by the store, not by the server.
    #[error(transparent)]
    Store(#[from] Error),
    #[error("a row of the database cannot be read: {0}")]
    Unreadable(String),
}

/// Classifies a driver's errors.
pub trait DriverError: std::error::Error + Any + Send + Sync {
    /// The transaction lost to another one and had no effect.
    fn may_be_repeated(&self) -> bool;

    /// One of several coalesced calls may be the cause, so the others may succeed without it.
    fn is_of_one(&self) -> bool;

    /// The server's message, if it rejected a statement and the cause is not an outage.
    fn rejection(&self) -> Option<&str>;

    /// An error without statements. Only an unknown code comes with the server's message; other details go to the debug log.
    fn to_error(&self) -> Error;
}

impl Fault {
    fn driver(&self) -> Option<&dyn DriverError> {
        match self {
            Self::Driver(error) => Some(&**error),
            _ => None,
        }
    }

    /// The driver's error, if it has the type `E`.
    pub fn downcast<E: DriverError>(&self) -> Option<&E> {
        (self.driver()? as &dyn Any).downcast_ref()
    }

    pub fn may_be_repeated(&self) -> bool {
        self.driver().is_some_and(DriverError::may_be_repeated)
    }

    pub fn is_of_one(&self) -> bool {
        self.driver().map_or(self.leaves_connection_clean(), DriverError::is_of_one)
    }

    pub fn rejection(&self) -> Option<&str> {
        self.driver()?.rejection()
    }

    /// The connection can go back to the pool.
    pub fn leaves_connection_clean(&self) -> bool {
        matches!(self, Self::Store(_) | Self::Unreadable(_))
    }

    pub fn into_error(self) -> Error {
        match self {
            Self::Store(error) => error,
            _ => self.driver().map_or_else(|| Error::Unavailable(self.to_string()), DriverError::to_error),
        }
    }
}

impl From<codec::Error> for Fault {
    fn from(error: codec::Error) -> Self {
        Self::Unreadable(error.to_string())
    }
}

impl From<Fault> for Error {
    fn from(fault: Fault) -> Self {
        fault.into_error()
    }
}

/// For the statements of a migration other than the file's own.
impl From<Fault> for MigrationError {
    fn from(fault: Fault) -> Self {
        match fault.rejection() {
            Some(message) => Self::History(format!("cannot update the migration history: {message}")),
            None => Self::Unavailable(fault.into_error().to_string()),
        }
    }
}

//! Tells the failures of a migration's bookkeeping from outages.

use sprag_store::migrations::MigrationError;
use tokio_postgres::error::DbError;

use crate::fault::{Fault, PostgresFault as _};

/// Converts the errors of statements other than the file's own.
pub(super) struct Failure(pub(super) MigrationError);

impl From<MigrationError> for Failure {
    fn from(error: MigrationError) -> Self {
        Self(error)
    }
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        Self(match rejection(&fault) {
            Some(error) => MigrationError::History(format!("cannot update the migration history: {}", error.message())),
            None => MigrationError::Unavailable(fault.into_error().to_string()),
        })
    }
}

/// The server's error, unless it ends the connection.
pub(super) fn rejection(fault: &Fault) -> Option<&DbError> {
    fault.db_error().filter(|error| !["08", "57P", "25P03"].iter().any(|code| error.code().code().starts_with(code)))
}

//! Everything that can go wrong in a call, and what the caller is told.
//!
//! What the server says is read by its SQLSTATE, never by its text: that is in the server's language (A24), and may repeat values.

use std::error::Error as _;

use sprag_core::outcome::clip;
use sprag_sql::common::fault::DriverError;
pub(crate) use sprag_sql::common::fault::Fault;
use sprag_store::Error;
use tokio_postgres::error::{DbError, Severity, SqlState};
use tokio_rustls::rustls;

use super::options::OpenError;

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct PostgresError(tokio_postgres::Error);

pub(crate) fn driver_fault(error: tokio_postgres::Error) -> Fault {
    Fault::Driver(Box::new(PostgresError(error)))
}

/// Looks into a [`Fault`] that came from this driver.
pub(crate) trait PostgresFault {
    fn postgres(&self) -> Option<&tokio_postgres::Error>;

    /// The error that the server sent, if any.
    fn db_error(&self) -> Option<&DbError> {
        self.postgres()?.as_db_error()
    }

    fn has_state(&self, state: &SqlState) -> bool {
        self.db_error().is_some_and(|error| error.code() == state)
    }
}

impl PostgresFault for Fault {
    fn postgres(&self) -> Option<&tokio_postgres::Error> {
        self.downcast::<PostgresError>().map(|error| &error.0)
    }
}

impl DriverError for PostgresError {
    fn may_be_repeated(&self) -> bool {
        [SqlState::T_R_SERIALIZATION_FAILURE, SqlState::T_R_DEADLOCK_DETECTED]
            .iter()
            .any(|state| self.0.code() == Some(state))
    }

    fn is_of_one(&self) -> bool {
        // A trigger can raise any code for one row. After a fatal error the transaction may have committed.
        self.0.as_db_error().is_some_and(|error| error.parsed_severity() == Some(Severity::Error))
    }

    fn rejection(&self) -> Option<&str> {
        // These states end the connection.
        let is_outage =
            |error: &DbError| ["08", "57P", "25P03"].iter().any(|code| error.code().code().starts_with(code));
        self.0.as_db_error().filter(|error| !is_outage(error)).map(DbError::message)
    }

    fn to_error(&self) -> Error {
        tracing::debug!(error = %chain(&self.0), detail = ?self.0.as_db_error(), "a call to the database failed");
        told(&self.0)
    }
}

fn told(error: &tokio_postgres::Error) -> Error {
    let Some(state) = error.code() else {
        return Error::Unavailable(if error.is_closed() || io_in(error).is_some() {
            "the connection to the database was lost".to_owned()
        } else {
            "cannot read the database's response".to_owned()
        });
    };
    let code = state.code();
    // Values that no column can hold, and rows that no page or index can.
    if code.starts_with("22") || *state == SqlState::PROGRAM_LIMIT_EXCEEDED {
        return Error::Invalid(format!("the database cannot hold a value (SQLSTATE {code})"));
    }
    let what = match code {
        "57014" => "the database ended a statement that took too long",
        "57P01" | "57P02" | "57P03" => "the database is stopping or starting",
        "25P03" => "the database ended a transaction because this host was unresponsive",
        "53100" => "the database's disk is full",
        "53300" => "the database has no connection left",
        "25006" => "the database rejects writes: it is a standby or is read-only",
        "42501" => "the database user lacks a permission",
        "42P01" | "42703" | "3F000" => "a table or column of the store is missing",
        _ if code.starts_with("28") => "the database rejected the login",
        _ if code.starts_with("40") => "the transaction repeatedly conflicted with others",
        // Without its text, an error of a trigger or an extension could not be diagnosed.
        _ => return with_message(error, code),
    };
    Error::Unavailable(format!("{what} (SQLSTATE {code})"))
}

fn with_message(error: &tokio_postgres::Error, code: &str) -> Error {
    let message = clip(error.as_db_error().map_or("", |error| error.message()));
    Error::Unavailable(format!("the database refused a statement (SQLSTATE {code}): {message}"))
}

/// An error with its causes, for the debug log and for errors of the driver and the network, which hold no secrets.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.ends_with(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    text
}

fn io_in(error: &tokio_postgres::Error) -> Option<&std::io::Error> {
    error.source()?.downcast_ref()
}

fn is_tls(error: &tokio_postgres::Error) -> bool {
    io_in(error).and_then(|io| io.get_ref()).is_some_and(|inner| inner.is::<rustls::Error>())
}

/// Whom a connection was to reach, for its errors.
#[derive(Debug, Clone)]
pub(crate) struct Peer {
    pub(crate) at: String,
    pub(crate) user: String,
    pub(crate) database: String,
    pub(crate) encrypted: bool,
}

impl Peer {
    /// Why there is no connection (A57: the cause by its name, not a time-out of the pool).
    pub(crate) fn refused(&self, error: &tokio_postgres::Error) -> OpenError {
        tracing::debug!(error = %chain(error), detail = ?error.as_db_error(), at = %self.at, "no connection to the database");
        let Self { at, user, database, .. } = self.clone();
        let Some(state) = error.code() else {
            let problem = chain(error);
            // The driver has no name for "the server offers none" but a cause that is not of the network.
            return if is_tls(error) || (self.encrypted && io_in(error).is_none() && !error.is_closed()) {
                OpenError::Tls { at, problem: sprag_sql::trust::explain(problem) }
            } else {
                OpenError::Unreachable { at, problem }
            };
        };
        let state = state.code();
        match state {
            "3D000" => OpenError::NoDatabase { at, database },
            "08P01" => OpenError::Pooler(format!(
                "{at} rejected the connection (SQLSTATE 08P01), as PgBouncer does for a wrong password, an unknown \
                 database, a connection limit or `options` other than the time zone; see its log, and use \
                 ALTER ROLE ... SET instead of those `options`"
            )),
            "42501" => OpenError::Rights { user },
            _ if state.starts_with("28") => OpenError::Refused { at, user, state: state.to_owned() },
            _ => match told(error) {
                Error::Unavailable(text) if state.starts_with("5") => {
                    OpenError::Unavailable(format!("{text}, at {at}"))
                }
                _ => OpenError::Sql { state: state.to_owned() },
            },
        }
    }
}

//! Classifies the errors of handlers' statements as failures, conflicts or outages.

use std::{collections::BTreeMap, io};

use postgres_protocol::message::backend::ErrorResponseBody;
use sprag_core::{outcome::clip, sql::StatementError};
use sprag_store::Error;
use tokio_postgres::{error::SqlState, fallible_iterator::FallibleIterator as _};

use crate::fault::{Fault, PostgresFault as _};

/// The protocol's field codes, and node-postgres's names for them.
const FIELD_NAMES: [(u8, &str); 15] = [
    (b'S', "severity"),
    (b'D', "detail"),
    (b'H', "hint"),
    (b'P', "position"),
    (b'p', "internalPosition"),
    (b'q', "internalQuery"),
    (b'W', "where"),
    (b's', "schema"),
    (b't', "table"),
    (b'c', "column"),
    (b'd', "dataType"),
    (b'n', "constraint"),
    (b'F', "file"),
    (b'L', "line"),
    (b'R', "routine"),
];

/// An `ErrorResponse`. Its fields can contain the values of rows, so they go only to the handler.
pub(super) struct ServerError(BTreeMap<u8, String>);

impl ServerError {
    pub(super) fn parse(body: &ErrorResponseBody) -> io::Result<Self> {
        let fields = body.fields().map(|it| Ok((it.type_(), String::from_utf8_lossy(it.value_bytes()).into_owned())));
        fields.collect().map(Self)
    }

    fn field(&self, code: u8) -> &str {
        self.0.get(&code).map_or("", String::as_str)
    }

    fn code(&self) -> &str {
        self.field(b'C')
    }

    pub(super) fn has_state(&self, state: &SqlState) -> bool {
        self.code() == state.code()
    }

    pub(super) fn message(&self) -> &str {
        self.field(b'M')
    }

    /// The server or a pooler closes the connection after it.
    pub(super) fn is_fatal(&self) -> bool {
        self.field(b'V') != "ERROR"
    }

    pub(super) fn remove_position(&mut self) {
        self.0.remove(&b'P');
    }

    /// `NOWAIT` has the same code as an expired `lock_timeout`, which the server raises as an interrupt.
    pub(super) fn is_nowait(&self) -> bool {
        self.has_state(&SqlState::LOCK_NOT_AVAILABLE) && self.field(b'R') != "ProcessInterrupts"
    }

    pub(super) fn classify(&self) -> StatementError {
        let code = self.code();
        if is_conflict(code) {
            return StatementError::Conflict;
        }
        // The server is probably stopping, full or broken. The worker finds out if the message is the cause.
        let is_general = ["08", "53", "57P", "58", "F0", "XX"].iter().any(|class| code.starts_with(class));
        // An extension's bad input, a limit on one statement, and a wrong number of parameters.
        let is_own = ["XX000", "53400", "08P01"].contains(&code);
        if is_general && !is_own { self.to_outage() } else { self.to_failure() }
    }

    pub(super) fn to_outage(&self) -> StatementError {
        StatementError::Unavailable(describe(self.message(), self.code()))
    }

    pub(super) fn to_failure(&self) -> StatementError {
        let named = |(code, name): (u8, &str)| Some((name.to_owned(), self.0.get(&code)?.clone()));
        StatementError::Failed {
            code: self.code().to_owned(),
            constraint: self.0.get(&b'n').cloned(),
            text: self.message().to_owned(),
            fields: FIELD_NAMES.into_iter().filter_map(named).collect(),
        }
    }
}

pub(super) fn unavailable(fault: Fault) -> StatementError {
    match fault.db_error() {
        Some(error) if is_conflict(error.code().code()) => StatementError::Conflict,
        _ => StatementError::Unavailable(fault.into_error().to_string()),
    }
}

fn is_conflict(code: &str) -> bool {
    ["40001", "40P01", "55P03"].contains(&code)
}

/// A violated deferred constraint of the handler's own tables is the handler's failure, not an outage.
pub(super) fn commit_error(fault: Fault) -> Error {
    let Some(error) = fault.db_error() else { return fault.into_error() };
    let code = error.code().code();
    let is_ours = error.table().is_some_and(|table| table.starts_with("sprag_"));
    if is_conflict(code) || fault.may_be_repeated() && is_ours {
        return Error::StateConflict;
    }
    // Classes 22 and P0 come from deferred triggers.
    if ["22", "23", "P0"].iter().any(|class| code.starts_with(class)) && !is_ours {
        return Error::Refused(format!("the database refused the commit: {}", error.message()));
    }
    match code.starts_with("SP") || is_ours {
        true => fault.into_error(),
        false => Error::Unavailable(describe(error.message(), code)),
    }
}

pub(super) fn describe(message: &str, code: &str) -> String {
    format!("{} (SQLSTATE {code})", clip(message))
}

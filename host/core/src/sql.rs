//! A handler's SQL as values: what a run asks of a database, in the transaction that its commit ends, and what comes back.

use std::{borrow::Cow, time::Duration};

use bytes::Bytes;
use data_encoding::HEXLOWER;

use crate::time::Timestamp;

/// A transaction that a run has opened in its endpoint's store and that a write ends, or nobody (then nothing of it takes effect).
/// The number means something in the process that opened it, and only while it is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct TransactionId(pub u64);

/// A value that goes into a statement or comes out of it.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    Null,
    Boolean(bool),
    Integer(i64),
    Float(f64),
    Text(String),
    Bytes(Bytes),
    /// As the database writes it: `-12.50`. Never through a float.
    Decimal(String),
    /// Microseconds since 1970-01-01T00:00:00Z.
    Timestamp(i64),
    /// In the canonical form.
    Uuid(String),
    Json(String),
    /// `YYYY-MM-DD`. Only in [typed](Mode::Typed) statements.
    Date(String),
    /// One dimension. Only in [typed](Mode::Typed) statements.
    Array(Vec<Value>),
}

impl Value {
    /// About what it takes in memory, for the limit on a result.
    pub fn bytes(&self) -> usize {
        let own = match self {
            Self::Text(text) | Self::Decimal(text) | Self::Uuid(text) | Self::Json(text) | Self::Date(text) => {
                text.len()
            }
            Self::Array(elements) => elements.iter().map(Self::bytes).sum(),
            Self::Bytes(bytes) => bytes.len(),
            _ => 0,
        };
        own + std::mem::size_of::<Self>()
    }

    /// The value in PostgreSQL's input syntax, from which the statement's parameter type is read. `None` is SQL's null.
    pub fn to_literal(&self) -> Option<Cow<'_, str>> {
        Some(match self {
            Self::Null => return None,
            Self::Boolean(value) => value.to_string().into(),
            Self::Integer(value) => value.to_string().into(),
            Self::Float(f64::INFINITY) => "Infinity".into(),
            Self::Float(f64::NEG_INFINITY) => "-Infinity".into(),
            Self::Float(value) => format!("{value:?}").into(),
            Self::Text(text) | Self::Decimal(text) | Self::Uuid(text) | Self::Json(text) | Self::Date(text) => {
                text.into()
            }
            Self::Bytes(bytes) => format!(r"\x{}", HEXLOWER.encode(bytes)).into(),
            Self::Timestamp(time) => Self::time_text(*time).into(),
            Self::Array(elements) => {
                let quote = |text: Cow<'_, str>| format!("\"{}\"", text.replace('\\', r"\\").replace('"', "\\\""));
                let elements = elements.iter().map(|element| element.to_literal().map_or("NULL".to_owned(), quote));
                format!("{{{}}}", elements.collect::<Vec<_>>().join(",")).into()
            }
        })
    }

    /// A `real`, as the double with the same shortest decimal form: 0.1 stays 0.1.
    pub fn real(value: f32) -> Self {
        Self::Float(value.to_string().parse().expect("a float's text is a float"))
    }

    /// A time for databases that have no type for it, and for parameters sent as text: RFC 3339 in UTC with microseconds.
    pub fn time_text(microseconds: i64) -> String {
        let (millis, rest) = (microseconds.div_euclid(1_000), microseconds.rem_euclid(1_000));
        let text = Timestamp(millis).to_string();
        format!("{}{rest:03}Z", text.trim_end_matches('Z'))
    }
}

/// How a statement's parameters and results are represented.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mode {
    /// The database's own dialect and values.
    Untyped,
    /// Values are converted by their SQL types, and the embedded engine follows PostgreSQL's rules.
    Typed,
    /// For drivers: as `Typed`, but every value is null or PostgreSQL's text, and the result has column types.
    /// A parameter can also be bytes, in the binary format of its type.
    Text {
        /// One type OID for each parameter. 0 lets the database infer the type.
        parameter_types: Vec<u32>,
    },
    /// For drivers: nothing is executed, and the result is one row with the settings of the transaction's connection.
    Settings,
}

/// The text of a statement in [`Mode::Settings`], by which recordings identify it.
pub const SETTINGS_TEXT: &str = "-- server settings";

impl Mode {
    pub fn is_text(&self) -> bool {
        matches!(self, Self::Text { .. })
    }
}

/// One statement with its parameters and with what its result may be.
#[derive(Debug, Clone, PartialEq)]
pub struct Statement {
    pub text: String,
    pub parameters: Vec<Value>,
    pub mode: Mode,
    /// Most rows that are given back; one more is [`StatementError::TooMuch`].
    pub max_rows: usize,
    /// Most bytes of values that are given back.
    pub max_bytes: usize,
    /// How long it may take.
    pub time: Duration,
    /// How long its run may still take. A database that ends transactions in which nothing happens waits at least as long.
    pub run_time: Duration,
    /// The caller rolls back to its innermost savepoint after an error, so the error may undo everything since then.
    pub in_savepoint: bool,
    /// [`Rows::is_write`] must also cover the writes of functions and CTEs, even if that takes more work.
    pub finds_indirect_writes: bool,
}

/// A column's type, as in PostgreSQL's `RowDescription` message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ColumnType {
    pub oid: u32,
    /// -1 if the type has no length, precision or scale.
    pub modifier: i32,
}

/// What a statement gave.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Rows {
    pub columns: Vec<String>,
    /// One for each column in [`Mode::Text`], and otherwise empty.
    pub column_types: Vec<ColumnType>,
    pub rows: Vec<Vec<Value>>,
    /// Rows that it inserted, changed or deleted; for one that only reads, the rows that it found.
    pub affected: u64,
    /// The database has executed it as a write, even if no row matched. Locking rows is not a write.
    pub is_write: bool,
    pub tables: Tables,
    /// The query has drawn a random value, a sequence's number or the time. It depends on no table or setting, and has
    /// no other effect, so a repeat of the run can have this result again without executing it.
    pub is_drawn: bool,
    /// The drawn query has called `nextval`. A repeat executes [`FORGET_SEQUENCES`] in its place.
    pub uses_sequence: bool,
}

/// Makes `currval` and `lastval` fail until the next `nextval`, so that they cannot return an outdated number.
pub const FORGET_SEQUENCES: &str = "DISCARD SEQUENCES";

/// The tables of a statement, by their names without a schema. A view stands for its tables. Both lists are empty if
/// the database cannot tell.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Tables {
    /// Only for a query that writes nothing and takes no lock of its own.
    pub read: Vec<String>,
    pub written: Vec<String>,
}

impl Rows {
    /// The result of a statement in [`Mode::Settings`].
    pub fn settings<'a>(settings: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let cells = settings.into_iter().map(|(name, value)| (name.to_owned(), Value::Text(value.to_owned())));
        let (columns, row) = cells.unzip();
        Self { columns, rows: vec![row], ..Self::default() }
    }

    /// The settings that the embedded engine imitates.
    pub fn default_settings() -> Self {
        Self::settings([
            ("server_version", "15.0"),
            ("server_encoding", "UTF8"),
            ("client_encoding", "UTF8"),
            ("DateStyle", "ISO, MDY"),
            ("IntervalStyle", "postgres"),
            ("TimeZone", "UTC"),
            ("integer_datetimes", "on"),
            ("standard_conforming_strings", "on"),
        ])
    }
}

/// Why a statement gave nothing.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum StatementError {
    /// A handler may not do this: end the transaction, touch the host's tables. Nothing was carried out, and the transaction goes on.
    #[error("{0}")]
    Refused(String),
    /// The database refused it: a constraint, a syntax error, a missing table. It changed nothing, and the transaction goes on.
    #[error("{text}")]
    Failed {
        /// SQLSTATE, SQL Server's number or SQLite's extended result code.
        code: String,
        /// The constraint that it would break, where the database tells.
        constraint: Option<String>,
        text: String,
        /// PostgreSQL's other error fields, under node-postgres's names. They can contain the values of rows.
        fields: Vec<(String, String)>,
    },
    /// More rows or bytes than the handler's limits allow. The transaction goes on.
    #[error("{0}")]
    TooMuch(String),
    /// The transaction is over, and nothing of it takes effect: it or a statement took too long.
    #[error("{0}")]
    Over(String),
    /// A statement ended the transaction, but not by taking too long. Nothing of it takes effect.
    #[error("{0}")]
    Aborted(String),
    /// Others were in the way (a deadlock, a serialization failure). The transaction is over; the run is to be repeated (P4).
    #[error("conflict with another transaction")]
    Conflict,
    /// The database could not be reached or did not answer. The transaction is over; the run ends as transient (P6).
    #[error("{0}")]
    Unavailable(String),
}

impl StatementError {
    /// A failure without a constraint or fields.
    pub fn failed(code: &str, text: impl Into<String>) -> Self {
        Self::Failed { code: code.to_owned(), constraint: None, text: text.into(), fields: Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_keep_their_microseconds_before_1970_too() {
        assert_eq!(Value::time_text(0), "1970-01-01T00:00:00.000000Z");
        assert_eq!(Value::time_text(1_234_567), "1970-01-01T00:00:01.234567Z");
        assert_eq!(Value::time_text(-1), "1969-12-31T23:59:59.999999Z");
    }
}

//! The contents of one engine as rows for another. The embedded engine is the [`Source`], and the PostgreSQL engine
//! imports it.
//!
//! Rows have names instead of numbers for endpoints, entities and outcomes, and none of either engine's hashes.

use std::fmt::Display;

use crate::EntitySpec;

#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct Error(pub String);

impl Error {
    pub fn new(text: impl Display) -> Self {
        Self(text.to_string())
    }
}

pub type Result<T> = std::result::Result<T, Error>;

/// A kind of row. Its columns have the names of the PostgreSQL engine's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    Queued,
    Scheduled,
    Parked,
    DeadLetters,
    /// The state of blocked sessions, and of those that have parked messages.
    Sessions,
    /// The message ids within a duplicate detection window.
    SeenIds,
    /// Handlers' state, with timers and the records of calls.
    State,
    /// The state of reserved endpoints: handler versions, schedule cursors and pauses.
    HostState,
    Inbox,
    Finals,
    Decisions,
    Leases,
    Events,
    History,
    Outbox,
    Audit,
    Actions,
}

impl Part {
    pub fn label(self) -> &'static str {
        match self {
            Self::Queued => "queued messages",
            Self::Scheduled => "scheduled messages and timers",
            Self::Parked => "parked messages",
            Self::DeadLetters => "dead letters",
            Self::Sessions => "session states",
            Self::SeenIds => "duplicate detection ids",
            Self::State => "state keys",
            Self::HostState => "rows of handler versions, schedules and pauses",
            Self::Inbox => "inbox records",
            Self::Finals => "final outcomes",
            Self::Decisions => "unconfirmed decisions",
            Self::Leases => "handoff leases",
            Self::Events => "events",
            Self::History => "history entries",
            Self::Outbox => "outbox messages",
            Self::Audit => "audit entries",
            Self::Actions => "operator actions",
        }
    }
}

pub enum Value<'a> {
    Null,
    Integer(i64),
    Text(&'a str),
    Bytes(&'a [u8]),
    /// Bytes that are read in pieces, because one row can hold several bodies of 100 MiB.
    Large(Box<dyn LargeValue + 'a>),
}

pub trait LargeValue {
    fn size(&self) -> usize;

    /// Fills `buffer` with the bytes from `offset` on.
    fn read(&self, buffer: &mut [u8], offset: usize) -> Result<()>;
}

/// The highest numbers that the source may have given out, including those of rows that are gone.
#[derive(Debug, Clone, Copy)]
pub struct Counters {
    pub sequence: i64,
    pub state_version: i64,
    pub action: i64,
    pub audit: i64,
}

/// One of the handlers' tables.
#[derive(Debug, Clone)]
pub struct Table {
    pub name: String,
    pub columns: Vec<String>,
    pub rows: u64,
}

/// A column to read, and its type in the target, such as `numeric(12,2)` or `text[]`.
#[derive(Debug, Clone)]
pub struct Column {
    /// The position in [`Table::columns`].
    pub index: usize,
    pub target_type: String,
}

/// Receives each row of a [`Part`].
pub type OnRow<'a> = &'a mut dyn FnMut(&[Value<'_>]) -> Result<()>;
/// Receives each row of a [`Table`], in PostgreSQL's input syntax.
pub type OnLiterals<'a> = &'a mut dyn FnMut(Vec<Option<String>>) -> Result<()>;

pub trait Source {
    /// Changes with any byte of the data.
    fn fingerprint(&self) -> &str;

    /// A subscription's spec has all of its rules.
    fn entities(&self) -> Vec<EntitySpec>;

    fn counters(&self) -> Result<Counters>;

    fn count(&self, part: Part) -> Result<u64>;

    /// Reads these columns. History and the outbox are in the order in which they were written.
    fn read(&self, part: Part, columns: &[&str], on_row: OnRow<'_>) -> Result<()>;

    fn tables(&self) -> Result<Vec<Table>>;

    fn read_table(&self, table: &Table, columns: &[Column], on_row: OnLiterals<'_>) -> Result<()>;

    /// Identifies a row of [`Self::read_table`], counted from 1, by its primary key if it has one.
    fn describe_row(&self, table: &Table, number: u64) -> Result<String>;

    /// The highest integer that the column has held, as far as the source knows.
    fn highest(&self, table: &Table, column: usize) -> Result<i64>;
}

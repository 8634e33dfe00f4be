//! The contents of one engine as rows for another. The embedded engine is the [`Source`], and the PostgreSQL engine
//! imports it.
//!
//! Rows have names instead of numbers for endpoints, entities and outcomes, and none of either engine's hashes.

use std::{
    collections::BTreeSet,
    fmt::{self, Display},
};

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
    Components,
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
            Self::Components => "parts of components",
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

/// How the source treats a column, in relation to the column's type in the target.
#[derive(Debug, Clone)]
pub struct ColumnDefinition {
    pub declared_type: String,
    /// The target's type is the declared one, or holds more of the same values.
    pub is_type_compatible: bool,
    /// The source can tell how the target's type stores a value.
    pub knows_target_type: bool,
    /// An insert that leaves the column out gets the next number.
    pub is_numbered: bool,
    pub is_required: bool,
    pub is_generated: bool,
    /// `None` if text is compared by its code points.
    pub collation: Option<String>,
    /// The expression, and its value.
    pub default: Option<(String, DefaultValue)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DefaultValue {
    /// In the input syntax of the target's type.
    Constant(String),
    /// A constant that the target's type cannot hold.
    Unconvertible,
    /// It calls a function.
    Computed,
}

/// A rule of a table that both sides can state in the same way. Names are in lower case, and columns are sorted.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Constraint {
    /// `None` stands for an expression.
    Unique {
        columns: Vec<Option<String>>,
        is_partial: bool,
    },
    ForeignKey {
        columns: Vec<String>,
        table: String,
        on_delete: String,
        on_update: String,
    },
    /// Any number of them. Their conditions are in different dialects.
    Check,
    /// SQLite's clause that replaces or ignores a row instead of failing.
    OnConflict,
    /// Any number of constraints that are checked at the commit.
    Deferred,
    /// PostgreSQL's `EXCLUDE`.
    Exclusion,
    /// A unique key that allows only one null.
    NullsNotDistinct,
}

impl Constraint {
    pub fn first_column(&self) -> Option<&str> {
        match self {
            Self::Unique { columns, .. } => columns.iter().flatten().next().map(String::as_str),
            Self::ForeignKey { columns, .. } => columns.first().map(String::as_str),
            Self::Check | Self::OnConflict | Self::Deferred | Self::Exclusion | Self::NullsNotDistinct => None,
        }
    }
}

impl Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unique { columns, is_partial } => {
                let columns = Vec::from_iter(columns.iter().map(|name| name.as_deref().unwrap_or("an expression")));
                write!(f, "a {}unique key on ({})", if *is_partial { "partial " } else { "" }, columns.join(", "))
            }
            Self::ForeignKey { columns, table, on_delete, on_update } => {
                let columns = columns.join(", ");
                write!(f, "a foreign key from ({columns}) to {table}, ON DELETE {on_delete} ON UPDATE {on_update}")
            }
            Self::Check => f.write_str("a CHECK constraint"),
            Self::OnConflict => f.write_str("a constraint with ON CONFLICT"),
            Self::Deferred => f.write_str("a constraint that is INITIALLY DEFERRED"),
            Self::Exclusion => f.write_str("an EXCLUDE constraint"),
            Self::NullsNotDistinct => f.write_str("a unique key with NULLS NOT DISTINCT"),
        }
    }
}

/// The values of one column that the target would not store as they are.
#[derive(Debug, Clone, Default)]
pub struct ValueChanges {
    pub count: u64,
    pub first: Option<ValueChange>,
    /// The number of null values, which only a numbered column replaces.
    pub nulls: u64,
}

#[derive(Debug, Clone)]
pub struct ValueChange {
    /// As for [`Source::describe_row`].
    pub row: u64,
    pub before: String,
    pub after: String,
}

impl ValueChanges {
    pub fn add(&mut self, change: ValueChange) {
        self.count += 1;
        self.first.get_or_insert(change);
    }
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

    fn define_column(&self, table: &Table, column: &Column) -> Result<ColumnDefinition>;

    fn constraints(&self, table: &Table) -> Result<BTreeSet<Constraint>>;

    /// One result for each column. Fails, as [`Self::read_table`] does, if a value cannot be converted at all.
    fn find_changes(&self, table: &Table, columns: &[Column], on_row: &mut dyn FnMut()) -> Result<Vec<ValueChanges>>;

    /// Identifies a row of [`Self::read_table`], counted from 1, by its primary key if it has one.
    fn describe_row(&self, table: &Table, number: u64) -> Result<String>;

    /// The highest integer that the column has held, as far as the source knows.
    fn highest(&self, table: &Table, column: usize) -> Result<i64>;
}

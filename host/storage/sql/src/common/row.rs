//! Result rows and statement parameters, independent of the driver.

use bytes::Bytes;
use sprag_core::{ids::Digest, outcome::Outcome, run::Version, time::Timestamp};
use sprag_store::{Versioned, survey::EventCount};

use super::{fault::Fault, write::Key};

#[derive(Debug)]
pub enum Cell {
    /// Also a boolean, as 0 or 1.
    Number(i64),
    Text(String),
    Bytes(Vec<u8>),
    /// Of a type that the store does not read.
    Other,
}

pub type Cells = [Option<Cell>];
pub type Row = Vec<Option<Cell>>;

/// A row's position in a listing: its time and its key.
pub type Position = (i64, Key);

fn unreadable(column: usize, expected: &str) -> Fault {
    Fault::Unreadable(format!("column {column} is not {expected}"))
}

macro_rules! getters {
    ($optional:ident, $required:ident, $type:ty, $expected:literal, $cell:pat => $value:expr) => {
        pub fn $optional(row: &Cells, column: usize) -> Result<Option<$type>, Fault> {
            match row.get(column) {
                Some(Some($cell)) => Ok(Some($value)),
                Some(None) => Ok(None),
                _ => Err(unreadable(column, $expected)),
            }
        }

        pub fn $required(row: &Cells, column: usize) -> Result<$type, Fault> {
            $optional(row, column)?.ok_or_else(|| unreadable(column, $expected))
        }
    };
}
getters!(optional_number, number, i64, "a number", Cell::Number(number) => *number);
getters!(optional_text, text, String, "text", Cell::Text(text) => text.clone());
getters!(optional_bytes, bytes, &[u8], "binary", Cell::Bytes(bytes) => bytes);

pub fn count(row: &Cells, column: usize) -> Result<u32, Fault> {
    u32::try_from(number(row, column)?).map_err(|_| unreadable(column, "a count"))
}

/// The number that a statement with one row returns.
pub fn scalar(rows: &[Row]) -> Result<i64, Fault> {
    number(rows.first().map_or(&[], Vec::as_slice), 0)
}

pub fn named<T>(row: &Cells, column: usize, from_name: fn(&str) -> Option<T>) -> Result<T, Fault> {
    from_name(&text(row, column)?).ok_or_else(|| unreadable(column, "a known name"))
}

pub fn optional_outcome(row: &Cells, column: usize) -> Result<Option<Outcome>, Fault> {
    optional_text(row, column)?.map(|_| named(row, column, Outcome::from_name)).transpose()
}

/// The first column of each row.
/// The columns are the handler, its digest, the type, the outcome and the count.
pub fn event_count(row: &Cells) -> Result<EventCount, Fault> {
    let digest = optional_bytes(row, 1)?.map(|bytes| bytes.try_into().map_err(|_| unreadable(1, "a digest")));
    Ok(EventCount {
        handler: optional_text(row, 0)?.map(Into::into),
        digest: digest.transpose()?.map(Digest),
        event_type: text(row, 2)?.into(),
        outcome: optional_outcome(row, 3)?.unwrap_or(Outcome::Pending),
        count: number(row, 4)?.unsigned_abs(),
    })
}

pub fn keys(rows: &[Row]) -> Result<Vec<Key>, Fault> {
    rows.iter().map(|row| Ok(bytes(row, 0)?.to_vec())).collect()
}

// A state row has the columns: position of the read, key, version, expiry, value. Validation omits the last two.

pub fn state_key(row: &Cells) -> Result<&str, Fault> {
    std::str::from_utf8(bytes(row, 1)?).map_err(|_| unreadable(1, "UTF-8"))
}

pub fn state_value(row: &Cells) -> Result<Versioned, Fault> {
    let (version, expires_at) = (Version(number(row, 2)?), optional_number(row, 3)?.map(Timestamp));
    Ok(Versioned { value: Bytes::copy_from_slice(bytes(row, 4)?), version, expires_at })
}

/// A list must be the last parameter of its statement: SQL Server runs the statement once per chunk of the list.
#[derive(Debug)]
pub enum Parameter {
    Number(Option<i64>),
    Text(Option<String>),
    Bytes(Vec<u8>),
    Numbers(Vec<i64>),
    /// Must be the statement's only parameter.
    Keys(Vec<Key>),
}

macro_rules! parameters_from {
    ($($type:ty => $variant:ident),*) => {$(
        impl From<$type> for Parameter {
            fn from(value: $type) -> Self {
                Self::$variant(value.into())
            }
        }
    )*};
}
parameters_from!(i64 => Number, Option<i64> => Number, String => Text, Option<String> => Text);
parameters_from!(Key => Bytes, &[u8] => Bytes, Vec<i64> => Numbers, Vec<Key> => Keys);

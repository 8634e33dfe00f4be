//! The values in filters: as they are declared, and during an evaluation.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use sprag_core::time::Timestamp;

/// A value that a filter compares with.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum FilterValue {
    Null,
    Bool(bool),
    Int(i64),
    Double(f64),
    /// A field, so that it is written as `{"time": …}` and not as a number.
    Time {
        time: Timestamp,
        /// The date was given without a time zone. It is compared as UTC and returned without a zone.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        naive: bool,
    },
    /// A duration, which may be negative.
    Span {
        millis: i64,
    },
    Text(String),
}

impl<T: Into<String>> From<T> for FilterValue {
    fn from(text: T) -> Self {
        Self::Text(text.into())
    }
}

/// A time is an `Int` of milliseconds since 1970, and a duration an `Int` of milliseconds.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Operand<'a> {
    Unknown,
    Bool(bool),
    Int(i64),
    Double(f64),
    Text(Cow<'a, str>),
    Uuid([u8; 16]),
}

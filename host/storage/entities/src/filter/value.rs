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

/// The type and text with which a client gave a [`FilterValue`], so that the rule reads back unchanged.
///
/// It is stored beside the value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Literal {
    /// The type's name in the administration API, such as `long` or `dateTime`.
    #[serde(rename = "type")]
    pub kind: String,
    pub text: String,
    /// It was given over AMQP, which has more types than the administration clients can read.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub from_amqp: bool,
}

impl Literal {
    pub fn new(kind: &str, text: impl Into<String>) -> Self {
        Self { kind: kind.to_owned(), text: text.into(), from_amqp: false }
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

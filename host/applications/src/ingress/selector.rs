//! The syntax of selectors, which locate a value in a request, and of conditions on such values.

use std::str::FromStr;

use axum::http::HeaderName;

use super::{error::SettingError, pointer::Pointer, template};

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Selector {
    Header(HeaderName),
    Query(String),
    Form(String),
    /// A string or number in the event.
    Json(Pointer),
    /// Separate from `Json`, whose lists of alternatives skip a `false` that stands for "no customer".
    Bool(Pointer),
    /// A value in the nearest part of a batch that encloses the event and has one.
    Parent(Pointer),
    /// The name of the array that holds the event.
    Array,
    BodyHash,
    /// A new value each time.
    Unique,
    Literal(String),
    /// Has a value only if all of its parts have one.
    Template(Vec<Self>),
}

impl FromStr for Selector {
    type Err = SettingError;

    fn from_str(text: &str) -> Result<Self, SettingError> {
        match text.split_once(':') {
            Some(("header", name)) => header_name(name).map(Self::Header),
            Some(("query", name)) if !name.is_empty() => Ok(Self::Query(name.to_owned())),
            Some(("form", name)) if !name.is_empty() => Ok(Self::Form(name.to_owned())),
            Some(("json", pointer)) => pointer.parse().map(Self::Json),
            Some(("bool", pointer)) => pointer.parse().map(Self::Bool),
            Some(("parent", pointer)) => pointer.parse().map(Self::Parent),
            Some(("text", text)) if !text.trim().is_empty() => {
                template::parse(text, Self::Literal, str::parse).map(Self::Template)
            }
            None if text == "array" => Ok(Self::Array),
            None if text == "body-hash" => Ok(Self::BodyHash),
            None if text == "unique" => Ok(Self::Unique),
            _ => Err(SettingError::Selector(text.to_owned())),
        }
    }
}

impl Selector {
    /// The selector itself, or the parts of a template.
    pub fn parts(&self) -> Vec<&Self> {
        match self {
            Self::Template(parts) => parts.iter().flat_map(Self::parts).collect(),
            other => vec![other],
        }
    }

    /// Whether every delivery has the same value.
    pub fn is_constant(&self) -> bool {
        self.parts().iter().all(|part| matches!(part, Self::Literal(_)))
    }

    pub fn pointer(&self) -> Option<&Pointer> {
        match self {
            Self::Json(pointer) | Self::Bool(pointer) | Self::Parent(pointer) => Some(pointer),
            _ => None,
        }
    }
}

pub fn header_name(text: &str) -> Result<HeaderName, SettingError> {
    text.parse().map_err(|source| SettingError::HeaderName { text: text.to_owned(), source })
}

/// `SELECTOR`, `SELECTOR == TEXT` or `SELECTOR != TEXT`.
#[derive(Debug, Clone)]
pub struct Condition {
    pub selector: Selector,
    test: Test,
}

#[derive(Debug, Clone)]
enum Test {
    Exists,
    Equals(String),
    Differs(String),
}

impl FromStr for Condition {
    type Err = SettingError;

    fn from_str(text: &str) -> Result<Self, SettingError> {
        let Some((before, after)) = text.split_once('=') else {
            return Ok(Self { selector: text.trim().parse()?, test: Test::Exists });
        };
        let invalid = || SettingError::Condition(text.to_owned());
        let operand = |operand: &str| {
            let operand = operand.trim();
            let unquoted = ['"', '\''].iter().find_map(|quote| operand.strip_prefix(*quote)?.strip_suffix(*quote));
            let operand = unquoted.unwrap_or(operand);
            (!operand.is_empty() && !operand.starts_with('=')).then(|| operand.to_owned()).ok_or_else(invalid)
        };
        let (selector, test) = match (before.strip_suffix('!'), after.strip_prefix('=')) {
            (Some(selector), None) => (selector, Test::Differs(operand(after)?)),
            (None, Some(value)) => (before, Test::Equals(operand(value)?)),
            _ => return Err(invalid()),
        };
        Ok(Self { selector: selector.trim().parse()?, test })
    }
}

impl Condition {
    pub(super) fn accepts(&self, value: Option<&str>) -> bool {
        match &self.test {
            Test::Exists => value.is_some(),
            Test::Equals(text) => value == Some(text),
            Test::Differs(text) => value != Some(text),
        }
    }
}

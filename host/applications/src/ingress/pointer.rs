//! JSON Pointers (RFC 6901) on unparsed text, so that values keep their bytes and numbers their digits.

use std::{collections::BTreeMap, fmt, ops::Range, str::FromStr};

use serde_json::value::RawValue;
use sprag_api::mask::HIDDEN;
use sprag_core::input::json::members;

use super::error::SettingError;

/// The unescaped tokens. Without any, it points at the whole document.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Pointer(pub(super) Vec<String>);

impl FromStr for Pointer {
    type Err = SettingError;

    fn from_str(text: &str) -> Result<Self, SettingError> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let unescape = |token: &str| {
            let is_valid = token.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']));
            is_valid.then(|| token.replace("~1", "/").replace("~0", "~"))
        };
        let tokens = text.strip_prefix('/').and_then(|rest| rest.split('/').map(unescape).collect());
        tokens.map(Self).ok_or_else(|| SettingError::Pointer(text.to_owned()))
    }
}

impl fmt::Display for Pointer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|token| write!(f, "/{}", token.replace('~', "~0").replace('/', "~1")))
    }
}

impl Pointer {
    /// The pointer to the first array of which this one picks a single element.
    pub fn indexed_array(&self) -> Option<Self> {
        let position = self.0.iter().position(|token| token.parse::<usize>().is_ok())?;
        Some(Self(self.0[..position].to_vec()))
    }

    pub fn has_wildcard(&self) -> bool {
        self.0.iter().any(|token| token == WILDCARD)
    }

    /// A string that is not blank, or a number as it is written: parsing would round long ids.
    pub(super) fn string_or_number(&self, json: &str) -> Option<String> {
        string_or_number(follow(json, &self.0)?)
    }

    pub(super) fn boolean(&self, json: &str) -> Option<String> {
        boolean(follow(json, &self.0)?)
    }

    pub(super) fn scalar(&self, json: &str) -> Option<String> {
        let value = follow(json, &self.0)?;
        string_or_number(value).or_else(|| boolean(value))
    }
}

/// In `split`, the token that stands for each element of an array.
pub(super) const WILDCARD: &str = "*";

fn string_or_number(value: &str) -> Option<String> {
    if value.starts_with(|first: char| first == '-' || first.is_ascii_digit()) {
        return Some(value.to_owned());
    }
    serde_json::from_str(value).ok().filter(|text: &String| !text.trim().is_empty())
}

fn boolean(value: &str) -> Option<String> {
    matches!(value, "true" | "false").then(|| value.to_owned())
}

/// The text of the value at `tokens`.
pub(super) fn follow<'a>(json: &'a str, tokens: &[String]) -> Option<&'a str> {
    if tokens.is_empty() {
        return serde_json::from_str::<&RawValue>(json).ok().map(RawValue::get);
    }
    let mut text = json.trim_start();
    for token in tokens {
        let child = if text.starts_with('[') {
            *elements(text)?.get(token.parse::<usize>().ok()?)?
        } else {
            *serde_json::from_str::<BTreeMap<String, &RawValue>>(text).ok()?.get(token)?
        };
        text = child.get();
    }
    Some(text)
}

pub(super) fn elements(array: &str) -> Option<Vec<&RawValue>> {
    serde_json::from_str(array).ok()
}

/// Replaces the values at `pointers`, and keeps all other bytes. `None` if there is no such value.
pub(super) fn redact(json: &str, pointers: &[Pointer]) -> Option<String> {
    if pointers.is_empty() {
        return None;
    }
    let root: &RawValue = serde_json::from_str(json).ok()?;
    let locate = |value: &RawValue| {
        let start = value.get().as_ptr().addr() - json.as_ptr().addr();
        start..start + value.get().len()
    };
    let mut ranges: Vec<Range<usize>> =
        pointers.iter().flat_map(|pointer| find_all(root, &pointer.0)).map(locate).collect();
    if ranges.is_empty() {
        return None;
    }
    ranges.sort_by_key(|range| range.start);
    let mut redacted = String::new();
    let mut copied = 0;
    for range in ranges {
        // A value inside a replaced one is gone already.
        if range.start >= copied {
            redacted.extend([&json[copied..range.start], "\"", HIDDEN, "\""]);
            copied = range.end;
        }
    }
    Some(redacted + &json[copied..])
}

/// Unlike [`follow`], finds every member of an object that repeats a name.
fn find_all<'a>(value: &'a RawValue, tokens: &[String]) -> Vec<&'a RawValue> {
    let Some((token, rest)) = tokens.split_first() else { return vec![value] };
    let children: Vec<&RawValue> = match elements(value.get()) {
        Some(elements) if token == WILDCARD => elements,
        Some(elements) => Vec::from_iter(token.parse::<usize>().ok().and_then(|index| elements.get(index).copied())),
        // A value that is not an object has no members.
        None => members(value).into_iter().flatten().filter(|(name, _)| name == token).map(|(_, it)| it).collect(),
    };
    children.into_iter().flat_map(|child| find_all(child, rest)).collect()
}

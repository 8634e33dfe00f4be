//! JSON envelopes. Only the top level is interpreted, so a payload keeps its exact digits, member order and spacing.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::message::{Properties, Value};

pub(super) const CONTENT_TYPE: &str = "application/json";
pub(super) const MAX_BYTES: usize = 16 << 20;
pub(super) const MAX_DEPTH: usize = 128;
pub(super) const MAX_MEMBERS: usize = 1024;

#[derive(Deserialize)]
#[serde(transparent)]
pub(super) struct Object<'a>(#[serde(borrow)] BTreeMap<String, &'a RawValue>);

impl<'a> Object<'a> {
    pub(super) fn parse(text: &'a str) -> Result<Self, String> {
        // Checked here because serde's message for another type would quote the content.
        if !text.trim_start().starts_with('{') {
            return Err("not a JSON object".into());
        }
        check_depth(text)?;
        let object: Self = serde_json::from_str(text).map_err(syntax_error)?;
        if object.0.len() > MAX_MEMBERS {
            return Err(format!("more than {MAX_MEMBERS} members"));
        }
        Ok(object)
    }

    /// An object or the first element of an array, and the number of elements.
    pub(super) fn parse_first(text: &'a str) -> Result<(Self, usize), String> {
        if !text.trim_start().starts_with('[') {
            return Ok((Self::parse(text)?, 1));
        }
        let elements: Vec<&RawValue> = serde_json::from_str(text).map_err(syntax_error)?;
        Ok((Self::parse(elements.first().ok_or("an empty array")?.get())?, elements.len()))
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// A member's JSON text. .NET serializers differ in capitalisation, so another case matches if the exact name does not.
    pub(super) fn raw(&self, name: &str) -> Option<&'a str> {
        let in_any_case = || self.0.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value);
        self.0.get(name).or_else(in_any_case).copied().map(RawValue::get)
    }

    pub(super) fn non_null(&self, name: &str) -> Option<&'a str> {
        self.raw(name).filter(|json| *json != "null")
    }

    pub(super) fn text(&self, name: &str) -> Option<String> {
        scalar_text(self.raw(name)?)
    }

    pub(super) fn required_text(&self, name: &str) -> Result<String, String> {
        self.text(name).ok_or_else(|| format!("`{name}` is missing, empty or not a string"))
    }

    /// The members that are not null or excluded. Objects, arrays and fractions stay JSON text.
    pub(super) fn attributes(&self, excluded: &[&str]) -> Properties {
        let value = |json: &str| {
            let scalar = json.parse().map(Value::Long).ok().or_else(|| json.parse().map(Value::Bool).ok());
            scalar.unwrap_or_else(|| Value::string(string(json).unwrap_or_else(|| json.to_owned())))
        };
        self.0
            .iter()
            .filter(|(name, json)| json.get() != "null" && !excluded.iter().any(|it| it.eq_ignore_ascii_case(name)))
            .map(|(name, json)| (name.as_str().into(), value(json.get())))
            .collect()
    }
}

pub(super) fn string(json: &str) -> Option<String> {
    serde_json::from_str(json).ok()
}

/// A string that is not blank, or a number as it was written.
pub(super) fn scalar_text(json: &str) -> Option<String> {
    if json.starts_with(|first: char| first == '-' || first.is_ascii_digit()) {
        return Some(json.to_owned());
    }
    string(json).filter(|text| !text.trim().is_empty())
}

pub(super) fn to_bytes(json: &str) -> Bytes {
    Bytes::copy_from_slice(json.as_bytes())
}

/// Serializes an envelope and embeds the payload, which is valid JSON text, unchanged.
pub(super) fn wrap(envelope: &serde_json::Value, member: &str, payload: &str) -> Result<String, String> {
    let mut text = envelope.to_string();
    text.insert_str(text.len() - 1, &format!(",\"{member}\":{payload}"));
    check_depth(&text)?;
    Ok(text)
}

pub(super) fn validate(bytes: &[u8]) -> Result<&str, String> {
    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    serde_json::from_slice(bytes).map(RawValue::get).map_err(|error| format!("the body is {}", syntax_error(error)))
}

pub(super) fn check_size(body: &[u8]) -> Result<(), String> {
    if body.len() > MAX_BYTES {
        return Err(format!("{} bytes are over the decoding limit of {} MiB", body.len(), MAX_BYTES >> 20));
    }
    Ok(())
}

/// `RawValue` is exempt from serde's depth limit, but handlers parse the payload recursively.
fn check_depth(text: &str) -> Result<(), String> {
    let (mut depth, mut in_string) = (0_usize, false);
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => in_string = !in_string,
            b'\\' => _ = bytes.next(),
            b'{' | b'[' if !in_string => depth += 1,
            b'}' | b']' if !in_string => depth = depth.saturating_sub(1),
            _ => {}
        }
        if depth > MAX_DEPTH {
            return Err(format!("JSON is nested deeper than {MAX_DEPTH} levels"));
        }
    }
    Ok(())
}

fn syntax_error(error: serde_json::Error) -> String {
    format!("not valid JSON: {error}")
}

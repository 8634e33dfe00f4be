//! `application/x-www-form-urlencoded` text, in a body or a query.

use std::{borrow::Cow, collections::BTreeMap};

use percent_encoding::percent_decode_str;
use serde_json::Value;
use sprag_api::mask::HIDDEN;

/// A body with more fields is not read as a form, because a signature check may have to sort them.
const MAX_FIELDS: usize = 10_000;

#[derive(Clone, Copy)]
pub(super) struct Form<'a>(pub &'a str);

impl<'a> Form<'a> {
    /// Recognises a form by its content, because providers do not sign the content type.
    pub(super) fn detect(body: &'a [u8]) -> Option<Self> {
        let text = str::from_utf8(body).ok()?;
        let (name, _) = text.split_once('=')?;
        let is_name = !name.is_empty()
            && !name.starts_with(['[', '\u{feff}'])
            && !name.contains(|character: char| character.is_whitespace() || "{<\"".contains(character));
        (is_name && text.split('&').nth(MAX_FIELDS).is_none()).then_some(Self(text))
    }

    /// The decoded names and values, in order.
    pub(super) fn fields(self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        self.0.split('&').filter(|field| !field.is_empty()).map(|field| {
            let (name, value) = split_field(field);
            (decode(name), decode(value))
        })
    }

    /// The first value with this name, if it is UTF-8 and not blank.
    pub(super) fn get(self, name: &str) -> Option<String> {
        let (_, value) = self.0.split('&').map(split_field).find(|(key, _)| decode(key) == name.as_bytes())?;
        String::from_utf8(decode(value)).ok().filter(|value| !value.trim().is_empty())
    }

    /// An object of strings, with an array for a repeated name. `None` if a field is not UTF-8.
    pub(super) fn to_json(self) -> Option<String> {
        let mut members: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (name, value) in self.fields() {
            members.entry(String::from_utf8(name).ok()?).or_default().push(String::from_utf8(value).ok()?);
        }
        let to_value = |mut values: Vec<String>| match values.len() {
            1 => Value::from(values.remove(0)),
            _ => Value::from(values),
        };
        Some(members.into_iter().map(|(name, values)| (name, to_value(values))).collect::<Value>().to_string())
    }

    /// Replaces the values of these fields, and keeps all other bytes.
    pub(super) fn redact(self, names: &[&str]) -> String {
        let redact_field = |field: &'a str| {
            let (name, _) = split_field(field);
            let decoded = decode(name);
            let is_secret = names.iter().any(|secret| secret.as_bytes() == decoded);
            if is_secret { Cow::Owned(format!("{name}={HIDDEN}")) } else { Cow::Borrowed(field) }
        };
        self.0.split('&').map(redact_field).collect::<Vec<_>>().join("&")
    }
}

fn split_field(field: &str) -> (&str, &str) {
    field.split_once('=').unwrap_or((field, ""))
}

/// The result need not be UTF-8: a lossy conversion would change the value.
fn decode(text: &str) -> Vec<u8> {
    percent_decode_str(&text.replace('+', " ")).collect()
}

//! Reads application properties from a request's JSON, within the size limit for metadata.

use std::collections::BTreeMap;

use serde::{Deserialize as _, de::Error as _};
use serde_json::{Value as Json, value::RawValue};
use sprag_core::{excerpt::excerpt, input::json, limits};

pub fn not_a_scalar(name: &str) -> String {
    format!("header {:?} is a list or an object; use a string, number or boolean", excerpt(name, 200))
}

/// Reads one header's value, unless it is a list or an object or takes the running total `bytes` over the limit.
pub fn read_header(name: &str, raw: &RawValue, bytes: &mut usize) -> serde_json::Result<Json> {
    if raw.get().starts_with(['[', '{']) {
        return Err(serde_json::Error::custom(not_a_scalar(name)));
    }
    *bytes += name.len() + raw.get().len();
    limits::check_metadata(*bytes).map_err(serde_json::Error::custom)?;
    json::from_member(name, raw)
}

pub fn read_headers<'de, D: serde::Deserializer<'de>>(input: D) -> Result<BTreeMap<String, Json>, D::Error> {
    // .NET, Go and PowerShell write an unset dictionary as null.
    let Some(object) = Option::<&RawValue>::deserialize(input)? else { return Ok(BTreeMap::new()) };
    let mut bytes = 0;
    let read = |(name, raw): (String, _)| read_header(&name, raw, &mut bytes).map(|value| (name, value));
    let headers = json::unique_members(object, |_| None).and_then(|members| members.into_iter().map(read).collect());
    headers.map_err(|error| D::Error::custom(json::cause(&error)))
}

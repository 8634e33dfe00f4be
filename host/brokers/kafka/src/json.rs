//! Reads and writes JSON as text, so that numbers keep their digits and members their order.

use std::collections::BTreeMap;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bigdecimal::BigDecimal;
use num_bigint::BigInt;
use serde::Serialize;
use serde_json::value::RawValue;

/// Limits the memory for one decoded record, which can be far larger than its binary form.
pub const MAX_DECODED_BYTES: usize = 100 << 20;
/// Holds PostgreSQL's longest `numeric`. Printing takes quadratic time.
const MAX_DECIMAL_BYTES: usize = 64 << 10;
/// The largest scale that a PostgreSQL column can declare. A larger one is written as an exponent.
const MAX_PLAIN_SCALE: u64 = 1_000;

/// JSON text, or why a value has none.
pub type Json<E = String> = Result<String, E>;

pub fn string(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

pub fn bytes(bytes: &[u8]) -> String {
    string(&BASE64_STANDARD.encode(bytes))
}

/// NaN and the infinities are strings, as in Protobuf's JSON mapping.
pub fn float(number: impl Into<f64> + Serialize + Copy) -> String {
    match number.into() {
        f64::INFINITY => string("Infinity"),
        f64::NEG_INFINITY => string("-Infinity"),
        other if other.is_nan() => string("NaN"),
        _ => serde_json::to_string(&number).expect("a finite number is valid JSON"),
    }
}

/// A string, which no parser rounds. `unscaled` is a big-endian integer in two's complement.
pub fn decimal(unscaled: &[u8], scale: i64) -> Json {
    if unscaled.len() > MAX_DECIMAL_BYTES {
        return Err(format!("a decimal has more than {MAX_DECIMAL_BYTES} bytes"));
    }
    let digits = BigInt::from_signed_bytes_be(unscaled);
    if scale.unsigned_abs() > MAX_PLAIN_SCALE {
        return Ok(string(&format!("{digits}e{}", -i128::from(scale))));
    }
    Ok(string(&BigDecimal::new(digits, scale).with_scale(scale.max(0)).to_plain_string()))
}

pub fn array<E: From<String>>(items: impl IntoIterator<Item = Json<E>>) -> Json<E> {
    join('[', items, ']')
}

pub fn object<E: From<String>>(members: impl IntoIterator<Item = (impl AsRef<str>, Json<E>)>) -> Json<E> {
    join('{', members.into_iter().map(|(name, value)| value.map(|it| format!("{}:{it}", string(name.as_ref())))), '}')
}

fn join<E: From<String>>(open: char, parts: impl IntoIterator<Item = Json<E>>, close: char) -> Json<E> {
    let mut text = String::from(open);
    for part in parts {
        if text.len() > 1 {
            text.push(',');
        }
        text += &part?;
        if text.len() > MAX_DECODED_BYTES {
            return Err(format!("it has more than {} MiB as JSON", MAX_DECODED_BYTES >> 20).into());
        }
    }
    text.push(close);
    Ok(text)
}

/// The text without surrounding space, if it is JSON.
pub fn parse(bytes: &[u8]) -> Option<&str> {
    serde_json::from_slice(bytes).ok().map(RawValue::get)
}

pub(crate) fn is_document(bytes: &[u8]) -> bool {
    matches!(bytes.trim_ascii_start().first(), Some(b'{' | b'[')) && parse(bytes).is_some()
}

pub(crate) fn as_string(json: &str) -> Option<String> {
    serde_json::from_str(json).ok()
}

/// A string's content, or any other value as it is written.
pub(crate) fn unquote(json: &str) -> String {
    as_string(json).unwrap_or_else(|| json.to_owned())
}

pub(crate) fn items(json: &str) -> Option<Vec<&str>> {
    let items: Vec<&RawValue> = serde_json::from_str(json).ok()?;
    Some(items.into_iter().map(RawValue::get).collect())
}

/// An object's names and values, in the order of its text.
#[derive(Default)]
pub(crate) struct Members<'a>(pub(crate) Vec<(String, &'a str)>);

impl<'a> Members<'a> {
    pub(crate) fn parse(json: &'a [u8]) -> Option<Self> {
        let by_name: BTreeMap<String, &RawValue> = serde_json::from_slice(json).ok()?;
        let mut members = Vec::from_iter(by_name.into_iter().map(|(name, value)| (name, value.get())));
        members.sort_by_key(|(_, value)| value.as_ptr());
        Some(Self(members))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&'a str> {
        self.0.iter().find(|(member, _)| member == name).map(|(_, value)| *value)
    }

    /// `None` if the member is missing or null.
    pub(crate) fn text(&self, name: &str) -> Option<String> {
        self.get(name).filter(|json| *json != "null").map(unquote)
    }
}

//! Decodes the headers of Spring Kafka, and those of Event Hubs' AMQP producers.

use std::collections::BTreeSet;

use bytes::Bytes;
use sprag_core::{message::Value, time::Timestamp};

use crate::{
    client::Header,
    json::{self, Members},
};

/// Maps header names to Java classes. Spring writes all of them as JSON, except strings.
const SPRING_TYPES: &str = "spring_json_header_types";

/// How one record's headers are encoded.
pub(super) struct HeaderEncoding {
    pub(super) is_amqp: bool,
    json_headers: BTreeSet<String>,
}

impl HeaderEncoding {
    /// Other values can resemble AMQP's: `A` is true, and some binary numbers are strings. So unless AMQP is expected,
    /// only a string in a header that `must_be_text` identifies the producer. An AMQP string is never UTF-8.
    pub(super) fn detect(headers: &[Header], expects_amqp: bool, must_be_text: impl Fn(&str) -> bool) -> Self {
        let is_amqp = |(name, bytes): &Header| match bytes.as_ref().and_then(amqp_value) {
            Some(Value::String(_)) => expects_amqp || must_be_text(name),
            value => expects_amqp && value.is_some(),
        };
        Self { is_amqp: headers.iter().any(is_amqp), json_headers: spring_json_headers(headers) }
    }

    /// `None` if the header is not encoded.
    pub(super) fn decode(&self, name: &str, bytes: &Bytes) -> Option<Value> {
        if self.json_headers.contains(name) {
            return json::as_string(str::from_utf8(bytes).ok()?).map(Value::string);
        }
        if self.is_amqp { amqp_value(bytes) } else { None }
    }
}

pub(super) fn text_or_binary(bytes: &Bytes) -> Value {
    match str::from_utf8(bytes) {
        Ok(text) => Value::string(text),
        Err(_) => Value::Binary(bytes.clone()),
    }
}

fn spring_json_headers(headers: &[Header]) -> BTreeSet<String> {
    let types = headers.iter().rfind(|(name, _)| name == SPRING_TYPES);
    let Members(types) = types.and_then(|(_, value)| Members::parse(value.as_ref()?)).unwrap_or_default();
    types.into_iter().filter(|(_, class)| *class != "\"java.lang.String\"").map(|(name, _)| name).collect()
}

/// Restores the quotes of headers that a handler has copied, so that Spring can read them.
pub(super) fn quote_spring_headers(headers: &mut [Header]) {
    let json_headers = spring_json_headers(headers);
    for (name, value) in headers {
        if json_headers.contains(name)
            && let Some(bytes) = value
            && json::parse(bytes).is_none()
            && let Ok(text) = str::from_utf8(bytes)
        {
            *bytes = json::string(text).into();
        }
    }
}

/// Exactly one value of a simple type, from AMQP 1.0, section 1.6.
fn amqp_value(bytes: &Bytes) -> Option<Value> {
    let (code, data) = bytes.split_first()?;
    Some(match (*code, data) {
        (0x40, []) => Value::Null,
        (0x41, []) | (0x56, [1]) => Value::Bool(true),
        (0x42, []) | (0x56, [0]) => Value::Bool(false),
        (0x43 | 0x44, []) => Value::Long(0),
        (0x50 | 0x52 | 0x53, [byte]) => Value::Long((*byte).into()),
        (0x51 | 0x54 | 0x55, [byte]) => Value::Long(byte.cast_signed().into()),
        (0x60, _) => Value::Ushort(u16::from_be_bytes(*data.as_array()?)),
        (0x61, _) => Value::Short(i16::from_be_bytes(*data.as_array()?)),
        (0x70, _) => Value::Uint(u32::from_be_bytes(*data.as_array()?)),
        (0x71, _) => Value::Int(i32::from_be_bytes(*data.as_array()?)),
        (0x72, _) => Value::Float(f32::from_be_bytes(*data.as_array()?)),
        (0x80, _) => Value::Ulong(u64::from_be_bytes(*data.as_array()?)),
        (0x81, _) => Value::Long(i64::from_be_bytes(*data.as_array()?)),
        (0x82, _) => Value::Double(f64::from_be_bytes(*data.as_array()?)),
        (0x83, _) => Value::Timestamp(Timestamp(i64::from_be_bytes(*data.as_array()?))),
        (0x98, _) => Value::Uuid(*data.as_array()?),
        (0xa0 | 0xb0, _) => text_or_binary(&bytes.slice_ref(after_length(*code, data)?)),
        (0xa1 | 0xa3 | 0xb1 | 0xb3, _) => Value::string(str::from_utf8(after_length(*code, data)?).ok()?),
        _ => return None,
    })
}

fn after_length(code: u8, data: &[u8]) -> Option<&[u8]> {
    let (length, content) = data.split_at_checked(if code < 0xb0 { 1 } else { 4 })?;
    let length = length.iter().fold(0, |length, byte| length << 8 | usize::from(*byte));
    (length == content.len()).then_some(content)
}

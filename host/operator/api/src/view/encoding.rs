//! JSON and base64 forms of message properties and bodies.

use sprag_core::message::Value;

/// A property's value in JSON. Bytes are base64; what JSON has no type for is its text.
pub fn value_json(value: &Value) -> serde_json::Value {
    use serde_json::Value as Json;
    match value {
        Value::Null => Json::Null,
        Value::Bool(value) => (*value).into(),
        Value::Byte(n) => (*n).into(),
        Value::Ubyte(n) => (*n).into(),
        Value::Short(n) => (*n).into(),
        Value::Ushort(n) => (*n).into(),
        Value::Int(n) => (*n).into(),
        Value::Uint(n) => (*n).into(),
        Value::Long(n) => (*n).into(),
        Value::Ulong(n) => (*n).into(),
        Value::Float(n) => f64::from(*n).into(),
        Value::Double(n) => (*n).into(),
        Value::Char(c) => c.to_string().into(),
        Value::Timestamp(at) => at.to_string().into(),
        Value::Uuid(bytes) => uuid(bytes).into(),
        Value::Binary(bytes) | Value::Decimal(bytes) => base64(bytes).into(),
        Value::Described(described) => value_json(&described.1),
        Value::String(text) | Value::Symbol(text) => text.as_ref().into(),
        Value::List(items) | Value::Array(items) => Json::Array(items.iter().map(value_json).collect()),
        Value::Map(entries) => Json::Object(
            entries
                .iter()
                .map(|(key, value)| {
                    (key.as_str().map_or_else(|| value_json(key).to_string(), str::to_owned), value_json(value))
                })
                .collect(),
        ),
    }
}

fn uuid(bytes: &[u8; 16]) -> String {
    let mut text = String::with_capacity(36);
    for (index, byte) in bytes.iter().enumerate() {
        if matches!(index, 4 | 6 | 8 | 10) {
            text.push('-');
        }
        text.push_str(&format!("{byte:02x}"));
    }
    text
}

const BASE64: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/// RFC 4648, with padding.
pub fn base64(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len().div_ceil(3) * 4);
    for chunk in bytes.chunks(3) {
        let word = u32::from(chunk[0]) << 16
            | u32::from(*chunk.get(1).unwrap_or(&0)) << 8
            | u32::from(*chunk.get(2).unwrap_or(&0));
        for place in 0..4 {
            if place <= chunk.len() {
                text.push(char::from(BASE64[(word >> (18 - 6 * place)) as usize & 63]));
            } else {
                text.push('=');
            }
        }
    }
    text
}

/// None when it is not base64.
pub fn base64_decode(text: &str) -> Option<Vec<u8>> {
    let text = text.trim_end_matches('=').as_bytes();
    if text.len() % 4 == 1 {
        return None;
    }
    let mut bytes = Vec::with_capacity(text.len() / 4 * 3 + 2);
    for chunk in text.chunks(4) {
        let mut word = 0_u32;
        for place in 0..4 {
            let digit = match chunk.get(place) {
                Some(byte) => BASE64.iter().position(|candidate| candidate == byte)?,
                None => 0,
            };
            word = word << 6 | u32::try_from(digit).expect("below 64");
        }
        bytes.extend_from_slice(&word.to_be_bytes()[1..chunk.len()]);
    }
    Some(bytes)
}

//! JSON and base64 forms of message properties and bodies.

use base64::{
    Engine as _, alphabet,
    engine::general_purpose::{GeneralPurpose, NO_PAD, STANDARD},
};
use sprag_core::{
    decimal,
    message::{Value, uuid_text},
};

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
        Value::Uuid(bytes) => uuid_text(bytes).into(),
        Value::Binary(bytes) => base64(bytes).into(),
        Value::Decimal(bytes) => decimal::to_text(bytes).unwrap_or_else(|| base64(bytes)).into(),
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

/// RFC 4648, with padding.
pub fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// None when it is not base64. Padding is optional.
pub fn base64_decode(text: &str) -> Option<Vec<u8>> {
    const LENIENT: GeneralPurpose =
        GeneralPurpose::new(&alphabet::STANDARD, NO_PAD.with_decode_allow_trailing_bits(true));
    LENIENT.decode(text.trim_end_matches('=')).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes are those that Azure.Messaging.ServiceBus 7.21.0 sent for `250.75m`.
    #[test]
    fn a_decimal_is_shown_as_text() {
        let bytes = 0x0c3c_0000_0000_0000_0000_0000_0000_61f3_u128.to_be_bytes();
        assert_eq!(value_json(&Value::Decimal(bytes.to_vec().into())), "250.75");
    }

    /// The vectors of RFC 4648, section 10.
    #[test]
    fn base64_vectors() {
        for (bytes, text) in
            [("", ""), ("f", "Zg=="), ("fo", "Zm8="), ("foo", "Zm9v"), ("foob", "Zm9vYg=="), ("fooba", "Zm9vYmE=")]
        {
            assert_eq!(base64(bytes.as_bytes()), text);
            assert_eq!(base64_decode(text).as_deref(), Some(bytes.as_bytes()));
        }
        assert_eq!(base64_decode("Zm9v!"), None);
        assert_eq!(base64_decode("Z"), None);
    }
}

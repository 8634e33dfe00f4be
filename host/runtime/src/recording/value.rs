//! The values in a recording.

use std::fmt;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use sprag_core::{message, sql};

/// Bytes. In JSON they are a string if they are UTF-8, and `{"base64": "..."}` otherwise.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Data(pub Bytes);

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum EncodedData {
    Text(String),
    Binary { base64: String },
}

impl Serialize for Data {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match str::from_utf8(&self.0) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => EncodedData::Binary { base64: BASE64_STANDARD.encode(&self.0) }.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Data {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(match EncodedData::deserialize(deserializer)? {
            EncodedData::Text(text) => text.into(),
            EncodedData::Binary { base64 } => BASE64_STANDARD.decode(base64).map_err(D::Error::custom)?.into(),
        }))
    }
}

impl fmt::Display for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match str::from_utf8(&self.0) {
            Ok(text) => f.write_str(text),
            Err(_) => write!(f, "base64:{}", BASE64_STANDARD.encode(&self.0)),
        }
    }
}

impl From<String> for Data {
    fn from(text: String) -> Self {
        Self(text.into())
    }
}

impl From<&str> for Data {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

/// An SQL value or a message property. Numbers are held as text, which preserves every digit, NaN and infinity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scalar {
    #[serde(rename = "type")]
    pub kind: ScalarType,
    pub value: Data,
    /// The elements of an array, whose `value` is empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub elements: Vec<Scalar>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ScalarType {
    Null,
    Boolean,
    Integer,
    Unsigned,
    Float,
    Text,
    Bytes,
    Decimal,
    Timestamp,
    Uuid,
    Json,
    Date,
    Array,
}

impl Scalar {
    fn new(kind: ScalarType, value: &dyn fmt::Display) -> Self {
        Self { kind, value: value.to_string().into(), elements: Vec::new() }
    }

    /// A value in PostgreSQL's text format. A `bytea` is decoded, so that redaction and masking see its content.
    pub(super) fn from_sql_text(value: &sql::Value) -> Self {
        if let sql::Value::Text(text) = value
            && let Some(bytes) = decode_bytea(text)
        {
            return Self::from(&sql::Value::Bytes(bytes));
        }
        Self::from(value)
    }

    /// Visits each element of an array separately, so that redaction sees it without quoting.
    pub(super) fn visit(&mut self, visit: &mut Visitor<'_>) {
        visit(&mut self.value);
        self.elements.iter_mut().for_each(|element| element.visit(visit));
    }

    /// `None` if redaction has left a value that is not of its type.
    pub fn to_sql(&self) -> Option<sql::Value> {
        use sql::Value;
        let text = self.value.to_string();
        Some(match self.kind {
            ScalarType::Null => Value::Null,
            ScalarType::Boolean => Value::Boolean(text.parse().ok()?),
            ScalarType::Integer | ScalarType::Unsigned => Value::Integer(text.parse().ok()?),
            ScalarType::Float => Value::Float(text.parse().ok()?),
            ScalarType::Text => Value::Text(text),
            ScalarType::Bytes => Value::Bytes(self.value.0.clone()),
            ScalarType::Decimal => Value::Decimal(text),
            ScalarType::Timestamp => Value::Timestamp(text.parse().ok()?),
            ScalarType::Uuid => Value::Uuid(text),
            ScalarType::Json => Value::Json(text),
            ScalarType::Date => Value::Date(text),
            ScalarType::Array => Value::Array(self.elements.iter().map(Self::to_sql).collect::<Option<_>>()?),
        })
    }
}

/// Accepts only the spelling that encoding the bytes gives back, so it is lossless for a text that resembles a `bytea`.
fn decode_bytea(text: &str) -> Option<Bytes> {
    let digit = |byte: u8| match byte {
        b'0'..=b'9' => Some(byte - b'0'),
        b'a'..=b'f' => Some(byte - b'a' + 10),
        _ => None,
    };
    let pairs = text.strip_prefix(r"\x")?.as_bytes().chunks(2);
    pairs.map(|pair| Some(digit(pair[0])? * 16 + digit(*pair.get(1)?)?)).collect()
}

impl From<&sql::Value> for Scalar {
    fn from(value: &sql::Value) -> Self {
        use sql::Value;
        match value {
            Value::Null => Self::new(ScalarType::Null, &"null"),
            Value::Boolean(value) => Self::new(ScalarType::Boolean, value),
            Value::Integer(value) => Self::new(ScalarType::Integer, value),
            Value::Float(value) => Self::new(ScalarType::Float, &format_args!("{value:?}")),
            Value::Text(value) => Self::new(ScalarType::Text, value),
            Value::Bytes(value) => Self { kind: ScalarType::Bytes, value: Data(value.clone()), elements: Vec::new() },
            Value::Decimal(value) => Self::new(ScalarType::Decimal, value),
            Value::Timestamp(value) => Self::new(ScalarType::Timestamp, value),
            Value::Uuid(value) => Self::new(ScalarType::Uuid, value),
            Value::Json(value) => Self::new(ScalarType::Json, value),
            Value::Date(value) => Self::new(ScalarType::Date, value),
            Value::Array(elements) => {
                Self { elements: elements.iter().map(Self::from).collect(), ..Self::new(ScalarType::Array, &"") }
            }
        }
    }
}

impl From<&message::Value> for Scalar {
    fn from(value: &message::Value) -> Self {
        use message::Value;
        match value {
            Value::Null => Self::new(ScalarType::Null, &"null"),
            Value::Bool(value) => Self::new(ScalarType::Boolean, value),
            Value::Long(value) => Self::new(ScalarType::Integer, value),
            Value::Ulong(value) => Self::new(ScalarType::Unsigned, value),
            Value::Double(value) => Self::new(ScalarType::Float, &format_args!("{value:?}")),
            Value::String(value) => Self::new(ScalarType::Text, value),
            Value::Binary(value) => Self { kind: ScalarType::Bytes, value: Data(value.clone()), elements: Vec::new() },
            Value::Timestamp(value) => Self::new(ScalarType::Timestamp, value),
            Value::Uuid(value) => Self::new(ScalarType::Uuid, &message::uuid_text(value)),
            // Handlers cannot publish the remaining AMQP types.
            other => Self::new(ScalarType::Text, &format_args!("{other:?}")),
        }
    }
}

impl fmt::Display for Scalar {
    /// Values of different types never print alike.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            ScalarType::Null | ScalarType::Boolean | ScalarType::Integer | ScalarType::Float => self.value.fmt(f),
            ScalarType::Text => write!(f, "'{}'", self.value.to_string().replace('\'', "''")),
            ScalarType::Array => {
                write!(f, "[{}]", self.elements.iter().map(Self::to_string).collect::<Vec<_>>().join(", "))
            }
            kind => write!(f, "{kind:?}({})", self.value),
        }
    }
}

/// Rewrites a handler's data in place.
pub(super) type Visitor<'a> = dyn FnMut(&mut Data) + 'a;

pub(super) fn visit_text(text: &mut String, visit: &mut Visitor<'_>) {
    let mut data = Data::from(std::mem::take(text));
    visit(&mut data);
    *text = String::from_utf8(data.0.into()).unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into());
}

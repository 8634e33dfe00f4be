//! The properties: thirteen fields that sender and receiver share.

use bytes::Bytes;

use crate::{
    decode::{Problem, Reader, Result},
    encode,
    performative::fields::{Field, composite},
    value::{Symbol, Value},
};

/// An id in the type that the sender chose. An answer's correlation-id has to have the type of the request's message-id: the clients use
/// ulongs, uuids and strings, and none of them finds the other's.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum MessageId {
    Ulong(u64),
    Uuid([u8; 16]),
    Binary(Bytes),
    String(String),
}

impl Field for MessageId {
    fn decode(reader: &mut Reader<'_>, field: &'static str) -> Result<Self> {
        Ok(match reader.value()? {
            Value::Uuid(bytes) => Self::Uuid(bytes),
            Value::Binary(bytes) => Self::Binary(bytes),
            Value::String(text) => Self::String(text),
            Value::Symbol(text) => Self::String(text.as_str().to_owned()),
            other => match other.as_u64() {
                Some(number) => Self::Ulong(number),
                None => return reader.error(Problem::OutOfRange { field }),
            },
        })
    }

    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::String(text) => encode::string(out, text),
            Self::Binary(bytes) => encode::binary(out, bytes),
            other => encode::value(out, &other.to_value()),
        }
    }
}

impl MessageId {
    pub fn to_value(&self) -> Value {
        match self {
            Self::Ulong(number) => Value::Ulong(*number),
            Self::Uuid(bytes) => Value::Uuid(*bytes),
            Self::Binary(bytes) => Value::Binary(bytes.clone()),
            Self::String(text) => Value::String(text.clone()),
        }
    }
}

composite! {
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct Properties as PROPERTIES {
        pub message_id as "message-id": Option<MessageId>,
        pub user_id as "user-id": Option<Bytes>,
        pub to as "to": Option<String>,
        pub subject as "subject": Option<String>,
        pub reply_to as "reply-to": Option<String>,
        pub correlation_id as "correlation-id": Option<MessageId>,
        pub content_type as "content-type": Option<Symbol>,
        pub content_encoding as "content-encoding": Option<Symbol>,
        /// Milliseconds since 1970, UTC.
        pub absolute_expiry_time as "absolute-expiry-time": Option<i64>,
        /// Milliseconds since 1970, UTC.
        pub creation_time as "creation-time": Option<i64>,
        pub group_id as "group-id": Option<String>,
        pub group_sequence as "group-sequence": Option<u32>,
        pub reply_to_group_id as "reply-to-group-id": Option<String>,
    }
}

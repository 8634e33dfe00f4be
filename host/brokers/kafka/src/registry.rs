//! What Sprag needs from a Schema Registry client.

use std::{error::Error, fmt, sync::Arc};

use sprag_core::message::uuid_text;
use sprag_macros::async_trait;

/// Enough for the most deeply nested schema or value, also in an unoptimised build.
pub const STACK_BYTES: usize = 32 << 20;

/// An error of the client, or of a library that decodes a schema's format.
pub type ClientError = Box<dyn Error + Send + Sync>;

#[async_trait]
pub trait SchemaRegistry: fmt::Debug + Send + Sync {
    /// Makes no request for a schema that it has returned recently. An id is unique only within a context of the
    /// registry, which the subject selects.
    async fn schema(&self, id: SchemaId, subject: &str) -> Result<Arc<dyn Schema>, SchemaError>;

    /// Checks the address and the login.
    async fn probe(&self) -> Result<(), ClientError>;

    fn url(&self) -> &str;

    /// The setting `dead_letter_unknown`.
    fn dead_letters_unknown(&self) -> bool;
}

pub trait Schema: Send + Sync {
    /// Decodes the bytes that follow the schema's id. Needs a stack of [`STACK_BYTES`].
    fn decode(&self, payload: &[u8], part: RecordPart) -> Result<Document, ClientError>;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SchemaId {
    Number(i32),
    Guid([u8; 16]),
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => number.fmt(f),
            Self::Guid(bytes) => uuid_text(bytes).fmt(f),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordPart {
    Key,
    Value,
}

impl RecordPart {
    /// The subject under which serializers register this part's schemas by default.
    pub(crate) fn subject(self, topic: &str) -> String {
        match self {
            Self::Key => format!("{topic}-key"),
            Self::Value => format!("{topic}-value"),
        }
    }
}

/// A decoded key or value.
pub struct Document {
    pub json: String,
    /// For a Protobuf key: the JSON with null for unset fields, so that an added field does not change the session.
    pub session_json: Option<String>,
    /// The full name of its Avro record or Protobuf message, or the title of its JSON Schema.
    pub type_name: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum SchemaError {
    /// The registry is down or refuses the request. Reading must wait.
    #[error(transparent)]
    Unavailable(ClientError),
    /// The registry has no schema with this id.
    #[error("{0}")]
    Unknown(String),
    /// The schema is invalid.
    #[error(transparent)]
    Unusable(ClientError),
}

//! The error of reading one message.

use sprag_core::{
    excerpt::excerpt,
    input::{json, text::DecodeError},
};

/// Why some input is neither a message nor a CloudEvent.
#[derive(Debug, thiserror::Error)]
pub enum ParseError {
    #[error(transparent)]
    NotUtf8(DecodeError),
    #[error("not JSON: {} at column {}", json::cause(.0), .0.column())]
    NotJson(#[source] serde_json::Error),
    #[error("not a JSON object")]
    NotAnObject,
    #[error("{}", json::cause(.0))]
    InvalidMember(#[source] serde_json::Error),
    #[error("CloudEvents {} is not supported; use 1.0", excerpt(.0, 100).escape_debug())]
    UnsupportedVersion(String),
    #[error("a CloudEvent needs `{0}`")]
    MissingAttribute(&'static str),
    #[error("`{0}` of a CloudEvent must be a non-empty string")]
    InvalidAttribute(&'static str),
}

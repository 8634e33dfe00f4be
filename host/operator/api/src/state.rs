//! Handlers' key-value state, as operators read and change it.

use std::time::Duration;

use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::ids::EndpointName;

use crate::time::Time;

#[derive(Debug, Clone, Default)]
pub struct StateFilter {
    pub endpoint: Option<EndpointName>,
    /// Timers are listed only if this starts with `$sprag`.
    pub prefix: String,
}

#[derive(Debug, Clone)]
pub struct StateKey {
    /// Optional if the host has one endpoint, or only one endpoint has the key.
    pub endpoint: Option<EndpointName>,
    pub key: String,
}

/// A write that takes effect only while the key has `version`.
#[derive(Debug, Clone)]
pub struct StateUpdate {
    pub key: StateKey,
    /// Zero: the key must not exist.
    pub version: i64,
    /// `None` deletes the key.
    pub value: Option<Bytes>,
    pub expiry: Expiry,
}

#[derive(Debug, Clone, Copy)]
pub enum Expiry {
    Keep,
    Never,
    After(Duration),
}

/// A key of an endpoint's state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StateEntry {
    pub endpoint: EndpointName,
    pub key: String,
    /// Changes with every write. Pass it to change or delete the key.
    pub version: i64,
    /// Size of the value.
    pub bytes: u64,
    /// Null if the key does not expire.
    pub expires_at: Option<Time>,
    /// The first 200 characters of the masked value. Null for binary values and for the reader role.
    pub preview: Option<String>,
}

/// A key with its value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StateValue {
    #[serde(flatten)]
    pub entry: StateEntry,
    /// Null if the value is not UTF-8, or is masked entirely.
    pub value: Option<String>,
    /// The value, if it is not UTF-8.
    pub value_base64: Option<String>,
    /// Masked JSON paths; `$` is the whole value.
    pub masked: Vec<String>,
}

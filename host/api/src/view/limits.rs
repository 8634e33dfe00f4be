//! An endpoint's rate and concurrency limits.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::time::Time;

/// An endpoint's limits, and what they hold back on all hosts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Limits {
    /// The rate of the whole endpoint, such as `50/s`.
    pub rate: Option<String>,
    /// The property or JSON path that holds a message's key.
    pub key: Option<String>,
    pub key_rate: Option<String>,
    pub key_concurrency: Option<u32>,
    /// Sessions that wait for a limit, or messages if the source has no sessions.
    pub waiting: u64,
    /// The 20 keys with the most waiting, largest first.
    pub held: Vec<Held>,
}

/// The sessions or messages that wait for one allowance.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Held {
    /// `***` for readers, and if `mask` hides it. Null means the whole endpoint if `limit` is `rate`, and otherwise
    /// messages without a key.
    pub key: Option<String>,
    pub limit: LimitKind,
    pub waiting: u64,
    /// When the key began to be held back without interruption.
    pub since: Time,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum LimitKind {
    Rate,
    KeyRate,
    KeyConcurrency,
}

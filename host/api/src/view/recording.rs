//! What a run requested and read, without credentials and masked values.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::time::Time;

/// The recorded inputs of one run, or of one try of a workflow's step. `[config:KEY]` stands for a configuration value,
/// and `REDACTED` for a credential.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RecordedRun {
    /// The number of the run or the try.
    pub attempt: u32,
    pub finished_at: Time,
    /// How it ended, with its error.
    pub result: String,
    /// Entries or bodies were left out to fit `limits.recording`.
    pub truncated: bool,
    /// In the order of their requests.
    pub http: Vec<RecordedHttp>,
    pub sql: Vec<RecordedSql>,
    /// Single keys in byte order, and then the keys that scans found.
    pub state: Vec<RecordedRead>,
}

/// A body, a state value or a result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Content {
    /// Null if it is not UTF-8, or is hidden entirely.
    pub text: Option<String>,
    /// Its whole size.
    pub bytes: u64,
    /// `text` is only its beginning.
    pub truncated: bool,
    /// Masked JSON paths; `$` is the whole content.
    pub masked: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RecordedHttp {
    pub method: String,
    pub url: String,
    /// Pairs of name and value.
    pub headers: Vec<(String, String)>,
    /// Null without a body.
    pub body: Option<Content>,
    /// Null if there was none; `error` then says why.
    pub response: Option<RecordedResponse>,
    pub error: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RecordedResponse {
    pub status: u16,
    /// Pairs of name and value.
    pub headers: Vec<(String, String)>,
    /// Null if it is empty or was not recorded.
    pub body: Option<Content>,
    /// False if the body was too large, could not be decoded, or was not read to its end.
    pub body_recorded: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RecordedSql {
    pub statement: String,
    /// As SQL literals.
    pub parameters: Vec<String>,
    pub columns: Vec<String>,
    /// The values, as SQL literals.
    pub rows: Vec<Vec<String>>,
    /// The number of affected rows. Null if the statement failed.
    pub affected: Option<u64>,
    pub error: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RecordedRead {
    /// For a scan that found nothing, its prefix.
    pub key: String,
    /// The prefix of the scan that found it. Null for a single read.
    pub scan: Option<String>,
    /// Null if the key did not exist.
    pub value: Option<Content>,
}

//! Queries: read-only runs of a handler that return its reply.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The parameters of a query. The request's body is the message's body.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct QueryRequest {
    /// Message type, which must be in the endpoint's `queries`
    #[serde(rename = "type")]
    #[arg(long = "type", value_name = "TYPE")]
    pub event_type: String,
    /// Session id that the handler sees
    #[arg(long, value_name = "ID")]
    pub session: Option<String>,
    /// Message headers, as a JSON object
    #[arg(skip)]
    pub headers: Option<String>,
    /// With `If-None-Match`: how long to wait for a commit in the session to change the answer, such as `30s`
    #[arg(skip)]
    pub wait: Option<String>,
}

//! Queries: read-only runs of a handler that return its reply.

use async_trait::async_trait;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::{
    ids::EndpointName,
    message::{Message, Trace},
};

use crate::{Result, call::Answer};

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
}

#[async_trait]
pub trait Queries: Send + Sync + 'static {
    /// Runs the endpoint's handler on a snapshot of committed data. Cancelling the call stops the run.
    async fn query(&self, endpoint: &EndpointName, message: Message, trace: Option<Trace>) -> Result<Answer>;
    /// The largest body of a query, in bytes.
    fn max_query_size(&self, endpoint: &EndpointName) -> Result<usize>;
}

//! Stored jobs: group actions, erasures and moves of workflows.

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::ids::EndpointName;
use sprag_macros::async_trait;

use crate::{
    Error, Page, Result,
    outcomes::OutcomeState,
    time::Time,
    view::{ActionCounts, Listing},
};

/// The kind of an erasure's job.
pub const FORGET: &str = "forget";
const LONGEST_ID: usize = 64;

#[async_trait]
pub trait Jobs {
    /// The unfinished jobs and those of the last seven days, newest first.
    async fn jobs(&self, filter: JobFilter, page: Page) -> Result<Listing<Job>>;
    async fn job(&self, id: &str, query: JobQuery) -> Result<Job>;
    /// Continues the group actions and erasures that have lost their request or host, until this future is dropped.
    async fn resume_jobs(&self);
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct JobFilter {
    /// Filter by endpoint.
    #[arg(long)]
    pub endpoint: Option<EndpointName>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct JobName {
    /// An unused id for the request's job, so that you can follow it before the response arrives: up to 64 letters,
    /// digits, `-` and `_`. Default: generated.
    pub job: Option<String>,
}

impl JobName {
    pub fn into_id(self) -> Result<Option<String>> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        match &self.job {
            Some(id) if id.is_empty() || id.len() > LONGEST_ID || !id.bytes().all(is_allowed) => {
                Err(Error::Invalid(format!("`job` must have 1 to {LONGEST_ID} letters, digits, `-` or `_`")))
            }
            _ => Ok(self.job),
        }
    }
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JobQuery {
    /// Include the result. That of an erasure requires the owner role.
    #[serde(default)]
    pub result: bool,
}

/// Bulk work that runs in batches, and continues after a restart.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Job {
    pub id: String,
    /// `resubmit-group`, `skip-group`, `forget` or `move-workflows`.
    pub kind: String,
    /// `running`, `waiting` (for a host or a retry), `completed` or `failed`.
    pub state: String,
    /// What has come of it. A group's job is `completed` once its actions are accepted, but its outcome is `open` until
    /// they have been applied. Null if this host cannot read these actions.
    pub outcome: Option<OutcomeState>,
    /// A group's keys, followed by its filters. It and `reason` can be null while actions are open, except in listings.
    pub target: Option<String>,
    pub reason: Option<String>,
    pub by: String,
    pub endpoint: Option<EndpointName>,
    /// The events, sessions or workflows of the finished batches.
    pub done: u64,
    pub total: Option<u64>,
    /// Why the job has failed, or is being retried.
    pub error: Option<String>,
    pub created_at: Time,
    pub ended_at: Option<Time>,
    /// A group's accepted actions, which can outlast the job. Null on a host without the endpoint.
    pub actions: Option<ActionCounts>,
    /// The group's events for which no action was accepted.
    pub refused: u64,
    /// On request, for a completed job: the response of the route that started it. An erasure's has no ids or keys.
    pub result: Option<serde_json::Value>,
}

//! The audit log.

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::ids::EndpointName;
use sprag_macros::async_trait;
use sprag_store::query;

use crate::{
    Caller, Page, Result,
    args::{ago, parse_id},
    time::Time,
    view::{AuditLine, Listing},
};

#[async_trait]
pub trait AuditLog {
    /// Newest first.
    async fn audit(&self, filter: AuditFilter, page: Page) -> Result<Listing<AuditLine>>;
    /// Logs an action that another component performed, such as creating a token.
    async fn note(&self, verb: &str, target: &str, caller: &Caller) -> Result<()>;
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct AuditFilter {
    /// Filter by endpoint.
    #[arg(long)]
    pub endpoint: Option<EndpointName>,
    /// Filter by token name.
    #[arg(long, value_name = "NAME")]
    pub by: Option<String>,
    /// Filter by action, such as resubmit.
    #[arg(long = "action", value_name = "ACTION")]
    pub verb: Option<String>,
    /// Filter by prefix of the target: an event, session, group, queue or token.
    #[arg(long, value_parser = parse_id::<String>)]
    pub target: Option<String>,
    /// Logged at or after this time.
    #[arg(long, value_name = "TIME", value_parser = ago)]
    #[arg(help = "Logged since this time, or this long ago (1d)")]
    pub since: Option<Time>,
    /// Logged before this time.
    #[arg(long, value_name = "TIME", value_parser = ago)]
    #[arg(help = "Logged before this time, or this long ago (1h)")]
    pub until: Option<Time>,
}

impl From<AuditFilter> for query::AuditFilter {
    fn from(AuditFilter { endpoint, by, verb, target, since, until }: AuditFilter) -> Self {
        Self { endpoint, by, verb, target, since: since.map(|it| it.0), until: until.map(|it| it.0) }
    }
}

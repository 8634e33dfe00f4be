//! Deduplication records and leases.

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::ids::{EndpointName, MessageId};
use sprag_macros::async_trait;
use sprag_store::query;

use crate::{
    Caller, Page, Result,
    args::{ago, parse_id},
    time::Time,
    view::{Done, InboxLine, Listing},
};

#[async_trait]
pub trait Inboxes {
    async fn inbox(&self, filter: InboxFilter, page: Page) -> Result<Listing<InboxLine>>;
    async fn purge_inbox(&self, request: PurgeInbox, caller: &Caller) -> Result<Done>;
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct InboxFilter {
    /// Filter by endpoint.
    #[arg(long)]
    pub endpoint: Option<EndpointName>,
    /// Filter by message id.
    #[arg(long = "message", value_name = "ID", value_parser = parse_id::<MessageId>)]
    pub message_id: Option<MessageId>,
    /// Recorded at or after this time.
    #[arg(long, value_name = "TIME", value_parser = ago)]
    #[arg(help = "Recorded since this time, or this long ago (1h)")]
    pub since: Option<Time>,
    /// Recorded before this time.
    #[arg(long, value_name = "TIME", value_parser = ago)]
    #[arg(help = "Recorded before this time, or this long ago (1h)")]
    pub until: Option<Time>,
}

impl From<InboxFilter> for query::InboxFilter {
    fn from(InboxFilter { endpoint, message_id, since, until }: InboxFilter) -> Self {
        Self { endpoint, message_id, since: since.map(|it| it.0), until: until.map(|it| it.0) }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "PurgeInput")]
pub struct PurgeInbox {
    /// Endpoint.
    pub endpoint: EndpointName,
    /// Delete records older than this time.
    #[arg(long, value_name = "TIME", value_parser = ago)]
    #[arg(help = "Delete records older than this time or age (7d)")]
    pub before: Time,
    /// Reason for the audit log.
    #[arg(long)]
    pub reason: Option<String>,
}

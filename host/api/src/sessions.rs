//! Sessions, and actions on a whole session.

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::ids::{EndpointName, EntityName, SessionId};
use sprag_macros::async_trait;

use crate::{
    Caller, Page, Result, Viewer,
    args::parse_id,
    view::{Action, Listing, SessionDetail, SessionLine, SessionPreview, SessionSkip},
};

#[async_trait]
pub trait Sessions {
    async fn sessions(&self, filter: SessionFilter, page: Page) -> Result<Listing<SessionLine>>;
    /// The number of blocked sessions of each endpoint that has sessions; `None` if it cannot be read now.
    async fn blocked_sessions(&self) -> Vec<(EndpointName, Option<u64>)>;
    /// Skips the blocking event and all waiting messages.
    async fn skip_session(&self, session: &SessionId, request: SkipSession, caller: &Caller) -> Result<SessionSkip>;
    /// Rebuilds a session state that is unreadable or was reset. Parked messages keep their order.
    async fn repair_session(&self, session: &SessionId, request: RepairSession, caller: &Caller) -> Result<Action>;
}

#[async_trait]
pub trait SessionDetails {
    /// What a session waits for, and everything that it has, at all of the viewer's endpoints.
    async fn session(&self, session: &SessionId, viewer: &Viewer) -> Result<SessionDetail>;
}

/// The id is not in the path, where clients would normalise `.` and `..`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct GetSession {
    /// Session id.
    #[arg(value_parser = parse_id::<SessionId>)]
    pub session: SessionId,
    /// Show only this endpoint.
    #[arg(long)]
    pub endpoint: Option<EndpointName>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct SessionFilter {
    /// Filter by endpoint.
    #[arg(long)]
    pub endpoint: Option<EndpointName>,
    /// Filter by queue or topic/subscription.
    #[arg(long)]
    pub entity: Option<EntityName>,
    /// Filter by session.
    #[arg(long, value_parser = parse_id::<SessionId>)]
    pub session: Option<SessionId>,
    /// Show only blocked sessions.
    #[serde(default)]
    #[arg(long)]
    pub blocked: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SkipSessionInput")]
pub struct SkipSession {
    /// Reason for the audit log.
    #[arg(long)]
    pub reason: String,
    /// Count the affected messages without changing them.
    #[serde(default)]
    #[arg(long)]
    pub dry_run: bool,
    /// The `previewed` of a dry run. No later message is skipped, and another blocking event is a conflict.
    #[arg(skip)]
    pub previewed: Option<SessionPreview>,
    /// Endpoint, if the id exists on more than one.
    #[arg(long)]
    pub endpoint: Option<EndpointName>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "MendSessionInput")]
pub struct RepairSession {
    /// Reason for the audit log.
    #[arg(long)]
    pub reason: String,
    /// Endpoint, if the id exists on more than one.
    #[arg(long)]
    pub endpoint: Option<EndpointName>,
}

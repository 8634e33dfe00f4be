//! Messages in queues and their subqueues: active, parked, scheduled and dead-lettered.

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::ids::{EndpointName, EntityName, EventType, SequenceNumber, SessionId};
use sprag_macros::async_trait;

use crate::{
    Caller, Page, Part, Result,
    args::{ago, parse_id, sequence_number},
    time::Time,
    view::{DeadLetter, Done, Dropped, Listing, ParkedMessage, PeekedMessage, Replayed, ScheduledMessage},
};

#[async_trait]
pub trait Queues {
    /// Reads messages without receiving them.
    async fn peek(&self, filter: PeekFilter, page: Page) -> Result<Listing<PeekedMessage>>;
    async fn parked(&self, filter: PlaceFilter, page: Page) -> Result<Listing<ParkedMessage>>;
}

#[async_trait]
pub trait ScheduledMessages {
    async fn scheduled(&self, filter: PlaceFilter, page: Page) -> Result<Listing<ScheduledMessage>>;
    async fn cancel_scheduled(&self, request: CancelScheduled, caller: &Caller) -> Result<Done>;
}

/// A request without sequence numbers selects all that match its filter. The routes accept that only with `all`.
#[async_trait]
pub trait DeadLetters {
    async fn dead_letters(&self, filter: PlaceFilter, page: Page) -> Result<Listing<DeadLetter>>;
    /// Returns a conflict if none of the selected dead letters can be replayed.
    async fn replay_dead_letters(&self, request: ReplayDeadLetters, caller: &Caller) -> Result<Replayed>;
    async fn drop_dead_letters(&self, request: DropDeadLetters, caller: &Caller) -> Result<Dropped>;
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct PeekFilter {
    /// Queue or topic/subscription.
    pub entity: EntityName,
    /// Subqueue to read.
    #[serde(default)]
    #[arg(long = "subqueue", value_name = "SUBQUEUE", value_enum, default_value = "active")]
    pub part: Part,
    /// Filter by session.
    #[arg(long, value_parser = parse_id::<SessionId>)]
    pub session: Option<SessionId>,
}

/// Selects parked, scheduled or dead-lettered messages. If the broker does not report when a message was moved, its
/// enqueue time counts.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct PlaceFilter {
    /// Filter by endpoint.
    #[arg(long)]
    pub endpoint: Option<EndpointName>,
    /// Filter by queue or topic/subscription.
    #[arg(long)]
    pub entity: Option<EntityName>,
    /// Filter by session.
    #[arg(long, value_parser = parse_id::<SessionId>)]
    pub session: Option<SessionId>,
    /// Filter by event type.
    #[serde(rename = "type")]
    #[arg(long = "type", value_name = "TYPE", value_parser = parse_id::<EventType>)]
    pub event_type: Option<EventType>,
    /// Parked, dead-lettered or due at or after this time.
    #[arg(long, value_name = "TIME", value_parser = ago)]
    #[arg(help = "Parked, dead-lettered or due since this time, or this long ago (1h)")]
    pub since: Option<Time>,
    /// Parked, dead-lettered or due before this time.
    #[arg(long, value_name = "TIME", value_parser = ago)]
    #[arg(help = "Parked, dead-lettered or due before this time, or this long ago (1h)")]
    pub until: Option<Time>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "CancelInput")]
pub struct CancelScheduled {
    /// Queue or topic.
    pub entity: EntityName,
    /// Sequence number, from `sprag scheduled`.
    #[arg(value_parser = sequence_number)]
    pub sequence_number: SequenceNumber,
    /// Reason for the audit log.
    #[arg(long)]
    pub reason: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ReplayInput")]
pub struct ReplayDeadLetters {
    /// Queue or topic/subscription.
    pub entity: EntityName,
    /// Sequence numbers, from `sprag dead-letters`.
    #[serde(default)]
    #[arg(required_unless_present = "all", conflicts_with = "all", value_parser = sequence_number)]
    pub sequence_numbers: Vec<SequenceNumber>,
    /// Select all current dead letters that match the filters.
    #[serde(default)]
    #[arg(long)]
    pub all: bool,
    #[serde(default)]
    #[command(flatten)]
    pub filter: LetterFilter,
    /// List the selected sequence numbers without changing anything.
    #[serde(default)]
    #[arg(long)]
    pub dry_run: bool,
    /// Reason for the audit log.
    #[arg(long)]
    pub reason: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "DropInput")]
pub struct DropDeadLetters {
    /// Queue or topic/subscription.
    pub entity: EntityName,
    /// Sequence numbers, from `sprag dead-letters`.
    #[serde(default)]
    #[arg(required_unless_present = "all", conflicts_with = "all", value_parser = sequence_number)]
    pub sequence_numbers: Vec<SequenceNumber>,
    /// Select all current dead letters that match the filters.
    #[serde(default)]
    #[arg(long)]
    pub all: bool,
    #[serde(default)]
    #[command(flatten)]
    pub filter: LetterFilter,
    /// List the selected sequence numbers without changing anything.
    #[serde(default)]
    #[arg(long)]
    pub dry_run: bool,
    /// Reason for the audit log.
    #[arg(long)]
    pub reason: String,
}

/// Narrows `all`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct LetterFilter {
    /// Only dead letters of this session.
    #[arg(long, value_parser = parse_id::<SessionId>, conflicts_with = "sequence_numbers")]
    pub session: Option<SessionId>,
    /// Only dead letters of this type.
    #[serde(rename = "type")]
    #[arg(long = "type", value_name = "TYPE", value_parser = parse_id::<EventType>)]
    #[arg(conflicts_with = "sequence_numbers")]
    pub event_type: Option<EventType>,
    /// Dead-lettered at or after this time.
    #[arg(long, value_name = "TIME", value_parser = ago, conflicts_with = "sequence_numbers")]
    #[arg(help = "Dead-lettered since this time, or this long ago (1h)")]
    pub since: Option<Time>,
    /// Dead-lettered before this time.
    #[arg(long, value_name = "TIME", value_parser = ago, conflicts_with = "sequence_numbers")]
    #[arg(help = "Dead-lettered before this time, or this long ago (1h)")]
    pub until: Option<Time>,
}

//! What the listings take, and the small changes that belong to one of them.

use clap::{Args, Subcommand};
use sprag_core::{outcome::Outcome, time::Timestamp};

use super::{ago, id, outcome};
use crate::client::HostArgs;

/// What every listing takes.
#[derive(Debug, Clone, Args)]
pub(crate) struct PlainArgs {
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub host: HostArgs,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct PagedArgs {
    /// Page size, 1 to 1000
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub limit: u32,
    /// Pagination cursor: the `next` value of the previous page
    #[arg(long, value_name = "CURSOR", value_parser = id::parse)]
    pub after: Option<String>,
    #[command(flatten)]
    pub plain: PlainArgs,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct EventFilterArgs {
    /// Filter by endpoint
    #[arg(long)]
    pub endpoint: Option<String>,
    /// Filter by session
    #[arg(long, value_parser = id::parse)]
    pub session: Option<String>,
    /// Filter by event type
    #[arg(long = "type", value_name = "TYPE", value_parser = id::parse)]
    pub event_type: Option<String>,
    /// Filter by outcomes, comma-separated
    #[arg(long, value_delimiter = ',', value_parser = outcome)]
    pub outcome: Vec<Outcome>,
    /// Changed since this time, or this long ago (1h)
    #[arg(long, value_name = "TIME", value_parser = ago)]
    pub since: Option<Timestamp>,
    /// Changed until this time, or this long ago (1h)
    #[arg(long, value_name = "TIME", value_parser = ago)]
    pub until: Option<Timestamp>,
    /// Filter by event id prefix
    #[arg(long, value_parser = id::parse)]
    pub id: Option<String>,
    /// Filter by text in the error
    #[arg(long, value_name = "TEXT")]
    pub error: Option<String>,
    /// Filter by failure group
    #[arg(long, value_name = "KEY")]
    pub group: Option<String>,
    /// Filter by digest prefix of the handler version that ran last
    #[arg(long)]
    pub digest: Option<String>,
}

#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  sprag events --outcome failed --since 1h
  sprag events show order-17
  sprag events groups"
)]
pub(crate) struct EventsArgs {
    #[command(subcommand)]
    pub verb: Option<EventsVerb>,
    #[command(flatten)]
    pub list: EventListArgs,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct EventListArgs {
    #[command(flatten)]
    pub filter: EventFilterArgs,
    #[command(flatten)]
    pub page: PagedArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum EventsVerb {
    /// List events, most recently changed first
    List(EventListArgs),
    /// Show one event, its history and its message
    Show {
        /// Event id or message id. Without --json, a unique prefix of the event id also works
        #[arg(value_parser = id::parse)]
        id: String,
        /// Endpoint, if the id exists on more than one
        #[arg(long)]
        endpoint: Option<String>,
        #[command(flatten)]
        plain: PlainArgs,
    },
    /// Group failed, dead-lettered and unsupported events by cause
    Groups(EventListArgs),
}

#[derive(Debug, Args)]
pub(crate) struct SessionsArgs {
    /// Filter by endpoint
    #[arg(long)]
    pub endpoint: Option<String>,
    /// Filter by queue or topic/subscription
    #[arg(long)]
    pub entity: Option<String>,
    /// Filter by session
    #[arg(long, value_parser = id::parse)]
    pub session: Option<String>,
    /// Show only blocked sessions
    #[arg(long)]
    pub blocked: bool,
    #[command(flatten)]
    pub page: PagedArgs,
}

/// Which messages that wait, or were given up.
#[derive(Debug, Clone, Args)]
pub(crate) struct PlaceArgs {
    /// Filter by endpoint
    #[arg(long)]
    pub endpoint: Option<String>,
    /// Filter by queue or topic/subscription
    #[arg(long)]
    pub entity: Option<String>,
    /// Filter by session
    #[arg(long, value_parser = id::parse)]
    pub session: Option<String>,
    /// Filter by event type
    #[arg(long = "type", value_name = "TYPE", value_parser = id::parse)]
    pub event_type: Option<String>,
    /// Parked, dead-lettered or due since this time, or this long ago (1h)
    #[arg(long, value_name = "TIME", value_parser = ago)]
    pub since: Option<Timestamp>,
    /// Parked, dead-lettered or due before this time, or this long ago (1h)
    #[arg(long, value_name = "TIME", value_parser = ago)]
    pub until: Option<Timestamp>,
    #[command(flatten)]
    pub page: PagedArgs,
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct ScheduledArgs {
    #[command(subcommand)]
    pub verb: Option<ScheduledVerb>,
    #[command(flatten)]
    pub list: PlaceArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ScheduledVerb {
    /// List scheduled messages
    List(PlaceArgs),
    /// Cancel a scheduled message
    Cancel {
        /// Queue or topic
        entity: String,
        /// Sequence number, from `sprag scheduled`
        sequence_number: i64,
        /// Reason for the audit log
        #[arg(long)]
        reason: Option<String>,
        #[command(flatten)]
        host: HostArgs,
    },
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct DeadLettersArgs {
    #[command(subcommand)]
    pub verb: Option<DeadLettersVerb>,
    #[command(flatten)]
    pub list: PlaceArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum DeadLettersVerb {
    /// List dead letters
    List(PlaceArgs),
    /// Return dead letters to their queue or subscription
    Replay {
        /// Queue or topic/subscription
        entity: String,
        /// Sequence numbers, from `sprag dead-letters`
        #[arg(required_unless_present = "all", conflicts_with = "all")]
        sequence_numbers: Vec<i64>,
        /// Select all current dead letters
        #[arg(long)]
        all: bool,
        /// Reason for the audit log
        #[arg(long)]
        reason: Option<String>,
        #[command(flatten)]
        host: HostArgs,
    },
    /// Delete dead letters permanently
    Drop {
        /// Queue or topic/subscription
        entity: String,
        /// Sequence numbers, from `sprag dead-letters`
        #[arg(required_unless_present = "all", conflicts_with = "all")]
        sequence_numbers: Vec<i64>,
        /// Select all current dead letters
        #[arg(long)]
        all: bool,
        /// Reason for the audit log
        #[arg(long)]
        reason: String,
        #[command(flatten)]
        host: HostArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct InboxArgs {
    /// Filter by endpoint
    #[arg(long)]
    pub endpoint: Option<String>,
    /// Filter by message id
    #[arg(long = "message", alias = "message-id", value_name = "ID", value_parser = id::parse)]
    pub message_id: Option<String>,
    /// Recorded since this time, or this long ago (1h)
    #[arg(long, value_name = "TIME", value_parser = ago)]
    pub since: Option<Timestamp>,
    /// Recorded before this time, or this long ago (1h)
    #[arg(long, value_name = "TIME", value_parser = ago)]
    pub until: Option<Timestamp>,
    #[command(flatten)]
    pub page: PagedArgs,
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct OutboxArgs {
    #[command(subcommand)]
    pub verb: Option<OutboxVerb>,
    #[command(flatten)]
    pub list: OutboxListArgs,
}

#[derive(Debug, Args)]
pub(crate) struct OutboxListArgs {
    /// Filter by endpoint
    #[arg(long)]
    pub endpoint: Option<String>,
    /// Filter by session
    #[arg(long, value_parser = id::parse)]
    pub session: Option<String>,
    /// Published since this time, or this long ago (1h)
    #[arg(long, value_name = "TIME", value_parser = ago)]
    pub since: Option<Timestamp>,
    /// Published before this time, or this long ago (1h)
    #[arg(long, value_name = "TIME", value_parser = ago)]
    pub until: Option<Timestamp>,
    /// Show only poison messages, which are no longer retried automatically
    #[arg(long)]
    pub poison: bool,
    #[command(flatten)]
    pub page: PagedArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  sprag audit --endpoint billing --by on-call --since 1d")]
pub(crate) struct AuditArgs {
    /// Filter by endpoint
    #[arg(long)]
    pub endpoint: Option<String>,
    /// Filter by token name
    #[arg(long, value_name = "NAME")]
    pub by: Option<String>,
    /// Filter by action, such as resubmit
    #[arg(long = "action", alias = "verb", value_name = "ACTION")]
    pub verb: Option<String>,
    /// Filter by prefix of the target: an event, session, group, queue or token
    #[arg(long, value_parser = id::parse)]
    pub target: Option<String>,
    /// Logged since this time, or this long ago (1d)
    #[arg(long, value_name = "TIME", value_parser = ago)]
    pub since: Option<Timestamp>,
    /// Logged before this time, or this long ago (1h)
    #[arg(long, value_name = "TIME", value_parser = ago)]
    pub until: Option<Timestamp>,
    #[command(flatten)]
    pub page: PagedArgs,
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct HandlersArgs {
    #[command(subcommand)]
    pub command: Option<crate::verbs::retire::HandlersCommand>,
    /// Filter by endpoint
    #[arg(long)]
    pub endpoint: Option<String>,
    /// Filter by event type
    #[arg(long = "type", value_name = "TYPE", value_parser = id::parse)]
    pub event_type: Option<String>,
    #[command(flatten)]
    pub plain: PlainArgs,
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct EndpointsArgs {
    #[command(subcommand)]
    pub verb: Option<EndpointsVerb>,
    #[command(flatten)]
    pub plain: PlainArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum EndpointsVerb {
    /// List endpoints with their state and backlog
    List(PlainArgs),
    /// Stop receiving until resumed, even across restarts; running handlers finish
    Pause {
        /// Endpoint name
        name: String,
        /// Reason, shown while the endpoint is paused
        #[arg(long)]
        reason: String,
        #[command(flatten)]
        plain: PlainArgs,
    },
    /// Resume receiving and close the circuit breaker
    Resume {
        /// Endpoint name
        name: String,
        /// Reason for the audit log
        #[arg(long)]
        reason: Option<String>,
        #[command(flatten)]
        plain: PlainArgs,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum OutboxVerb {
    /// List unsent outgoing messages
    List(OutboxListArgs),
    /// Retry a poison message
    Retry {
        /// Id from `sprag outbox`
        #[arg(required_unless_present = "all")]
        id: Option<i64>,
        /// Retry all poison messages
        #[arg(long, conflicts_with = "id")]
        all: bool,
        /// With --all, only those of this endpoint
        #[arg(long, conflicts_with = "id")]
        endpoint: Option<String>,
        /// Reason for the audit log
        #[arg(long)]
        reason: Option<String>,
        #[command(flatten)]
        host: HostArgs,
    },
    /// Delete a poison message without sending it
    Drop {
        /// Id from `sprag outbox`
        id: i64,
        /// Reason for the audit log
        #[arg(long)]
        reason: Option<String>,
        #[command(flatten)]
        host: HostArgs,
    },
}

//! What the listings take, and the small changes that belong to one of them.

use clap::{Args, Subcommand};
use sprag_core::{outcome::Outcome, time::Timestamp};

use super::{ago, id, outcome};
use crate::client::HostArgs;

/// What every listing takes.
#[derive(Debug, Clone, Args)]
pub(crate) struct PlainArgs {
    /// The listing as JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub host: HostArgs,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct PagedArgs {
    /// At most this many, 1 to 1000
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub limit: u32,
    /// What follows an earlier part: its `next`
    #[arg(long, value_name = "CURSOR", value_parser = id::parse)]
    pub after: Option<String>,
    #[command(flatten)]
    pub plain: PlainArgs,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct EventFilterArgs {
    /// Of this endpoint
    #[arg(long)]
    pub endpoint: Option<String>,
    /// Of this session
    #[arg(long, value_parser = id::parse)]
    pub session: Option<String>,
    /// Of this event type
    #[arg(long = "type", value_name = "TYPE", value_parser = id::parse)]
    pub event_type: Option<String>,
    /// With this outcome; several with commas
    #[arg(long, value_delimiter = ',', value_parser = outcome)]
    pub outcome: Vec<Outcome>,
    /// Changed since: a time, or ago such as 1h
    #[arg(long, value_name = "TIME", value_parser = ago)]
    pub since: Option<Timestamp>,
    /// Changed until: a time, or ago such as 1h
    #[arg(long, value_name = "TIME", value_parser = ago)]
    pub until: Option<Timestamp>,
    /// Whose id starts like this
    #[arg(long, value_parser = id::parse)]
    pub id: Option<String>,
    /// Whose error contains this
    #[arg(long, value_name = "TEXT")]
    pub error: Option<String>,
    /// Of this group of failures
    #[arg(long, value_name = "KEY")]
    pub group: Option<String>,
    /// Handled last by the component whose version starts like this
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
    /// List events, newest change first
    List(EventListArgs),
    /// Show one event, its history and its message
    Show {
        /// Event id or message id
        #[arg(value_parser = id::parse)]
        id: String,
        /// Its endpoint, when several have the id
        #[arg(long)]
        endpoint: Option<String>,
        #[command(flatten)]
        plain: PlainArgs,
    },
    /// Group failures that failed in the same way, dead-lettered ones too
    Groups(EventListArgs),
}

#[derive(Debug, Args)]
pub(crate) struct SessionsArgs {
    /// Of this endpoint
    #[arg(long)]
    pub endpoint: Option<String>,
    /// Of this queue or subscription
    #[arg(long)]
    pub entity: Option<String>,
    /// Only this one
    #[arg(long, value_parser = id::parse)]
    pub session: Option<String>,
    /// Only those that wait for an event, or to be mended
    #[arg(long)]
    pub blocked: bool,
    #[command(flatten)]
    pub page: PagedArgs,
}

/// Which messages that wait, or were given up.
#[derive(Debug, Clone, Args)]
pub(crate) struct PlaceArgs {
    /// Of this endpoint
    #[arg(long)]
    pub endpoint: Option<String>,
    /// Of this queue or subscription
    #[arg(long)]
    pub entity: Option<String>,
    /// Of this session
    #[arg(long, value_parser = id::parse)]
    pub session: Option<String>,
    /// Of this event type
    #[arg(long = "type", value_name = "TYPE", value_parser = id::parse)]
    pub event_type: Option<String>,
    /// Parked, dead or due since: a time, or ago such as 1h
    #[arg(long, value_name = "TIME", value_parser = ago)]
    pub since: Option<Timestamp>,
    /// Parked, dead or due before: a time, or ago such as 1h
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
    /// Take one back
    Cancel {
        /// Queue or topic
        entity: String,
        /// Its sequence number
        sequence_number: i64,
        /// Why, for the audit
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
    /// Put dead letters back onto their entity
    Replay {
        /// Queue or topic/subscription
        entity: String,
        /// Their sequence numbers
        #[arg(required_unless_present = "all", conflicts_with = "all")]
        sequence_numbers: Vec<i64>,
        /// All that are there now
        #[arg(long)]
        all: bool,
        /// Why, for the audit
        #[arg(long)]
        reason: Option<String>,
        #[command(flatten)]
        host: HostArgs,
    },
    /// Delete dead letters: what they carried is gone
    Drop {
        /// Queue or topic/subscription
        entity: String,
        /// Their sequence numbers
        #[arg(required_unless_present = "all", conflicts_with = "all")]
        sequence_numbers: Vec<i64>,
        /// All that are there now
        #[arg(long)]
        all: bool,
        /// Why, for the audit
        #[arg(long)]
        reason: String,
        #[command(flatten)]
        host: HostArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct InboxArgs {
    /// Of this endpoint
    #[arg(long)]
    pub endpoint: Option<String>,
    /// This message id
    #[arg(long = "message", alias = "message-id", value_name = "ID", value_parser = id::parse)]
    pub message_id: Option<String>,
    /// Recorded since: a time, or ago such as 1h
    #[arg(long, value_name = "TIME", value_parser = ago)]
    pub since: Option<Timestamp>,
    /// Recorded before: a time, or ago such as 1h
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
    /// Of this endpoint
    #[arg(long)]
    pub endpoint: Option<String>,
    /// Of this session
    #[arg(long, value_parser = id::parse)]
    pub session: Option<String>,
    /// Published since: a time, or ago such as 1h
    #[arg(long, value_name = "TIME", value_parser = ago)]
    pub since: Option<Timestamp>,
    /// Published before: a time, or ago such as 1h
    #[arg(long, value_name = "TIME", value_parser = ago)]
    pub until: Option<Timestamp>,
    /// Only those that wait for an operator
    #[arg(long)]
    pub poison: bool,
    #[command(flatten)]
    pub page: PagedArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  sprag audit --endpoint billing --by ada --since 1d")]
pub(crate) struct AuditArgs {
    /// Of this endpoint
    #[arg(long)]
    pub endpoint: Option<String>,
    /// By whom: the name of a token
    #[arg(long, value_name = "NAME")]
    pub by: Option<String>,
    /// What was done, such as resubmit
    #[arg(long)]
    pub verb: Option<String>,
    /// What it was done to, or the start of it: an event, a session, a group, a queue, a token
    #[arg(long, value_parser = id::parse)]
    pub target: Option<String>,
    /// Since: a time, or ago such as 1d
    #[arg(long, value_name = "TIME", value_parser = ago)]
    pub since: Option<Timestamp>,
    /// Before: a time, or ago such as 1h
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
    /// Of this endpoint
    #[arg(long)]
    pub endpoint: Option<String>,
    /// For this event type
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
    /// List endpoints and what waits for them
    List(PlainArgs),
    /// Take no more messages, over restarts too, until it is resumed; what runs ends
    Pause {
        name: String,
        /// Why, for whoever finds it paused
        #[arg(long)]
        reason: String,
        #[command(flatten)]
        plain: PlainArgs,
    },
    /// Take messages again, and close its circuit
    Resume {
        name: String,
        /// Why, for the audit
        #[arg(long)]
        reason: Option<String>,
        #[command(flatten)]
        plain: PlainArgs,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum OutboxVerb {
    /// List messages that have not left
    List(OutboxListArgs),
    /// Let a poison message be tried again
    Retry {
        id: i64,
        /// Why, for the audit
        #[arg(long)]
        reason: Option<String>,
        #[command(flatten)]
        host: HostArgs,
    },
    /// Drop a poison message
    Drop {
        id: i64,
        /// Why, for the audit
        #[arg(long)]
        reason: Option<String>,
        #[command(flatten)]
        host: HostArgs,
    },
}

//! What the listings take, and the small changes that belong to one of them.

use clap::{Args, Subcommand};
use sprag_api::{
    CancelScheduled, DropDeadLetters, EventFilter, HandlerFilter, OutboxFilter, Paged, Pause, PlaceFilter, Reason,
    ReplayDeadLetters, Scope, args::parse_id,
};
use sprag_core::ids::EndpointName;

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

/// A paged listing.
#[derive(Debug, Args)]
pub(crate) struct ListArgs<F: Args> {
    #[command(flatten)]
    pub query: Paged<F>,
    #[command(flatten)]
    pub plain: PlainArgs,
}

/// A request, for a command that has no `--json`.
#[derive(Debug, Args)]
pub(crate) struct RequestArgs<R: Args> {
    #[command(flatten)]
    pub request: R,
    #[command(flatten)]
    pub host: HostArgs,
}

/// A command whose subcommand can be omitted.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct WithDefault<C: Subcommand, A: Args> {
    #[command(subcommand)]
    command: Option<C>,
    #[command(flatten)]
    pub default: A,
}

impl<C: Subcommand, A: Args> WithDefault<C, A> {
    /// The given subcommand, or else `default` with the command's own arguments.
    pub(crate) fn or(self, default: fn(A) -> C) -> C {
        self.command.unwrap_or_else(|| default(self.default))
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum EventsVerb {
    /// List events, most recently changed first
    List(ListArgs<EventFilter>),
    /// Show one event, its history and its message
    Show {
        /// Event id or message id. Without --json, a unique prefix of the event id also works
        #[arg(value_parser = parse_id::<String>)]
        id: String,
        #[command(flatten)]
        scope: Scope,
        #[command(flatten)]
        plain: PlainArgs,
    },
    /// Group failed, dead-lettered and unsupported events by cause
    Groups(ListArgs<EventFilter>),
}

#[derive(Debug, Subcommand)]
pub(crate) enum ScheduledVerb {
    /// List scheduled messages
    List(ListArgs<PlaceFilter>),
    /// Cancel a scheduled message
    Cancel(RequestArgs<CancelScheduled>),
}

#[derive(Debug, Subcommand)]
pub(crate) enum DeadLettersVerb {
    /// List dead letters
    List(ListArgs<PlaceFilter>),
    /// Return dead letters to their queue or subscription
    Replay(RequestArgs<ReplayDeadLetters>),
    /// Delete dead letters permanently
    Drop(RequestArgs<DropDeadLetters>),
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct HandlersArgs {
    #[command(subcommand)]
    pub command: Option<crate::verbs::retire::HandlersCommand>,
    #[command(flatten)]
    pub filter: HandlerFilter,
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
        #[command(flatten)]
        request: Pause,
        #[command(flatten)]
        plain: PlainArgs,
    },
    /// Resume receiving and close the circuit breaker
    Resume {
        /// Endpoint name
        name: String,
        #[command(flatten)]
        request: Reason,
        #[command(flatten)]
        plain: PlainArgs,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum OutboxVerb {
    /// List unsent outgoing messages
    List(ListArgs<OutboxFilter>),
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
        endpoint: Option<EndpointName>,
        #[command(flatten)]
        args: RequestArgs<Reason>,
    },
    /// Delete a poison message without sending it
    Drop {
        /// Id from `sprag outbox`
        id: i64,
        #[command(flatten)]
        args: RequestArgs<Reason>,
    },
}

//! The parser of the command line: every command, with its summary and its arguments.

mod help;
#[cfg(test)]
mod reference;
#[cfg(test)]
mod suggestions;

use clap::{Parser, Subcommand};
use sprag_api::{
    AuditFilter, EventFilter, InboxFilter, OutboxFilter, PeekFilter, PlaceFilter, RepairSession, SessionFilter,
    SkipSession,
    releases::{Promote, Rollback},
    workflows::WorkflowFilter,
};

use crate::{
    args::{
        BuildArgs, CheckArgs, DeadLettersCommand, DevArgs, DoctorArgs, EndpointsCommand, EventsCommand, ExplainArgs,
        HandlersArgs, HandoffCommand, ListArgs, NewArgs, OutboxCommand, PlainArgs, PurgeInboxArgs, ResubmitArgs,
        RunArgs, ScheduledCommand, SchemaArgs, SendArgs, SessionArgs, SkipArgs, TailArgs, TopologyCommand, WithDefault,
    },
    client::HostArgs,
    verbs::{
        backup::{BackupArgs, RestoreArgs},
        call::{CallArgs, QueryArgs},
        demo::DemoArgs,
        entities::EntitiesCommand,
        exchange::{ExportArgs, ImportArgs, ParkedCommand},
        flow::FlowArgs,
        forget::ForgetArgs,
        invoke::InvokeArgs,
        jobs::JobsArgs,
        manual::{CompletionsArgs, ManArgs},
        migrate::MigrateArgs,
        move_engine::MoveArgs,
        offsets::OffsetsCommand,
        purge::PurgeEventsArgs,
        releases::{DeployArgs, SwitchArgs},
        replay::ReplayArgs,
        schedules::SchedulesCommand,
        session::SessionsCommand,
        state::{KeyListArgs, StateCommand},
        test::TestArgs,
        token::TokenCommand,
        upgrade::UpgradeArgs,
        workflows::WorkflowsCommand,
    },
};

/// Run WebAssembly message handlers with deduplication and per-session ordering
#[derive(Debug, Parser)]
#[command(
    name = "sprag",
    version,
    arg_required_else_help = true,
    max_term_width = 110,
    help_template = help::template::<Command>(),
    after_help = "\
First steps:
  sprag new hello --lang rust
  cd hello
  sprag dev
Then, in a second terminal in the same directory:
  sprag send hello --session c1 --type Greeting --body '{\"name\": \"world\"}' --wait
  sprag events

Exit codes: 0 done, 1 failed, 2 usage, 73 data directory in use, 75 try again, 78 configuration.
Run `sprag COMMAND --help` for options and examples, or `sprag explain CODE` for an error code."
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create, build and run a sample handler
    Demo(DemoArgs),
    /// Create a handler project
    New(NewArgs),
    /// Compile handlers to WebAssembly components
    Build(BuildArgs),
    /// Run one message through a component without a host
    Invoke(InvokeArgs),
    /// Run scenario files, also with duplicates and crashes
    Test(TestArgs),
    /// Run a development host with an embedded broker and hot reload
    Dev(DevArgs),
    /// Run a production host
    Run(RunArgs),
    /// Release handler versions to all hosts, or try them on live messages
    Deploy(DeployArgs),
    /// Make the candidate of a shadow or canary trial the live version
    #[command(after_help = "Example:\n  sprag promote payments --reason 'no differences in a day'")]
    Promote(SwitchArgs<Promote>),
    /// End a handler's trial, or switch it back to an earlier version
    #[command(after_help = "\
During a trial, and without --to, this withdraws the candidate and keeps the live version.

Examples:
  sprag rollback payments --reason 'wrong totals'
  sprag rollback payments --to 3")]
    Rollback(SwitchArgs<Rollback>),
    /// Validate the configuration, handlers and grants
    Check(CheckArgs),
    /// Report or apply the upgrade of an earlier release's data
    Upgrade(UpgradeArgs),
    /// Inspect or create the Service Bus and RabbitMQ entities that endpoints need
    #[command(subcommand)]
    #[command(after_help = "Examples:\n  sprag topology diff\n  sprag topology apply")]
    Topology(TopologyCommand),
    /// Print the SQL that creates or migrates a store's tables
    Schema(SchemaArgs),
    /// Apply SQL migrations to handlers' tables
    Migrate(MigrateArgs),
    /// Send messages to a queue or topic
    Send(SendArgs),
    /// Send a message and print the handler's reply
    Call(CallArgs),
    /// Run a read-only query and print the handler's reply
    Query(QueryArgs),
    /// List events, show one with its history, or group failures
    #[command(after_help = "\
Examples:
  sprag events --outcome failed --since 1h
  sprag events show order-17
  sprag events groups")]
    Events(Box<WithDefault<EventsCommand, ListArgs<EventFilter>>>),
    /// Show the tree of messages that an event belongs to
    Flow(FlowArgs),
    /// List sessions and the events that block them, or show what one waits for
    #[command(after_help = "Examples:\n  sprag sessions --blocked\n  sprag sessions show order-17")]
    Sessions(WithDefault<SessionsCommand, ListArgs<SessionFilter>>),
    /// List workflows, show a timeline, or signal, cancel and retry them
    #[command(after_help = "\
Without --yes, signal, cancel and retry only show what they would do.

Examples:
  sprag workflows --status failing
  sprag workflows show order-17
  sprag workflows signal Approved --waiting-for Approved --until 2d --yes
  sprag workflows retry --type ShipParcel --status failing --yes")]
    Workflows(Box<WithDefault<WorkflowsCommand, ListArgs<WorkflowFilter>>>),
    /// List messages waiting in blocked sessions
    #[command(after_help = "\
Examples:
  sprag parked --session customer-3
  sprag parked check order-17
  sprag parked skip-record order-17 --reason 'its message was purged by hand'")]
    Parked(WithDefault<ParkedCommand, ListArgs<PlaceFilter>>),
    /// List or cancel single messages that have a delivery time
    #[command(after_help = "Examples:\n  sprag scheduled --session c1\n  sprag scheduled cancel orders 42")]
    Scheduled(WithDefault<ScheduledCommand, ListArgs<PlaceFilter>>),
    /// List, replay or delete dead letters
    #[command(after_help = "Examples:\n  sprag dead-letters --since 1d\n  sprag dead-letters replay orders 42")]
    DeadLetters(WithDefault<DeadLettersCommand, ListArgs<PlaceFilter>>),
    /// List deduplication records
    #[command(after_help = "Example:\n  sprag inbox --message order-17")]
    Inbox(ListArgs<InboxFilter>),
    /// List handlers; show a handler's history or shadow report; retire or restore it
    #[command(after_help = "Examples:\n  sprag handlers --type OrderPlaced\n  sprag handlers history payments")]
    Handlers(HandlersArgs),
    /// List, pause or resume endpoints
    #[command(after_help = "Examples:\n  sprag endpoints\n  sprag endpoints pause billing --reason maintenance")]
    Endpoints(WithDefault<EndpointsCommand, PlainArgs>),
    /// List the engine's queues, topics and subscriptions, or delete a removed one
    #[command(after_help = "Examples:\n  sprag entities\n  sprag entities delete events/old --yes")]
    Entities(WithDefault<EntitiesCommand, PlainArgs>),
    /// List, trigger or pause the recurring schedules of sprag.toml
    #[command(after_help = "Examples:\n  sprag schedules\n  sprag schedules trigger daily-total\n\n\
                            For single messages with a delivery time, see `sprag scheduled`.")]
    Schedules(WithDefault<SchedulesCommand, PlainArgs>),
    /// Show or move offsets on Kafka, or hand a Kafka or RabbitMQ source over to another consumer
    #[command(after_help = "Examples:\n  sprag offsets\n  sprag offsets seek billing --to 2026-11-29T12:00:00Z")]
    Offsets(WithDefault<OffsetsCommand, PlainArgs>),
    /// Show the progress of group actions, erasures and moves of workflows
    Jobs(JobsArgs),
    /// Show the audit log
    #[command(after_help = "Example:\n  sprag audit --endpoint billing --by on-call --since 1d")]
    Audit(ListArgs<AuditFilter>),
    /// List, retry or delete unsent outgoing messages
    #[command(after_help = "Examples:\n  sprag outbox --poison\n  sprag outbox retry 42")]
    Outbox(WithDefault<OutboxCommand, ListArgs<OutboxFilter>>),
    /// List, read, set or delete handlers' key-value state
    #[command(after_help = "\
Examples:
  sprag state list --prefix cart/
  sprag state get cart/17
  sprag state set cart/17 @cart.json --if-version 42
  sprag state set maintenance true --ttl 1h --endpoint orders
  sprag state delete cart/17 --if-version 43")]
    State(WithDefault<StateCommand, KeyListArgs>),
    /// Show what another handler version would do with recorded events
    Replay(ReplayArgs),
    /// Run a failed event or a group of failures again
    Resubmit(ResubmitArgs),
    /// Skip an event so that its session continues
    Skip(SkipArgs),
    /// Skip all waiting messages of a session
    #[command(after_help = "Example:\n  sprag skip-session customer-3 --reason 'account closed' --dry-run")]
    SkipSession(SessionArgs<SkipSession>),
    /// Rebuild a session's unreadable or reset state
    #[command(after_help = "Example:\n  sprag repair-session customer-3 --reason 'left over from the old consumer'")]
    RepairSession(SessionArgs<RepairSession>),
    /// Complete or fail an event that was handed off
    #[command(after_help = "Example:\n  sprag handoff complete order-17")]
    #[command(subcommand)]
    Handoff(HandoffCommand),
    /// Save an event's message to a file
    Export(ExportArgs),
    /// Send an exported message
    Import(ImportArgs),
    /// Show queued messages without receiving them
    #[command(after_help = "Examples:\n  sprag peek orders\n  sprag peek shop/billing --subqueue dead-letters")]
    Peek(ListArgs<PeekFilter>),
    /// Delete an endpoint's old deduplication records
    #[command(after_help = "Example:\n  sprag purge-inbox billing --before 30d --yes")]
    PurgeInbox(PurgeInboxArgs),
    /// Free storage by deleting the stored messages of resolved events
    PurgeEvents(PurgeEventsArgs),
    /// Erase a session's messages, events and state, for example on a customer's request
    Forget(ForgetArgs),
    /// Copy a stopped embedded engine into the PostgreSQL engine
    Move(MoveArgs),
    /// Back up the embedded database of a running host
    Backup(BackupArgs),
    /// Restore a backup while the host is stopped
    Restore(RestoreArgs),
    /// List, create or revoke API tokens
    #[command(subcommand)]
    #[command(after_help = "Example:\n  sprag token create on-call --role operator --expires 90d")]
    Token(TokenCommand),
    /// Print a one-time sign-in link for the web console
    #[command(after_help = "Example:\n  sprag console --dir /var/lib/sprag")]
    Console(HostArgs),
    /// Follow events live
    Tail(TailArgs),
    /// Explain an error code or a failure kind
    #[command(after_help = "Examples:\n  sprag explain SPR0104\n  sprag explain environment-changed")]
    Explain(ExplainArgs),
    /// Diagnose this machine and the running host
    Doctor(DoctorArgs),
    /// Print a shell completion script
    Completions(CompletionsArgs),
    /// Generate man pages
    Man(ManArgs),
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_arguments_are_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn a_dry_run_is_refused_for_a_single_event() {
        for command in ["resubmit", "skip"] {
            let parse =
                |target| Cli::try_parse_from(format!("sprag {command} {target} --reason r --dry-run").split(' '));
            assert_eq!(parse("e1").unwrap_err().kind(), clap::error::ErrorKind::ArgumentConflict, "{command}");
            assert!(parse("--group g").is_ok(), "{command}");
        }
    }
}

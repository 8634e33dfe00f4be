//! The verbs and their arguments.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use clap::{Args, Parser, Subcommand, ValueEnum};
pub(crate) use sprag_api::args::Moment;
use sprag_api::{
    AuditFilter, EventActionRequest, EventFilter, GroupAction, InboxFilter, OutboxFilter, PeekFilter, PlaceFilter,
    PurgeInbox, RepairSession, Scope, SessionFilter, SkipSession,
    args::{moment, parse_id},
    releases::{Promote, Rollback},
};

use crate::{
    client::HostArgs,
    config,
    verbs::{
        entities::EntitiesCommand,
        exchange::ParkedVerb,
        releases::{DeployArgs, SwitchArgs},
        schedules::SchedulesCommand,
        state::{KeyListArgs, StateCommand},
    },
};

mod help;
pub(crate) mod id;
mod listings;
#[cfg(test)]
mod reference;
#[cfg(test)]
mod suggestions;

pub(crate) use listings::*;

/// Run WebAssembly message handlers with deduplication and per-session ordering
#[derive(Debug, Parser)]
#[command(
    name = "sprag",
    version,
    arg_required_else_help = true,
    max_term_width = 110,
    help_template = help::template(),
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
    pub verb: Verb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Create, build and run a sample handler
    Demo(crate::verbs::demo::DemoArgs),
    /// Create a handler project
    New(NewArgs),
    /// Compile handlers to WebAssembly components
    Build(BuildArgs),
    /// Run one message through a component without a host
    Invoke(crate::verbs::invoke::InvokeArgs),
    /// Run scenario files, also with duplicates and crashes
    Test(crate::verbs::test::TestArgs),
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
    /// Inspect or create the Service Bus and RabbitMQ entities that endpoints need
    #[command(subcommand)]
    #[command(after_help = "Examples:\n  sprag topology diff\n  sprag topology apply")]
    Topology(TopologyVerb),
    /// Print the SQL that creates or migrates a store's tables
    Schema(SchemaArgs),
    /// Apply SQL migrations to handlers' tables
    Migrate(crate::verbs::migrate::MigrateArgs),
    /// Send messages to a queue or topic
    Send(SendArgs),
    /// Send a message and print the handler's reply
    Call(crate::verbs::call::CallArgs),
    /// Run a read-only query and print the handler's reply
    Query(crate::verbs::call::QueryArgs),
    /// List events, show one with its history, or group failures
    #[command(after_help = "\
Examples:
  sprag events --outcome failed --since 1h
  sprag events show order-17
  sprag events groups")]
    Events(Box<WithDefault<EventsVerb, ListArgs<EventFilter>>>),
    /// Show the tree of messages that an event belongs to
    Flow(crate::verbs::flow::FlowArgs),
    /// List sessions and the events that block them
    #[command(after_help = "Example:\n  sprag sessions --blocked")]
    Sessions(ListArgs<SessionFilter>),
    /// List messages waiting in blocked sessions
    #[command(after_help = "\
Examples:
  sprag parked --session customer-3
  sprag parked check order-17
  sprag parked skip-record order-17 --reason 'its message was purged by hand'")]
    Parked(WithDefault<ParkedVerb, ListArgs<PlaceFilter>>),
    /// List or cancel single messages that have a delivery time
    #[command(after_help = "Examples:\n  sprag scheduled --session c1\n  sprag scheduled cancel orders 42")]
    Scheduled(WithDefault<ScheduledVerb, ListArgs<PlaceFilter>>),
    /// List, replay or delete dead letters
    #[command(after_help = "Examples:\n  sprag dead-letters --since 1d\n  sprag dead-letters replay orders 42")]
    DeadLetters(WithDefault<DeadLettersVerb, ListArgs<PlaceFilter>>),
    /// List deduplication records
    #[command(after_help = "Example:\n  sprag inbox --message order-17")]
    Inbox(ListArgs<InboxFilter>),
    /// List handlers; show a handler's history or shadow report; retire or restore it
    #[command(after_help = "Examples:\n  sprag handlers --type OrderPlaced\n  sprag handlers history payments")]
    Handlers(HandlersArgs),
    /// List, pause or resume endpoints
    #[command(after_help = "Examples:\n  sprag endpoints\n  sprag endpoints pause billing --reason maintenance")]
    Endpoints(WithDefault<EndpointsVerb, PlainArgs>),
    /// List the engine's queues, topics and subscriptions, or delete a removed one
    #[command(after_help = "Examples:\n  sprag entities\n  sprag entities delete events/old --yes")]
    Entities(WithDefault<EntitiesCommand, PlainArgs>),
    /// List or trigger the recurring schedules of sprag.toml
    #[command(after_help = "Examples:\n  sprag schedules\n  sprag schedules trigger daily-total\n\n\
                            For single messages with a delivery time, see `sprag scheduled`.")]
    Schedules(WithDefault<SchedulesCommand, PlainArgs>),
    /// Show the audit log
    #[command(after_help = "Example:\n  sprag audit --endpoint billing --by on-call --since 1d")]
    Audit(ListArgs<AuditFilter>),
    /// List, retry or delete unsent outgoing messages
    #[command(after_help = "Examples:\n  sprag outbox --poison\n  sprag outbox retry 42")]
    Outbox(WithDefault<OutboxVerb, ListArgs<OutboxFilter>>),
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
    Replay(crate::verbs::replay::ReplayArgs),
    /// Run a failed event or a group of failures again
    Resubmit(ResubmitArgs),
    /// Skip an event so that its session continues
    Skip(SkipArgs),
    /// Skip all waiting messages of a session
    #[command(after_help = "Example:\n  sprag skip-session customer-3 --reason 'account closed' --dry-run")]
    SkipSession(SessionArgs<SkipSession>),
    /// Rebuild a session's unreadable state
    #[command(name = "repair-session", alias = "mend-session")]
    #[command(after_help = "Example:\n  sprag repair-session customer-3 --reason 'left over from the old consumer'")]
    MendSession(SessionArgs<RepairSession>),
    /// Complete or fail an event that was handed off
    #[command(after_help = "Example:\n  sprag handoff complete order-17")]
    #[command(subcommand)]
    Handoff(HandoffVerb),
    /// Save an event's message to a file
    Export(crate::verbs::exchange::ExportArgs),
    /// Send an exported message
    Import(crate::verbs::exchange::ImportArgs),
    /// Show queued messages without receiving them
    #[command(after_help = "Examples:\n  sprag peek orders\n  sprag peek shop/billing --subqueue dead-letters")]
    Peek(ListArgs<PeekFilter>),
    /// Delete an endpoint's old deduplication records
    #[command(after_help = "Example:\n  sprag purge-inbox billing --before 30d --yes")]
    PurgeInbox(PurgeInboxArgs),
    /// Free storage by deleting the stored messages of resolved events
    PurgeEvents(crate::verbs::purge::PurgeEventsArgs),
    /// Erase a session's messages, events and state, for example on a customer's request
    Forget(crate::verbs::forget::ForgetArgs),
    /// Copy a stopped embedded engine into the PostgreSQL engine
    Move(crate::verbs::move_engine::MoveArgs),
    /// Back up the embedded database of a running host
    Backup(crate::verbs::backup::BackupArgs),
    /// Restore a backup while the host is stopped
    Restore(crate::verbs::backup::RestoreArgs),
    /// List, create or revoke API tokens
    #[command(subcommand)]
    #[command(after_help = "Example:\n  sprag token create on-call --role operator --expires 90d")]
    Token(crate::verbs::token::TokenVerb),
    /// Print a one-time sign-in link for the web console
    #[command(after_help = "Example:\n  sprag console --dir /var/lib/sprag")]
    Console(HostArgs),
    /// Follow events live
    Tail(TailArgs),
    /// Explain an error code
    #[command(after_help = "Example:\n  sprag explain SPR0104")]
    Explain(ExplainArgs),
    /// Diagnose this machine and the running host
    Doctor(DoctorArgs),
    /// Print a shell completion script
    Completions(crate::verbs::manual::CompletionsArgs),
    /// Generate man pages
    Man(crate::verbs::manual::ManArgs),
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum Language {
    Rust,
    Javascript,
    Typescript,
    Python,
    C,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  sprag new payment --lang python --with state,config")]
pub(crate) struct NewArgs {
    /// Name of the handler and its project directory
    pub name: String,
    /// Language of the handler
    #[arg(long, value_enum)]
    pub lang: Language,
    /// Additional capabilities, comma-separated: state, sql, config, http
    #[arg(long, value_delimiter = ',', value_name = "CAPABILITIES")]
    pub with: Vec<String>,
    /// Parent directory of the new project
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub dir: PathBuf,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  sprag build payment shipping --out handlers")]
pub(crate) struct BuildArgs {
    /// Projects or single source files
    #[arg(default_value = ".")]
    pub paths: Vec<PathBuf>,
    /// Output directory [default: handlers/ next to the nearest sprag.toml, or in the project]
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Compile even if no input has changed
    #[arg(long)]
    pub force: bool,
    /// First overwrite each project's SDK, own or shared, with the current one
    #[arg(long)]
    pub update_sdk: bool,
}

#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Saving a source file rebuilds and reloads its handler. Saving sprag.toml applies it.
Without a sprag.toml, the host has one endpoint with a session queue and an inbox, named after the directory.
Set SPRAG_LOG=warn,sprag::handler=debug to see handlers' debug logs.

Examples:
  sprag dev
  sprag dev --no-build")]
pub(crate) struct DevArgs {
    /// Project directory, or a directory below its sprag.toml
    #[arg(default_value = ".")]
    pub dir: PathBuf,
    /// Address of the console and HTTP API [default: from sprag.toml, or 127.0.0.1:8080]
    #[arg(long, value_name = "ADDRESS")]
    pub console: Option<SocketAddr>,
    /// AMQP address for Service Bus clients [default: from sprag.toml, or 127.0.0.1:5672]
    #[arg(long, value_name = "ADDRESS|off", value_parser = address_or_off)]
    pub amqp: Option<AddressOrOff>,
    /// Address of the Service Bus administration API [default: from sprag.toml, or 127.0.0.1:5300]
    #[arg(long, value_name = "ADDRESS|off", value_parser = address_or_off)]
    pub administration: Option<AddressOrOff>,
    /// Do not build handlers; only reload components that change in the handlers directory
    #[arg(long, overrides_with = "build")]
    pub no_build: bool,
    /// Also build projects in which no Sprag SDK is detected
    #[arg(long)]
    pub build: bool,
    /// Do not print a line per message
    #[arg(long, short)]
    pub quiet: bool,
}

/// None stands for `off`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AddressOrOff(pub Option<SocketAddr>);

fn address_or_off(text: &str) -> Result<AddressOrOff, String> {
    match text {
        "off" => Ok(AddressOrOff(None)),
        text => text
            .parse()
            .map(|it| AddressOrOff(Some(it)))
            .map_err(|_| "expected an address such as 127.0.0.1:5672, or off".to_owned()),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    Human,
    Json,
}

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  sprag run --config /etc/sprag/sprag.toml --log json\n\nSet SPRAG_LOG to error, warn, info or debug to change the log level."
)]
pub(crate) struct RunArgs {
    /// Configuration file
    #[arg(long, env = "SPRAG_CONFIG", value_name = "FILE", default_value = "sprag.toml")]
    pub config: PathBuf,
    /// Log format
    #[arg(long, value_enum, default_value = "human")]
    pub log: LogFormat,
}

#[derive(Debug, Subcommand)]
pub(crate) enum TopologyVerb {
    /// Show which of the required entities exist
    Show(TopologyArgs),
    /// Show the changes that `apply` would make; exit with 1 if there are any
    Diff(TopologyArgs),
    /// Create missing entities and update Service Bus settings; never deletes or recreates an entity
    Apply(TopologyArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  sprag topology diff\n  sprag topology apply --transport prod")]
pub(crate) struct TopologyArgs {
    /// Configuration file
    #[arg(long, env = "SPRAG_CONFIG", value_name = "FILE", default_value = "sprag.toml")]
    pub config: PathBuf,
    /// Use only [servicebus.NAME] or [rabbitmq.NAME] [default: all]
    #[arg(long, value_name = "NAME")]
    pub transport: Option<String>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  sprag check\n  sprag check --print-sample > sprag.toml")]
pub(crate) struct CheckArgs {
    /// Configuration file
    #[arg(long, env = "SPRAG_CONFIG", value_name = "FILE", default_value = "sprag.toml")]
    pub config: PathBuf,
    /// Print the documented sample configuration instead
    #[arg(long)]
    pub print_sample: bool,
    /// Print the JSON Schema of the configuration instead
    #[arg(long, conflicts_with_all = ["print_sample", "live"])]
    pub print_schema: bool,
    /// Also run test messages through temporary entities and tables, then remove them
    #[arg(long, conflicts_with = "print_sample")]
    pub live: bool,
    /// Accept handlers without a file, because they come from `sprag deploy`
    #[arg(long)]
    pub deployed: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sprag schema main | psql postgres://admin@db/shop
  sprag schema main > migration.sql && sqlcmd -b -i migration.sql

With auto_create_table = false, apply this SQL before starting a new Sprag version.")]
pub(crate) struct SchemaArgs {
    /// Name of the [store.NAME]
    pub store: String,
    /// Migrate from this schema version without connecting; 0 is an empty database [default: the current version]
    #[arg(long, value_name = "VERSION")]
    pub from: Option<i32>,
    /// Configuration file
    #[arg(long, env = "SPRAG_CONFIG", value_name = "FILE", default_value = "sprag.toml")]
    pub config: PathBuf,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sprag send orders --session c1 --type OrderPlaced --body '{\"total\": 3}' --wait
  sprag send orders --body @order.json --header tenant=acme --at 10m
  sprag send shop --file events.jsonl

Each object in a file is a message or a CloudEvent. JSON bodies are sent exactly as written:
  {\"type\": \"OrderPlaced\", \"id\": 17, \"session\": \"c1\", \"body\": {\"total\": 19.90}}
A CloudEvent's session is its `sessionid`, or else its `subject`. Files may be UTF-8 or UTF-16.")]
pub(crate) struct SendArgs {
    /// Queue or topic
    pub entity: String,
    /// Event type
    #[arg(long = "type", value_name = "TYPE", value_parser = parse_id::<String>)]
    pub event_type: Option<String>,
    /// Message id, used for deduplication [default: random]
    #[arg(long, value_parser = parse_id::<String>)]
    pub id: Option<String>,
    /// Session id; a session's messages are processed in order
    #[arg(long, value_parser = parse_id::<String>)]
    pub session: Option<String>,
    #[command(flatten)]
    pub message: crate::verbs::call::MessageArgs,
    /// Correlation id, which replies and published messages inherit
    #[arg(long, value_name = "ID", conflicts_with = "lines")]
    pub correlation_id: Option<String>,
    /// Queue or topic for the handler's reply
    #[arg(long, value_name = "ENTITY", conflicts_with = "lines")]
    pub reply_to: Option<String>,
    /// Session id for the reply
    #[arg(long, value_name = "ID", requires = "reply_to", conflicts_with = "lines")]
    pub reply_to_session: Option<String>,
    /// Deliver at a time (2026-12-01T08:00:00Z) or after a delay (10m, PT10M, 00:10:00)
    #[arg(long, value_name = "TIME", value_parser = moment)]
    pub at: Option<Moment>,
    /// Send the messages in a JSON Lines file or JSON array; - for standard input
    #[arg(long = "file", visible_alias = "lines", value_name = "FILE", conflicts_with_all = ["event_type", "id", "session", "body", "binary", "content_type", "header", "at"])]
    pub lines: Option<PathBuf>,
    /// With --file: report and skip invalid messages instead of stopping
    #[arg(long, requires = "lines")]
    pub keep_going: bool,
    /// Reason for the audit log. Sends without a reason are not audited
    #[arg(long)]
    pub reason: Option<String>,
    /// Print each message's outcome. Exit with 1 if one failed, or 75 if one is parked or unfinished
    #[arg(long)]
    pub wait: bool,
    /// With --wait: how long to wait for all outcomes
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = config::parse_duration, requires = "wait")]
    pub timeout: Duration,
    /// Print message ids, sequence numbers and, with --wait, events as JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub host: HostArgs,
}

/// How an action is followed.
#[derive(Debug, Clone, Args)]
pub(crate) struct FollowArgs {
    /// Return as soon as the action is accepted
    #[arg(long)]
    pub no_wait: bool,
    /// How long to wait for the action to be applied
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = config::parse_duration)]
    pub timeout: Duration,
    #[command(flatten)]
    pub plain: PlainArgs,
}

/// Acting on a group of failures.
#[derive(Debug, Clone, Args)]
pub(crate) struct GroupArgs {
    /// Act on all failures in these groups, comma-separated (see `sprag events groups`)
    #[arg(long, value_name = "KEY", conflicts_with = "event")]
    pub group: Option<String>,
    #[command(flatten)]
    pub request: GroupAction,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sprag resubmit order-17
  sprag resubmit order-17 --body @fixed.json
  sprag resubmit order-17 --header tenant=acme --reason 'missing tenant'
  sprag resubmit --group 3f2a9c01d4e5b677 --digest 9c01d4 --dry-run")]
#[command(mut_arg("group", |group| group.conflicts_with_all(["original", "to", "again"])))]
pub(crate) struct ResubmitArgs {
    /// Event id or message id
    #[arg(required_unless_present = "group", value_parser = parse_id::<String>)]
    pub event: Option<String>,
    /// Replace the body: literal text, @FILE, or - for standard input
    #[arg(long, value_name = "TEXT|@FILE|-", allow_hyphen_values = true, conflicts_with_all = ["group", "to"])]
    pub body: Option<String>,
    /// Send the bytes of --body unchanged, whatever their encoding
    #[arg(long, requires = "body")]
    pub binary: bool,
    /// Add or replace an application property; can be repeated
    #[arg(long = "header", value_name = "K=V", conflicts_with_all = ["group", "to"])]
    pub headers: Vec<String>,
    #[command(flatten)]
    pub request: EventActionRequest,
    #[command(flatten)]
    pub group: GroupArgs,
    #[command(flatten)]
    pub follow: FollowArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  sprag skip order-17 --reason 'customer is gone'")]
pub(crate) struct SkipArgs {
    /// Event id or message id
    #[arg(required_unless_present = "group", value_parser = parse_id::<String>)]
    pub event: Option<String>,
    /// Reason for the audit log
    #[arg(long)]
    pub reason: String,
    #[command(flatten)]
    pub scope: Scope,
    #[command(flatten)]
    pub group: GroupArgs,
    #[command(flatten)]
    pub follow: FollowArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SessionArgs<R: Args> {
    /// Session id
    #[arg(value_parser = parse_id::<String>)]
    pub session: String,
    #[command(flatten)]
    pub request: R,
    #[command(flatten)]
    pub follow: FollowArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum HandoffVerb {
    /// Report that the external work succeeded
    Complete(HandoffEndArgs),
    /// Report that the external work failed
    Fail(HandoffEndArgs),
}

#[derive(Debug, Args)]
pub(crate) struct HandoffEndArgs {
    /// Event id or message id
    #[arg(value_parser = parse_id::<String>)]
    pub event: String,
    /// Reason for the audit log
    #[arg(long)]
    pub reason: Option<String>,
    #[command(flatten)]
    pub scope: Scope,
    #[command(flatten)]
    pub follow: FollowArgs,
}

#[derive(Debug, Args)]
pub(crate) struct PurgeInboxArgs {
    #[command(flatten)]
    pub request: PurgeInbox,
    /// Confirm. Duplicates of purged messages will be processed again
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub host: HostArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sprag tail --outcome failed
  sprag tail --signals")]
pub(crate) struct TailArgs {
    /// Show all lifecycle signals, including circuit breaker, session and handler changes
    #[arg(long, conflicts_with_all = ["session", "event_type", "outcome", "since", "until", "id", "error", "group", "digest"])]
    pub signals: bool,
    #[command(flatten)]
    pub filter: EventFilter,
    #[command(flatten)]
    pub plain: PlainArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// Error code, such as SPR0104 [default: list all codes]
    pub code: Option<String>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sprag doctor
  sprag doctor --config /etc/sprag/sprag.toml --dir /var/lib/sprag
  sprag doctor --host https://sprag.example.com     # only the remote host's health")]
pub(crate) struct DoctorArgs {
    /// Host directory; same as --dir
    #[arg(value_name = "DIR", conflicts_with = "dir")]
    pub folder: Option<PathBuf>,
    /// Configuration file [default: sprag.toml in the host directory]
    #[arg(long, env = "SPRAG_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    pub plain: PlainArgs,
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

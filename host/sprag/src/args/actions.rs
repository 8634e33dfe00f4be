//! The arguments of an operator's actions on events, sessions and the inbox.

use std::time::Duration;

use clap::{Args, Subcommand};
use sprag_api::{EventActionRequest, GroupAction, PurgeInbox, Scope, args::parse_id};
use sprag_config::parse_duration;

use super::common::PlainArgs;
use crate::client::HostArgs;

/// Whether and how long a command waits for its action.
#[derive(Debug, Clone, Args)]
pub(crate) struct FollowArgs {
    /// Return as soon as the action is accepted
    #[arg(long)]
    pub no_wait: bool,
    /// How long to wait for the action to be applied
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    pub timeout: Duration,
    #[command(flatten)]
    pub plain: PlainArgs,
}

/// Selects groups of failures instead of one event.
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
Exits with 0 if every event succeeds, with 1 if one fails again or is refused, and with 75 if one is still waiting.

Examples:
  sprag resubmit order-17
  sprag resubmit order-17 --body @fixed.json
  sprag resubmit order-17 --header tenant=acme --reason 'missing tenant'
  sprag resubmit --group 3f2a9c01d4e5b677 --digest 9c01d4 --dry-run")]
#[command(mut_arg("group", |group| group.conflicts_with_all(["original", "to", "again", "steps"])))]
pub(crate) struct ResubmitArgs {
    /// Event id or message id
    #[arg(required_unless_present = "group", value_parser = parse_id::<String>)]
    pub event: Option<String>,
    /// Replace the body: literal text, @FILE, or - for standard input
    #[arg(long, value_name = "TEXT|@FILE|-", allow_hyphen_values = true, conflicts_with_all = ["group", "to", "steps"])]
    pub body: Option<String>,
    /// Send the bytes of --body unchanged, whatever their encoding
    #[arg(long, requires = "body")]
    pub binary: bool,
    /// Add or replace an application property; can be repeated
    #[arg(long = "header", value_name = "K=V", conflicts_with_all = ["group", "to", "steps"])]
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
pub(crate) enum HandoffCommand {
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

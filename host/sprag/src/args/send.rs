//! The arguments of `sprag send`.

use std::{path::PathBuf, time::Duration};

use clap::Args;
use sprag_api::args::{Moment, moment, parse_id};
use sprag_config::parse_duration;

use super::message::MessageArgs;
use crate::client::HostArgs;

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
    pub message: MessageArgs,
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
    #[arg(long = "file", value_name = "FILE")]
    #[arg(conflicts_with_all = ["event_type", "id", "session", "body", "binary", "content_type", "header", "at"])]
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
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = parse_duration, requires = "wait")]
    pub timeout: Duration,
    /// Print message ids, sequence numbers and, with --wait, events as JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub host: HostArgs,
}

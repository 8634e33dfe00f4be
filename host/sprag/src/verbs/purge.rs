//! `sprag purge-events`: frees storage ahead of the configured retention.

use clap::Args;
use serde_json::json;
use sprag_api::{
    time::Time,
    view::{Done, Health},
};
use sprag_core::time::Timestamp;

use crate::{
    cli::{PlainArgs, ago},
    client::Client,
    failure::{Exit, Failure, Outcome},
    output,
};

#[derive(Debug, Args)]
#[command(after_help = "\
Failed, unsupported, parked and handed-off events are never purged: resubmit or skip them first.
Duplicates of purged events are still recognised.

Examples:
  sprag purge-events --yes
  sprag purge-events --endpoint orders --before 2d --history --yes")]
pub(crate) struct PurgeEventsArgs {
    /// Only events of this endpoint
    #[arg(long)]
    endpoint: Option<String>,
    /// Only events that last changed before this time, or this long ago, such as 2d
    #[arg(long, value_name = "TIME", value_parser = ago)]
    before: Option<Timestamp>,
    /// Also delete the completed and skipped events themselves, with their history
    #[arg(long)]
    history: bool,
    /// Also delete the stored messages of dead-lettered events; the dead-letter queue is not changed
    #[arg(long)]
    dead_lettered: bool,
    /// Confirm the deletion
    #[arg(long)]
    yes: bool,
    /// Reason for the audit log
    #[arg(long)]
    reason: Option<String>,
    #[command(flatten)]
    plain: PlainArgs,
}

pub(crate) fn purge_events(args: &PurgeEventsArgs) -> Outcome {
    if !args.yes {
        let what = if args.history { "stored messages and the history" } else { "stored messages" };
        let text = format!("this permanently deletes the {what} of resolved events");
        return Err(Failure::usage(text).help("add --yes to confirm"));
    }
    let input = json!({
        "endpoint": args.endpoint, "before": args.before.map(Time), "history": args.history,
        "dead_lettered": args.dead_lettered, "reason": args.reason,
    });
    let client = Client::connect(&args.plain.host)?;
    let done: Done = client.post("storage/purge", &[], &input)?;
    output::unaudited(done.audit_error.as_deref());
    if args.plain.json {
        output::json(&done)?;
        return Ok(Exit::Done);
    }
    anstream::eprintln!("events purged: {}", done.count);
    let health: Health = client.get("health", &[])?;
    if health.degraded().any(|check| check.name == "storage") {
        anstream::eprintln!(
            "storage is still low (see `sprag doctor`). To free more, skip or resubmit failures, use --history or \
             --dead-lettered, or run `sprag dead-letters drop` or `sprag purge-inbox`"
        );
    }
    Ok(Exit::Done)
}

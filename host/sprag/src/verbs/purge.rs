//! `sprag purge-events`: frees storage ahead of the configured retention.

use clap::Args;
use sprag_api::{
    PurgeEvents,
    view::{Done, Health},
};
use sprag_assembly::failure::{Exit, Failure, Outcome};

use crate::{args::PlainArgs, client::Client, output};

#[derive(Debug, Args)]
#[command(after_help = "\
Failed, unsupported, parked and handed-off events are never purged: resubmit or skip them first.
Duplicates of purged events are still recognised.

Examples:
  sprag purge-events --yes
  sprag purge-events --endpoint orders --before 2d --history --yes")]
pub(crate) struct PurgeEventsArgs {
    #[command(flatten)]
    request: PurgeEvents,
    /// Confirm the deletion
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    plain: PlainArgs,
}

pub(crate) fn purge_events(args: &PurgeEventsArgs) -> Outcome {
    if !args.yes {
        let what = if args.request.history { "stored messages and the history" } else { "stored messages" };
        let text = format!("this permanently deletes the {what} of resolved events");
        return Err(Failure::usage(text).help("add --yes to confirm"));
    }
    // A full engine can have tens of millions of events.
    let client = Client::connect(&args.plain.host)?.without_timeout();
    let done: Done = client.submit("storage/purge", &args.request)?;
    if args.plain.json {
        output::json(&done)?;
        return Ok(Exit::Done);
    }
    anstream::eprintln!("events purged: {}", done.count);
    let health: Health = client.get("health")?;
    if health.degraded().any(|check| check.name == "storage") {
        anstream::eprintln!(
            "storage is still low (see `sprag doctor`). To free more, skip or resubmit failures, use --history or \
             --dead-lettered, run `sprag dead-letters drop`, or see `sprag explain SPR0206`"
        );
    }
    Ok(Exit::Done)
}

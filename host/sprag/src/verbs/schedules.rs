//! `sprag schedules` and `sprag schedules trigger`.

use clap::{Args, Subcommand};
use serde_json::json;
use sprag_api::{
    schedules::{Schedule, ScheduleRun, ScheduleTrigger, TriggerSchedule},
    view::Listing,
};

use crate::{
    cli::PlainArgs,
    client::{Client, encode},
    failure::{Exit, Outcome},
    output::{self, Cell, cell, id_cell},
};

#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Examples:\n  sprag schedules\n  sprag schedules trigger daily-total\n\n\
                  For single messages with a delivery time, see `sprag scheduled`."
)]
pub(crate) struct SchedulesArgs {
    #[command(subcommand)]
    command: Option<SchedulesCommand>,
    #[command(flatten)]
    plain: PlainArgs,
}

#[derive(Debug, Subcommand)]
enum SchedulesCommand {
    /// List schedules with their last and next times (the default)
    List(PlainArgs),
    /// Send a schedule's message now, without affecting its regular times
    #[command(after_help = "Example:\n  sprag schedules trigger daily-total --time 2027-01-15T02:00:00+01:00")]
    Trigger(TriggerArgs),
}

#[derive(Debug, Args)]
struct TriggerArgs {
    /// The schedule's name in sprag.toml
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
    #[command(flatten)]
    request: TriggerSchedule,
    #[command(flatten)]
    plain: PlainArgs,
}

pub(crate) fn run(args: &SchedulesArgs) -> Outcome {
    match &args.command {
        None => list(&args.plain),
        Some(SchedulesCommand::List(plain)) => list(plain),
        Some(SchedulesCommand::Trigger(args)) => trigger(args),
    }
}

fn list(args: &PlainArgs) -> Outcome {
    let listing: Listing<Schedule> = Client::connect(&args.host)?.get("schedules", &[])?;
    let heads = &["SCHEDULE", "CRON", "TIME ZONE", "ENTITY", "LAST", "OUTCOME", "NEXT"];
    output::listing(&listing, args.json, "no schedules; add a [[schedule]] to sprag.toml", heads, |it| {
        vec![
            id_cell(&it.name),
            cell(&it.cron),
            cell(&it.timezone),
            id_cell(it.entity.as_str()),
            it.last.as_ref().map(|run| &run.time.local).into(),
            it.last.as_ref().map_or_else(|| None::<&str>.into(), outcome),
            it.next.as_ref().map(|time| &time.local).into(),
        ]
    })?;
    for schedule in listing.items.iter().filter(|_| !args.json) {
        for note in notes(schedule) {
            output::line(&output::safe(&format!("{}: {note}", schedule.name)))?;
        }
    }
    Ok(Exit::Done)
}

fn outcome(run: &ScheduleRun) -> Cell {
    match &run.events[..] {
        [] => Cell("sent".to_owned(), output::WAITING),
        [event] => Cell(event.outcome.name().to_owned(), output::of_outcome(event.outcome)),
        events => {
            cell(Vec::from_iter(events.iter().map(|it| format!("{} {}", it.endpoint, it.outcome.name()))).join(", "))
        }
    }
}

fn notes(schedule: &Schedule) -> Vec<String> {
    let error = schedule.error.iter().map(|error| format!("cannot send: {error}"));
    let blocks = schedule.blocked.iter().map(|block| {
        let cause = block.event_id.as_ref().map_or_else(|| "unreadable state".to_owned(), |id| output::id(id.as_str()));
        format!("its session at {} is blocked by {cause}, with {} parked", block.endpoint, block.parked)
    });
    let skipped =
        schedule.skipped.iter().map(|it| format!("skipped the missed times {} to {}", it.first.local, it.last.local));
    let trigger =
        schedule.last_trigger.iter().map(|run| format!("last triggered for {}: {}", run.time.local, outcome(run).0));
    error.chain(blocks).chain(skipped).chain(trigger).collect()
}

fn trigger(args: &TriggerArgs) -> Outcome {
    let path = format!("schedules/{}/trigger", encode(&args.name));
    let sent: ScheduleTrigger = Client::connect(&args.plain.host)?.post(&path, &[], &json!(args.request))?;
    output::unaudited(sent.audit_error.as_deref());
    if args.plain.json {
        output::json(&sent)?;
    } else {
        output::line(&format!(
            "sent {} to {}",
            output::id(sent.message_id.as_str()),
            output::id(sent.entity.as_str())
        ))?;
    }
    Ok(Exit::Done)
}

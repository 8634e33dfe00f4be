//! `sprag schedules` and `sprag schedules trigger`.

use clap::{Args, Subcommand};
use sprag_api::{
    schedules::{Schedule, ScheduleRun, ScheduleTrigger, TriggerSchedule},
    view::Listing,
};
use sprag_assembly::{
    failure::{Exit, Outcome},
    terminal,
};

use crate::{
    args::PlainArgs,
    client::{Client, encode},
    output::{self, Cell, Column, cell, id_cell},
};

#[derive(Debug, Subcommand)]
pub(crate) enum SchedulesCommand {
    /// List schedules with their last and next times (the default)
    List(PlainArgs),
    /// Send a schedule's message now, without affecting its regular times
    #[command(after_help = "Example:\n  sprag schedules trigger daily-total --time 2027-01-15T02:00:00+01:00")]
    Trigger(TriggerArgs),
}

#[derive(Debug, Args)]
pub(crate) struct TriggerArgs {
    /// The schedule's name in sprag.toml
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
    #[command(flatten)]
    request: TriggerSchedule,
    #[command(flatten)]
    plain: PlainArgs,
}

pub(crate) fn run(command: SchedulesCommand) -> Outcome {
    match command {
        SchedulesCommand::List(args) => list(&args),
        SchedulesCommand::Trigger(args) => trigger(&args),
    }
}

fn list(args: &PlainArgs) -> Outcome {
    let listing: Listing<Schedule> = Client::connect(&args.host)?.get("schedules")?;
    let columns: &[Column<Schedule>] = &[
        ("SCHEDULE", |it| id_cell(&it.name)),
        ("CRON", |it| cell(&it.cron)),
        ("TIME ZONE", |it| cell(&it.timezone)),
        ("ENTITY", |it| id_cell(it.entity.as_str())),
        ("LAST", |it| it.last.as_ref().map(|run| &run.time.local).into()),
        ("OUTCOME", |it| it.last.as_ref().map_or_else(output::empty_cell, outcome)),
        ("NEXT", |it| it.next.as_ref().map(|time| &time.local).into()),
    ];
    output::listing(&listing, args.json, "no schedules; add a [[schedule]] to sprag.toml", columns)?;
    for schedule in listing.items.iter().filter(|_| !args.json) {
        for note in notes(schedule) {
            output::line(&terminal::safe(&format!("{}: {note}", schedule.name)))?;
        }
    }
    Ok(Exit::Done)
}

fn outcome(run: &ScheduleRun) -> Cell {
    match &run.events[..] {
        [] => Cell("sent".to_owned(), terminal::WAITING),
        [event] => Cell(event.outcome.name().to_owned(), terminal::of_outcome(event.outcome)),
        events => {
            cell(Vec::from_iter(events.iter().map(|it| format!("{} {}", it.endpoint, it.outcome.name()))).join(", "))
        }
    }
}

fn notes(schedule: &Schedule) -> Vec<String> {
    let error = schedule.error.iter().map(|error| format!("cannot send: {error}"));
    let blocks = schedule.blocked.iter().map(|block| {
        let cause =
            block.event_id.as_ref().map_or_else(|| "unreadable state".to_owned(), |id| terminal::id(id.as_str()));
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
    let sent: ScheduleTrigger = Client::connect(&args.plain.host)?.submit(&path, &args.request)?;
    let text = format!("sent {} to {}", terminal::id(sent.message_id.as_str()), terminal::id(sent.entity.as_str()));
    output::result(args.plain.json, &sent, &text)
}

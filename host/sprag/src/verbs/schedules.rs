//! `sprag schedules` and its subcommands.

use clap::{Args, Subcommand};
use sprag_api::{
    Reason,
    schedules::{Schedule, ScheduleRun, ScheduleTrigger, TriggerSchedule},
    view::{Done, Listing},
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
    /// Stop sending a schedule's times, on all hosts and across restarts
    #[command(after_help = "Example:\n  sprag schedules pause daily-total --reason stocktaking")]
    Pause(PauseArgs),
    /// Continue a paused schedule with its next time, or with all missed ones if it has missed = "all"
    #[command(after_help = "Example:\n  sprag schedules resume daily-total")]
    Resume(PauseArgs),
}

#[derive(Debug, Args)]
pub(crate) struct PauseArgs {
    /// The schedule's name in sprag.toml
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
    #[command(flatten)]
    request: Reason,
    #[command(flatten)]
    plain: PlainArgs,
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
        SchedulesCommand::Pause(args) => set_paused(&args, "pause", "paused"),
        SchedulesCommand::Resume(args) => set_paused(&args, "resume", "resumed"),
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
        ("NEXT", |it| match it.paused {
            Some(_) => Cell("paused".to_owned(), terminal::WAITING),
            None => it.next.as_ref().map(|time| &time.local).into(),
        }),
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
    let pause = schedule.paused.iter().map(|pause| {
        let reason = pause.reason.as_ref().map(|reason| format!(": {}", terminal::one_line(reason)));
        format!("paused by {} at {}{}", pause.by, pause.at.0, reason.unwrap_or_default())
    });
    let wait = schedule.waits_for.iter().map(|id| format!("the next time waits for {}", terminal::id(id.as_str())));
    let blocks = schedule.blocked.iter().map(|block| {
        let cause =
            block.event_id.as_ref().map_or_else(|| "unreadable state".to_owned(), |id| terminal::id(id.as_str()));
        format!("its session at {} is blocked by {cause}, with {} parked", block.endpoint, block.parked)
    });
    let skipped =
        schedule.skipped.iter().map(|it| format!("skipped the missed times {} to {}", it.first.local, it.last.local));
    let trigger =
        schedule.last_trigger.iter().map(|run| format!("last triggered for {}: {}", run.time.local, outcome(run).0));
    error.chain(pause).chain(wait).chain(blocks).chain(skipped).chain(trigger).collect()
}

fn set_paused(args: &PauseArgs, action: &str, result: &str) -> Outcome {
    let path = format!("schedules/{}/{action}", encode(&args.name));
    let done: Done = Client::connect(&args.plain.host)?.submit(&path, &args.request)?;
    output::result(args.plain.json, &done, &format!("{result} {}", terminal::id(&args.name)))
}

fn trigger(args: &TriggerArgs) -> Outcome {
    let path = format!("schedules/{}/trigger", encode(&args.name));
    let sent: ScheduleTrigger = Client::connect(&args.plain.host)?.submit(&path, &args.request)?;
    let text = format!("sent {} to {}", terminal::id(sent.message_id.as_str()), terminal::id(sent.entity.as_str()));
    output::result(args.plain.json, &sent, &text)
}

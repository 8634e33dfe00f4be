//! `sprag offsets` and its subcommands.

use clap::{Args, Subcommand};
use sprag_api::{
    offsets::{HandOver, HandOverResult, OffsetChange, PartitionOffsets, Seek, SeekResult, SourceOffsets},
    view::Listing,
};
use sprag_assembly::{
    failure::{Exit, Outcome},
    terminal,
};

use crate::{
    args::PlainArgs,
    client::{Client, encode},
    output::{self, Column, cell, id_cell},
};

#[derive(Debug, Subcommand)]
pub(crate) enum OffsetsCommand {
    /// List each partition's offset and lag (the default)
    List(PlainArgs),
    /// Set the offsets from which an endpoint continues to read
    #[command(after_help = "Examples:\n  sprag offsets seek billing --to 2026-11-29T12:00:00Z --dry-run\n  \
                            sprag offsets seek billing --partitions 3 --to earliest\n\n\
                            Records that are read again run again, unless the inbox still has their ids.\n\
                            A RabbitMQ source takes only `--to committed`, which ends a hand-over.")]
    Seek(SeekArgs),
    /// Stop reading, so that another consumer of the Kafka group or RabbitMQ queue can continue
    #[command(after_help = "Examples:\n  sprag offsets hand-over billing --reason rollback\n\n\
                            Exits with 75 while stored messages are unfinished; repeat it until it succeeds.\n\
                            `sprag offsets seek billing --to committed` resumes reading.")]
    HandOver(HandOverArgs),
}

#[derive(Debug, Args)]
pub(crate) struct HandOverArgs {
    /// An endpoint whose source is on Kafka or RabbitMQ
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    endpoint: String,
    #[command(flatten)]
    request: HandOver,
    #[command(flatten)]
    plain: PlainArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SeekArgs {
    /// An endpoint whose source is on Kafka or RabbitMQ
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    endpoint: String,
    #[command(flatten)]
    request: Seek,
    #[command(flatten)]
    plain: PlainArgs,
}

pub(crate) fn run(command: OffsetsCommand) -> Outcome {
    match command {
        OffsetsCommand::List(args) => list(&args),
        OffsetsCommand::Seek(args) => seek(&args),
        OffsetsCommand::HandOver(args) => hand_over(&args),
    }
}

/// The sum over the partitions whose lag is known, in words.
pub(crate) fn describe_lag(source: &SourceOffsets) -> String {
    let lags = Vec::from_iter(source.partitions.iter().filter_map(|partition| partition.lag));
    if lags.is_empty() {
        return format!("has not read topic {:?} yet", source.topic);
    }
    let text = format!("has a lag of {} in topic {:?}", lags.iter().sum::<i64>(), source.topic);
    match source.partitions.len() - lags.len() {
        0 => text,
        unknown => format!("{text}, without {unknown} of its {} partitions", source.partitions.len()),
    }
}

fn list(args: &PlainArgs) -> Outcome {
    let listing: Listing<SourceOffsets> = Client::connect(&args.host)?.get("offsets")?;
    if args.json {
        output::json(&listing)?;
        return Ok(Exit::Done);
    }
    let mut rows = Vec::new();
    for source in &listing.items {
        rows.extend(source.partitions.iter().map(|partition| (source, partition)));
    }
    let columns: &[Column<(&SourceOffsets, &PartitionOffsets)>] = &[
        ("ENDPOINT", |(source, _)| id_cell(source.endpoint.as_str())),
        ("TOPIC", |(source, _)| id_cell(&source.topic)),
        ("PARTITION", |(_, it)| cell(it.partition)),
        ("START", |(_, it)| it.start.into()),
        ("OFFSET", |(_, it)| it.offset.into()),
        ("END", |(_, it)| it.end.into()),
        ("LAG", |(_, it)| it.lag.into()),
    ];
    if listing.items.is_empty() {
        output::line("no endpoint reads from Kafka")?;
    } else if !rows.is_empty() {
        output::table(&rows, columns)?;
    }
    for source in &listing.items {
        if source.partitions.is_empty() && source.problems.is_empty() {
            output::line(&terminal::safe(&format!("{}: connecting to Kafka", source.endpoint)))?;
        }
        for problem in &source.problems {
            output::line(&terminal::safe(&format!("{}: {}", source.endpoint, problem.text)))?;
        }
    }
    Ok(Exit::Done)
}

fn seek(args: &SeekArgs) -> Outcome {
    let path = format!("offsets/{}/seek", encode(&args.endpoint));
    let result: SeekResult = Client::connect(&args.plain.host)?.submit(&path, &args.request)?;
    let has_offsets = !result.partitions.is_empty();
    if has_offsets && !args.plain.json {
        let columns: &[Column<OffsetChange>] =
            &[("PARTITION", |it| cell(it.partition)), ("FROM", |it| it.from.into()), ("TO", |it| cell(it.to))];
        output::table(&result.partitions, columns)?;
    }
    let verb = if args.request.dry_run { "would continue" } else { "continues" };
    let place = if has_offsets { "at these offsets of" } else { "to read" };
    let text = format!("{} {verb} {place} {}", terminal::id(&args.endpoint), terminal::id(&result.topic));
    output::result(args.plain.json, &result, &text)
}

fn hand_over(args: &HandOverArgs) -> Outcome {
    let path = format!("offsets/{}/hand-over", encode(&args.endpoint));
    let result: HandOverResult = Client::connect(&args.plain.host)?.submit(&path, &args.request)?;
    let endpoint = terminal::id(&args.endpoint);
    if result.unfinished.is_empty() {
        let text = match &result.group {
            Some(group) => {
                let group = terminal::id(group);
                format!("{endpoint} has finished its records; the consumers of the group {group} can start")
            }
            None => format!("{endpoint} has finished its messages; the queue's other consumer can start"),
        };
        return output::result(args.plain.json, &result, &text);
    }
    let mut lines = vec![format!("{endpoint} has stopped reading, but has unfinished work:")];
    lines.extend(result.unfinished.iter().map(|work| format!("  {}", terminal::safe(&work.text))));
    lines.push("Repeat this command until it succeeds, and only then start the other consumer.".to_owned());
    output::result(args.plain.json, &result, &lines.join("\n"))?;
    Ok(Exit::TryAgain)
}

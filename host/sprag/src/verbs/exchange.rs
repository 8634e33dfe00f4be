//! Whether a parked message is there, and messages into files and out of them.

use std::{
    fs::OpenOptions,
    io::{self, Read as _, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::PathBuf,
};

use clap::{Args, Subcommand};
use sprag_api::{
    PlaceFilter, Scope,
    args::parse_id,
    exchange::{Export, ExportedEvent, Import, Imported},
    record::{Presence, RecordCheck, RecordSkipped, SkipRecord},
};
use sprag_assembly::{
    failure::{Exit, Failure, Outcome},
    terminal::{self, FAINT, GOOD, WAITING},
};
use sprag_core::{ids::EndpointName, input};

use crate::{
    args::{ListArgs, PlainArgs},
    client::{Client, HostArgs, encode},
    output::{self, Cell, cell},
};

#[derive(Debug, Subcommand)]
pub(crate) enum ParkedCommand {
    /// List parked messages
    List(ListArgs<PlaceFilter>),
    /// Check whether the broker still has a deferred event's message
    Check(RecordArgs<Scope>),
    /// Mark a deferred event as skipped when its message no longer exists
    SkipRecord(RecordArgs<SkipRecord>),
}

#[derive(Debug, Args)]
pub(crate) struct RecordArgs<R: Args> {
    /// Event id or message id
    #[arg(value_parser = parse_id::<String>)]
    pub event: String,
    #[command(flatten)]
    pub request: R,
    #[command(flatten)]
    pub plain: PlainArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  sprag export order-17 --out order-17.json")]
pub(crate) struct ExportArgs {
    /// Event id or message id
    #[arg(value_parser = parse_id::<String>)]
    pub event: String,
    #[command(flatten)]
    pub request: Export,
    /// Output file, which must not exist [default: standard output]
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    #[command(flatten)]
    pub host: HostArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sprag import order-17.json
  sprag import order-17.json --to billing-test")]
pub(crate) struct ImportArgs {
    /// File written by `sprag export`; - for standard input
    pub file: PathBuf,
    /// Destination endpoint [default: the original endpoint]
    #[arg(long, value_name = "ENDPOINT")]
    pub to: Option<EndpointName>,
    /// Keep the original ids, so that deduplication applies
    #[arg(long)]
    pub keep_id: bool,
    #[command(flatten)]
    pub plain: PlainArgs,
}

pub(crate) fn check_record(args: &RecordArgs<Scope>) -> Outcome {
    let path = format!("parked/{}/check", encode(&args.event));
    let check: RecordCheck = Client::connect(&args.plain.host)?.fetch(&path, &args.request)?;
    if args.plain.json {
        output::json(&check)?;
        return Ok(Exit::Done);
    }
    let event = &check.event;
    output::line(&format!(
        "{} of {} is {} since {}",
        terminal::id(event.event_id.as_str()),
        terminal::id(event.endpoint.as_str()),
        event.outcome.name(),
        event.updated_at
    ))?;
    let recorded = check.recorded.as_ref().map_or_else(
        || "no final outcome".to_owned(),
        |end| {
            let later = if end.is_overtaken { "; the event changed again later" } else { "" };
            format!("{} at {}, attempt {}{later}", end.outcome.name(), end.at, end.attempt)
        },
    );
    output::line(&format!("{FAINT}recorded{FAINT:#}  {recorded}"))?;
    let style = if check.message == Presence::Found { GOOD } else { WAITING };
    output::line(&format!("{FAINT}message{FAINT:#}   {style}{}{style:#}", check.message.name()))?;
    output::line("")?;
    let mut rows = Vec::new();
    for place in &check.places {
        let part = serde_json::to_value(place.part).map_err(|error| Failure::failed(error.to_string()))?;
        rows.push(vec![
            cell(&place.entity),
            Cell::from(part.as_str()),
            cell(place.messages),
            Cell::from(place.found),
            Cell::from(place.unknown.as_ref()),
        ]);
    }
    output::line(&output::format_table(&["ENTITY", "SUBQUEUE", "SCANNED", "FOUND", "UNKNOWN"], rows))?;
    match &check.why_not {
        Some(why) => anstream::eprintln!("its record cannot be skipped: {}", terminal::safe(why)),
        None => anstream::eprintln!(
            "its record can be skipped: sprag parked skip-record {} --reason R",
            terminal::id(&args.event)
        ),
    }
    Ok(Exit::Done)
}

pub(crate) fn skip_record(args: &RecordArgs<SkipRecord>) -> Outcome {
    let path = format!("parked/{}/skip-record", encode(&args.event));
    let skipped: RecordSkipped = Client::connect(&args.plain.host)?.submit(&path, &args.request)?;
    let text = format!("marked {} as skipped", terminal::id(skipped.event.event_id.as_str()));
    output::confirm(args.plain.json, &skipped, &text)
}

pub(crate) fn export(args: &ExportArgs) -> Outcome {
    let path = format!("events/{}/export", encode(&args.event));
    let exported: ExportedEvent = Client::connect(&args.host)?.submit(&path, &args.request)?;
    if !exported.masked.is_empty() {
        anstream::eprintln!(
            "masked: {}; this export cannot be imported. Owners can export with --unmasked",
            exported.masked.join(", ")
        );
    }
    let Some(out) = &args.out else {
        output::json(&exported)?;
        return Ok(Exit::Done);
    };
    let failed = |error: io::Error| Failure::failed(format!("{}: {error}", out.display()));
    let mut text = serde_json::to_vec_pretty(&exported).map_err(|error| Failure::failed(error.to_string()))?;
    text.push(b'\n');
    // It holds what the message holds, so it is its owner's alone.
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(out).map_err(failed)?;
    file.write_all(&text).map_err(failed)?;
    anstream::eprintln!("written: {}", out.display());
    Ok(Exit::Done)
}

pub(crate) fn import(args: &ImportArgs) -> Outcome {
    let wrong = |error: &dyn std::fmt::Display| Failure::usage(format!("{}: {error}", args.file.display()));
    let bytes = if args.file.as_os_str() == "-" {
        let mut bytes = Vec::new();
        io::stdin().read_to_end(&mut bytes).map(|_| bytes)
    } else {
        std::fs::read(&args.file)
    };
    let bytes = bytes.map_err(|error| wrong(&error))?;
    let text = input::text::decode(&bytes).map_err(|error| wrong(&error))?;
    let file: ExportedEvent = input::json::from_str(&text).map_err(|error| {
        wrong(&format!("not an exported event: {error}")).help("to send a file of messages, use `sprag send --file`")
    })?;
    let request = Import { file, to: args.to.clone(), keep_id: args.keep_id, only: None };
    let imported: Imported = Client::connect(&args.plain.host)?.submit("import", &request)?;
    let text = format!("sent to {} as event {}", imported.endpoint, terminal::id(imported.event_id.as_str()));
    output::confirm(args.plain.json, &imported, &text)
}

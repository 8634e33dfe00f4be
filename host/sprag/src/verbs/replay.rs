//! `sprag replay`: runs recorded attempts again on the host and prints what would change.

use std::{
    collections::BTreeMap,
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
};

use clap::Args;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::json;
use sprag_api::{
    Page,
    args::parse_id,
    replay::{EventReplay, MAX_STUBS, Rehearsal, RehearsalEnd, RehearsalRequest, ReplayReport, ReplayRequest},
    view::Listing,
};
use sprag_assembly::{
    failure::{Exit, Failure, Outcome},
    terminal::{self, BAD, FAINT, GOOD, PLAIN, WAITING},
};
use sprag_console::MAX_COMPONENT;
use sprag_core::{ids::SessionId, input::text};
use sprag_replay::stub::Stubs;

use crate::{
    args::PlainArgs,
    client::{Client, set_fields, with_query},
    output,
};

#[derive(Debug, Args)]
#[command(after_help = "\
A replay commits nothing and sends no HTTP request. Failed attempts are recorded; completed ones need `keep_bodies`.
Exits with 1 if a replayed event fails or is inconclusive, if none could be replayed, or if the session would block.

Examples:
  sprag replay order-17 --component new/payment.wasm
  sprag replay order-17 --component new/payment.wasm --stubs scenarios/payment.toml
  sprag replay --session customer-4 --component new/payment.wasm
  sprag replay --group 3f2a9c01d4e5b677 --component new/payment.wasm
  sprag replay --last 100 --type OrderPlaced --component new/payment.wasm
  sprag replay order-17 --current-state    # preview a resubmit")]
#[command(mut_arg("event", |event| event.required_unless_present_any(["group", "last", "session"])))]
pub(crate) struct ReplayArgs {
    #[command(flatten)]
    request: ReplayRequest,
    /// Replay the N most recently changed events
    #[arg(long, value_name = "N", conflicts_with = "event", value_parser = clap::value_parser!(u32).range(1..))]
    last: Option<u32>,
    /// Rehearse a repair: run the session's failed and parked messages in order, on a private copy of the state
    #[arg(long, value_parser = parse_id::<SessionId>, conflicts_with_all = ["event", "group", "event_type", "last"])]
    session: Option<SessionId>,
    /// Answer HTTP requests from the [[http]] tables of a scenario or another TOML file. Requires the owner role
    #[arg(long, value_name = "FILE")]
    stubs: Option<PathBuf>,
    /// Component to upload and run. Requires the owner role [default: the deployed version]
    #[arg(long, value_name = "FILE")]
    component: Option<PathBuf>,
    /// Print the log of each replay
    #[arg(long)]
    logs: bool,
    #[command(flatten)]
    plain: PlainArgs,
}

pub(crate) fn run(args: &ReplayArgs) -> Outcome {
    let component = args.component.as_deref().map(read_component).transpose()?;
    let mut stubs = args.stubs.as_deref().map(read_stubs).transpose()?;
    // An upload has its request in the URL, so its stubs follow the component in the body.
    let stubs_size = component.as_ref().and(stubs.as_ref()).map(String::len);
    let upload = component.map(|mut bytes| {
        bytes.extend(stubs.take().unwrap_or_default().into_bytes());
        bytes
    });
    let client = Client::connect(&args.plain.host)?;
    if let Some(session) = args.session.clone() {
        let request = RehearsalRequest { session, endpoint: args.request.endpoint.clone(), stubs, stubs_size };
        return print_rehearsal(&post(&client, "replay/session", &request, upload.as_deref())?, args);
    }
    let mut replays = Vec::new();
    let mut request = ReplayRequest { stubs, stubs_size, ..args.request.clone() };
    let wanted = args.last.map_or(usize::MAX, |last| last as usize);
    while replays.len() < wanted {
        request.limit = Some((wanted - replays.len()).min(Page::MAX as usize) as u32);
        let page: Listing<EventReplay> = post(&client, "replay", &request, upload.as_deref())?;
        if !args.plain.json {
            page.items.iter().try_for_each(|replay| print(replay, args.logs))?;
        }
        replays.extend(page.items);
        request.after = page.next;
        if request.after.is_none() {
            break;
        }
    }
    let outcome = summarize(&replays);
    if args.plain.json {
        output::json(&Listing::whole(replays))?;
    }
    outcome
}

fn post<T: DeserializeOwned>(
    client: &Client,
    path: &str,
    request: &impl Serialize,
    upload: Option<&[u8]>,
) -> Result<T, Failure> {
    match upload {
        Some(bytes) => {
            client.upload(&with_query(&format!("{path}/component"), request), "application/octet-stream", bytes)
        }
        None => client.upload(path, "application/json", json!(set_fields(request)).to_string().as_bytes()),
    }
}

fn read_stubs(path: &Path) -> Result<String, Failure> {
    let invalid = |cause: String| Failure::usage(format!("cannot read the stubs in {}: {cause}", path.display()));
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_STUBS as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| invalid(error.to_string()))?;
    if bytes.len() > MAX_STUBS {
        return Err(invalid(format!("the file exceeds the limit of {} MiB", MAX_STUBS >> 20)));
    }
    let stubs = text::decode(&bytes).map_err(|error| invalid(error.to_string()))?.replace("\r\n", "\n");
    Stubs::parse(&stubs).map_err(invalid)?;
    Ok(stubs)
}

fn print_rehearsal(rehearsal: &Rehearsal, args: &ReplayArgs) -> Outcome {
    if args.plain.json {
        output::json(rehearsal)?;
    } else {
        rehearsal.items.iter().try_for_each(|replay| print(replay, args.logs))?;
        output::line(&terminal::safe(&rehearsal.summary))?;
    }
    let exit = summarize(&rehearsal.items)?;
    Ok(if rehearsal.end == RehearsalEnd::Drained { exit } else { Exit::Failed })
}

pub(super) fn read_component(path: &Path) -> Result<Vec<u8>, Failure> {
    let name = path.display();
    let bytes = File::open(path)
        .and_then(|file| sprag_runtime::read_component_within(&file, MAX_COMPONENT))
        .map_err(|error| Failure::usage(format!("cannot read {name}: {error}")))?;
    if !bytes.starts_with(b"\0asm") {
        return Err(Failure::usage(format!("{name} is not a WebAssembly component"))
            .help("build one without deploying it: `sprag build --out new`"));
    }
    Ok(bytes)
}

fn verdict(report: Option<&ReplayReport>) -> String {
    match report {
        // These verdicts say by themselves that the result is open.
        Some(report) if report.conclusive || report.stopped_at.is_some() && report.verdict != "broken" => {
            report.verdict.clone()
        }
        Some(report) => format!("{} (inconclusive)", report.verdict),
        None => "not replayed".to_owned(),
    }
}

fn print(replay: &EventReplay, with_log: bool) -> Result<(), Failure> {
    let indented = |style: anstyle::Style, prefix: &str, text: &str| {
        terminal::safe(text).split('\n').try_for_each(|line| output::line(&format!("  {style}{prefix}{line}{style:#}")))
    };
    let difference = |title: &str, before: Option<&String>, after: Option<&String>| {
        indented(PLAIN, "", title)?;
        before.map_or(Ok(()), |text| indented(BAD, "  - ", text))?;
        after.map_or(Ok(()), |text| indented(GOOD, "  + ", text))
    };
    let report = replay.report.as_ref();
    let style = report.map_or(WAITING, |report| match (&report.stopped_at, report.fails) {
        (Some(_), _) => WAITING,
        (None, true) => BAD,
        (None, false) => GOOD,
    });
    let event = terminal::id(replay.event_id.as_str());
    output::line(&format!("{event} at {}: {style}{}{style:#}", replay.endpoint, verdict(report)))?;
    let Some(report) = report else { return indented(PLAIN, "", replay.why_not.as_deref().unwrap_or_default()) };
    if let Some(request) = &report.stopped_at {
        let progress = match report.verdict.as_str() {
            "gets-further" => "passed the original failure, then stopped",
            "diverges" => "may not have reached the original failure: stopped",
            _ => "stopped",
        };
        indented(WAITING, "", &format!("{progress} at the unrecorded request {request}; answer it with --stubs"))?;
    }
    if report.before != report.after {
        difference("result", Some(&report.before), Some(&report.after))?;
    } else if report.fails {
        indented(PLAIN, "", &report.after)?;
    }
    for effect in &report.differences {
        difference(&format!("{} {}", effect.area, effect.subject), effect.before.as_ref(), effect.after.as_ref())?;
    }
    report.stubbed.iter().try_for_each(|request| indented(PLAIN, "stubbed: ", request))?;
    report.unrecorded.iter().try_for_each(|read| indented(WAITING, "not recorded: ", read))?;
    if report.truncated {
        indented(WAITING, "", "the recording reached its size limit")?;
    }
    if with_log && !report.log.is_empty() {
        indented(FAINT, "log: ", &report.log)?;
    }
    Ok(())
}

fn summarize(replays: &[EventReplay]) -> Outcome {
    let reports = || replays.iter().map(|replay| replay.report.as_ref());
    if replays.is_empty() {
        return Err(Failure::failed("no recorded events match")
            .help("see `sprag events groups`; completed events are recorded only with `keep_bodies`"));
    }
    let mut counts = BTreeMap::<String, usize>::new();
    reports().for_each(|report| *counts.entry(verdict(report)).or_default() += 1);
    let counts: Vec<String> = counts.iter().map(|(verdict, count)| format!("{count} {verdict}")).collect();
    anstream::eprintln!("{}; nothing was committed", counts.join(", "));
    let passed =
        reports().flatten().next().is_some() && reports().flatten().all(|report| report.conclusive && !report.fails);
    Ok(if passed { Exit::Done } else { Exit::Failed })
}

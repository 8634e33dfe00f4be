//! `sprag handlers history`.

use sprag_api::releases::{HandlerHistory, HandlerVersion, HostVersion, RunCounts, Trial, VersionState};
use sprag_assembly::{
    failure::{Exit, Failure, Outcome},
    terminal::{self, BAD, FAINT, GOOD, WAITING},
};

use super::format::{grouped, inline, state_name};
use crate::{
    args::ReportArgs,
    client::{Client, encode},
    output::{self, Cell, Column, cell},
    verbs::list::short,
};

pub(super) fn fetch(client: &Client, name: &str) -> Result<HandlerHistory, Failure> {
    client.get(&format!("handlers/{}/history", encode(name)))
}

pub(crate) fn run(args: &ReportArgs) -> Outcome {
    let history = fetch(&Client::connect(&args.plain.host)?, &args.name)?;
    if args.plain.json {
        output::json(&history)?;
        return Ok(Exit::Done);
    }
    print_versions(&history.versions)?;
    if let Some(trial) = &history.trial {
        output::line(&format!("\n{}", describe_trial(trial)))?;
    }
    output::line("")?;
    print_hosts(&history.hosts)?;
    Ok(Exit::Done)
}

fn print_versions(versions: &[HandlerVersion]) -> Result<(), Failure> {
    let columns: &[Column<HandlerVersion>] = &[
        ("VERSION", |it| cell(it.number)),
        ("DIGEST", |it| cell(short(Some(&it.digest)))),
        ("STATE", |it| state_cell(it.state)),
        ("LABEL", |it| it.label.as_ref().into()),
        ("BY", |it| it.by.as_ref().map_or_else(|| Cell("(folder)".to_owned(), FAINT), cell)),
        ("AT", |it| output::time(it.at)),
        ("RUNS", |it| cell(grouped(it.counts.runs))),
        ("FAILED", |it| cell(failures(it.counts))),
    ];
    output::table(versions, columns)?;
    for version in versions {
        if let Some(cause) = &version.withdrawn_because {
            output::line(&format!("version {} was withdrawn: {}", version.number, inline(cause)))?;
        }
        if version.calls_not_resubmitted > 0 {
            let count = grouped(version.calls_not_resubmitted);
            output::line(&format!("  failed calls that were not resubmitted: {count}"))?;
        }
    }
    Ok(())
}

fn state_cell(state: VersionState) -> Cell {
    let style = match state {
        VersionState::Live => GOOD,
        VersionState::Shadow | VersionState::Canary => WAITING,
        VersionState::Withdrawn => BAD,
        VersionState::Inactive => FAINT,
    };
    Cell(state_name(state).to_owned(), style)
}

fn failures(RunCounts { runs, failures, .. }: RunCounts) -> String {
    if failures == 0 || runs == 0 {
        return grouped(failures);
    }
    match 100.0 * failures as f64 / runs as f64 {
        ..0.1 => format!("{} (<0.1%)", grouped(failures)),
        percent => format!("{} ({percent:.1}%)", grouped(failures)),
    }
}

fn describe_trial(trial: &Trial) -> String {
    let version = trial.version;
    let percent = trial.percent;
    let since = output::time(trial.started_at).0;
    let counts = |counts: RunCounts| {
        let failed = format!("{} of {} runs failed", failures(counts), grouped(counts.runs));
        match counts.stranded {
            0 => failed,
            stranded => format!("{failed}; stranded messages: {}", grouped(stranded)),
        }
    };
    match trial.state {
        VersionState::Shadow => format!("version {version} shadows up to {percent} of the messages since {since}"),
        _ if trial.is_active => format!(
            "version {version} serves {percent} of the sessions since {since}\n  canary  {}\n  live    {}",
            counts(trial.candidate),
            counts(trial.live)
        ),
        _ => format!("version {version} gets {percent} of the sessions once all hosts have compiled it"),
    }
}

fn print_hosts(hosts: &[HostVersion]) -> Result<(), Failure> {
    if hosts.is_empty() {
        return output::line("no running host has an endpoint for this handler");
    }
    let columns: &[Column<HostVersion>] = &[
        ("HOST", |it| Cell(inline(&it.host), terminal::PLAIN)),
        ("VERSION", |it| it.version.into()),
        ("STATUS", |it| match &it.error {
            _ if !it.is_current => Cell("switching".to_owned(), WAITING),
            Some(error) => Cell(format!("failed: {}", inline(error)), BAD),
            None => Cell("current".to_owned(), GOOD),
        }),
    ];
    output::table(hosts, columns)
}

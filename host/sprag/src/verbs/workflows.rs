//! `sprag workflows`: counts, lists and shows workflows, and signals, cancels and retries them.

mod timeline;

use clap::Subcommand;
use serde::Serialize;
use sprag_api::{
    view::{WorkflowActionItem, WorkflowActionResult, WorkflowCounts, WorkflowGroup, WorkflowLine},
    workflows::{CancelWorkflows, GetWorkflow, RetryWorkflows, SignalWorkflows, WorkflowFilter},
};
use sprag_assembly::{
    failure::{Exit, Failure, Outcome},
    terminal::{self, BAD, FAINT, PLAIN},
};
use sprag_core::workflow::WorkflowStatus;

use self::timeline::{describe_unshielded, status_cell};
use super::list::{list_page, short};
use crate::{
    args::{ListArgs, PlainArgs},
    client::Client,
    output::{self, Cell, Column, cell, empty_cell, id_cell},
};

#[derive(Debug, Subcommand)]
pub(crate) enum WorkflowsCommand {
    /// List workflows, after their counts
    List(ListArgs<WorkflowFilter>),
    /// Count workflows by type, status and what they wait for
    Count(WorkflowArgs<WorkflowFilter>),
    /// Show a workflow's timeline
    Show(WorkflowArgs<GetWorkflow>),
    /// Send a signal to the matching workflows
    Signal(WorkflowArgs<SignalWorkflows>),
    /// Cancel the matching workflows
    Cancel(WorkflowArgs<CancelWorkflows>),
    /// Resubmit the matching workflows that have failed, and try their failed steps now
    Retry(WorkflowArgs<RetryWorkflows>),
}

#[derive(Debug, clap::Args)]
pub(crate) struct WorkflowArgs<R: clap::Args> {
    #[command(flatten)]
    request: R,
    #[command(flatten)]
    plain: PlainArgs,
}

pub(super) const COLUMNS: &[Column<WorkflowLine>] = &[
    ("SESSION", |it| id_cell(&it.id.session)),
    ("ENDPOINT", |it| id_cell(&it.id.endpoint)),
    ("TYPE", |it| id_cell(&it.id.event_type)),
    ("STATUS", |it| status_cell(it.status)),
    ("AT", |it| match &it.waiting_for[..] {
        [] => empty_cell(),
        [only] => cell(only),
        [first, others @ ..] => cell(format!("{first} and {} more", others.len())),
    }),
    ("FOR", |it| cell(output::age(it.since))),
    ("VERSION", |it| Cell::from(it.digest.as_deref().map(|digest| short(Some(digest))))),
    ("ERROR", |it| match describe_unshielded(it) {
        Some(names) => {
            let error = it.error_summary.as_ref().map(|error| format!("; {error}")).unwrap_or_default();
            Cell(format!("unshielded, did not run: {names}{error}"), BAD)
        }
        None => Cell::from(it.error_summary.as_ref()),
    }),
];

pub(crate) fn run(command: WorkflowsCommand) -> Outcome {
    match command {
        WorkflowsCommand::List(args) => {
            let filter = &args.query.filter;
            if !args.plain.json && filter.session.is_none() && args.query.page.after.is_none() {
                let counts = fetch_counts(filter, &args.plain)?;
                if counts.total > 0 {
                    print_counts(&counts)?;
                    output::line("")?;
                }
            }
            list_page(&args, "workflows", "no workflows", COLUMNS)
        }
        WorkflowsCommand::Count(WorkflowArgs { request, plain }) => {
            let counts = fetch_counts(&request, &plain)?;
            if plain.json {
                output::json(&counts)?
            } else {
                print_counts(&counts)?
            }
            Ok(Exit::Done)
        }
        WorkflowsCommand::Show(WorkflowArgs { request, plain }) => timeline::show(&request, &plain),
        WorkflowsCommand::Signal(args) => act("workflows/signal", &args),
        WorkflowsCommand::Cancel(args) => act("workflows/cancel", &args),
        WorkflowsCommand::Retry(args) => act("workflows/retry", &args),
    }
}

fn fetch_counts(filter: &WorkflowFilter, plain: &PlainArgs) -> Result<WorkflowCounts, Failure> {
    Client::connect(&plain.host)?.fetch("workflows/counts", filter)
}

fn print_counts(counts: &WorkflowCounts) -> Result<(), Failure> {
    if counts.total == 0 {
        anstream::eprintln!("no workflows");
    }
    for group in &counts.groups {
        let subject =
            format!("{} at {}", terminal::id(group.event_type.as_str()), terminal::id(group.endpoint.as_str()));
        let Cell(_, style) = status_cell(group.status);
        output::line(&format!("{subject}: {style}{}{style:#}", terminal::safe(&describe_group(group))))?;
    }
    if counts.omitted_groups > 0 {
        anstream::eprintln!("{} smaller groups are not shown; add a filter", counts.omitted_groups);
    }
    Ok(())
}

/// Such as `41 wait for Approved, the oldest for 2 days`.
fn describe_group(group: &WorkflowGroup) -> String {
    let count = group.count;
    let status = group.status.name();
    let Some(operation) = &group.waiting_for else { return format!("{count} {}", status.replace('-', " ")) };
    let predicate = match group.status {
        WorkflowStatus::Waiting => {
            let verb = if count == 1 { "waits" } else { "wait" };
            format!("{verb} for {}", operation.strip_prefix("receive ").unwrap_or(operation))
        }
        _ => format!("{status} at {operation}"),
    };
    let oldest = if count == 1 { "" } else { " the oldest" };
    format!("{count} {predicate},{oldest} for {}", output::age(group.oldest_since))
}

fn act<R: clap::Args + Serialize>(path: &str, args: &WorkflowArgs<R>) -> Outcome {
    let result: WorkflowActionResult =
        Client::connect(&args.plain.host)?.without_timeout().submit(path, &args.request)?;
    if args.plain.json {
        output::json(&result)?;
    } else {
        print_result(&result)?;
    }
    Ok(if result.applied && result.count == 0 { Exit::Failed } else { Exit::Done })
}

fn print_result(result: &WorkflowActionResult) -> Result<(), Failure> {
    if result.items.is_empty() {
        anstream::eprintln!("no running workflow matches the filter");
        return Ok(());
    }
    let columns: &[Column<WorkflowActionItem>] = &[
        ("SESSION", |it| id_cell(&it.id.session)),
        ("ENDPOINT", |it| id_cell(&it.id.endpoint)),
        ("TYPE", |it| id_cell(&it.id.event_type)),
        ("STATUS", |it| status_cell(it.status)),
        (if result.applied { "EFFECT" } else { "EFFECT WOULD BE" }, |it| match it.refused {
            true => Cell(format!("none: {}", it.text), BAD),
            false => Cell(it.text.clone(), PLAIN),
        }),
    ];
    output::table(&result.items, columns)?;
    let unlisted = result.count + result.refused - result.items.len() as u64;
    if unlisted > 0 {
        anstream::eprintln!("{FAINT}and {unlisted} more{FAINT:#}");
    }
    let WorkflowActionResult { count, refused, cut_off, .. } = result;
    if result.applied {
        anstream::eprintln!("accepted: {count}; refused: {refused}");
    } else if *count > 0 {
        anstream::eprintln!(
            "Nothing was changed. To apply this to {count}, add --yes. With --until {cut_off}, later ones are left out."
        );
    }
    Ok(())
}

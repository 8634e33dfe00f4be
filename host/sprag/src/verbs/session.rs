//! `sprag sessions show`: what a session waits for, and everything that it has.

use clap::Subcommand;
use sprag_api::{
    GetSession, SessionFilter,
    view::{LinkedSession, SessionDetail, SessionWait},
};
use sprag_assembly::{
    failure::{Exit, Failure, Outcome},
    terminal::{self, BAD, FAINT, WAITING},
};

use super::{list, workflows};
use crate::{
    args::{ListArgs, PlainArgs},
    client::Client,
    output::{self, Cell, Column, cell, id_cell, optional_id_cell, time},
};

/// `sprag events --session` has the rest.
const SHOWN_EVENTS: usize = 20;

#[derive(Debug, Subcommand)]
pub(crate) enum SessionsCommand {
    /// List sessions and the events that block them
    List(ListArgs<SessionFilter>),
    /// Show what a session waits for, with its events, timers, workflows, state and linked sessions
    Show {
        #[command(flatten)]
        request: GetSession,
        #[command(flatten)]
        plain: PlainArgs,
    },
}

pub(crate) fn run(command: SessionsCommand) -> Outcome {
    match command {
        SessionsCommand::List(args) => list::sessions(&args),
        SessionsCommand::Show { request, plain } => {
            let detail: SessionDetail = Client::connect(&plain.host)?.fetch("sessions/detail", &request)?;
            if plain.json {
                output::json(&detail)?
            } else {
                print(&detail)?
            }
            Ok(Exit::Done)
        }
    }
}

fn print(detail: &SessionDetail) -> Result<(), Failure> {
    let session = terminal::id(detail.session.as_str());
    if !detail.waiting.iter().any(|wait| wait.is_awaited) {
        output::line(&format!("Session {session} waits for nothing."))?;
    }
    for wait in &detail.waiting {
        print_wait(detail, wait)?;
    }
    section("Workflows", &detail.workflows, workflows::COLUMNS)?;
    let events = &detail.events.items[..detail.events.items.len().min(SHOWN_EVENTS)];
    section("Events", events, list::EVENT_COLUMNS)?;
    if events.len() < detail.events.items.len() {
        anstream::eprintln!("for earlier events: sprag events --session {session}");
    }
    section("Parked messages", &detail.parked.items, list::PARKED_COLUMNS)?;
    section(
        "Timers",
        &detail.timers,
        &[
            ("TIMER", |timer| id_cell(&timer.name)),
            ("ENDPOINT", |timer| id_cell(&timer.endpoint)),
            ("TYPE", |timer| optional_id_cell(timer.event_type.as_ref())),
            ("DUE", |timer| timer.due_at.map_or_else(|| cell("now"), time)),
        ],
    )?;
    print_state(detail)?;
    section(
        "Linked sessions",
        &detail.linked,
        &[
            ("SESSION", |linked| id_cell(&linked.session)),
            ("VIA", |linked| optional_id_cell(linked.via.as_ref())),
            ("TYPES", |linked| cell(Vec::from_iter(linked.types.iter().map(|name| name.as_str())).join(", "))),
            ("MESSAGES", |linked| cell(linked.messages)),
            ("STATUS", linked_status),
        ],
    )?;
    for note in &detail.notes {
        anstream::eprintln!("{}", terminal::safe(note));
    }
    Ok(())
}

fn print_wait(detail: &SessionDetail, wait: &SessionWait) -> Result<(), Failure> {
    let style = if wait.kind.is_failure() { BAD } else { WAITING };
    let mut text = format!("{style}{}{style:#}", terminal::safe(&wait.text).replace('\n', " "));
    if wait.session != detail.session {
        text = format!("In session {}, {text}", terminal::id(wait.session.as_str()));
    }
    if let Some(called) = &wait.called_session {
        text += &format!(" in session {}", terminal::id(called.as_str()));
    }
    if let Some(since) = wait.since {
        text += &format!(", since {} ({})", time(since).0, output::age(since));
    }
    if let Some(until) = wait.until {
        let word = if wait.event_id.is_some() { "; next try at" } else { ", until" };
        text += &format!("{word} {}", time(until).0);
    }
    output::line(&text)?;
    if let Some(summary) = &wait.error_summary {
        output::line(&format!("  {}", terminal::safe(summary)))?;
    }
    if let Some(event) = &wait.event_id {
        let event = terminal::id(event.as_str());
        output::line(&format!(
            "  {FAINT}sprag events show {event} --endpoint {}{FAINT:#}",
            terminal::id(wait.endpoint.as_str())
        ))?;
    }
    Ok(())
}

fn print_state(detail: &SessionDetail) -> Result<(), Failure> {
    let mut entries = detail.state.items.clone();
    for entry in &mut entries {
        entry.key = entry.key.replacen(&detail.state_prefix, "", 1);
    }
    section(
        "State",
        &entries,
        &[
            ("KEY", |entry| id_cell(&entry.key)),
            ("ENDPOINT", |entry| id_cell(&entry.endpoint)),
            ("EXPIRES", |entry| time(entry.expires_at)),
            ("VALUE", |entry| Cell::from(entry.preview.as_ref())),
        ],
    )?;
    if detail.state.next.is_some() {
        anstream::eprintln!("for all keys: sprag state --prefix {}", terminal::quote(&detail.state_prefix));
    }
    Ok(())
}

fn linked_status(linked: &LinkedSession) -> Cell {
    if let Some(failure) = linked.failures.first() {
        return Cell(terminal::one_line(&failure.text), BAD);
    }
    let statuses =
        Vec::from_iter(linked.workflows.iter().map(|it| format!("{} is {}", it.id.event_type, it.status.name())));
    Cell::from((!statuses.is_empty()).then(|| statuses.join(", ")))
}

fn section<T>(title: &str, items: &[T], columns: &[Column<T>]) -> Result<(), Failure> {
    if items.is_empty() {
        return Ok(());
    }
    output::heading(title)?;
    output::table(items, columns)
}

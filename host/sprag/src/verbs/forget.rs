//! `sprag forget`: erases sessions, or lists what it would erase.

use clap::Args;
use sprag_api::erasure::{ErasureCounts, Forget, ForgetReport};
use sprag_assembly::{
    failure::{Exit, Failure, Outcome},
    terminal,
};

use super::jobs::JobFollower;
use crate::{
    args::PlainArgs,
    client::Client,
    output::{self, cell, id_cell, optional_id_cell},
};

#[derive(Debug, Args)]
#[command(after_help = "\
Without --yes, nothing is changed. With it, the command waits for the session's running handlers, and the embedded
engine stops writing while it rewrites its database file. An interrupted erasure continues: see `sprag jobs`.

Examples:
  sprag forget --session customer-07 --state-key order/order-0026
  sprag forget --session 17 --endpoint customers --state-prefix cart/17/
  sprag forget --session order-7 --follow-calls
  sprag forget --session order-1 --session order-2 --reason 'erasure request 4711' --yes")]
pub(crate) struct ForgetArgs {
    #[command(flatten)]
    request: Forget,
    #[command(flatten)]
    plain: PlainArgs,
}

pub(crate) fn forget(args: &ForgetArgs) -> Outcome {
    let body = serde_json::to_vec(&args.request).map_err(|error| Failure::failed(error.to_string()))?;
    let client = Client::connect(&args.plain.host)?;
    // Unlike a post, an upload has no time limit. Rewriting a large database takes minutes.
    let send = |path: &str| client.upload(path, "application/json", &body);
    let mut report: ForgetReport = JobFollower::new(&client).request("forget", send)?;
    let is_summary = report.sessions.is_empty();
    if is_summary {
        report.sessions.clone_from(&args.request.sessions);
        terminal::warn("the erasure finished in the background, so its report lists no keys or other sessions");
    }
    if args.plain.json {
        output::json(&report)?;
        return Ok(Exit::Done);
    }
    print(&report)?;
    let is_unmatched = |text: &&String| !is_summary && !report.state.iter().any(|it| text.starts_with(&it.prefix));
    for prefix in args.request.state_prefixes.iter().filter(is_unmatched) {
        terminal::warn(&format!("no state key starts with {prefix:?}"));
    }
    for key in args.request.state_keys.iter().filter(is_unmatched) {
        terminal::warn(&format!("there is no state key {key:?}"));
    }
    if !args.request.follow_calls && !report.called.is_empty() {
        let remedy = if report.erased { "Name them with --session" } else { "Add --follow-calls" };
        let sessions = Vec::from_iter(report.called.iter().map(|session| terminal::id(session.as_str()))).join(", ");
        anstream::eprintln!("\nWorkflows were called in these sessions: {sessions}. {remedy} to erase them.");
    }
    if !report.erased {
        anstream::eprintln!("\nNothing was changed. To erase this, add --reason TEXT --yes.");
    }
    Ok(Exit::Done)
}

fn print(report: &ForgetReport) -> Result<(), Failure> {
    let sessions = Vec::from_iter(report.sessions.iter().map(|session| terminal::id(session.as_str()))).join(", ");
    let found = Vec::from_iter(kinds(&report.counts).into_iter().filter(|(_, count)| *count > 0));
    output::line(&match (found.is_empty(), report.erased) {
        (true, _) => format!("Found no data of {sessions}."),
        (false, true) => format!("Erased for {sessions}:"),
        (false, false) => format!("Would erase for {sessions}:"),
    })?;
    for (kind, count) in found {
        output::line(&format!("  {kind}: {count}"))?;
    }
    if !report.state.is_empty() {
        output::line("\nState keys:")?;
        output::table(
            &report.state,
            &[
                ("endpoint", |it| id_cell(&it.endpoint)),
                ("prefix", |it| id_cell(&it.prefix)),
                ("keys", |it| cell(it.keys)),
                ("first", |it| id_cell(&it.first)),
                ("last", |it| id_cell(&it.last)),
            ],
        )?;
    }
    if !report.running.is_empty() {
        output::line("\nRunning workflows. Let them end or cancel them first, or erase them with --force.")?;
        output::table(
            &report.running,
            &[
                ("endpoint", |it| id_cell(&it.endpoint)),
                ("session", |it| id_cell(&it.session)),
                ("type", |it| id_cell(&it.event_type)),
            ],
        )?;
    }
    if !report.callers.is_empty() {
        output::line("\nNot erased: workflows that wait for these sessions. The erasure fails their calls.")?;
        output::table(
            &report.callers,
            &[
                ("endpoint", |it| id_cell(&it.endpoint)),
                ("session", |it| id_cell(&it.session)),
                ("type", |it| id_cell(&it.event_type)),
                ("called session", |it| id_cell(&it.called_session)),
            ],
        )?;
    }
    if !report.related.is_empty() {
        output::line("\nNot erased: messages that were published to other sessions.")?;
        output::table(
            &report.related,
            &[
                ("entity", |it| id_cell(&it.entity)),
                ("session", |it| optional_id_cell(it.session.as_ref())),
                ("messages", |it| cell(it.messages)),
            ],
        )?;
    }
    output::line("\nNot reached:")?;
    report.not_reached.iter().try_for_each(|place| output::line(&format!("  - {}", terminal::safe(&place.text))))
}

fn kinds(counts: &ErasureCounts) -> [(&'static str, u64); 24] {
    [
        ("active messages", counts.active_messages),
        ("scheduled messages", counts.scheduled_messages),
        ("parked messages", counts.parked_messages),
        ("deferred messages", counts.deferred_messages),
        ("dead letters", counts.dead_letters),
        ("staged messages", counts.staged_messages),
        ("outbox messages", counts.outbox_messages),
        ("replies under other session ids", counts.replies),
        ("broker's session states", counts.session_states),
        ("events", counts.events),
        ("history entries", counts.history_entries),
        ("logs", counts.logs),
        ("stored messages", counts.stored_messages),
        ("recordings", counts.recordings),
        ("decisions", counts.decisions),
        ("operator actions", counts.actions),
        ("call answers", counts.call_answers),
        ("saved API responses", counts.saved_responses),
        ("timers", counts.timers),
        ("workflows", counts.workflows),
        ("state keys", counts.state_keys),
        ("examples in shadow reports", counts.shadow_examples),
        ("live events", counts.live_events),
        ("markers in services' databases", counts.markers),
    ]
}

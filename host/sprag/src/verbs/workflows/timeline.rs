//! `sprag workflows show`.

use std::time::Duration;

use sprag_api::{
    view::{OperationState, Remedy, WorkflowCancellation, WorkflowDetail, WorkflowLine, WorkflowOperation},
    workflows::GetWorkflow,
};
use sprag_assembly::{
    failure::{Exit, Failure, Outcome},
    terminal::{self, BAD, FAINT, GOOD, WAITING},
};
use sprag_core::workflow::WorkflowStatus;

use crate::{
    args::PlainArgs,
    client::Client,
    output::{self, Cell, cell, empty_cell, optional_id_cell, time},
    verbs::{list::short, recording::content_text},
};

pub(super) fn status_cell(status: WorkflowStatus) -> Cell {
    let style = match status {
        WorkflowStatus::Failed | WorkflowStatus::Failing => BAD,
        WorkflowStatus::Waiting | WorkflowStatus::Running | WorkflowStatus::NotStarted => WAITING,
        WorkflowStatus::Completed => GOOD,
        WorkflowStatus::Cancelled | WorkflowStatus::Skipped => FAINT,
    };
    Cell(status.name().to_owned(), style)
}

/// Such as `step refund, step release (5 operations)`.
pub(super) fn describe_unshielded(workflow: &WorkflowLine) -> Option<String> {
    let names = workflow.unshielded.join(", ");
    match workflow.unshielded_count {
        0 => None,
        count if count as usize == workflow.unshielded.len() => Some(names),
        count => Some(format!("{names} ({count} operations)")),
    }
}

pub(super) fn show(request: &GetWorkflow, plain: &PlainArgs) -> Outcome {
    let detail: WorkflowDetail = Client::connect(&plain.host)?.fetch("workflows/detail", request)?;
    if plain.json {
        output::json(&detail)?;
        return Ok(Exit::Done);
    }
    print_facts(&detail)?;
    if !detail.timeline.is_empty() {
        let rows = timeline_rows(&detail);
        output::line("")?;
        output::line(&output::format_table(&["#", "BEGAN", "OPERATION", "STATE", "TOOK", "RESULT"], rows))?;
    }
    if let Some(earlier) = detail.earlier {
        anstream::eprintln!("for earlier operations: --before {earlier}");
    }
    if !detail.remedies.is_empty() {
        output::line("")?;
    }
    for Remedy { text, command } in &detail.remedies {
        output::line(&format!("{FAINT}{:<25}{FAINT:#} {}", terminal::safe(text), terminal::safe(command)))?;
    }
    Ok(Exit::Done)
}

fn print_facts(detail: &WorkflowDetail) -> Result<(), Failure> {
    let workflow = &detail.workflow;
    let Cell(status, style) = status_cell(workflow.status);
    let cancelling = if workflow.cancelling { ", and is being cancelled" } else { "" };
    let text = |text: String| terminal::safe(&text).replace('\n', "\n              ");
    let kept = Vec::from_iter(detail.kept_signals.iter().map(|(name, count)| format!("{count} {name}")));
    let caller = detail
        .called_by
        .as_ref()
        .map(|it| format!("{} in session {}", it.event_type, terminal::id(it.session.as_str())));
    let facts = [
        ("workflow", Some(terminal::id(workflow.id.event_type.as_str()))),
        ("session", Some(terminal::id(workflow.id.session.as_str()))),
        ("endpoint", Some(terminal::id(workflow.id.endpoint.as_str()))),
        ("status", Some(format!("{style}{status}{style:#}{cancelling}"))),
        ("error", workflow.error.as_ref().map(|error| text(format!("{}: {}", error.kind, error.text)))),
        ("unshielded", describe_unshielded(workflow).map(text)),
        ("failed event", workflow.event_id.as_ref().map(|event| terminal::id(event.as_str()))),
        ("suspect", workflow.suspect_signal.as_ref().map(|event| format!("signal {}", terminal::id(event.as_str())))),
        ("started", Some(workflow.started_at.to_string())),
        ("restarted", detail.journal_started_at.filter(|at| *at != workflow.started_at).map(|at| at.to_string())),
        (
            "handler",
            workflow.handler.as_ref().map(|name| text(format!("{name} {}", short(workflow.digest.as_deref())))),
        ),
        ("called by", caller.map(text)),
        ("kept signals", (!kept.is_empty()).then(|| text(kept.join(", ")))),
        ("input", detail.input.as_ref().map(content_text).map(text)),
        ("custom status", detail.custom_status.as_ref().map(content_text).map(text)),
        ("output", detail.output.as_ref().map(content_text).map(text)),
    ];
    for (name, value) in facts {
        if let Some(value) = value {
            output::line(&format!("{FAINT}{name:<13}{FAINT:#} {value}"))?;
        }
    }
    Ok(())
}

/// Each cancellation follows the last operation that was opened before it.
fn timeline_rows(detail: &WorkflowDetail) -> Vec<Vec<Cell>> {
    let mut rows = Vec::new();
    for operation in &detail.timeline {
        rows.extend(rows_of(operation));
        let cancellations = detail.cancellations.iter().filter(|it| it.after == operation.position);
        rows.extend(cancellations.map(cancellation_row));
    }
    rows
}

fn cancellation_row(cancellation: &WorkflowCancellation) -> Vec<Cell> {
    let name = match cancellation.scope {
        Some(position) => format!("cancellation of scope #{position}"),
        None => "cancellation of the workflow".to_owned(),
    };
    vec![cell(""), time(cancellation.at), cell(name), cell(""), cell(""), cell(error_summary(&cancellation.reason))]
}

/// An operation's row, one for each of its details, and one for each try if any has failed.
fn rows_of(operation: &WorkflowOperation) -> Vec<Vec<Cell>> {
    let took = |millis| cell(output::duration(Duration::from_millis(millis)));
    let mut name = match &operation.call {
        Some(call) => format!("{} in {}", operation.name, terminal::id(call.session.as_str())),
        None => operation.name.clone(),
    };
    if let Some(position) = operation.scope {
        name = format!("{name} (scope #{position})");
    }
    let mut rows = vec![vec![
        cell(operation.position),
        time(operation.opened_at),
        cell(name),
        state_cell(operation.state),
        took(operation.duration_ms),
        result_cell(operation),
    ]];
    for (label, text) in details_of(operation) {
        rows.push(vec![cell(""), cell(""), cell(format!("  {label}")), cell(""), cell(""), cell(text)]);
    }
    if operation.tries.iter().all(|tried| tried.error.is_none()) {
        return rows;
    }
    for tried in &operation.tries {
        rows.push(vec![
            cell(""),
            time(tried.started_at),
            cell(format!("  try {}", tried.number)),
            state_cell(if tried.error.is_some() { OperationState::Failed } else { OperationState::Completed }),
            took(tried.took_ms),
            tried.error.as_ref().map_or_else(empty_cell, |error| cell(error_summary(error))),
        ]);
    }
    rows
}

fn details_of(operation: &WorkflowOperation) -> Vec<(&'static str, String)> {
    let mut details = Vec::from_iter(operation.key.as_ref().map(|key| ("key", content_text(key))));
    details.extend(operation.retracted_signals.iter().map(|event| ("retracted signal", terminal::id(event.as_str()))));
    details.extend(operation.error_data.as_ref().map(|data| ("error data", content_text(data))));
    if let Some(error) = operation.error.as_ref().filter(|_| operation.state == OperationState::Completed) {
        details.push(("then cancelled", error.summary()));
    }
    if operation.unshielded {
        details.push(("unshielded", "opened after the cancellation, so it did not run".to_owned()));
    }
    details
}

fn error_summary(text: &str) -> String {
    sprag_core::outcome::Failure::new("", text).summary()
}

fn state_cell(state: OperationState) -> Cell {
    let (name, style) = match state {
        OperationState::Open => ("open", WAITING),
        OperationState::Retrying => ("retrying", BAD),
        OperationState::Completed => ("completed", GOOD),
        OperationState::Ended => ("ended", FAINT),
        OperationState::TimedOut => ("timed out", FAINT),
        OperationState::Failed => ("failed", BAD),
        OperationState::Cancelled => ("cancelled", FAINT),
        OperationState::Abandoned => ("abandoned", FAINT),
    };
    Cell(name.to_owned(), style)
}

fn result_cell(operation: &WorkflowOperation) -> Cell {
    let error = operation.error.as_ref().filter(|_| operation.state != OperationState::Completed);
    match (operation.due_at, error, &operation.result) {
        (Some(due), Some(_), _) => cell(format!("next try at {}", time(due).0)),
        (Some(due), None, _) => cell(format!("until {}", time(due).0)),
        (None, Some(error), _) => cell(format!("{}: {}", error.kind, error.summary())),
        (None, None, Some(result)) => cell(content_text(result)),
        (None, None, None) => optional_id_cell(operation.signal.as_ref()),
    }
}

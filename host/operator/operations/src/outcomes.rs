//! Follows an accepted action to its effect on the event and on the workflow.

use std::{sync::Arc, time::Duration};

use sprag_api::{
    Actions as _, Error, Result,
    outcomes::{ActionOutcome, OutcomeState, Outcomes, Receipt},
    view::{Action, WorkflowRef},
};
use sprag_core::{
    action::{ActionKind, FAILED_AGAIN, NEXT_TRY},
    ids::{EventId, SessionId},
    outcome::Outcome,
    workflow::{Workflow, WorkflowStatus, control::RejectedSignal, keys},
};
use sprag_endpoints::{
    EndpointDirectory,
    events::{find_row, newest_events},
};
use sprag_macros::async_trait;
use sprag_store::query::{EventFilter, EventRow};
use sprag_worker::{EndpointConfig, workflows::WorkflowRecords};

use crate::{actions::ActionService, listings};

pub(crate) struct OutcomeService {
    pub(crate) directory: EndpointDirectory,
    pub(crate) actions: Arc<ActionService>,
}

#[async_trait]
impl Outcomes for OutcomeService {
    async fn outcome(&self, receipt: &Receipt) -> Result<ActionOutcome> {
        match receipt {
            Receipt { action: Some(id), workflow: None, endpoint: None, event_id } => {
                let action = self.actions.action(*id, Duration::ZERO).await?;
                of_action(self.directory.endpoint(&action.endpoint)?, action, event_id.as_ref()).await
            }
            Receipt { action: None, workflow: Some(workflow), endpoint: None, event_id: Some(event) } => {
                of_message(self.directory.endpoint(&workflow.endpoint)?, workflow, event).await
            }
            Receipt { action: None, workflow: None, endpoint: Some(endpoint), event_id: Some(event) } => {
                let endpoint = self.directory.endpoint(endpoint)?.name.clone();
                let row = match listings::find(&self.directory, event.as_str(), Some(&endpoint)).await {
                    Err(Error::NotFound(_)) => None,
                    found => Some(found?.1),
                };
                let (state, text) = judge_event(row.as_ref());
                Ok(ActionOutcome {
                    state,
                    text,
                    endpoint,
                    event_id: row.map(|row| row.outcome.event_id),
                    workflow: None,
                })
            }
            _ => Err(Error::Invalid(
                "a receipt needs either `action`, or `event_id` with `workflow` or `endpoint`".to_owned(),
            )),
        }
    }
}

async fn of_action(endpoint: &EndpointConfig, action: Action, signal: Option<&EventId>) -> Result<ActionOutcome> {
    let text = action.text.as_deref().unwrap_or("it waits for its turn in the queue");
    let (state, text) = match &action.event_id {
        _ if action.is_open() => (OutcomeState::Open, text.to_owned()),
        _ if action.state == "conflict" => (OutcomeState::Refused, text.to_owned()),
        _ if action.failed => (OutcomeState::Failed, without_error_text(text)),
        Some(event) if text == NEXT_TRY => judge_event(find_row(endpoint, event).await?.as_ref()),
        _ => (OutcomeState::Completed, text.to_owned()),
    };
    let event_id = action.event_id.clone();
    let outcome = ActionOutcome { state, text, endpoint: action.endpoint.clone(), event_id, workflow: None };
    let has_run = state == OutcomeState::Completed && action.kind == ActionKind::Resubmit;
    let Some((session, event)) = action.session.as_ref().zip(action.event_id.as_ref()).filter(|_| has_run) else {
        return Ok(outcome);
    };
    let (key, signal) = match keys::slot_in(event.as_str()) {
        Some(slot) => (keys::record(session, slot), signal.cloned()),
        // The resubmission of a refused signal only returns it to its workflow.
        None => match endpoint.store.kept_message(&endpoint.name, event).await?.as_ref().and_then(RejectedSignal::of) {
            Some(refused) => (keys::record(session, &keys::slot(&refused.workflow)), Some(refused.event_id)),
            None => return Ok(outcome),
        },
    };
    let is_busy = is_busy(endpoint, session).await?;
    follow_workflow(endpoint, key, is_busy, signal.as_ref(), outcome).await
}

async fn of_message(endpoint: &EndpointConfig, workflow: &WorkflowRef, event: &EventId) -> Result<ActionOutcome> {
    // First, so that what is read afterwards includes all that the message has caused.
    let is_busy = is_busy(endpoint, &workflow.session).await?;
    let row = find_row(endpoint, event).await?;
    let (state, text) = judge_event(row.as_ref());
    let event_id = row.map(|row| row.outcome.event_id);
    let outcome =
        ActionOutcome { state, text, endpoint: endpoint.name.clone(), event_id, workflow: Some(workflow.clone()) };
    if state != OutcomeState::Completed {
        return Ok(outcome);
    }
    let key = keys::record(&workflow.session, &keys::slot(&workflow.event_type));
    follow_workflow(endpoint, key, is_busy, Some(event), outcome).await
}

async fn is_busy(endpoint: &EndpointConfig, session: &SessionId) -> Result<bool> {
    Ok(endpoint.transport.session(&endpoint.source, session).await?.is_some_and(|info| info.active > 0))
}

/// A workflow takes a message in one commit, and acts on it in later ones.
async fn follow_workflow(
    endpoint: &EndpointConfig,
    key: String,
    is_busy: bool,
    signal: Option<&EventId>,
    accepted: ActionOutcome,
) -> Result<ActionOutcome> {
    let Some(workflow) = WorkflowRecords(endpoint).read(key).await?.workflow else { return Ok(accepted) };
    let reference = WorkflowRef {
        endpoint: endpoint.name.clone(),
        session: workflow.session.clone(),
        event_type: workflow.event_type.clone(),
    };
    let accepted = ActionOutcome { workflow: Some(reference), ..accepted };
    if let Some(signal) = signal
        && let Some(letter) = find_rejection(endpoint, signal).await?
    {
        let text = format!("the signal has become a dead letter: {}", failure_kind(&letter));
        return Ok(ActionOutcome {
            state: OutcomeState::Failed,
            text,
            event_id: Some(letter.outcome.event_id),
            ..accepted
        });
    }
    let (state, text) = judge_workflow(&workflow, is_busy);
    Ok(ActionOutcome { state, text, ..accepted })
}

fn judge_workflow(workflow: &Workflow, is_busy: bool) -> (OutcomeState, String) {
    let open = |text: &str| (OutcomeState::Open, text.to_owned());
    let status = workflow.overall_status();
    match &workflow.failure {
        _ if is_busy => open("its session is being processed"),
        Some(failure) if workflow.is_running() => {
            (OutcomeState::Failed, format!("the workflow has failed: {}", failure.kind))
        }
        _ if status == WorkflowStatus::Failing => (OutcomeState::Failed, "a step keeps failing".to_owned()),
        _ if status == WorkflowStatus::Skipped => {
            (OutcomeState::Failed, "the workflow has ended without a result".to_owned())
        }
        _ if workflow.has_failed_try() => open("a step has failed, and waits for its next try"),
        _ if workflow.is_running() && workflow.cancellation.is_some() => open("the workflow is being cancelled"),
        _ => (OutcomeState::Completed, format!("the workflow is now {}", status.name())),
    }
}

fn judge_event(row: Option<&EventRow>) -> (OutcomeState, String) {
    let Some(row) = row else { return (OutcomeState::Open, "it waits for its turn in the queue".to_owned()) };
    let text = format!("the event is {}", row.outcome.outcome.name());
    match row.outcome.outcome {
        Outcome::Pending | Outcome::Deferred => (OutcomeState::Open, text),
        Outcome::Completed | Outcome::Handoff => (OutcomeState::Completed, text),
        Outcome::Skipped => (OutcomeState::Refused, text),
        Outcome::Failed | Outcome::DeadLettered | Outcome::Unsupported => {
            (OutcomeState::Failed, format!("{text}: {}", failure_kind(row)))
        }
    }
}

fn failure_kind(row: &EventRow) -> &str {
    row.outcome.error.as_ref().map_or(row.outcome.outcome.name(), |error| &error.kind)
}

/// A signal that its workflow refuses becomes a dead letter under an event id of its own.
async fn find_rejection(endpoint: &EndpointConfig, signal: &EventId) -> Result<Option<EventRow>> {
    let Some(row) = find_row(endpoint, signal).await? else { return Ok(None) };
    let filter = EventFilter {
        endpoint: Some(endpoint.name.clone()),
        session: row.outcome.session,
        outcomes: vec![Outcome::DeadLettered],
        since: Some(row.outcome.enqueued_at),
        ..EventFilter::default()
    };
    for letter in newest_events(&*endpoint.store, &filter, sprag_api::Page::MAX).await? {
        let message = endpoint.store.kept_message(&endpoint.name, &letter.outcome.event_id).await?;
        if message.as_ref().and_then(RejectedSignal::of).is_some_and(|it| it.event_id == *signal) {
            return Ok(Some(letter));
        }
    }
    Ok(None)
}

/// The handler's text would need the event's mask.
fn without_error_text(result: &str) -> String {
    match result.strip_prefix(FAILED_AGAIN).and_then(|failure| failure.split_once(": ")) {
        Some((kind, _)) => format!("{FAILED_AGAIN}{kind}"),
        None => result.to_owned(),
    }
}

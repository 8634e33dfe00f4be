//! Turns an action on a signal of a failed workflow into a resubmission of that workflow's failed wake.
//!
//! The signal's own event completed when its workflow stored it, so only the workflow's next turn can change it.

use sprag_api::{Caller, Error, EventAction, Result, view::RepairableSignal};
use sprag_core::{
    action::ActionKind,
    ids::EventId,
    outcome::Outcome,
    seal::Seal,
    workflow::{
        Entry, Resolution, StoredMessage, Workflow,
        control::{SignalRepair, WakeRepair},
        keys,
    },
};
use sprag_endpoints::{DataMask, MaskBudget, MessageMasking, events::find_row, journal};
use sprag_store::{NewAction, query::EventRow};
use sprag_worker::{EndpointConfig, workflows::WorkflowRecords};

use crate::{
    draft::{Draft, idempotency_key},
    race::RaceGuard,
};

/// The action that corrects or drops `signal`. `None` unless a failed workflow has that event as a signal.
pub(crate) async fn draft(
    guard: &RaceGuard<'_>,
    seal: &Seal,
    signal: &EventRow,
    request: &EventAction,
    caller: &Caller,
) -> Result<Option<NewAction>> {
    let endpoint = guard.endpoint;
    let is_dropped = request.kind == ActionKind::Skip;
    let is_corrected = request.kind == ActionKind::Resubmit;
    if !(is_dropped || is_corrected) {
        return Ok(None);
    }
    let event_id = &signal.outcome.event_id;
    let found = find(endpoint, signal).await?;
    if request.seen_failure.is_some() && request.seen_failure != found.as_ref().map(FailedSignal::failure) {
        return Err(Error::Conflict(format!(
            "the workflow of signal {:?} has run since the preview",
            event_id.as_str()
        )));
    }
    let Some(FailedSignal { wake, .. }) = found else { return Ok(None) };
    // With `again`, the copy would be parked behind the failure, and keep the signal from being repaired.
    if is_corrected && (request.body.is_none() || !request.headers.is_empty() || request.original || request.again) {
        return Err(Error::Conflict(format!(
            "event {:?} is a signal of a failed workflow, and only its body can be changed; correct it with --body \
             alone, drop it with `sprag skip`, or run `sprag workflows retry --session ID --yes`",
            event_id.as_str()
        )));
    }
    guard.check_event(&wake).await?;
    let Some(mut message) = endpoint.store.kept_message(&endpoint.name, &wake.outcome.event_id).await? else {
        let wake = wake.outcome.event_id.as_str();
        return Err(Error::Conflict(format!(
            "the message of the workflow's failed event {wake:?} is no longer stored"
        )));
    };
    WakeRepair::Signal(SignalRepair { event_id: event_id.clone(), is_dropped }).mark(&mut message);
    let resubmission = EventAction { kind: ActionKind::Resubmit, ..request.clone() };
    let action = Draft { guard, seal, row: &wake, request: &resubmission, caller }.resubmit(Some(message))?;
    let change = format!("{} signal {event_id}", if is_dropped { "drops" } else { "corrects" });
    let reason = match &request.reason {
        Some(reason) => format!("{reason} ({change})"),
        None => change,
    };
    let idempotency_key = idempotency_key(request.kind, endpoint, event_id.as_str(), caller);
    Ok(Some(NewAction { reason: Some(reason), idempotency_key, ..action }))
}

/// Refuses a new body for a failed wake if its workflow has no suspect signal to take it.
pub(crate) async fn check_new_body(endpoint: &EndpointConfig, row: &EventRow) -> Result<()> {
    let event = row.outcome.event_id.as_str();
    let (Some(session), Some(slot)) = (&row.outcome.session, keys::slot_in(event)) else { return Ok(()) };
    let workflow = WorkflowRecords(endpoint).read(keys::record(session, slot)).await?.workflow;
    if workflow.is_some_and(|workflow| workflow.is_woken_by(event) && workflow.suspect_signal.is_none()) {
        return Err(Error::Conflict(format!(
            "event {event:?} continues a workflow, and no signal is known to have caused its failure; resubmit it \
             without --body, or give the body to the event of the signal that you want to correct"
        )));
    }
    Ok(())
}

/// `None` unless a failed workflow has the event as a signal.
pub(crate) async fn describe(
    endpoint: &EndpointConfig,
    masking: &MessageMasking,
    signal: &EventRow,
) -> Result<Option<RepairableSignal>> {
    let Some(found) = find(endpoint, signal).await? else { return Ok(None) };
    let failure = found.failure();
    let FailedSignal { workflow, stored, .. } = found;
    let mask = DataMask::of_workflow(masking, endpoint, &workflow, &mut MaskBudget::for_detail()).await?;
    let payload = journal::payload(endpoint, &stored)?.map(|payload| mask.content(payload, usize::MAX));
    Ok(Some(RepairableSignal { workflow: workflow.event_type, failure, payload }))
}

struct FailedSignal {
    workflow: Workflow,
    /// The workflow's failed event.
    wake: EventRow,
    stored: StoredMessage,
}

impl FailedSignal {
    fn failure(&self) -> String {
        format!("{}#{}", self.wake.outcome.event_id, self.wake.outcome.attempts)
    }
}

async fn find(endpoint: &EndpointConfig, signal: &EventRow) -> Result<Option<FailedSignal>> {
    let is_taken = signal.outcome.outcome == Outcome::Completed && endpoint.is_atomic();
    let Some(session) = signal.outcome.session.as_ref().filter(|_| is_taken) else { return Ok(None) };
    for record in WorkflowRecords(endpoint).of_session(session).await? {
        let Some(workflow) = record.workflow.filter(Workflow::is_running) else { continue };
        let Some(wake) = &workflow.wake else { continue };
        // The record has no failure while the endpoint's retry policy still retries the wake.
        if let Some(wake) = find_row(endpoint, &wake.id.as_str().into()).await?
            && wake.outcome.outcome == Outcome::Failed
            && let Some(stored) = stored_signal(endpoint, &workflow, &signal.outcome.event_id).await?
        {
            return Ok(Some(FailedSignal { workflow, wake, stored }));
        }
    }
    Ok(None)
}

/// The event's message, if the workflow has received it or keeps it.
async fn stored_signal(
    endpoint: &EndpointConfig,
    workflow: &Workflow,
    event: &EventId,
) -> Result<Option<StoredMessage>> {
    let mut found = None;
    journal::visit(endpoint, workflow, |position, entry| {
        if let Entry::Finished { resolution: Resolution::Received(received), .. } = entry
            && received.event_id == *event
            && !workflow.journal.retracted.contains(&position)
        {
            found = Some(received);
        }
        Ok(())
    })
    .await?;
    if found.is_some() {
        return Ok(found);
    }
    for event_type in workflow.signals.keys() {
        for key in workflow.signal_keys(event_type) {
            let kept: StoredMessage = WorkflowRecords(endpoint).data(&key).await.map_err(journal::unreadable)?;
            if kept.event_id == *event {
                return Ok(Some(kept));
            }
        }
    }
    Ok(None)
}

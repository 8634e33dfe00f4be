//! Keeps a workflow in step with the events of its wakes and answers.
//!
//! A successful turn has changed its workflow itself. An event can also fail, or be skipped without a run. Each such
//! decision changes the workflow's record in its own commit, so that no workflow waits for an event that has ended.

use super::{Arrival, Known, Rules, calls};
use crate::{
    call::{self, CallStatus, Progress, Record, StoredCall},
    effect::{AnswerCause, Commit, Effect, HistoryKind, OutcomeGuard, StoreWrite},
    identity,
    ids::EventId,
    message::{Body, MessageType},
    outcome::{Failure, Outcome, clip},
    run::TurnFailure,
    session_state::{Block, SessionState},
    workflow::{
        CANCEL_TYPE, Caller, CancelRequest, StoredWorkflow, Turn, Workflow,
        control::{Control, FailedEvent},
        keys,
    },
};

/// The reason of an event that its caller has dismissed.
pub(super) const DISMISSED: &str = "the workflow that called it handles the failure";
/// The reason of a failed wake that a cancellation has passed.
pub(super) const INTERRUPTED: &str = "its workflow is being cancelled";

/// The slot of the workflow whose wake or answer a delivery may decide. Pass its record as [`Known::workflow`].
pub fn workflow_slot<'a>(arrival: &'a Arrival, state: &'a SessionState) -> Option<&'a str> {
    let event_id: &EventId = match arrival.kind {
        MessageType::SkipSession => &state.block.as_ref()?.event_id,
        MessageType::Event if arrival.event_type.as_str() == CANCEL_TYPE => &state.block.as_ref()?.event_id,
        _ => &arrival.event_id,
    };
    keys::slot_in(event_id.as_str())
}

/// The call that a workflow has to answer if this delivery starts it.
pub fn workflow_caller(arrival: &Arrival, call: &StoredCall) -> Option<Caller> {
    call::Ticket::of(&arrival.message)?;
    let record = Record {
        progress: Progress::Waiting(CallStatus::Pending),
        reply: None,
        queued_since: None,
        sequence: None,
        is_workflow: true,
        ..calls::record_of(arrival, call)?
    };
    Some(Caller { key: call.key.clone(), record })
}

/// Whether this is a caller's request to skip its failed call. The signature covers the event and the attempt.
pub(super) fn is_dismissal(arrival: &Arrival) -> bool {
    is_signed_skip(arrival, &Control::Dismiss)
}

pub(super) fn is_interruption(arrival: &Arrival) -> bool {
    is_signed_skip(arrival, &Control::Interrupt)
}

fn is_signed_skip(arrival: &Arrival, mark: &Control) -> bool {
    arrival.kind == MessageType::Skip
        && arrival.action.is_none()
        && arrival.follows > 0
        && Control::of(&arrival.message).as_ref() == Some(mark)
}

/// The running workflow whose valid wake this event is.
pub(super) fn woken_by<'a>(event_id: &EventId, known: &Known<'a>) -> Option<&'a Workflow> {
    known
        .workflow?
        .workflow
        .as_ref()
        .filter(|workflow| workflow.is_running() && workflow.is_woken_by(event_id.as_str()))
}

/// Ends the block of a failed wake, if the message that is being parked cancels its workflow. The cancellation thus keeps
/// its place in the session.
pub(super) fn interruption(rules: &Rules, arrival: &Arrival, known: &Known<'_>, block: &Block) -> Option<Effect> {
    let workflow = woken_by(&block.event_id, known).filter(|_| arrival.event_type.as_str() == CANCEL_TYPE)?;
    let payload = match (&arrival.decoded.payload, &arrival.message.body) {
        (Some(bytes), _) | (None, Body::Data(bytes)) => &bytes[..],
        (None, Body::Value(value)) => value.as_str().unwrap_or_default().as_bytes(),
        (None, Body::None) => &[],
        (None, _) => return None,
    };
    // An invalid request fails as `bad-body` and blocks the session when its turn comes.
    let request = CancelRequest::read(&arrival.message, payload).ok()?;
    if !request.selects(workflow) || !(request.force || workflow.can_be_interrupted()) {
        return None;
    }
    let id = rules.seal.conceal(&identity::derived(&["interrupt", block.event_id.as_str(), &arrival.place]));
    let wake = FailedEvent { event_id: block.event_id.clone(), attempts: block.attempt };
    let skip = wake.skip(&Control::Interrupt, id, &workflow.session, block.event_id.as_str(), &rules.seal);
    Some(Effect::Enqueue(Box::new(skip)))
}

pub(super) fn record_decision(commit: &mut Commit, rules: &Rules, arrival: &Arrival, known: &Known<'_>) {
    let Some(Effect::Store(write)) = commit.effects.first_mut() else { return };
    let mut superseded = Vec::new();
    let details = write.unit.workflow.take_if(|turn| turn.failure.is_some()).and_then(|turn| turn.failure);
    if let Some(report) = write.unit.workflow.take() {
        let reason = Some(clip(&report.notes.join("; "))).filter(|reason| !reason.is_empty());
        let reason_kind = report.reason_kind();
        if let Some(line) = write.history.as_mut().filter(|line| line.reason.is_none()) {
            line.reason.clone_from(&reason);
            line.reason_kind = reason_kind;
        }
        if let Some(event) = &mut write.outcome {
            event.reason = reason;
            event.reason_kind = reason_kind;
        }
        superseded = report.superseded_wakes;
    } else if let Some(stored) = known.workflow {
        follow_event(write, rules, arrival, known, stored, details.unwrap_or_default());
        superseded = write.unit.workflow.take().map(|report| report.superseded_wakes).unwrap_or_default();
    }
    commit.effects.splice(1..1, superseded.into_iter().map(Effect::CancelScheduled));
}

fn follow_event(
    write: &mut StoreWrite,
    rules: &Rules,
    arrival: &Arrival,
    known: &Known<'_>,
    stored: &StoredWorkflow,
    details: TurnFailure,
) {
    let (Some(event), Some(line), Some(workflow)) = (&write.outcome, &write.history, &stored.workflow) else { return };
    let is_wake = workflow.is_woken_by(event.event_id.as_str());
    let is_awaited = is_wake || workflow.call_answered_by(event.event_id.as_str()).is_some();
    if !is_awaited || event.guard == OutcomeGuard::IfAbsent {
        return;
    }
    let Some(mut turn) = Turn::resume(stored, known.now) else { return };
    let cause = AnswerCause { event_id: event.event_id.clone(), attempts: event.attempts, at: known.now };
    let own_failure = |kind| {
        let reason = event.reason.clone().unwrap_or_default();
        event.error.clone().unwrap_or_else(|| Failure::new(kind, reason))
    };
    match event.outcome {
        Outcome::Failed if is_wake && workflow.is_running() && line.retry_at.is_none() => {
            turn.suspend(&own_failure(event.outcome.name()), details, &cause);
        }
        Outcome::Skipped if is_interruption(arrival) => turn.interrupt(),
        Outcome::Skipped if is_dismissal(arrival) && workflow.is_running() => turn.cancel_for_caller(&rules.seal),
        Outcome::Skipped if line.kind == HistoryKind::Action => {
            turn.dismiss_all(&rules.seal);
            turn.abort(own_failure(call::kind::SKIPPED), &cause);
        }
        Outcome::DeadLettered | Outcome::Unsupported => turn.abort(own_failure(event.outcome.name()), &cause),
        _ => return,
    }
    turn.finish(&mut write.unit);
}

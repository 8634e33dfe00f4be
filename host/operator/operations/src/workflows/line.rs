//! A workflow as listings show it.

use sprag_api::view::{WorkflowLine, WorkflowRef};
use sprag_core::{
    ids::EventId,
    outcome::Failure,
    workflow::{Phase, Wait, Workflow, kind},
};
use sprag_endpoints::DataMask;
use sprag_worker::EndpointConfig;

use super::scan::current_operations;

pub(super) fn identify(endpoint: &EndpointConfig, workflow: &Workflow) -> WorkflowRef {
    WorkflowRef {
        endpoint: endpoint.name.clone(),
        session: workflow.session.clone(),
        event_type: workflow.event_type.clone(),
    }
}

pub(super) fn describe(endpoint: &EndpointConfig, workflow: &Workflow) -> WorkflowLine {
    let operations = current_operations(workflow, None);
    let (error, event_id) = match (&workflow.phase, &workflow.failure) {
        (Phase::Failed(failure), _) => (Some(failure.clone()), None),
        (Phase::Cancelled(reason), _) => (Some(Failure::new(kind::CANCELLED, reason)), None),
        (_, Some(failure)) => (Some(failure.clone()), failed_event(workflow)),
        (_, None) => failing_step(workflow).unzip(),
    };
    WorkflowLine {
        id: identify(endpoint, workflow),
        status: workflow.overall_status(),
        waiting_for: operations.iter().map(|(name, _)| name.clone()).collect(),
        since: operations.first().map_or(workflow.status_since, |(_, opened_at)| *opened_at).into(),
        started_at: workflow.started_at.into(),
        cancelling: workflow.is_running() && workflow.cancellation.is_some(),
        handler: workflow.version.as_ref().map(|version| version.handler.clone()),
        digest: workflow.version.as_ref().map(|version| version.digest.clone()),
        operations: workflow.journal.operations,
        error_summary: error.as_ref().map(Failure::summary),
        error,
        event_id,
        suspect_signal: workflow.suspect_signal.clone().filter(|_| workflow.failure.is_some()),
        unshielded: workflow.unshielded.names.clone(),
        unshielded_count: workflow.unshielded.count,
    }
}

pub(super) fn mask_error(line: &mut WorkflowLine, mask: &DataMask<'_>) {
    if let Some(error) = &mut line.error {
        mask.mask_error(&mut error.text);
        line.error_summary = Some(error.summary());
    }
}

/// The event that an operator has to resubmit or skip.
pub(super) fn failed_event(workflow: &Workflow) -> Option<EventId> {
    workflow.failure.as_ref().and(workflow.wake.as_ref()).map(|wake| wake.id.as_str().into())
}

/// The error of the first step that keeps failing, with the event of its last recorded try.
fn failing_step(workflow: &Workflow) -> Option<(Failure, EventId)> {
    workflow.operations.values().find_map(|operation| {
        let Wait::Step(step) = &operation.wait else { return None };
        let retry = step.retry.as_ref().filter(|_| step.is_failing())?;
        let failure = Failure::new(kind::STEP_FAILING, format!("{}: {}", operation.name, retry.error));
        Some((failure, step.recorded_try.clone()?))
    })
}

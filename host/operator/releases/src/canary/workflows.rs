//! Decides which of a withdrawn canary's failed workflows are resubmitted.

use sprag_api::Result;
use sprag_core::workflow::{Workflow, keys, kind};
use sprag_store::query::EventRow;
use sprag_worker::{
    EndpointConfig,
    handlers::Handlers,
    workflows::{Fit, WorkflowError, WorkflowRecords, check_fit, serving_version},
};

/// Removes the wakes that are left to an operator.
pub(crate) async fn remove_unrepairable(
    config: &EndpointConfig,
    handlers: &dyn Handlers,
    rows: Vec<EventRow>,
) -> Result<Vec<EventRow>> {
    let mut kept = Vec::new();
    for row in rows {
        let Some(workflow) = woken_by(config, &row).await? else {
            kept.push(row);
            continue;
        };
        match is_repaired_by_withdrawal(config, handlers, &workflow).await {
            Ok(true) => kept.push(row),
            Ok(false) => {}
            Err(WorkflowError::Store(error)) => return Err(error.into()),
            Err(error) => {
                let event = &row.outcome.event_id;
                tracing::warn!(endpoint = %config.name, %event, %error, "not resubmitted after the withdrawal");
            }
        }
    }
    Ok(kept)
}

/// The workflow that the event continues.
async fn woken_by(config: &EndpointConfig, row: &EventRow) -> Result<Option<Workflow>> {
    let event_id = row.outcome.event_id.as_str();
    let (Some(session), Some(slot)) = (&row.outcome.session, keys::slot_in(event_id)) else { return Ok(None) };
    let stored = WorkflowRecords(config).read(keys::record(session, slot)).await?;
    Ok(stored.workflow.filter(|workflow| workflow.is_woken_by(event_id)))
}

/// Only an operator may send a skipped call again, or accept changed variables. And a workflow that no other version
/// fits would fail on the withdrawn one again, each time that a host starts.
async fn is_repaired_by_withdrawal(
    config: &EndpointConfig,
    handlers: &dyn Handlers,
    workflow: &Workflow,
) -> std::result::Result<bool, WorkflowError> {
    let awaits_acceptance = workflow.failure.as_ref().is_some_and(|failure| failure.kind == kind::ENVIRONMENT_CHANGED);
    if awaits_acceptance || workflow.may_repeat_operation() {
        return Ok(false);
    }
    let Some((handler, _)) = serving_version(handlers, &config.name, workflow) else { return Ok(false) };
    Ok(matches!(check_fit(config, workflow, &*handler).await?, Fit::Fits(_)))
}

//! Checks a resubmission that names failed steps. Only the workflow's next turn can tell whether they can be repeated.

use sprag_api::{Error, EventAction, Result};
use sprag_core::{outcome::Outcome, workflow::keys};
use sprag_store::query::EventRow;
use sprag_worker::{EndpointConfig, workflows::WorkflowRecords};

/// The names travel in a header of the resubmitted message.
const MAX_BYTES: usize = 8 << 10;

pub(crate) async fn check(endpoint: &EndpointConfig, row: &EventRow, request: &EventAction) -> Result<()> {
    if request.steps.is_empty() {
        return Ok(());
    }
    if request.body.is_some() || !request.headers.is_empty() || request.original || request.again {
        return Err(Error::Invalid("`steps` cannot be combined with `body`, `headers`, `original` or `again`".into()));
    }
    check_size(&request.steps)?;
    if !is_failed_wake(endpoint, row).await? {
        return Err(Error::Conflict(format!(
            "event {:?} is not the failed event of a running workflow, so it has no steps; resubmit it without --step, \
             or find that event with `sprag workflows show`",
            row.outcome.event_id.as_str()
        )));
    }
    Ok(())
}

pub(crate) fn check_size(steps: &[String]) -> Result<()> {
    if serde_json::json!(steps).to_string().len() > MAX_BYTES {
        return Err(Error::Invalid(format!("the names of the steps have more than {MAX_BYTES} bytes; name fewer")));
    }
    Ok(())
}

async fn is_failed_wake(endpoint: &EndpointConfig, row: &EventRow) -> Result<bool> {
    let event = row.outcome.event_id.as_str();
    let (Some(session), Some(slot)) = (&row.outcome.session, keys::slot_in(event)) else { return Ok(false) };
    let workflow = WorkflowRecords(endpoint).read(keys::record(session, slot)).await?.workflow;
    Ok(row.outcome.outcome == Outcome::Failed && workflow.is_some_and(|it| it.is_running() && it.is_woken_by(event)))
}

//! Adds to a timeline what the workflow's journal does not have: the state of its callees, and tries that failed its
//! event.

use sprag_api::{
    Page, Result,
    view::{OperationState, StepTry, WorkflowOperation},
};
use sprag_core::{
    effect::HistoryLine,
    outcome::Outcome,
    workflow::{Workflow, keys},
};
use sprag_endpoints::{
    EndpointDirectory,
    events::{find_row, newest_events},
};
use sprag_store::query::EventFilter;
use sprag_worker::{EndpointConfig, workflows::WorkflowRecords};

/// Only for the calls that have not ended.
pub(super) async fn add_callees(directory: &EndpointDirectory, operations: &mut [WorkflowOperation]) -> Result<()> {
    for operation in operations.iter_mut().filter(|operation| operation.ended_at.is_none()) {
        let Some(call) = &mut operation.call else { continue };
        let Some(name) = &call.endpoint else { continue };
        let endpoint = directory.endpoint(name)?;
        if endpoint.is_atomic() {
            let key = keys::record(&call.session, &keys::slot(&call.event_type));
            let is_callee =
                |it: &Workflow| it.return_address().is_some_and(|address| address.call() == call.message_id);
            let callee = WorkflowRecords(endpoint).read(key).await?.workflow.filter(is_callee);
            call.status = callee.map(|callee| callee.overall_status());
        }
        if let Some(event) = operation.event_id.as_ref().filter(|_| operation.state == OperationState::Failed) {
            let row = find_row(endpoint, event).await?;
            call.is_repaired = row.is_some_and(|row| row.outcome.outcome == Outcome::Completed);
        }
    }
    Ok(())
}

/// A try that fails its event commits nothing, so the journal begins again with the try of the resubmission.
pub(super) async fn add_repaired_tries(
    endpoint: &EndpointConfig,
    workflow: &Workflow,
    operations: &mut [WorkflowOperation],
) -> Result<()> {
    let filter = EventFilter {
        endpoint: Some(endpoint.name.clone()),
        session: Some(workflow.session.clone()),
        outcomes: vec![Outcome::Completed],
        since: Some(workflow.started_at),
        ..EventFilter::default()
    };
    for row in newest_events(&*endpoint.store, &filter, Page::MAX).await? {
        let event = &row.outcome.event_id;
        if row.outcome.attempts < 2 {
            continue;
        }
        let history = endpoint.store.history(&endpoint.name, event).await?;
        for run in history.iter().rev() {
            let repeats = |operation: &&mut WorkflowOperation| {
                run.error.as_ref().is_some_and(|error| error.text.starts_with(&format!("{}: ", operation.name)))
                    && operation.tries.iter().any(|it| it.event_id == *event && it.started_at.0 >= run.at)
            };
            let Some(operation) = operations.iter_mut().find(repeats) else { continue };
            let Some(failed) = failed_try(&operation.name, run) else { continue };
            let index = operation.tries.partition_point(|it| it.started_at < failed.started_at);
            let first = operation.tries[0].number;
            operation.tries.insert(index, failed);
            (first..).zip(&mut operation.tries).for_each(|(number, tried)| tried.number = number);
        }
    }
    Ok(())
}

/// The run as a first try of the step with this name. `None` unless it has failed.
pub(super) fn failed_try(name: &str, run: &HistoryLine) -> Option<StepTry> {
    let error = run.error.as_ref()?;
    let text = error.text.strip_prefix(&format!("{name}: ")).unwrap_or(&error.text);
    Some(StepTry {
        number: 1,
        started_at: run.started_at?.into(),
        took_ms: u64::try_from(run.took.unwrap_or_default().as_millis()).unwrap_or(u64::MAX),
        event_id: run.event_id.clone(),
        error: Some(format!("{}: {text}", error.kind)),
    })
}

//! The operator, who applies each case's remedy to its main workflow, and resubmits failed undos and crashed events.

use std::time::Duration;

use sprag_api::workflows::{CancelWorkflows, RetryWorkflows, WorkflowAction, WorkflowFilter, WorkflowSelection};
use sprag_core::{
    action::ActionKind,
    effect::OutcomeWrite,
    outcome::Outcome,
    workflow::{Workflow, WorkflowStatus},
};
use sprag_model::{
    case::{BROKEN, Message, Remedy, STUCK},
    protocol::Reply,
};
use tokio::time::sleep;

use super::{Model, function::Observations};
use crate::{
    simulation::{
        cluster::{Cluster, Host},
        random::millis,
        workflows::evidence,
    },
    world::{operator, wish_for},
};

pub(super) const OCCURRENCES: [&str; 6] = [RETRY, CANCELLATION, LATE_CANCELLATION, RESUBMISSION, UNDO_REPAIR, FORCE];
const RETRY: &str = "retry of a failed workflow";
const CANCELLATION: &str = "cancellation of a failed workflow";
const RESUBMISSION: &str = "resubmission after crashes";
const LATE_CANCELLATION: &str = "cancellation after a recorded failure";
const UNDO_REPAIR: &str = "resubmission of a failed undo";
/// Also the reason of that cancellation.
pub(super) const FORCE: &str = "forced end of a failed workflow";

pub(super) async fn resolve(scenario: &Model, cluster: &Cluster) {
    loop {
        // The interval grows, which keeps long outages cheap and the trace of a stuck workflow short.
        sleep(millis(&[(1, 800)]) + Duration::from_millis(scenario.elapsed().unsigned_abs() / 4)).await;
        let failed = cluster.read(async |storage| evidence::events(storage, vec![Outcome::Failed]).await).await;
        for row in failed.iter().filter(|row| row.open_action.is_none()) {
            let is_broken = row.outcome.error.as_ref().is_some_and(|error| error.kind == BROKEN);
            let workflow = if is_broken { find_final_failure(cluster, &row.outcome).await } else { None };
            if workflow.as_ref().is_some_and(|workflow| awaits_cancellation(scenario, workflow)) {
                continue;
            }
            let host = cluster.any_host().await;
            let text = match host.process.run(act(scenario, &host, &row.outcome, workflow.as_ref())).await {
                Ok(Ok(None)) => continue,
                Ok(Ok(Some(action))) => {
                    scenario.trace.count(action);
                    action.to_owned()
                }
                Ok(Err(error)) => format!("the action fails: {error}"),
                Err(_) => "the action gets no response".to_owned(),
            };
            scenario
                .trace
                .log("operator", format_args!("{} in {:?}: {text}", row.outcome.event_id, row.outcome.session));
        }
    }
}

/// The event's workflow, if its function has continued after a failure, so that a repair is too late.
async fn find_final_failure(cluster: &Cluster, event: &OutcomeWrite) -> Option<Workflow> {
    let workflows = cluster.read(async |storage| evidence::workflows(storage).await).await;
    let workflow = workflows.into_iter().find(|workflow| Some(&workflow.session) == event.session.as_ref())?;
    let mut replies = Observations::of(&workflow).replies.into_values().flatten();
    replies.any(|(_, reply)| matches!(reply, Reply::Failed(_))).then_some(workflow)
}

/// `force` would cut short the compensation that a planned cancellation begins.
fn awaits_cancellation(scenario: &Model, workflow: &Workflow) -> bool {
    let messages = &scenario.plan.session(workflow.session.as_str()).case.messages;
    workflow.cancellation.is_none() && messages.iter().any(|(_, message)| *message == Message::Cancel)
}

/// Returns the action's name. A child's failure is left to its parent, and an unplanned one fails the seed.
async fn act(
    scenario: &Model,
    host: &Host,
    event: &OutcomeWrite,
    final_failure: Option<&Workflow>,
) -> sprag_api::Result<Option<&'static str>> {
    let kind = &event.error.as_ref().expect("a failed event has an error").kind;
    let id = event.session.as_ref().expect("every message has a session").as_str();
    let session = scenario.plan.session(id);
    if kind == "host-ended" || kind == STUCK {
        session.record.lock().provider.are_undos_repaired |= kind == STUCK;
        host.operations.actions.act(wish_for(ActionKind::Resubmit, event.event_id.as_str(), None), &operator()).await?;
        return Ok(Some(if kind == STUCK { UNDO_REPAIR } else { RESUBMISSION }));
    }
    if kind != BROKEN || id != session.id {
        return Ok(None);
    }
    let status = Some(WorkflowStatus::Failed);
    let filter = WorkflowFilter { session: Some(id.into()), status, ..WorkflowFilter::default() };
    let selection = WorkflowSelection { filter, reason: Some("planned".to_owned()), confirm: true, previewed: None };
    let cancels = session.case.remedy == Remedy::Cancel;
    let (name, action) = if final_failure.is_some_and(|workflow| !cancels || workflow.cancellation.is_some()) {
        session.record.lock().is_forced = true;
        let selection = WorkflowSelection { reason: Some(FORCE.to_owned()), ..selection };
        (FORCE, WorkflowAction::Cancel(CancelWorkflows { force: true, selection }))
    } else if cancels {
        let name = if final_failure.is_some() { LATE_CANCELLATION } else { CANCELLATION };
        (name, WorkflowAction::Cancel(CancelWorkflows { force: false, selection }))
    } else {
        session.record.lock().provider.is_repaired = true;
        (RETRY, WorkflowAction::Retry(RetryWorkflows { steps: Vec::new(), selection }))
    };
    let result = host.operations.workflows.act_on_workflows(action, &operator()).await?;
    Ok((result.count > 0).then_some(name))
}

//! Compares the timelines that an operator sees with the steps that have committed.

use sprag_api::{
    Viewer,
    view::{OperationKind, OperationState, WorkflowDetail},
    workflows::GetWorkflow,
};

use super::{clients::until_served, evidence::Evidence, record::Try};
use crate::simulation::cluster::{Cluster, Host};

pub(super) async fn violations(cluster: &Cluster, evidence: &Evidence) -> Vec<String> {
    let viewer = Viewer { endpoint: None, sees_values: true, sees_unmasked_errors: true };
    let mut violations = Vec::new();
    for workflow in &evidence.workflows {
        let request = GetWorkflow { session: workflow.session.clone(), event_type: None, endpoint: None, before: None };
        let read = async |host: &Host| host.operations.workflows.workflow(request.clone(), &viewer).await;
        violations.extend(check(&until_served(cluster, read).await, evidence).err());
    }
    violations
}

fn check(detail: &WorkflowDetail, evidence: &Evidence) -> Result<(), String> {
    let session = detail.workflow.id.session.as_str();
    let mut shown = Vec::new();
    for operation in &detail.timeline {
        if operation.ended_at.is_none() {
            return Err(format!("timeline: {session} has ended, but shows {} as open", operation.name));
        }
        if operation.kind == OperationKind::Step && operation.state == OperationState::Completed {
            let [failed @ .., last] = &operation.tries[..] else {
                return Err(format!("timeline: {session} has no try"));
            };
            if last.error.is_some() || failed.iter().any(|tried| tried.error.is_none()) {
                return Err(format!("timeline: in {session}, not only the last of {:?} returned", operation.tries));
            }
            let result = operation.result.as_ref().and_then(|result| result.text.as_deref());
            shown.push(result.unwrap_or_default().trim_end().to_owned());
        }
    }
    let tries = evidence.record.tries.iter().filter(|tried| tried.session == session && evidence.has_committed(tried));
    let committed = Vec::from_iter(tries.map(Try::label));
    if shown != committed {
        return Err(format!("timeline: {session} shows {shown:?}, but {committed:?} have committed"));
    }
    Ok(())
}
